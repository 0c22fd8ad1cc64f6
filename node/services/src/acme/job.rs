//! The job that keeps this node's certificate from an ACME authority current.

use std::{ops::Range, sync::Arc, time::Duration};

use rookery_cluster::limits::ACME_TEXT_BYTES_MAX;
use rookery_consensus::State;
use rookery_outbound::acme::{self, Authority};
use rookery_pki::{certificates, tls::TlsIdentity};
use rookery_proto::{
    log::v1::{AcmeRecord, AcmeResult, ReportAcmeResult, cluster_command::Command},
    security::v1::AcmeSettings,
};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use super::{
    order::{self, Error},
    schedule,
};
use crate::{
    Services,
    background::Background,
    cluster_secret::{self, Secrets},
    limits,
    outbound::connector_without_rules,
};

/// Interval between checks whether an order is due.
const INTERVAL: Duration = Duration::from_millis(500);

/// Orders and renews the certificate of this node, if its configuration has names for it.
pub(crate) async fn renew_regularly(node: Arc<Background>, _: CancellationToken) {
    if node.consensus.local.configuration().tls.acme_names.is_empty() {
        return std::future::pending().await;
    }
    let services = node.services.clone();
    let mut renewer =
        Renewer { services, unreported: None, unused: None, next_window: Instant::now() };
    loop {
        if let Err(error) = renewer.round().await {
            tracing::debug!(error = printable(&error), "cannot continue with ACME; will retry");
        }
        sleep(INTERVAL).await;
    }
}

struct Renewer {
    services: Arc<Services>,
    /// A result that is not in the registry yet. No order starts before it is, because the pause depends on it.
    unreported: Option<AcmeResult>,
    /// A certificate that could not be installed, and its directory. It is tried again, because authorities limit the
    /// number of certificates.
    unused: Option<(Arc<TlsIdentity>, String)>,
    /// When to ask the authority for the renewal time again.
    next_window: Instant,
}

impl Renewer {
    async fn round(&mut self) -> Result<(), Error> {
        self.report().await?;
        let services = self.services.clone();
        let local = &services.consensus.local;
        let registry = local.registry();
        let Some(acme) = registry.acme() else { return Ok(()) };
        let is_replacing = registry.replacement().is_some_and(rookery_cluster::is_running);
        if local.state() != State::Member || !local.is_fresh() || is_replacing {
            return Ok(());
        }
        let (me, names) = (local.node_id(), &local.configuration().tls.acme_names);
        let (record, current) = (registry.acme_node(me), services.node.identity.load());
        let now = services.clock.wall();
        let is_due = schedule::is_due(acme, &record, names, current.thumbprint(), now.0);
        let last = record.result.unwrap_or_default();
        let settings = acme.settings.clone().unwrap_or_default();
        if !is_due {
            self.follow_authority(&settings, &current, last).await;
        } else if !registry.is_acme_name_reserved(me, names, now) {
            let account_key = match account_key(&services, acme).await {
                // The key is new, or the cluster is not ready. Neither is a failed order.
                Ok(None) => return Ok(()),
                Ok(Some(key)) => Ok(key),
                Err(error) => Err(error),
            };
            order::put_order(&services.consensus, Vec::new()).await?;
            let installed = match account_key {
                Ok(key) => self.renew(&settings, &key, &last).await,
                Err(error) => Err(error),
            };
            let last =
                AcmeResult { began_revision: registry.revision, names: names.clone(), ..last };
            self.unreported = Some(result_of(installed, last, settings, services.clock.wall().0));
            self.next_window = Instant::now();
        }
        self.report().await
    }

    /// Obtains a certificate, and makes this node present it.
    async fn renew(
        &mut self,
        settings: &AcmeSettings,
        account_key: &[u8],
        last: &AcmeResult,
    ) -> Result<Arc<TlsIdentity>, Error> {
        let services = self.services.clone();
        let now = services.clock.wall().0;
        let identity = match self.unused.take() {
            Some((identity, directory))
                if directory == settings.directory
                    && now
                        < schedule::renewal_time(
                            validity(&identity),
                            None,
                            identity.thumbprint(),
                            0,
                        ) =>
            {
                identity
            }
            Some(_) | None => {
                let current = services.node.identity.load();
                let is_renewal = last.directory == settings.directory
                    && last.thumbprint == current.thumbprint().as_bytes();
                let replaces = is_renewal.then_some(current.certificate_der());
                let ordering = order::obtain(&services.edge, settings, account_key, replaces);
                Arc::new(Box::pin(ordering).await?)
            }
        };
        let registry = services.consensus.local.registry();
        let wanted = registry.acme().and_then(|acme| acme.settings.as_ref());
        if wanted.is_none_or(|wanted| wanted.directory != settings.directory) {
            return Err(Error::Other("the settings were changed during the order".to_owned()));
        }
        if let Err(error) = services.own_certificate.adopt(identity.clone()).await {
            self.unused = Some((identity, settings.directory.clone()));
            return Err(Error::Other(error.to_string()));
        }
        Ok(identity)
    }

    /// Moves the renewal time into the window that the authority suggests. Without an answer, the time stays.
    async fn follow_authority(
        &mut self,
        settings: &AcmeSettings,
        current: &TlsIdentity,
        last: AcmeResult,
    ) {
        if last.failures > 0 || Instant::now() < self.next_window {
            return;
        }
        self.next_window = Instant::now() + limits::ACME_WINDOW_PAUSE_MAX;
        let connector = connector_without_rules(&self.services.consensus);
        let Ok(authority) = Authority::new(connector, settings) else { return };
        let Ok((window, pause)) = authority.renewal_window(current.certificate_der()).await else {
            return;
        };
        self.next_window = Instant::now()
            + pause.clamp(limits::ACME_WINDOW_PAUSE_MIN, limits::ACME_WINDOW_PAUSE_MAX);
        let (thumbprint, obtained) = (current.thumbprint(), last.obtained_unix_ms);
        let time = schedule::renewal_time(validity(current), Some(window), thumbprint, obtained);
        if time != last.next_order_unix_ms {
            self.unreported = Some(AcmeResult { next_order_unix_ms: time, ..last });
        }
    }

    async fn report(&mut self) -> Result<(), Error> {
        let consensus = &self.services.consensus;
        if self.unreported.is_some() && consensus.local.registry().acme().is_some() {
            let node_id = consensus.local.node_id().0;
            let report = ReportAcmeResult { node_id, result: self.unreported.clone() };
            order::propose(consensus, Command::ReportAcmeResult(report)).await?;
        }
        self.unreported = None;
        Ok(())
    }
}

/// Returns the account key. Returns `None` if this node cannot open it yet, or has just proposed the first one.
async fn account_key(
    services: &Services,
    record: &AcmeRecord,
) -> Result<Option<Zeroizing<Vec<u8>>>, Error> {
    let secrets = Secrets::new(&services.consensus, &services.node.sealing);
    let key = if record.sealed.is_empty() {
        let (key, deadline) = (acme::new_account_key()?, Instant::now() + limits::DEADLINE_DEFAULT);
        secrets.put_acme_key(record, &key, deadline).await.map(|()| None)
    } else {
        secrets.open_acme_key(&services.consensus.local.registry(), record).map(Some)
    };
    match key {
        Ok(key) => Ok(key),
        Err(cluster_secret::Error::NotSealedHere(_) | cluster_secret::Error::Consensus(_)) => {
            Ok(None)
        }
        Err(error @ cluster_secret::Error::Crypto(_)) => Err(error.into()),
    }
}

/// Logs the outcome of an order, and adds it to the previous result.
fn result_of(
    installed: Result<Arc<TlsIdentity>, Error>,
    last: AcmeResult,
    settings: AcmeSettings,
    now: i64,
) -> AcmeResult {
    match installed {
        Ok(identity) => {
            let thumbprint = identity.thumbprint();
            tracing::info!(%thumbprint, "obtained a certificate from the ACME authority");
            AcmeResult {
                thumbprint: thumbprint.as_bytes().to_vec(),
                directory: settings.directory,
                obtained_unix_ms: now,
                next_order_unix_ms: schedule::renewal_time(
                    validity(&identity),
                    None,
                    thumbprint,
                    now,
                ),
                failures: 0,
                error: String::new(),
                ..last
            }
        }
        Err(error) => {
            let (error, failures) = (printable(&error), last.failures.saturating_add(1));
            tracing::warn!(
                %error,
                failures,
                "cannot obtain a certificate from the ACME authority; keeping the current one"
            );
            let next_order_unix_ms = schedule::retry_time(failures, now);
            AcmeResult { next_order_unix_ms, failures, error, ..last }
        }
    }
}

fn validity(identity: &TlsIdentity) -> Range<i64> {
    let end = identity.not_after().0;
    certificates::parse(identity.certificate_der()).map_or(end, |it| it.not_before.0)..end
}

/// Returns the text of an error as one short line of ASCII, because it can come from the authority.
fn printable(error: &Error) -> String {
    let text = error.to_string();
    let plain = text.chars().map(|c| if c.is_ascii_graphic() { c } else { ' ' });
    plain.take(ACME_TEXT_BYTES_MAX).collect()
}
