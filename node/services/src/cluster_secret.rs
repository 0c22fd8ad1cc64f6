//! Distribution of the cluster secret: creates it on first use, decrypts it on this node, and encrypts it for members
//! that do not have it yet.
//!
//! ```text
//! 32 random bytes ── HPKE, to each member's sealing key ──> ClusterSecretRecord ──> opened by each member for itself
//! ```
//!
//! 1. If there is no secret yet, the first node that needs one creates and proposes it. If several nodes do this, the
//!    first proposal in the log wins.
//! 2. A new member registers its sealing key. The leader then encrypts the secret for the new member
//!    ([`Secrets::tend`]). If the leader does not have the secret, any member that has it takes over.
//! 3. A removed node still knows the secret. The members therefore create a new secret, re-encrypt everything with it,
//!    and delete the old one. The removed node can still decrypt data that it copied before its removal, but nothing
//!    newer.
//!
//! **Invariant:** the plaintext secret exists only in the memory of members.

use prost::Message as _;
use rookery_base::names::{RequestId, Thumbprint};
use rookery_cluster::Registry;
use rookery_consensus::Consensus;
use rookery_crypto::{ClusterSecret, SealingKey, SealingPublicKey};
use rookery_edge::convert;
use rookery_proto::{
    Reason,
    log::v1::{
        AcmeRecord, ClusterCommand, ClusterSecretRecord, ConnectionStringRecord,
        ForgetClusterSecret, NodeRecord, PutAcmeAccountKey, PutClusterSecret,
        ResealConnectionString, ResealSecondFactor, ResealTask, SealClusterSecret, SealedBackupKey,
        SealedFor, SecondFactorRecord, TaskRecord, cluster_command::Command,
    },
};
use tokio::time::Instant;
use tonic::{Code, Status};
use zeroize::Zeroizing;

use crate::limits;

/// The HPKE purpose label used to encrypt the secret for a node. Decryption requires the same label.
const PURPOSE: &str = "cluster secret";
/// The purpose label used to encrypt second factors with the cluster secret.
const SECOND_FACTOR: &str = "second factor";
/// The purpose label used to encrypt the secrets of connection strings.
const LOGIN: &str = "connection string";
/// The purpose label used to encrypt the backup keys of tasks.
const BACKUP_KEY: &str = "backup key";
/// The purpose label used to encrypt the key of the ACME account.
const ACME_KEY: &str = "ACME account key";
/// Maximum number of secrets of each kind that are re-encrypted in one round.
const RESEALED_AT_ONCE: usize = 64;

/// Why this node cannot use the cluster secret.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The secret has not been encrypted for this node yet.
    #[error("cluster secret {0} has not been shared with this node yet")]
    NotSealedHere(u64),
    /// The secret cannot be decrypted, or the random number generator failed.
    #[error(transparent)]
    Crypto(#[from] rookery_crypto::Error),
    /// The proposal failed.
    #[error(transparent)]
    Consensus(#[from] rookery_consensus::Error),
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        match error {
            Error::NotSealedHere(_) => convert::Answer::new(
                Code::Unavailable,
                Reason::ClusterSecretMissing,
                "This node joined recently and has not yet received the cluster secret that encrypts stored secrets. \
                 Retry, or use another node.",
            )
            .retry()
            .status(),
            Error::Crypto(cause) => convert::internal("Could not encrypt or decrypt a secret", cause),
            Error::Consensus(error) => convert::status(error),
        }
    }
}

/// This node's handle to the cluster secrets.
pub(crate) struct Secrets<'a> {
    consensus: &'a Consensus,
    sealing: &'a SealingKey,
}

impl<'a> Secrets<'a> {
    /// Creates a handle that decrypts secrets with this node's sealing key.
    #[must_use]
    pub(crate) fn new(consensus: &'a Consensus, sealing: &'a SealingKey) -> Self {
        Self { consensus, sealing }
    }

    /// Returns the secret for encrypting new data. Creates it on first use.
    ///
    /// # Errors
    /// Returns an [`Error`] if the secret cannot be created or decrypted.
    pub(crate) async fn current(&self, deadline: Instant) -> Result<ClusterSecret, Error> {
        let registry = self.consensus.freshness.fresh(deadline).await?.registry;
        if registry.current_cluster_secret().is_none() {
            self.make(&registry, 0, deadline).await?;
        }
        let registry = self.consensus.freshness.fresh(deadline).await?.registry;
        let record = registry.current_cluster_secret().ok_or(Error::NotSealedHere(0))?;
        self.open(&registry, record)
    }

    /// Decrypts a second factor. The content is a `FactorSecret`.
    ///
    /// # Errors
    /// Returns an [`Error`] if this node does not have the secret, or if the content is damaged.
    pub(crate) fn open_factor(
        &self,
        registry: &Registry,
        record: &SecondFactorRecord,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let secret = registry.cluster_secret(record.key_id);
        let secret = self.open(registry, secret.ok_or(Error::NotSealedHere(record.key_id))?)?;
        let owner = owner(record)?;
        Ok(secret.open(SECOND_FACTOR, &owner, &record.sealed)?)
    }

    /// Encrypts a second factor for `owner`.
    ///
    /// # Errors
    /// [`Error::Crypto`] if the random number generator failed.
    pub(crate) fn seal_factor(
        secret: &ClusterSecret,
        owner: &Thumbprint,
        content: &[u8],
    ) -> Result<Vec<u8>, Error> {
        Ok(secret.seal(SECOND_FACTOR, owner, content)?)
    }

    /// Decrypts the secret of a connection string.
    ///
    /// # Errors
    /// Returns an [`Error`] if this node does not have the cluster secret, or if the record was changed.
    pub(crate) fn open_login(
        &self,
        registry: &Registry,
        record: &ConnectionStringRecord,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let secret = registry.cluster_secret(record.key_id);
        let secret = self.open(registry, secret.ok_or(Error::NotSealedHere(record.key_id))?)?;
        Ok(secret.open(LOGIN, &login_owner(record), &record.sealed)?)
    }

    /// Encrypts the secret of a connection string. A retry of `request` gets the same bytes.
    ///
    /// # Errors
    /// [`Error::Crypto`] if the encryption failed.
    pub(crate) fn seal_login(
        secret: &ClusterSecret,
        record: &ConnectionStringRecord,
        content: &[u8],
        request: RequestId,
    ) -> Result<Vec<u8>, Error> {
        Ok(secret.seal_for_request(request, LOGIN, &login_owner(record), content)?)
    }

    /// Decrypts the backup key of a task.
    ///
    /// # Errors
    /// Returns an [`Error`] if this node does not have the cluster secret, or if the record was changed.
    pub(crate) fn open_backup_key(
        &self,
        registry: &Registry,
        task: &TaskRecord,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let key = task.key.clone().unwrap_or_default();
        let secret = registry.cluster_secret(key.cluster_secret_id);
        let secret =
            self.open(registry, secret.ok_or(Error::NotSealedHere(key.cluster_secret_id))?)?;
        Ok(secret.open(BACKUP_KEY, &task_owner(task.database_id, task.name()), &key.sealed)?)
    }

    /// Encrypts the backup key of a task. A retry of `request` gets the same bytes.
    ///
    /// # Errors
    /// [`Error::Crypto`] if the encryption failed.
    pub(crate) fn seal_backup_key(
        secret: &ClusterSecret,
        (database_id, name): (u64, &str),
        key: &[u8],
        key_id: String,
        request: RequestId,
    ) -> Result<SealedBackupKey, Error> {
        let sealed =
            secret.seal_for_request(request, BACKUP_KEY, &task_owner(database_id, name), key)?;
        Ok(SealedBackupKey { cluster_secret_id: secret.id(), sealed, key_id })
    }

    /// Decrypts the key of the ACME account.
    ///
    /// # Errors
    /// Returns an [`Error`] if this node does not have the cluster secret, or if the record was changed.
    pub(crate) fn open_acme_key(
        &self,
        registry: &Registry,
        record: &AcmeRecord,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        let secret = registry.cluster_secret(record.key_id);
        let secret = self.open(registry, secret.ok_or(Error::NotSealedHere(record.key_id))?)?;
        Ok(secret.open(ACME_KEY, &acme_owner(record), &record.sealed)?)
    }

    /// Encrypts the key of the ACME account with the current secret, and stores it unless `record` has changed.
    ///
    /// # Errors
    /// Returns an [`Error`] if this node does not have the cluster secret, or if the proposal failed.
    pub(crate) async fn put_acme_key(
        &self,
        record: &AcmeRecord,
        key: &[u8],
        deadline: Instant,
    ) -> Result<(), Error> {
        let secret = self.current(deadline).await?;
        let put = PutAcmeAccountKey {
            expected_revision: record.revision,
            key_id: secret.id(),
            sealed: secret.seal(ACME_KEY, &acme_owner(record), key)?,
        };
        self.put(Command::PutAcmeAccountKey(put), deadline).await
    }

    fn open(
        &self,
        registry: &Registry,
        record: &ClusterSecretRecord,
    ) -> Result<ClusterSecret, Error> {
        // This node may not know its own ID yet, so it finds its record by the sealing key.
        let own = self.sealing.public();
        let nodes = registry.nodes().filter(|node| node.sealing_key == own.as_bytes());
        for node in nodes {
            if let Some(one) = record.sealed.iter().find(|one| one.node_id == node.id) {
                let bytes = self.sealing.open(PURPOSE, &context(registry, node.id), &one.sealed)?;
                return Ok(ClusterSecret::take(record.key_id, &bytes)?);
            }
        }
        Err(Error::NotSealedHere(record.key_id))
    }

    /// Creates and proposes a new secret to replace the one with ID `replaces`. Losing the race to another node is not
    /// an error.
    async fn make(
        &self,
        registry: &Registry,
        replaces: u64,
        deadline: Instant,
    ) -> Result<(), Error> {
        let mut bytes = Zeroizing::new(vec![0; 32]);
        rookery_crypto::random(&mut bytes)?;
        let sealed = seal_to(registry, registry.nodes().map(|node| &**node), &bytes)?;
        if sealed.is_empty() {
            return Err(Error::NotSealedHere(0)); // No member has registered its sealing key yet.
        }
        self.put(Command::PutClusterSecret(PutClusterSecret { replaces, sealed }), deadline).await
    }

    async fn put(&self, command: Command, deadline: Instant) -> Result<(), Error> {
        let command = ClusterCommand { command: Some(command) };
        match self.consensus.proposals.propose_as_member(command, deadline).await {
            Ok(_) => Ok(()),
            Err(rookery_consensus::Error::Refused(why)) if why.reason == Reason::Concurrency => {
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Runs one maintenance round: shares the secret with new members, and rotates it after a member has been removed.
    ///
    /// # Errors
    /// Returns an [`Error`] if a step failed. The next round retries it.
    pub(crate) async fn tend(&self) -> Result<(), Error> {
        let registry = self.consensus.local.registry();
        let Some(current) = registry.current_cluster_secret() else { return Ok(()) };
        if !self.is_responsible(current).await {
            return Ok(());
        }
        let deadline = Instant::now() + limits::DEADLINE_DEFAULT;
        for record in registry.cluster_secrets() {
            self.share(&registry, record, deadline).await?;
        }
        // If the maximum number of secrets is reached, postpone the rotation until re-encryption has freed an old one.
        let room = registry.cluster_secrets().count() < limits::CLUSTER_SECRETS_MAX;
        if current.leaver_knew && room {
            tracing::info!(
                key_id = current.key_id,
                "a removed member had access to the cluster secret"
            );
            return self.make(&registry, current.key_id, deadline).await;
        }
        self.reseal(&registry, current, deadline).await?;
        let unused = |record: &&std::sync::Arc<ClusterSecretRecord>| {
            record.key_id != current.key_id && !registry.is_cluster_secret_used(record.key_id)
        };
        for record in registry.cluster_secrets().filter(unused) {
            let forget = ForgetClusterSecret { key_id: record.key_id };
            self.put(Command::ForgetClusterSecret(forget), deadline).await?;
            tracing::info!(key_id = record.key_id, "the cluster secret was replaced");
        }
        Ok(())
    }

    /// Returns whether this node is responsible for maintaining the secret. The leader is responsible if it has the
    /// secret. Otherwise, any member that has the secret is.
    async fn is_responsible(&self, current: &ClusterSecretRecord) -> bool {
        let status = self.consensus.status.status_local();
        let me = status.node.as_ref().map_or(0, |node| node.id);
        let leader = status.groups.iter().find(|group| group.group == "cluster");
        let leader = leader.map_or(0, |group| group.leader_id);
        let has = |id: u64| current.sealed.iter().any(|one| one.node_id == id);
        leader != 0 && has(me) && (me == leader || !has(leader))
    }

    /// Encrypts a secret for the members that do not have it yet and have registered a sealing key.
    async fn share(
        &self,
        registry: &Registry,
        record: &ClusterSecretRecord,
        deadline: Instant,
    ) -> Result<(), Error> {
        let lacks = |node: &&NodeRecord| {
            !node.sealing_key.is_empty() && !record.sealed.iter().any(|one| one.node_id == node.id)
        };
        let lacking: Vec<&NodeRecord> =
            registry.nodes().map(|node| &**node).filter(lacks).collect();
        if lacking.is_empty() {
            return Ok(());
        }
        let secret = self.open(registry, record)?;
        let sealed = seal_to(registry, lacking.into_iter(), secret.expose())?;
        let key_id = record.key_id;
        self.put(Command::SealClusterSecret(SealClusterSecret { key_id, sealed }), deadline).await
    }

    async fn reseal(
        &self,
        registry: &Registry,
        current: &ClusterSecretRecord,
        deadline: Instant,
    ) -> Result<(), Error> {
        let old = registry
            .second_factors()
            .filter(|factor| factor.key_id != current.key_id && !rookery_cluster::is_lost(factor));
        for factor in old.take(RESEALED_AT_ONCE) {
            let content = self.open_factor(registry, factor)?;
            let secret = self.open(registry, current)?;
            let reseal = ResealSecondFactor {
                thumbprint: factor.thumbprint.clone(),
                from_key_id: factor.key_id,
                key_id: current.key_id,
                sealed: Self::seal_factor(&secret, &owner(factor)?, &content)?,
            };
            self.put(Command::ResealSecondFactor(reseal), deadline).await?;
        }
        let acme = registry.acme().filter(|it| !it.sealed.is_empty());
        if let Some(record) = acme.filter(|it| it.key_id != current.key_id) {
            let key = self.open_acme_key(registry, record)?;
            self.put_acme_key(record, &key, deadline).await?;
        }
        for record in outdated_logins(registry, current.key_id) {
            let content = self.open_login(registry, record)?;
            let secret = self.open(registry, current)?;
            let reseal = ResealConnectionString {
                database_id: record.database_id,
                name: record.name.clone(),
                secret_revision: record.secret_revision,
                key_id: current.key_id,
                sealed: Self::seal_login(&secret, record, &content, RequestId::random())?,
            };
            self.put(Command::ResealConnectionString(reseal), deadline).await?;
        }
        for task in outdated_tasks(registry, current.key_id) {
            let (key, secret) =
                (self.open_backup_key(registry, task)?, self.open(registry, current)?);
            let (database_id, name) = (task.database_id, task.name());
            let key_id = task.key.clone().unwrap_or_default().key_id;
            let new = Self::seal_backup_key(
                &secret,
                (database_id, name),
                &key,
                key_id,
                RequestId::random(),
            )?;
            let reseal = ResealTask {
                database_id,
                name: name.to_owned(),
                old: task.key.clone(),
                new: Some(new),
            };
            self.put(Command::ResealTask(reseal), deadline).await?;
        }
        Ok(())
    }
}

/// Returns the next connection strings whose secrets are sealed with an older cluster secret.
fn outdated_logins(registry: &Registry, key_id: u64) -> Vec<&ConnectionStringRecord> {
    if registry.cluster_secrets().count() == 1 {
        return Vec::new();
    }
    let all = registry.all_connection_strings().map(|record| &**record);
    all.filter(|it| !it.sealed.is_empty() && it.key_id != key_id).take(RESEALED_AT_ONCE).collect()
}

/// Returns the next tasks whose keys are sealed with an older cluster secret.
fn outdated_tasks(registry: &Registry, key_id: u64) -> Vec<&TaskRecord> {
    let is_outdated =
        |task: &&TaskRecord| task.key.as_ref().is_some_and(|it| it.cluster_secret_id != key_id);
    registry.all_tasks().map(|task| &**task).filter(is_outdated).take(RESEALED_AT_ONCE).collect()
}

/// Returns the digest to which the key of a task is bound: its database and its name.
fn task_owner(database_id: u64, name: &str) -> Thumbprint {
    Thumbprint::of(format!("{database_id}/{}", name.to_ascii_lowercase()).as_bytes())
}

/// Returns the digest to which the secret of a connection string is bound: its database, its name and its target.
fn login_owner(record: &ConnectionStringRecord) -> Thumbprint {
    let bound = ConnectionStringRecord {
        database_id: record.database_id,
        name: record.name.clone(),
        target: record.target.clone(),
        ..ConnectionStringRecord::default()
    };
    Thumbprint::of(&bound.encode_to_vec())
}

/// Returns the digest to which the key of the ACME account is bound: its directory.
fn acme_owner(record: &AcmeRecord) -> Thumbprint {
    Thumbprint::of(record.settings.as_ref().map_or("", |it| it.directory.as_str()).as_bytes())
}

fn owner(record: &SecondFactorRecord) -> Result<Thumbprint, Error> {
    let owner = Thumbprint::from_bytes(&record.sealed_for);
    Ok(owner.map_err(|_| {
        rookery_crypto::Error::NotAuthentic("the second factor has a malformed thumbprint")
    })?)
}

/// Returns the context to which an encrypted secret is bound: the cluster and the node.
fn context(registry: &Registry, node_id: u64) -> Vec<u8> {
    [registry.founding_id().as_bytes(), &node_id.to_be_bytes()].concat()
}

/// Encrypts the secret for each of the given nodes that has registered a sealing key.
fn seal_to<'n>(
    registry: &Registry,
    nodes: impl Iterator<Item = &'n NodeRecord>,
    secret: &[u8],
) -> Result<Vec<SealedFor>, Error> {
    let able = nodes.filter(|node| !node.sealing_key.is_empty());
    let sealed = able.map(|node| {
        let key = SealingPublicKey::from_bytes(&node.sealing_key)?;
        let sealed = key.seal(PURPOSE, &context(registry, node.id), secret)?;
        Ok(SealedFor { node_id: node.id, sealed })
    });
    sealed.collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_proto::task::v1::{ConnectionTarget, S3Target, connection_target::Kind};

    use super::*;

    #[test]
    fn login_opens_only_for_its_database_name_and_target() {
        let record = |database_id, name: &str, address: &str| {
            let s3 = S3Target { address: address.to_owned(), ..S3Target::default() };
            let target = Some(ConnectionTarget { kind: Some(Kind::S3(s3)) });
            ConnectionStringRecord {
                database_id,
                name: name.to_owned(),
                target,
                ..Default::default()
            }
        };
        let key = ClusterSecret::take(1, &Zeroizing::new(vec![7; 32])).unwrap();
        let sealed =
            Secrets::seal_login(&key, &record(1, "a", "s3:1"), b"x", RequestId::random()).unwrap();
        for (record, expected) in [
            (record(1, "a", "s3:1"), true),
            (record(2, "a", "s3:1"), false),
            (record(1, "b", "s3:1"), false),
            (record(1, "a", "evil:1"), false),
        ] {
            assert_eq!(
                key.open(LOGIN, &login_owner(&record), &sealed).is_ok(),
                expected,
                "{record:?}"
            );
        }
    }
}
