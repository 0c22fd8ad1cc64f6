//! Stores this node's certificates and keys in its data folder. The file is encrypted and replaced atomically.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use prost::Message as _;
use rookery_base::names::{GroupId, Thumbprint};
use rookery_crypto::{Keyring, Place, Purpose};
use rookery_pki::tls::TlsIdentity;
use rookery_proto::log::v1::{NodeRecord, StoredIdentities, StoredIdentity};
use rustls_pki_types::CertificateDer;
use zeroize::{Zeroize as _, Zeroizing};

/// Name of the file in the data folder.
pub const FILE: &str = "certificates";

const PLACE: Place<'static> = Place {
    purpose: Purpose::ServerCertificates,
    group: GroupId::CLUSTER,
    table: 0,
    key: b"server certificates",
};

/// The certificates and keys that are stored in the data folder.
pub struct IdentityStore {
    path: PathBuf,
    keyring: Arc<Keyring>,
    identities: Vec<Arc<TlsIdentity>>,
    current: Option<Thumbprint>,
    source: Option<Thumbprint>,
}

impl IdentityStore {
    /// Opens the file in a data folder. A missing file counts as empty.
    ///
    /// # Errors
    /// The file is damaged or cannot be read.
    pub fn open(folder: &Path, keyring: Arc<Keyring>) -> Result<Self, rookery_crypto::Error> {
        let path = folder.join(FILE);
        let none = Self { path, keyring, identities: Vec::new(), current: None, source: None };
        let sealed = match fs::read(&none.path) {
            Ok(sealed) => sealed,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(none),
            Err(source) => {
                let what = format!("cannot read {}", none.path.display());
                return Err(rookery_crypto::Error::Io { what, source });
            }
        };
        let damaged = || rookery_crypto::Error::NotAuthentic("the stored certificates are corrupt");
        let opened = Zeroizing::new(none.keyring.keys().open(&PLACE, &sealed)?);
        let stored = StoredIdentities::decode(opened.as_slice()).map_err(|_| damaged())?;
        let mut identities = Vec::new();
        for mut identity in stored.identities {
            let key = Zeroizing::new(std::mem::take(&mut identity.key));
            let chain = identity.chain.into_iter().map(CertificateDer::from).collect();
            identities.push(Arc::new(TlsIdentity::new(chain, key).map_err(|_| damaged())?));
        }
        let thumbprint = |bytes: &[u8]| Thumbprint::from_bytes(bytes).ok();
        let (current, source) = (thumbprint(&stored.current), thumbprint(&stored.source));
        Ok(Self { identities, current, source, ..none })
    }

    /// Returns the identity to present in new handshakes.
    #[must_use]
    pub fn current(&self) -> Option<Arc<TlsIdentity>> {
        self.current.and_then(|current| self.find(&current))
    }

    /// Returns the certificate most recently adopted from the configured certificate source.
    #[must_use]
    pub fn source(&self) -> Option<Thumbprint> {
        self.source
    }

    /// Finds a stored identity.
    #[must_use]
    pub fn find(&self, thumbprint: &Thumbprint) -> Option<Arc<TlsIdentity>> {
        self.identities.iter().find(|kept| kept.thumbprint() == *thumbprint).cloned()
    }

    /// Finds the first stored identity that is listed in a node's record. The record lists the current certificate
    /// first.
    #[must_use]
    pub fn first_of(&self, record: &NodeRecord) -> Option<Arc<TlsIdentity>> {
        std::iter::once(&record.thumbprint)
            .chain(&record.other_thumbprints)
            .filter_map(|bytes| Thumbprint::from_bytes(bytes).ok())
            .find_map(|thumbprint| self.find(&thumbprint))
    }

    /// Returns all stored identities except the current one.
    #[must_use]
    pub fn others(&self) -> Vec<Arc<TlsIdentity>> {
        let other = |kept: &&Arc<TlsIdentity>| Some(kept.thumbprint()) != self.current;
        self.identities.iter().filter(other).cloned().collect()
    }

    /// Stores another identity.
    ///
    /// # Errors
    /// The file cannot be written. In this case, nothing is changed. The same applies to all methods below.
    pub fn add(&mut self, identity: Arc<TlsIdentity>) -> Result<(), rookery_crypto::Error> {
        if self.find(&identity.thumbprint()).is_some() {
            return Ok(());
        }
        let identities = self.identities.iter().cloned().chain([identity]).collect();
        self.change(identities, self.current, self.source)
    }

    /// Makes a stored identity the current one.
    pub fn present(&mut self, thumbprint: Thumbprint) -> Result<(), rookery_crypto::Error> {
        self.change(self.identities.clone(), Some(thumbprint), self.source)
    }

    /// Makes a stored identity the current one, and atomically records that it came from the configured certificate
    /// source. Without that record, the node would later mistake the same certificate for a new one, and use it to
    /// replace a certificate installed by the cluster.
    pub fn present_from_source(
        &mut self,
        thumbprint: Thumbprint,
    ) -> Result<(), rookery_crypto::Error> {
        self.change(self.identities.clone(), Some(thumbprint), Some(thumbprint))
    }

    /// Returns whether the certificate read from the configured source (`found`) is already known: either it was the
    /// last one adopted from that source, or it is in use now. If it is in use, also marks it as adopted, so that it
    /// does not look new after a later replacement.
    pub fn holds_nothing_new(&mut self, found: Thumbprint) -> Result<bool, rookery_crypto::Error> {
        if self.source == Some(found) {
            return Ok(true);
        }
        if self.current != Some(found) {
            return Ok(false);
        }
        self.change(self.identities.clone(), self.current, Some(found))?;
        Ok(true)
    }

    /// Deletes all identities except the current one and those for which `keep` returns true. Returns whether any were
    /// deleted.
    pub fn keep_only(
        &mut self,
        keep: impl Fn(&Thumbprint) -> bool,
    ) -> Result<bool, rookery_crypto::Error> {
        let kept = |identity: &&Arc<TlsIdentity>| {
            let thumbprint = identity.thumbprint();
            Some(thumbprint) == self.current || keep(&thumbprint)
        };
        let identities: Vec<_> = self.identities.iter().filter(kept).cloned().collect();
        if identities.len() == self.identities.len() {
            return Ok(false);
        }
        self.change(identities, self.current, self.source)?;
        Ok(true)
    }

    /// Re-encrypts the file with the newest key.
    pub fn reseal(&mut self) -> Result<(), rookery_crypto::Error> {
        self.change(self.identities.clone(), self.current, self.source)
    }

    /// Writes the file first, then updates the in-memory state.
    fn change(
        &mut self,
        identities: Vec<Arc<TlsIdentity>>,
        current: Option<Thumbprint>,
        source: Option<Thumbprint>,
    ) -> Result<(), rookery_crypto::Error> {
        let bytes =
            |it: Option<Thumbprint>| it.map(|it| it.as_bytes().to_vec()).unwrap_or_default();
        let mut stored = StoredIdentities {
            identities: identities
                .iter()
                .map(|identity| StoredIdentity {
                    chain: identity.chain().iter().map(|der| der.to_vec()).collect(),
                    key: identity.expose_key_der().to_vec(),
                })
                .collect(),
            current: bytes(current),
            source: bytes(source),
        };
        let encoded = Zeroizing::new(stored.encode_to_vec());
        stored.identities.iter_mut().for_each(|identity| identity.key.zeroize());
        let sealed = self.keyring.keys().seal(&PLACE, &encoded)?;
        rookery_crypto::replace_file(&self.path, &sealed)?;
        (self.identities, self.current, self.source) = (identities, current, source);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_crypto::MasterKey;

    use super::*;

    fn identity(name: &str) -> Arc<TlsIdentity> {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(vec![format!("{name}.example")]).unwrap();
        let certificate = params.self_signed(&key).unwrap().der().clone();
        let key = Zeroizing::new(key.serialize_der());
        Arc::new(TlsIdentity::new(vec![certificate], key).unwrap())
    }

    #[test]
    fn each_version_of_a_source_is_applied_once() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let keyring = Keyring::open(&data, &MasterKey::random().unwrap()).unwrap();
        let mut kept = IdentityStore::open(&data, keyring.clone()).unwrap();
        let [own, first, second] = ["own", "first", "second"].map(identity);
        for identity in [&own, &first, &second] {
            kept.add(identity.clone()).unwrap();
        }
        let [own, first, second] = [own, first, second].map(|identity| identity.thumbprint());
        kept.present_from_source(own).unwrap();
        // Simulate two cluster-wide replacements. In between, an administrator copies the first new certificate to the
        // configured certificate source.
        kept.present(first).unwrap();
        assert!(kept.holds_nothing_new(own).unwrap());
        assert!(kept.holds_nothing_new(first).unwrap());
        kept.present(second).unwrap();
        // After a restart, the node still knows the last certificate from the configured certificate source.
        let mut kept = IdentityStore::open(&data, keyring.clone()).unwrap();
        assert_eq!(kept.current().unwrap().thumbprint(), second);
        assert!(
            kept.holds_nothing_new(first).unwrap(),
            "a stale source does not restore an old certificate"
        );
        assert!(!kept.holds_nothing_new(own).unwrap(), "new for this source by now");
        kept.present_from_source(own).unwrap();
        let kept = IdentityStore::open(&data, keyring).unwrap();
        let now = (kept.current().unwrap().thumbprint(), kept.source());
        assert_eq!(now, (own, Some(own)));
    }
}
