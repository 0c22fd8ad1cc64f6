//! Converts registered certificates to API messages.

use rookery_authz::{Access, Registration};
use rookery_base::names::{DatabaseId, Timestamp};
use rookery_cluster::{Registry, list::State};
use rookery_edge::convert;
use rookery_pki::certificates::{self, ParsedCertificate, Usage};
use rookery_proto::{
    log::v1 as log,
    security::v1::{Certificate, Grant, SecondaryCertificate},
};
use tonic::Status;

pub(crate) fn state(registration: &Registration, at: Timestamp) -> String {
    State::of(registration, at).word().to_owned()
}

pub(crate) fn grants<'a>(
    grants: impl Iterator<Item = (&'a DatabaseId, &'a Access)>,
    registry: &Registry,
) -> Vec<Grant> {
    let named = grants.filter_map(|(id, access)| {
        // Grants on deleted databases have no effect, and the name may now belong to another database.
        let record = registry.database_by_id(*id).filter(|it| it.deletion.is_none())?;
        Some(Grant { database: record.name.clone(), access: (*access).into() })
    });
    named.collect()
}

/// Returns the grants that would apply again if their deleted or lost databases were restored.
fn kept_grants(registration: &Registration, registry: &Registry) -> Vec<Grant> {
    let kept = registration.grants.iter().filter_map(|(id, access)| {
        let name = match registry.lost_database(*id) {
            Some(lost) => &lost.name,
            None => &registry.database_by_id(*id).filter(|it| it.deletion.is_some())?.name,
        };
        let database = format!("{name} (ID {id})");
        Some(Grant { database, access: (*access).into() })
    });
    kept.collect()
}

/// Returns the API message for a registered certificate's entry: the primary and its secondaries.
pub(crate) fn entry(
    found: &rookery_cluster::Certificate,
    registry: &Registry,
    at: Timestamp,
) -> Option<Certificate> {
    let all: Vec<_> = registry.entry(found).map(|it| &**it).collect();
    shown(&all, registry, at)
}

/// Builds the API message from a certificate record returned by a command.
pub(crate) fn record(
    record: log::CertificateRecord,
    registry: &Registry,
    at: Timestamp,
) -> Result<Certificate, Status> {
    let unreadable =
        |why: &dyn std::fmt::Display| convert::internal("The record could not be read", why);
    let all = rookery_cluster::Certificate::of_record(record).map_err(|why| unreadable(&why))?;
    let all: Vec<_> = all.iter().collect();
    shown(&all, registry, at).ok_or_else(|| unreadable(&"it contains no certificate"))
}

/// Strips the DER bytes from the certificates, for list responses.
pub(crate) fn without_bytes(mut certificate: Certificate) -> Certificate {
    certificate.der.clear();
    certificate.secondaries.iter_mut().for_each(|secondary| secondary.der.clear());
    certificate
}

/// Returns a primary with its secondaries, including details parsed from the certificates. If a certificate can no
/// longer be parsed, these fields stay empty.
fn shown(
    all: &[&rookery_cluster::Certificate],
    registry: &Registry,
    at: Timestamp,
) -> Option<Certificate> {
    let (primary, secondaries) = all.split_first()?;
    let (registration, entry) = (&primary.registration, &primary.entry);
    let mut certificate = Certificate {
        thumbprint: registration.thumbprint.to_string(),
        name: registration.name.clone(),
        clearance: registration.clearance.into(),
        grants: grants(registration.grants.iter(), registry),
        kept_grants: kept_grants(registration, registry),
        not_before_unix_ms: registration.not_before.0,
        not_after_unix_ms: registration.not_after.0,
        state: state(registration, at),
        created_unix_ms: entry.created.0,
        created_by: entry.created_by.map_or_else(String::new, |author| author.to_string()),
        etag: registration.revision.to_string(),
        der: registration.der.to_vec(),
        secondaries: secondaries.iter().map(|it| secondary(&it.registration, at)).collect(),
        note: entry.note.clone(),
        owner: entry.owner.clone(),
        disabled: registration.disabled,
        generated: entry.generated,
        ..Certificate::default()
    };
    let second_factor = registry.second_factor(&registration.thumbprint);
    certificate.has_second_factor = second_factor.is_some_and(|record| record.confirmed);
    certificate.second_factor_pending = second_factor.is_some_and(|record| !record.confirmed);
    let session = second_factor.and_then(|record| record.session.as_ref());
    let session = session.filter(|session| session.expires_unix_ms > at.0);
    certificate.session_expires_unix_ms = session.map_or(0, |session| session.expires_unix_ms);
    if let Some(last) = registry.last_use(&registration.thumbprint) {
        certificate.last_used_unix_ms = last.at.0;
        certificate.last_used_node =
            registry.node(last.node).map_or_else(String::new, |node| node.name.clone());
    }
    if let Ok(parsed) = certificates::parse(&registration.der) {
        certificate.thumbprint_sha1 = parsed.thumbprint_sha1;
        certificate.subject = parsed.subject;
        certificate.issuer = parsed.issuer;
        certificate.serial_hex = parsed.serial_hex;
        certificate.key_algorithm = parsed.key_algorithm;
    }
    Some(certificate)
}

/// Returns the details of a certificate that is not registered yet.
pub(crate) fn inspected(
    der: &[u8],
    at: Timestamp,
) -> Result<Certificate, certificates::InputError> {
    let parsed = certificates::parse(der)?;
    let refusal = refusal(&parsed, at);
    let state = match (parsed.not_before <= at, at <= parsed.not_after) {
        (_, false) => "expired",
        (false, true) => "not yet valid",
        (true, true) if !refusal.is_empty() => "refused",
        (true, true) => "valid",
    };
    Ok(Certificate {
        refusal,
        thumbprint: parsed.thumbprint.to_string(),
        thumbprint_sha1: parsed.thumbprint_sha1,
        not_before_unix_ms: parsed.not_before.0,
        not_after_unix_ms: parsed.not_after.0,
        subject: parsed.subject,
        issuer: parsed.issuer,
        serial_hex: parsed.serial_hex,
        key_algorithm: parsed.key_algorithm,
        state: state.to_owned(),
        der: parsed.der,
        ..Certificate::default()
    })
}

/// Returns why a certificate cannot be registered with any clearance, or an empty string if it can.
fn refusal(parsed: &ParsedCertificate, at: Timestamp) -> String {
    let check = |usage| certificates::check_registrable(parsed, usage, at);
    match (check(Usage::Client), check(Usage::Node)) {
        (Err(why), Err(_)) => why.to_string(),
        (Ok(()), _) | (_, Ok(())) => String::new(),
    }
}

fn secondary(registration: &Registration, at: Timestamp) -> SecondaryCertificate {
    let mut secondary = SecondaryCertificate {
        thumbprint: registration.thumbprint.to_string(),
        not_before_unix_ms: registration.not_before.0,
        not_after_unix_ms: registration.not_after.0,
        state: state(registration, at),
        der: registration.der.to_vec(),
        ..SecondaryCertificate::default()
    };
    if let Ok(parsed) = certificates::parse(&registration.der) {
        secondary.thumbprint_sha1 = parsed.thumbprint_sha1;
        secondary.subject = parsed.subject;
        secondary.issuer = parsed.issuer;
        secondary.serial_hex = parsed.serial_hex;
    }
    secondary
}
