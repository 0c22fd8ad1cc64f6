//! Parses certificate-related request fields. Errors include the field path.

use rookery_authz::{Access, Clearance};
use rookery_base::names::{self, CertificateName, DatabaseName, Thumbprint};
use rookery_edge::convert;
use rookery_proto::{log::v1 as log, security::v1::Grant};
use tonic::Status;

use crate::limits;

/// Parses a display name. Rejects characters that are invisible or change the text direction.
pub(crate) fn certificate_name(text: &str) -> Result<CertificateName, Status> {
    let name = CertificateName::parse(text).map_err(|why| convert::invalid("name", why))?;
    readable("name", text)?;
    Ok(name)
}

/// Validates a certificate's note and owner.
pub(crate) fn remarks(note: &str, owner: &str) -> Result<(), Status> {
    names::check_note(note).map_err(|why| convert::invalid("note", why))?;
    names::check_owner(owner).map_err(|why| convert::invalid("owner", why))?;
    readable("note", note)?;
    readable("owner", owner)
}

/// Rejects misleading characters, so that two names cannot differ only by invisible characters.
fn readable(field: &str, text: &str) -> Result<(), Status> {
    if !rookery_base::text::is_misleading(text) {
        return Ok(());
    }
    let why = "must not contain invisible or bidirectional control characters";
    Err(convert::invalid(field, why))
}

pub(crate) fn thumbprint(text: &str) -> Result<Thumbprint, Status> {
    text.parse().map_err(|why| convert::invalid("thumbprint", why))
}

pub(crate) fn clearance(number: i32) -> Result<Clearance, Status> {
    Clearance::try_from(number).map_err(|why| convert::invalid("clearance", why))
}

/// Parses grants by database name. Only User certificates can have grants; for others they would have no effect, so
/// they are an error.
pub(crate) fn grants(
    grants: &[Grant],
    clearance: Clearance,
) -> Result<Vec<log::GrantByName>, Status> {
    if clearance != Clearance::User && !grants.is_empty() {
        let why = format!(
            "can be set only for User certificates; {clearance} clearance already includes access to all \
             databases"
        );
        return Err(convert::invalid("grants", why));
    }
    if grants.len() > limits::GRANTS_MAX {
        return Err(convert::invalid(
            "grants",
            format!("must not have more than {} entries", limits::GRANTS_MAX),
        ));
    }
    let parsed = grants.iter().enumerate().map(|(place, grant)| {
        let database = DatabaseName::parse(&grant.database)
            .map_err(|why| convert::invalid(&format!("grants[{place}].database"), why))?;
        let access = Access::try_from(grant.access)
            .map_err(|why| convert::invalid(&format!("grants[{place}].access"), why))?;
        let database = database.as_str().to_owned();
        Ok(log::GrantByName { database, access: access.number() })
    });
    parsed.collect()
}

/// Parses an etag into a revision. An empty etag yields 0, which matches any revision.
pub(crate) fn revision(etag: &str) -> Result<u64, Status> {
    match etag {
        "" => Ok(0),
        etag => match etag.parse() {
            Ok(revision) if revision > 0 => Ok(revision),
            Ok(_) | Err(_) => Err(convert::invalid("expected_etag", "is not a valid etag")),
        },
    }
}
