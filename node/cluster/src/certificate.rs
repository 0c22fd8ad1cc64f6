//! A registered certificate in memory, built from its record. One record may hold several certificates: a primary and
//! its secondaries, which share everything except their bytes and dates.

use std::sync::Arc;

use rookery_authz::{Access, Clearance, Registration};
use rookery_base::names::{DatabaseId, NodeId, Thumbprint, Timestamp};
use rookery_pki::certificates::{self, KeyDigest};
use rookery_proto::log::v1::{CertificateRecord, SecondaryRecord};
use rookery_state::results::Error;

/// A registered certificate and the registry entry that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The input for authorization decisions.
    pub registration: Arc<Registration>,
    /// The primary of the entry; the certificate itself if it is the primary.
    pub primary: Thumbprint,
    /// Data that all certificates of the entry share.
    pub entry: Arc<CertificateEntry>,
    /// Digest of the public key.
    pub key: KeyDigest,
}

/// Data that a primary and its secondaries share, besides their permissions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateEntry {
    /// Registration time.
    pub created: Timestamp,
    /// The caller who registered the entry; `None` if the entry was registered when the cluster was formed.
    pub created_by: Option<Thumbprint>,
    /// Whether this cluster generated the key pair.
    pub generated: bool,
    /// Administrator's note.
    pub note: String,
    /// Responsible person or team.
    pub owner: String,
    /// The entry's other certificates, in upload order.
    pub secondaries: Vec<Thumbprint>,
    /// The name in lower case, for searching and sorting.
    pub name_key: Arc<str>,
    /// The latest `not_before` among the entry's certificates.
    pub begins: Timestamp,
    /// The earliest `not_after` among the entry's certificates.
    pub expires: Timestamp,
}

impl Certificate {
    /// Returns whether this is a secondary certificate.
    #[must_use]
    pub fn is_secondary(&self) -> bool {
        self.primary != self.registration.thumbprint
    }

    /// Returns all certificates of a record, the primary first.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the record contains an invalid field.
    pub fn of_record(record: CertificateRecord) -> Result<Vec<Self>, Error> {
        let CertificateRecord { secondaries, note, owner, .. } = &record;
        let (note, owner) = (note.clone(), owner.clone());
        let created_by = match record.created_by.as_slice() {
            [] => None,
            bytes => Some(thumbprint(bytes)?),
        };
        let last_moments = secondaries.iter().map(|secondary| secondary.not_after_unix_ms);
        let expires = last_moments.fold(record.not_after_unix_ms, i64::min);
        let first_moments = secondaries.iter().map(|secondary| secondary.not_before_unix_ms);
        let begins = first_moments.fold(record.not_before_unix_ms, i64::max);
        let secondaries = secondaries.iter().map(|secondary| thumbprint(&secondary.thumbprint));
        let entry = Arc::new(CertificateEntry {
            created: Timestamp(record.created_unix_ms),
            created_by,
            generated: record.generated,
            note,
            owner,
            secondaries: secondaries.collect::<Result<_, _>>()?,
            name_key: record.name.to_lowercase().into(),
            begins: Timestamp(begins),
            expires: Timestamp(expires),
        });
        let first = registration(&record)?;
        let primary = first.thumbprint;
        let mut all = Vec::with_capacity(1 + record.secondaries.len());
        for secondary in record.secondaries {
            let key = key(&secondary.key_digest, &secondary.der)?;
            let registration = Arc::new(stands_for(&first, secondary)?);
            all.push(Self { registration, primary, entry: Arc::clone(&entry), key });
        }
        let key = key(&record.key_digest, &record.der)?;
        all.insert(0, Self { registration: Arc::new(first), primary, entry, key });
        Ok(all)
    }
}

/// Returns the stored digest of a certificate's key, or computes it if none is stored.
fn key(digest: &[u8], der: &[u8]) -> Result<KeyDigest, Error> {
    match KeyDigest::from_bytes(digest) {
        Some(key) => Ok(key),
        None => certificates::key_digest(der).map_err(corrupt),
    }
}

fn corrupt(why: impl ToString) -> Error {
    Error::corrupt("certificate", why)
}

fn thumbprint(bytes: &[u8]) -> Result<Thumbprint, Error> {
    Thumbprint::from_bytes(bytes).map_err(corrupt)
}

/// Returns the primary's registration.
fn registration(record: &CertificateRecord) -> Result<Registration, Error> {
    let grants = record.grants.iter().map(|grant| {
        let access = Access::try_from(grant.access).map_err(corrupt)?;
        Ok((DatabaseId(grant.database_id), access))
    });
    Ok(Registration {
        thumbprint: thumbprint(&record.thumbprint)?,
        name: record.name.clone(),
        clearance: Clearance::try_from(record.clearance).map_err(corrupt)?,
        grants: grants.collect::<Result<_, Error>>()?,
        not_before: Timestamp(record.not_before_unix_ms),
        not_after: Timestamp(record.not_after_unix_ms),
        disabled: record.disabled,
        revision: record.revision,
        node: (record.node_id != 0).then_some(NodeId(record.node_id)),
        second_factor: None, // Stored in a record of its own.
        der: record.der.as_slice().into(),
    })
}

/// Returns a secondary's registration: the primary's permissions, with the secondary's own thumbprint, bytes and dates.
/// A secondary never belongs to a node.
fn stands_for(primary: &Registration, secondary: SecondaryRecord) -> Result<Registration, Error> {
    Ok(Registration {
        thumbprint: thumbprint(&secondary.thumbprint)?,
        not_before: Timestamp(secondary.not_before_unix_ms),
        not_after: Timestamp(secondary.not_after_unix_ms),
        node: None,
        der: secondary.der.into(),
        ..primary.clone()
    })
}
