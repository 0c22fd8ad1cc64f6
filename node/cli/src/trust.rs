//! Additional `rookery cert` subcommands: well-known admins, unused certificates, notifications, and the security
//! policy.

use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use rookery_client::{Client, proto::security::v1 as proto};

use super::{
    ClearanceArg, Column, CommandError, Result, Row, Session, cert, clearance_name, duration,
    effective::Effective,
    output::{column, time, wide},
};

/// Rows per page.
const PAGE_SIZE: u32 = 500;

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Explain a certificate's effective permissions, or list who may perform an operation
    Effective(Effective),
    /// List certificates that have not been used recently
    Unused {
        /// Minimum time since last use, such as 90d
        #[arg(long = "for", value_parser = duration, value_name = "TIME")]
        time: Duration,
    },
    /// List the well-known admins (Cluster Admins declared in a node's configuration)
    ListWellKnown,
    /// List certificates that expire soon or have expired
    Notifications,
    /// Show or set the security policy for renewals, second factors and backups
    #[command(subcommand)]
    Policy(Policy),
}

#[derive(Debug, Subcommand)]
pub(super) enum Policy {
    /// Show the policy
    Show,
    /// Replace the policy, except for the outbound rules; omitted options are reset to their defaults
    Set {
        /// How renewed certificates are registered
        #[arg(long, value_enum, default_value = "explicit")]
        renewal: RenewalArg,
        /// Also allow automatic renewal for Cluster Admins
        #[arg(long)]
        renew_cluster_admins: bool,
        /// Clearances that require a second factor
        #[arg(long, value_enum, value_delimiter = ',', value_name = "CLEARANCE")]
        second_factor_for: Vec<ClearanceArg>,
        /// Days for which retention keeps every backup, whatever its schedule says [default: 7]
        #[arg(long, value_name = "DAYS")]
        backup_keep_days_min: Option<u32>,
        /// Fail unless the policy's current etag matches this value
        #[arg(long)]
        etag: Option<String>,
    },
}

/// How renewed certificates are registered
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum RenewalArg {
    /// Manually, by an administrator
    Explicit,
    /// Automatically, if the key and issuer match a registered certificate
    SameKeySameIssuer,
}

const WELL_KNOWN: &[Column] = &[
    column("thumbprint"),
    column("nodes"),
    column("in_force"),
    column("last_used"),
    column("last_used_node"),
];
const UNUSED: &[Column] = &[
    column("name"),
    column("clearance"),
    column("state"),
    column("last_used"),
    column("created"),
    column("expires"),
    column("thumbprint"),
];
const NOTIFICATIONS: &[Column] = &[
    column("severity"),
    column("kind"),
    column("name"),
    column("clearance"),
    column("days_left"),
    column("expires"),
    wide("since"),
    wide("thumbprint"),
    wide("message"),
];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::Effective(effective) => effective.run(session).await,
            Self::Unused { time } => unused(session, time).await,
            Self::ListWellKnown => well_known(session).await,
            Self::Notifications => notifications(session).await,
            Self::Policy(policy) => policy.run(session).await,
        }
    }
}

async fn unused(session: &mut Session, time: Duration) -> Result<()> {
    let client = session.client()?;
    let ms = i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    let since_unix_ms = jiff::Timestamp::now().as_millisecond().saturating_sub(ms);
    let page_token = String::new();
    let request = proto::ListUnusedRequest { since_unix_ms, page_size: PAGE_SIZE, page_token };
    let mut rows = Vec::new();
    let add =
        |page: proto::ListUnusedResponse| rows.extend(page.certificates.iter().map(cert::row));
    client.all_pages(request, Client::list_unused, add).await?;
    session.out.list(UNUSED, "thumbprint", &rows)
}

async fn well_known(session: &mut Session) -> Result<()> {
    let request = proto::ListWellKnownAdminsRequest {};
    let answer = session.client()?.list_well_known_admins(request).await?;
    let row = |admin: proto::WellKnownAdmin| {
        Row::new()
            .with("thumbprint", admin.thumbprint)
            .with_whole_thumbprint()
            .with("nodes", admin.nodes)
            .with("in_force", admin.in_force)
            .with("last_used", time(admin.last_used_unix_ms))
            .with("last_used_node", admin.last_used_node)
    };
    let rows: Vec<Row> = answer.admins.into_iter().map(row).collect();
    session.out.list(WELL_KNOWN, "thumbprint", &rows)
}

async fn notifications(session: &mut Session) -> Result<()> {
    let client = session.client()?;
    let page_token = String::new();
    let request = proto::ListNotificationsRequest { page_size: PAGE_SIZE, page_token };
    let mut rows = Vec::new();
    let add = |page: proto::ListNotificationsResponse| {
        rows.extend(page.notifications.into_iter().map(notification));
    };
    client.all_pages(request, Client::list_notifications, add).await?;
    session.out.list(NOTIFICATIONS, "thumbprint", &rows)
}

fn notification(notice: proto::Notification) -> Row {
    Row::new()
        .with("severity", notice.severity)
        .with("kind", notice.kind)
        .with("name", notice.name)
        .with("clearance", clearance_name(notice.clearance))
        .with("days_left", notice.days_left)
        .with("expires", time(notice.not_after_unix_ms))
        .with("since", time(notice.since_unix_ms))
        .with("thumbprint", notice.thumbprint)
        .with("message", notice.message)
}

impl Policy {
    async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let policy = match self {
            Self::Show => {
                client.get_security_policy(proto::GetSecurityPolicyRequest {}).await?.policy
            }
            Self::Set {
                renewal,
                renew_cluster_admins,
                second_factor_for,
                backup_keep_days_min,
                etag,
            } => {
                let renewal = match renewal {
                    RenewalArg::Explicit => proto::Renewal::Explicit,
                    RenewalArg::SameKeySameIssuer => proto::Renewal::SameKeySameIssuer,
                };
                if renew_cluster_admins && renewal == proto::Renewal::Explicit {
                    return Err(CommandError::usage(
                        "--renew-cluster-admins requires --renewal same-key-same-issuer",
                    ));
                }
                let policy = proto::SecurityPolicy {
                    renewal: renewal.into(),
                    renewal_for_cluster_admin: renew_cluster_admins,
                    second_factor_required_for: second_factor_for
                        .into_iter()
                        .map(i32::from)
                        .collect(),
                    etag: String::new(),
                    outbound_rules: Vec::new(),
                    backup_keep_days_min,
                };
                let request = proto::SetSecurityPolicyRequest {
                    policy: Some(policy),
                    expected_etag: etag.unwrap_or_default(),
                    request_id: String::new(),
                };
                client.set_security_policy(request).await?.policy
            }
        };
        session.out.one("etag", &policy_row(&policy.unwrap_or_default()))
    }
}

fn policy_row(policy: &proto::SecurityPolicy) -> Row {
    let renewal = match policy.renewal() {
        proto::Renewal::Explicit => "explicit",
        proto::Renewal::SameKeySameIssuer => "same-key-same-issuer",
        proto::Renewal::Unspecified => "",
    };
    let clearances = policy.second_factor_required_for.iter();
    let clearances: Vec<&str> = clearances.map(|number| clearance_name(*number)).collect();
    Row::new()
        .with("renewal", renewal)
        .with("renewal_for_cluster_admin", policy.renewal_for_cluster_admin)
        .with("second_factor_required_for", clearances)
        .with("backup_keep_days_min", policy.backup_keep_days_min)
        .with("etag", policy.etag.clone())
}
