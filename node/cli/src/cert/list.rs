//! `rookery cert list`: search, filters and sort order.

use std::time::Duration;

use clap::{Args, ValueEnum};
use rookery_client::{Client, proto::security::v1 as proto};

use super::row;
use crate::{
    ClearanceArg, Column, CommandError, Result, Session, duration,
    output::{column, wide},
};

/// Certificates per page.
const PAGE_SIZE: u32 = 500;

/// Arguments for `rookery cert list`. An entry must match all filters.
#[derive(Debug, Args)]
pub(crate) struct List {
    /// Filter by clearance
    #[arg(long, value_enum)]
    clearance: Option<ClearanceArg>,
    /// Filter by access to this database
    #[arg(long)]
    db: Option<String>,
    /// Filter by name (substring, case-insensitive)
    #[arg(long)]
    name: Option<String>,
    /// Filter by SHA-256 thumbprint prefix (colons, spaces and upper case are accepted)
    #[arg(long, value_name = "PREFIX")]
    thumbprint: Option<String>,
    /// Filter by state
    #[arg(long, value_enum)]
    state: Option<StateArg>,
    /// Show only valid certificates that expire within this time, such as 30d (exits with code 9 if there are any)
    #[arg(long, value_parser = duration, value_name = "TIME")]
    expiring: Option<Duration>,
    /// Sort order
    #[arg(long, value_enum, default_value = "name")]
    sort: SortArg,
    /// Reverse the sort order
    #[arg(long)]
    descending: bool,
}

/// Certificate state
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum StateArg {
    /// Currently valid
    Valid,
    /// Expires within 30 days
    Expiring,
    /// Expired
    Expired,
    /// Not yet valid
    NotYetValid,
    /// Disabled by an administrator
    Disabled,
}

/// Certificate sort order
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum SortArg {
    /// By name, case-insensitive
    Name,
    /// Earliest expiry first
    Expiry,
    /// Oldest registration first
    Created,
}

const COLUMNS: &[Column] = &[
    column("name"),
    column("thumbprint"),
    column("clearance"),
    column("databases"),
    column("state"),
    column("expires"),
    wide("certificates"),
    wide("owner"),
    wide("note"),
    wide("issuer"),
    wide("key_algorithm"),
    wide("created"),
    wide("created_by"),
];

impl List {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let expiring = self.expiring;
        let request = self.request();
        let rows: Vec<_> = all(&session.client()?, request).await?.iter().map(row).collect();
        session.out.list(COLUMNS, "thumbprint", &rows)?;
        if expiring.is_some() && !rows.is_empty() {
            let found = match rows.len() {
                1 => "1 certificate expires".to_owned(),
                several => format!("{several} certificates expire"),
            };
            return Err(CommandError::check(format!("{found} within the given time")));
        }
        Ok(())
    }

    fn request(self) -> proto::ListCertificatesRequest {
        let seconds = |within: Duration| within.as_secs().max(1);
        proto::ListCertificatesRequest {
            page_size: 0,
            page_token: String::new(),
            clearance: self.clearance.map_or(0, i32::from),
            database: self.db.unwrap_or_default(),
            name_contains: self.name.unwrap_or_default(),
            thumbprint_prefix: self.thumbprint.unwrap_or_default(),
            state: self.state.map_or(0, i32::from),
            expiring_within_seconds: self.expiring.map_or(0, seconds),
            sort: self.sort.into(),
            descending: self.descending,
        }
    }
}

/// Returns all certificates that match a request.
pub(crate) async fn all(
    client: &Client,
    mut request: proto::ListCertificatesRequest,
) -> Result<Vec<proto::Certificate>> {
    request.page_size = PAGE_SIZE;
    let mut certificates = Vec::new();
    let add = |page: proto::ListCertificatesResponse| certificates.extend(page.certificates);
    client.all_pages(request, Client::list_certificates, add).await?;
    Ok(certificates)
}

/// Returns the number of expired certificates.
pub(super) async fn expired(client: &Client) -> Result<usize> {
    let state = StateArg::Expired.into();
    Ok(all(client, proto::ListCertificatesRequest { state, ..Default::default() }).await?.len())
}

impl From<StateArg> for i32 {
    fn from(state: StateArg) -> Self {
        use proto::CertificateState as State;
        (match state {
            StateArg::Valid => State::Valid,
            StateArg::Expiring => State::Expiring,
            StateArg::Expired => State::Expired,
            StateArg::NotYetValid => State::NotYetValid,
            StateArg::Disabled => State::Disabled,
        }) as Self
    }
}

impl From<SortArg> for i32 {
    fn from(sort: SortArg) -> Self {
        use proto::CertificateSort as Sort;
        (match sort {
            SortArg::Name => Sort::Name,
            SortArg::Expiry => Sort::Expiry,
            SortArg::Created => Sort::Created,
        }) as Self
    }
}
