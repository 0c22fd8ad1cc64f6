//! Validation functions that several commands share.

use std::collections::BTreeSet;

use rookery_authz::{Access, Clearance};
use rookery_base::names::{self, CertificateName, DatabaseName, Incarnation, NodeName, Thumbprint};
use rookery_pki::certificates::{self, ParsedCertificate};
use rookery_proto::{
    Reason,
    log::v1::{GrantByName, NodeRecord, PutCertificate, Refusal},
    refusal::refusal_at,
};

use crate::limits;

pub(super) fn invalid(field: impl Into<String>, message: impl ToString) -> Refusal {
    refusal_at(Reason::InvalidArgument, field, message.to_string())
}

pub(super) fn too_many(field: impl Into<String>, most: usize) -> Refusal {
    refusal_at(Reason::LimitExceeded, field, format!("exceeds the limit of {most}"))
}

pub(super) fn thumbprint(bytes: &[u8]) -> Result<Thumbprint, Refusal> {
    Thumbprint::from_bytes(bytes).map_err(|e| invalid("thumbprint", e))
}

pub(super) fn database_name(name: &str) -> Result<DatabaseName, Refusal> {
    DatabaseName::parse(name).map_err(|e| invalid("name", e))
}

pub(super) fn clearance(field: impl Into<String>, number: u32) -> Result<Clearance, Refusal> {
    Clearance::try_from(number).map_err(|e| invalid(field, e))
}

pub(super) fn certificate(
    field: impl Into<String>,
    der: &[u8],
) -> Result<ParsedCertificate, Refusal> {
    let field = field.into();
    if der.len() > limits::CERTIFICATE_BYTES_MAX {
        return Err(too_many(field, limits::CERTIFICATE_BYTES_MAX));
    }
    certificates::parse(der).map_err(|e| invalid(field, e))
}

/// Parses grants into databases and access levels.
pub(super) fn grants(grants: &[GrantByName]) -> Result<Vec<(DatabaseName, Access)>, Refusal> {
    if grants.len() > limits::GRANTS_MAX {
        return Err(too_many("grants", limits::GRANTS_MAX));
    }
    let mut seen = BTreeSet::new();
    let mut parsed = Vec::with_capacity(grants.len());
    for (place, grant) in grants.iter().enumerate() {
        let field = format!("grants[{place}].database");
        let database = DatabaseName::parse(&grant.database).map_err(|e| invalid(&field, e))?;
        if !seen.insert(database.key().to_owned()) {
            return Err(invalid(
                field,
                "this database is listed twice (names are case-insensitive)",
            ));
        }
        let access = Access::try_from(grant.access)
            .map_err(|e| invalid(format!("grants[{place}].access"), e))?;
        parsed.push((database, access));
    }
    Ok(parsed)
}

/// The certificates of one entry.
pub(super) struct Collection {
    /// The certificate that identifies the entry.
    pub primary: ParsedCertificate,
    /// The other certificates.
    pub secondaries: Vec<ParsedCertificate>,
}

impl Collection {
    /// Returns all certificates, primary first, each with its field path.
    pub(super) fn all(&self) -> impl Iterator<Item = (String, &ParsedCertificate)> {
        let secondaries = self.secondaries.iter().enumerate();
        std::iter::once(("der".to_owned(), &self.primary))
            .chain(secondaries.map(|(place, parsed)| (format!("secondaries[{place}]"), parsed)))
    }
}

/// Validates an upload. `path` is prepended to field names in refusals; it is empty or ends with a dot.
pub(super) fn check_put(put: &PutCertificate, path: &str) -> Result<Collection, Refusal> {
    let under = |refusal: Refusal| Refusal { field: format!("{path}{}", refusal.field), ..refusal };
    CertificateName::parse(&put.name).map_err(|e| under(invalid("name", e)))?;
    clearance("clearance", put.clearance).map_err(under)?;
    grants(&put.grants).map_err(under)?;
    remarks(Some(&put.note), Some(&put.owner)).map_err(under)?;
    if put.generated && (put.overwrite || !put.secondaries.is_empty()) {
        let why = "a generated certificate cannot overwrite an existing registration or have secondary certificates";
        return Err(under(invalid("generated", why)));
    }
    collection(put).map_err(under)
}

pub(super) fn collection(put: &PutCertificate) -> Result<Collection, Refusal> {
    if put.secondaries.len() >= limits::ENTRY_CERTIFICATES_MAX {
        return Err(too_many("secondaries", limits::ENTRY_CERTIFICATES_MAX - 1));
    }
    let primary = certificate("der", &put.der)?;
    let mut seen = BTreeSet::from([primary.thumbprint]);
    let mut secondaries = Vec::with_capacity(put.secondaries.len());
    for (place, der) in put.secondaries.iter().enumerate() {
        let field = format!("secondaries[{place}]");
        let parsed = certificate(&field, der)?;
        if !seen.insert(parsed.thumbprint) {
            return Err(invalid(field, "is specified twice"));
        }
        secondaries.push(parsed);
    }
    Ok(Collection { primary, secondaries })
}

pub(super) fn remarks(note: Option<&str>, owner: Option<&str>) -> Result<(), Refusal> {
    names::check_note(note.unwrap_or_default()).map_err(|e| invalid("note", e))?;
    names::check_owner(owner.unwrap_or_default()).map_err(|e| invalid("owner", e))
}

/// Parses the maximum number of entries that a purge may change.
pub(super) fn purge_limit(limit: u32) -> Result<usize, Refusal> {
    match usize::try_from(limit) {
        Ok(limit) if (1..=limits::PURGED_MAX).contains(&limit) => Ok(limit),
        Ok(_) | Err(_) => {
            Err(invalid("limit", format!("must be between 1 and {}", limits::PURGED_MAX)))
        }
    }
}

pub(super) fn token_id(field: &str, id: &str) -> Result<(), Refusal> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let sound =
        !id.is_empty() && id.len() <= limits::JOIN_TOKEN_ID_BYTES_MAX && id.bytes().all(plain);
    if sound { Ok(()) } else { Err(invalid(field, "is not a valid join token ID")) }
}

pub(super) fn digest(bytes: &[u8]) -> Result<(), Refusal> {
    if bytes.len() == 32 { Ok(()) } else { Err(invalid("secret_digest", "must be 32 bytes")) }
}

pub(super) fn sealing_key(bytes: &[u8]) -> Result<(), Refusal> {
    if bytes.len() == 32 { Ok(()) } else { Err(invalid("key", "must be 32 bytes")) }
}

pub(super) fn replacement_id(id: &[u8]) -> Result<(), Refusal> {
    if id.len() == 16 { Ok(()) } else { Err(invalid("id", "must be 16 bytes")) }
}

/// Checks that an address is `host:port` and that other nodes can connect to it: the host must not be empty or the
/// unspecified address. Loopback is allowed, for clusters on one machine.
pub(super) fn address(field: impl Into<String>, address: &str) -> Result<(), Refusal> {
    let fail = |why: &str| Err(invalid(field, why));
    if address.len() > limits::ADDRESS_BYTES_MAX {
        return fail(&format!("must not be longer than {} bytes", limits::ADDRESS_BYTES_MAX));
    }
    let Some((host, port)) = address.rsplit_once(':') else {
        return fail("must be host:port");
    };
    if host.is_empty() || !host.bytes().all(|byte| byte.is_ascii_graphic()) {
        return fail("must have a host name or IP address before the port");
    }
    let unspecified =
        |host: &str| host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_unspecified());
    if unspecified(host.trim_start_matches('[').trim_end_matches(']')) {
        return fail("is not reachable from other hosts; advertise a routable address");
    }
    if !port.parse::<u16>().is_ok_and(|port| port != 0) {
        return fail("must have a port between 1 and 65535");
    }
    Ok(())
}

/// Validates a founding node. `taken` holds the (kind, value) pairs used by earlier nodes, to detect duplicates.
pub(super) fn check_founder(
    path: &str,
    node: &NodeRecord,
    der: &[u8],
    taken: &mut BTreeSet<(&'static str, Vec<u8>)>,
) -> Result<(), Refusal> {
    NodeName::parse(&node.name).map_err(|e| invalid(format!("{path}.name"), e))?;
    address(format!("{path}.client_address"), &node.client_address)?;
    address(format!("{path}.peer_address"), &node.peer_address)?;
    let thumbprint = *certificate(format!("{path}.certificate"), der)?.thumbprint.as_bytes();
    if !node.thumbprint.is_empty() && node.thumbprint != thumbprint {
        return Err(invalid(format!("{path}.thumbprint"), "does not match the certificate"));
    }
    if !node.incarnation.is_empty() {
        Incarnation::from_bytes(&node.incarnation)
            .map_err(|e| invalid(format!("{path}.incarnation"), e))?;
    }
    for (what, field, value) in [
        ("name", "name", node.name.as_bytes()),
        ("address", "client_address", node.client_address.as_bytes()),
        ("address", "peer_address", node.peer_address.as_bytes()),
        ("incarnation", "incarnation", node.incarnation.as_slice()),
        ("certificate", "certificate", thumbprint.as_slice()),
    ] {
        if !value.is_empty() && !taken.insert((what, value.to_vec())) {
            return Err(invalid(format!("{path}.{field}"), "is specified twice"));
        }
    }
    Ok(())
}

pub(super) fn check_administrator(
    path: &str,
    administrator: &PutCertificate,
    taken: &mut BTreeSet<(&'static str, Vec<u8>)>,
) -> Result<(), Refusal> {
    let collection = check_put(administrator, path)?;
    if !collection.secondaries.is_empty() {
        let why = "secondary certificates cannot be registered while creating a cluster";
        return Err(invalid(format!("{path}secondaries"), why));
    }
    if clearance("clearance", administrator.clearance)? != Clearance::ClusterAdmin {
        return Err(invalid(
            format!("{path}clearance"),
            "the administrators of a new cluster must have Cluster Admin clearance",
        ));
    }
    if !administrator.grants.is_empty() {
        return Err(invalid(
            format!("{path}grants"),
            "must be empty when creating a cluster; Cluster Admins can access all databases",
        ));
    }
    if !taken.insert(("certificate", collection.primary.thumbprint.as_bytes().to_vec())) {
        return Err(invalid(format!("{path}der"), "is specified twice"));
    }
    Ok(())
}
