//! Runs one order: publishes the answers to its challenges, and obtains the certificate.

use std::time::Duration;

use rookery_base::os::command::secret_output;
use rookery_consensus::Consensus;
use rookery_edge::Edge;
use rookery_outbound::acme::{self, Answer, Authority, Order};
use rookery_pki::{
    certificates,
    tls::{IdentityError, TlsIdentity, acme::NewKey},
};
use rookery_proto::{
    log::v1::{AcmeAnswer, ClusterCommand, PutAcmeOrder, cluster_command::Command},
    security::v1::{AcmeChallenge, AcmeSettings},
};
use rustls_pki_types::CertificateDer;
use tokio::{
    task::spawn_blocking,
    time::{Instant, error::Elapsed, sleep, timeout},
};

use crate::{cluster_secret, limits, outbound::connector_without_rules};

/// Interval at which a node checks whether its command has been applied.
const APPLIED_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node waits for the other nodes to apply its answers.
const PEERS_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a node did not get its certificate.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Authority(#[from] acme::Error),
    #[error(transparent)]
    Cluster(#[from] rookery_consensus::Error),
    #[error(transparent)]
    AccountKey(#[from] cluster_secret::Error),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("the order took too long")]
    Timeout(#[from] Elapsed),
    #[error("{0}")]
    Other(String),
}

/// Obtains a certificate for the names in the configuration of this node, which must have reserved them.
pub(super) async fn obtain(
    edge: &Edge,
    settings: &AcmeSettings,
    account_key: &[u8],
    replaces: Option<&CertificateDer<'static>>,
) -> Result<TlsIdentity, Error> {
    let tls = &edge.consensus.local.configuration().tls;
    let command = tls.acme_dns_exec.as_deref().unwrap_or_default();
    let authority = Authority::new(connector_without_rules(&edge.consensus), settings)?;
    let mut records = Vec::new();
    let validating = async {
        let mut order = authority.order(account_key, &tls.acme_names, replaces).await?;
        let answers = order.answers().await?;
        if settings.challenge() == AcmeChallenge::Dns {
            for answer in answers {
                let record = txt_record(answer);
                records.push(record.clone());
                run_dns_command(command, "present", record).await?;
            }
        } else {
            let revision = put_order(&edge.consensus, answers).await?;
            wait_for_peers(&edge.consensus, revision).await;
        }
        order.validate().await?;
        Ok::<Order, Error>(order)
    };
    let validated = timeout(limits::ACME_STEP_TIMEOUT, validating).await;
    for record in records {
        if let Err(error) = run_dns_command(command, "cleanup", record).await {
            tracing::warn!(%error, "cannot delete the DNS record of an ACME challenge");
        }
    }
    let order = validated??;
    let key = NewKey::generate(&tls.acme_names).map_err(|why| Error::Other(why.to_string()))?;
    let chain = timeout(limits::ACME_STEP_TIMEOUT, order.finish(&key.request)).await??;
    let identity = key.into_identity(&chain)?;
    check_names(&identity, &tls.acme_names)?;
    Ok(identity)
}

/// Reserves the names of this node, and stores the answers. Returns the revision of the registry that has them.
pub(super) async fn put_order(consensus: &Consensus, answers: Vec<Answer>) -> Result<u64, Error> {
    let stored = |it: Answer| AcmeAnswer { name: it.name, key_authorization: it.key_authorization };
    let put = PutAcmeOrder {
        node_id: consensus.local.node_id().0,
        names: consensus.local.configuration().tls.acme_names.clone(),
        answers: answers.into_iter().map(stored).collect(),
    };
    propose(consensus, Command::PutAcmeOrder(put)).await
}

/// Proposes a command, and waits until this node has applied it. Returns the revision of the registry after it.
pub(super) async fn propose(consensus: &Consensus, command: Command) -> Result<u64, Error> {
    let command = ClusterCommand { command: Some(command) };
    rookery_cluster::check(&command).map_err(|refusal| Error::Other(refusal.message))?;
    let deadline = Instant::now() + limits::DEADLINE_MAX;
    let proposing = Box::pin(consensus.proposals.propose_as_member(command, deadline));
    let revision = proposing.await?.registry_revision;
    let applied = async {
        while consensus.local.registry().revision < revision {
            sleep(APPLIED_INTERVAL).await;
        }
    };
    timeout(limits::DEADLINE_MAX, applied).await?;
    Ok(revision)
}

/// Waits until all nodes have the answers, because the authority may ask any of them. Gives up on nodes that are down.
async fn wait_for_peers(consensus: &Consensus, revision: u64) {
    let deadline = Instant::now() + PEERS_TIMEOUT;
    while !consensus.peers.known_to_all(revision).await && Instant::now() < deadline {
        sleep(APPLIED_INTERVAL).await;
    }
}

/// Returns the name and the content of the TXT record for an answer.
fn txt_record(answer: Answer) -> [String; 2] {
    [format!("_acme-challenge.{}.", answer.name.trim_start_matches("*.")), answer.dns_value]
}

async fn run_dns_command(words: &[String], action: &str, record: [String; 2]) -> Result<(), Error> {
    let failed = |why: String| Error::Other(format!("the command tls.acme_dns_exec {why}"));
    let Some((program, arguments)) = words.split_first() else {
        return Err(failed("is not set, but the challenge dns-01 needs it".to_owned()));
    };
    let (program, mut arguments) = (program.clone(), arguments.to_vec());
    arguments.push(action.to_owned());
    arguments.extend(record);
    let running = spawn_blocking(move || {
        let (bytes_max, limit) = (limits::ACME_DNS_OUTPUT_BYTES_MAX, limits::ACME_DNS_TIMEOUT);
        secret_output(&program, &arguments, "ACME DNS command", bytes_max, limit).map(drop)
    });
    running.await.unwrap_or_else(|error| Err(error.to_string())).map_err(failed)
}

/// Refuses a certificate that clients would not accept for one of the names.
fn check_names(identity: &TlsIdentity, names: &[String]) -> Result<(), Error> {
    for name in names {
        if !certificates::covers_host(identity.certificate_der(), &name.replace('*', "any")) {
            return Err(Error::Other(format!("the issued certificate is not valid for {name}")));
        }
    }
    Ok(())
}
