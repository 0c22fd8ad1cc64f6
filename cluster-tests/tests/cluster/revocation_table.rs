//! Tests every way to revoke permissions with every kind of call on every node. Also tests that new grants take effect
//! on open connections.
//!
//! Only two of the three nodes hold the database, so the third node forwards every document call.

use std::time::Duration;

use anyhow::{Context as _, Result};
use cluster_tests::{
    authorization_history::{self, Version},
    caller::{Caller, reason, request_id},
    cluster::Cluster,
    identity::Identity,
    lines::{Entrance, Line, Session, SessionResult, Watch},
    probes::{Call, Target},
};
use rookery_proto::{
    database::v1::DeleteDatabaseRequest,
    security::v1::{Access, Clearance, DisableCertificateRequest, EditCertificateRequest},
};
use tonic::Status;

use Line::{Http1, Kept, New, Stream};

const SALES: Target<'_> = Target { database: "sales", id: "planted" };
const ALL: [usize; 3] = [0, 1, 2];
const PAUSE: Duration = Duration::from_millis(2);
const BEFORE: Duration = Duration::from_millis(80);
const AFTER: Duration = Duration::from_millis(300);
/// Maximum time from the expiry of a certificate until its idle streams are closed.
const EXPIRY_LIMIT: Duration = Duration::from_secs(2);

/// The change that revokes permissions.
#[derive(Debug, Clone, Copy)]
enum Revocation {
    Delete,
    Disable,
    Grants(&'static [(&'static str, Access)]),
    Clearance(Clearance),
    DeleteDatabase,
}

impl Revocation {
    async fn from(self, admin: &Caller, thumbprint: &str) -> Result<(), Status> {
        match self {
            Self::Delete => admin.revoke(thumbprint).await,
            Self::Disable => {
                let request = DisableCertificateRequest {
                    thumbprint: thumbprint.to_owned(),
                    request_id: request_id(),
                    ..Default::default()
                };
                admin.security().disable_certificate(request).await.map(drop)
            }
            Self::Grants(grants) => admin.set_grants(thumbprint, grants).await,
            Self::Clearance(clearance) => {
                let request = EditCertificateRequest {
                    thumbprint: thumbprint.to_owned(),
                    clearance: clearance.into(),
                    request_id: request_id(),
                    ..Default::default()
                };
                admin.security().edit_certificate(request).await.map(drop)
            }
            Self::DeleteDatabase => {
                let request = DeleteDatabaseRequest {
                    name: SALES.database.into(),
                    request_id: request_id(),
                    keep_seconds: 0,
                };
                admin.databases().delete_database(request).await.map(drop)
            }
        }
    }
}

/// A test case: the initial permissions, the revocation, the kinds of calls that must be refused afterwards, and the
/// expected reasons.
struct Row {
    what: &'static str,
    clearance: Clearance,
    grants: &'static [(&'static str, Access)],
    taken: Revocation,
    ends: &'static [Line],
    reasons: &'static [&'static str],
}

const READ_WRITE: &[(&str, Access)] = &[("sales", Access::ReadWrite)];
const DENIED: &[&str] = &["DATABASE_ACCESS_DENIED"];

/// Add a row for each new way to revoke permissions.
const ROWS: &[Row] = &[
    Row {
        what: "deleted",
        clearance: Clearance::User,
        grants: READ_WRITE,
        taken: Revocation::Delete,
        ends: &[
            Kept(Call::Read),
            Kept(Call::StaleRead),
            Kept(Call::Write),
            Kept(Call::Topology),
            New(Call::Read),
            Http1,
            Stream,
        ],
        // The revocation closes an open stream with the first reason. Later requests are refused with the second.
        reasons: &["RIGHTS_CHANGED", "CERTIFICATE_UNKNOWN"],
    },
    Row {
        what: "disabled",
        clearance: Clearance::User,
        grants: READ_WRITE,
        taken: Revocation::Disable,
        ends: &[
            Kept(Call::Read),
            Kept(Call::StaleRead),
            Kept(Call::Write),
            Kept(Call::Topology),
            New(Call::Read),
            Http1,
            Stream,
        ],
        reasons: &["RIGHTS_CHANGED", "CERTIFICATE_DISABLED"],
    },
    Row {
        what: "narrowed to reading",
        clearance: Clearance::User,
        grants: READ_WRITE,
        taken: Revocation::Grants(&[("sales", Access::Read)]),
        ends: &[Kept(Call::Write), New(Call::Write)],
        reasons: DENIED,
    },
    Row {
        what: "its grant removed",
        clearance: Clearance::User,
        grants: READ_WRITE,
        taken: Revocation::Grants(&[]),
        ends: &[Kept(Call::Read), Kept(Call::StaleRead), Kept(Call::Write), New(Call::Read), Http1],
        reasons: DENIED,
    },
    Row {
        what: "demoted to User",
        clearance: Clearance::Operator,
        grants: &[],
        taken: Revocation::Clearance(Clearance::User),
        ends: &[
            Kept(Call::Read),
            Kept(Call::Write),
            Kept(Call::Certificates),
            New(Call::Certificates),
            Http1,
        ],
        reasons: &["DATABASE_ACCESS_DENIED", "CLEARANCE_TOO_LOW"],
    },
    Row {
        what: "demoted to Operator",
        clearance: Clearance::ClusterAdmin,
        grants: &[],
        taken: Revocation::Clearance(Clearance::Operator),
        ends: &[Kept(Call::JoinTokens), New(Call::JoinTokens)],
        reasons: &["CLEARANCE_TOO_LOW"],
    },
    // Must be last, because it deletes the database.
    Row {
        what: "its database deleted",
        clearance: Clearance::User,
        grants: READ_WRITE,
        taken: Revocation::DeleteDatabase,
        ends: &[Kept(Call::Read), Kept(Call::StaleRead), Kept(Call::Write), New(Call::Read), Http1],
        reasons: DENIED,
    },
];

/// Runs one test case. The administrator is connected to the node `through`. Returns the identity that lost its
/// permissions, and the time until the revocation was acknowledged.
async fn check(cluster: &mut Cluster, through: usize, row: &Row) -> Result<(Identity, Duration)> {
    let holder = cluster.register(row.what, row.clearance, row.grants).await?;
    let admin = cluster.admin(through)?;
    let watch = Watch::start(cluster, &ALL, &holder, SALES, row.ends, PAUSE).await?;
    tokio::time::sleep(BEFORE).await;
    let invoked = watch.now();
    row.taken.from(&admin, &holder.thumbprint()).await?;
    let acknowledged = watch.now();
    tokio::time::sleep(AFTER).await;
    for session_result in watch.finish().await? {
        judge(&session_result, row.reasons, invoked, acknowledged)?;
    }
    Ok((holder, acknowledged - invoked))
}

fn judge(
    session_result: &SessionResult,
    reasons: &[&str],
    invoked: Duration,
    acknowledged: Duration,
) -> Result<()> {
    let versions = [
        Version { invoked: Duration::ZERO, acknowledged: Some(Duration::ZERO), allows: true },
        Version { invoked, acknowledged: Some(acknowledged), allows: false },
    ];
    let line = session_result.line;
    // The node that receives a forwarded call authorizes it again. Until the acknowledgement, that node can be ahead,
    // so the decisions that one node returns need not be in order.
    let may_be_forwarded = match line {
        Kept(call) | New(call) => matches!(call, Call::Read | Call::StaleRead | Call::Write),
        Http1 => true,
        Stream => false,
    };
    let requests = &session_result.requests;
    let checked = if may_be_forwarded {
        authorization_history::check_apart(&versions, requests)
    } else {
        authorization_history::check(&versions, requests)
    };
    checked.with_context(|| format!("{line:?}, revoked at {invoked:.1?} to {acknowledged:.1?}"))?;
    let late =
        session_result.requests.iter().filter(|request| request.start > acknowledged).count();
    anyhow::ensure!(
        late > 0,
        "{line:?}: no request started after the acknowledgement; {:?}",
        session_result.last
    );
    let last = session_result.last.as_ref().map(reason).unwrap_or_default();
    anyhow::ensure!(reasons.contains(&last.as_str()), "{line:?}: told {:?}", session_result.last);
    Ok(())
}

#[tokio::test]
async fn every_revocation_affects_every_connection_type_on_every_node() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.admin(0)?.create_database("sales", 2).await?;
    cluster.admin(0)?.put("sales", "planted", "{}").await?;
    let mut old = None;
    for (number, row) in ROWS.iter().enumerate() {
        let (holder, took) = check(&mut cluster, number % 3, row)
            .await
            .with_context(|| format!("a certificate that was {}", row.what))?;
        anyhow::ensure!(took < Duration::from_secs(2), "{}: acknowledged after {took:?}", row.what);
        old = Some(holder);
    }
    // The grant was deleted with its database. It must not apply to a new database of the same name.
    let admin = cluster.admin(0)?;
    admin.create_database("Sales", 2).await?;
    admin.put("sales", "planted", "{}").await?;
    let old = old.context("a last row")?;
    for node in &cluster.nodes {
        for line in [Kept(Call::Read), Kept(Call::StaleRead), Kept(Call::Write), Http1] {
            let outcome = Session::new(line, &Entrance::of(node, &old))?.make(SALES).await;
            let denied =
                outcome.as_ref().is_err_and(|status| DENIED.contains(&reason(status).as_str()));
            anyhow::ensure!(denied, "an old grant opened a new database to {line:?}: {outcome:?}");
        }
    }
    cluster.finish().await
}

#[tokio::test]
async fn new_permissions_apply_immediately_to_open_connections() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let admin = cluster.admin(0)?;
    admin.create_database("sales", 2).await?;
    admin.put("sales", "planted", "{}").await?;
    let newcomer = Identity::new("newcomer")?;
    let mut sessions = Vec::new();
    for node in &cluster.nodes {
        let mut session = Session::new(Http1, &Entrance::of(node, &newcomer))?;
        let refused = session.make(SALES).await;
        anyhow::ensure!(refused.is_err_and(|status| reason(&status) == "CERTIFICATE_UNKNOWN"));
        sessions.push(session);
    }
    admin.register(&newcomer, Clearance::User, &[]).await?;
    for session in &mut sessions {
        let refused = session.make(SALES).await;
        anyhow::ensure!(refused.is_err_and(|status| reason(&status) == "DATABASE_ACCESS_DENIED"));
    }
    admin.set_grants(&newcomer.thumbprint(), &[("sales", Access::Read)]).await?;
    for session in &mut sessions {
        session.make(SALES).await?;
        anyhow::ensure!(session.opened == 1, "it took another connection");
    }
    cluster.finish().await
}

#[tokio::test]
#[allow(clippy::disallowed_methods)] // The nodes check the validity of certificates against the system clock.
async fn a_certificate_that_expires_is_refused_and_its_streams_end() -> Result<()> {
    /// Maximum difference between the nodes' estimates of the leader's clock.
    const TOLERANCE: Duration = Duration::from_millis(250);
    let mut cluster = Cluster::start(3).await?;
    let admin = cluster.admin(0)?;
    admin.create_database("sales", 2).await?;
    admin.put("sales", "planted", "{}").await?;
    let holder = Identity::expiring("short-lived", Duration::from_secs(8))?;
    admin.register(&holder, Clearance::User, READ_WRITE).await?;
    cluster.known_everywhere(&holder).await?;

    let lines =
        [Kept(Call::Read), Kept(Call::Write), Kept(Call::Topology), New(Call::Read), Http1, Stream];
    let watch = Watch::start(&cluster, &ALL, &holder, SALES, &lines, PAUSE).await?;
    let mut quiet = Vec::new();
    for caller in cluster.everywhere(Some(&holder))? {
        let mut client = tonic_health::pb::health_client::HealthClient::new(caller.channel.clone());
        let mut stream =
            client.watch(tonic_health::pb::HealthCheckRequest::default()).await?.into_inner();
        stream.message().await?;
        quiet.push((stream, caller));
    }
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    let last = Duration::from_secs(not_after(&holder)?);
    let left = last.checked_sub(now).context("it has expired already")?;
    let expires = watch.now() + left;
    for (mut stream, _caller) in quiet {
        let ended = tokio::time::timeout(left + EXPIRY_LIMIT, stream.message()).await;
        let status = ended.context("a quiet stream goes on")?.err().context("it ended well")?;
        anyhow::ensure!(reason(&status) == "CERTIFICATE_EXPIRED", "told {status:?}");
    }
    tokio::time::sleep(AFTER).await;
    for session_result in watch.finish().await? {
        judge(&session_result, &["CERTIFICATE_EXPIRED"], expires - TOLERANCE, expires + TOLERANCE)?;
    }
    cluster.finish().await
}

/// Returns a certificate's expiry time as a Unix timestamp in seconds.
fn not_after(identity: &Identity) -> Result<u64> {
    let (_, certificate) = x509_parser::parse_x509_certificate(identity.leaf())?;
    Ok(u64::try_from(certificate.validity().not_after.timestamp())?)
}
