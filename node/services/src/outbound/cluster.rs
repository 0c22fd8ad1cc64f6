//! The database of another cluster that a connection string names, and the key pair with which a node logs in there.

use std::time::Duration;

use prost::Message;
use rookery_base::names::{DatabaseId, Timestamp};
use rookery_edge::Edge;
use rookery_outbound::{Cluster, Error};
use rookery_pki::certificates::{self, IssueRequest, IssuedCertificate};
use rookery_proto::{
    Reason,
    document::v1::{GetConflictRulesRequest, GetConflictRulesResponse},
    log::v1::Refusal,
    refusal::refusal,
    task::v1::{Purpose, connection_target::Kind},
};

use super::{connector_for, refusal_of, unopened};
use crate::{cluster_secret::Secrets, limits};

/// A database of another cluster. Each call checks the outbound rules and the connection string again.
pub(crate) struct RemoteDatabase {
    cluster: Cluster,
    /// Its name in that cluster.
    pub name: String,
    /// Its ID in version vectors, and the number of its recoveries. If either changes, it may lack what was sent.
    pub identity: String,
    /// The ID of the local database in version vectors.
    pub own_source: String,
    patience: Duration,
}

impl RemoteDatabase {
    /// Logs in with a stored connection string. Calls are repeated for `patience` while no node responds.
    pub(crate) async fn open(
        edge: &Edge,
        database: DatabaseId,
        name: &str,
        purpose: Purpose,
        patience: Duration,
    ) -> Result<Self, Refusal> {
        let registry = edge.consensus.local.registry();
        let record = registry.usable_connection_string(database, name, purpose)?;
        let Some(Kind::Cluster(target)) = record.target.as_ref().and_then(|it| it.kind.as_ref())
        else {
            let why = "the target of the connection string must be a cluster";
            return Err(refusal(Reason::InvalidArgument, why));
        };
        let connector = connector_for(edge, database, record, purpose);
        let key = Secrets::new(&edge.consensus, &edge.node.sealing).open_login(&registry, record);
        let cluster =
            Cluster::new(connector, target, &key.map_err(unopened)?).map_err(refusal_of)?;
        let name = target.database.clone();
        let own_source = rookery_database::source_id(registry.founding_id(), database);
        let mut remote = Self { cluster, name, identity: String::new(), own_source, patience };
        remote.identify().await?;
        Ok(remote)
    }

    /// Updates [`Self::identity`]. It changes if another database gets the name, or if the cluster is recovered.
    pub(crate) async fn identify(&mut self) -> Result<(), Refusal> {
        let request = GetConflictRulesRequest { database: self.name.clone() };
        let rules: GetConflictRulesResponse =
            self.call("ConflictService/GetConflictRules", &request).await?.map_err(rejected)?;
        if rules.source.len() != self.own_source.len() {
            return Err(refusal_of(Error::Unreachable));
        }
        if rules.source == self.own_source {
            let why = "the destination is this database; change the connection string";
            return Err(refusal(Reason::InvalidArgument, why));
        }
        self.identity = format!("{}/{}", rules.source, rules.recoveries);
        Ok(())
    }

    /// Makes an idempotent call of the document API. The inner error is the refusal of the other cluster, which must
    /// pass [`rejected`] before it becomes the error of a task.
    pub(crate) async fn call<R: Message + Default>(
        &mut self,
        rpc: &str,
        request: &impl Message,
    ) -> Result<Result<R, Refusal>, Refusal> {
        let rpc = format!("rookery.document.v1.{rpc}");
        self.cluster.call(&rpc, request, self.patience).await.map_err(|error| {
            if error != Error::Refused {
                return refusal_of(error);
            }
            let why = "the other cluster refused the certificate of the connection string; register it there as a \
                       User with Read/Write access to the database";
            refusal(Reason::DestinationRefused, why)
        })
    }
}

/// Converts the refusal of another cluster, so that its reason cannot be mistaken for a problem of this one.
pub(crate) fn rejected(remote: Refusal) -> Refusal {
    let reason = if remote.reason == Reason::SourceInUse {
        Reason::SourceInUse
    } else if remote.reason == Reason::DatabaseFull || remote.reason == Reason::DiskFull {
        Reason::DestinationFull
    } else {
        Reason::DestinationRejected
    };
    // That message names documents, and the errors of a task are stored outside its database.
    let why = if remote.reason == Reason::UniqueViolation {
        "check its unique indexes"
    } else {
        remote.message.as_str()
    };
    refusal(reason, format!("the destination responded with {}: {why}", remote.reason))
}

/// Returns whether another cluster may accept the parts of a request that it has refused.
pub(crate) fn is_too_large(remote: &Refusal) -> bool {
    remote.reason == Reason::LimitExceeded || remote.reason == Reason::MessageTooLarge
}

/// Generates the key pair of a connection string. Its issuer is discarded, because trust comes only from registration.
pub(crate) fn new_key_pair(
    name: &str,
    now: Timestamp,
) -> Result<IssuedCertificate, certificates::Error> {
    let request = |common_name: String| IssueRequest {
        common_name,
        not_before: Timestamp(now.0 - limits::CONNECTION_CERTIFICATE_BACKDATED_MS),
        not_after: Timestamp(now.0 + limits::CONNECTION_CERTIFICATE_LIFE_MS),
    };
    let issuer = certificates::issue_ca(&request("Rookery connection strings".to_owned()))?;
    certificates::issue_client(&request(name.to_owned()), &issuer.der, issuer.key_pem.expose())
}
