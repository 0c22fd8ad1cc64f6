//! Recognizes two kinds of unregistered certificates: those of well-known admins, and renewed ones.
//!
//! Both features are disabled by default. While they are disabled, they cost two registry lookups per request. Neither
//! feature bypasses the registry: members declare well-known admins through the log, and a renewed certificate is
//! registered through the log before the call continues.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use rookery_authz::{Denied, Registration};
use rookery_cluster::{Registry, Renewal, renewable};
use rookery_pki::{
    certificates::{self, KeyDigest, Usage},
    tls::PeerCertificate,
};
use rookery_proto::log::v1::{ClusterCommand, RenewCertificate, cluster_command::Command};
use tokio::sync::Semaphore;
use tonic::Status;

use crate::{
    Edge, convert,
    decision::CallContext,
    last_used::{Uses, minute},
    limits,
};

/// State for tracking certificate usage and rate-limiting renewals.
#[derive(Debug)]
pub struct Recognition {
    /// Recent certificate usage.
    pub uses: Uses,
    renewals: Semaphore,
    /// The minute in which renewal was last requested for each key. Requests must be rate-limited: each one adds a log
    /// entry, and a key holder can create any number of certificates for the same key.
    last_requests: Mutex<BTreeMap<KeyDigest, i64>>,
}

impl Default for Recognition {
    fn default() -> Self {
        Self {
            uses: Uses::default(),
            renewals: Semaphore::new(limits::RENEWALS_AT_ONCE_MAX),
            last_requests: Mutex::default(),
        }
    }
}

impl Recognition {
    /// Returns whether a renewal may be requested for this key now, and records the request. Each key is limited to one
    /// request per minute.
    fn may_ask(&self, key: KeyDigest, minute: i64) -> bool {
        let mut last_requests = self.last_requests.lock();
        if last_requests.len() >= limits::RENEWAL_KEYS_REMEMBERED_MAX {
            last_requests.retain(|_, last| *last == minute);
        }
        let full = last_requests.len() >= limits::RENEWAL_KEYS_REMEMBERED_MAX;
        !full && last_requests.insert(key, minute) != Some(minute)
    }
}

impl Edge {
    /// Handles the certificates of well-known admins and renewed certificates. For all others, returns the context
    /// unchanged.
    pub(super) async fn recognise(&self, context: CallContext) -> Result<CallContext, Status> {
        let Some(certificate) = &context.connection.certificate else { return Ok(context) };
        let registry = &context.registry;
        if registry.is_well_known(&certificate.thumbprint) {
            let well_known = well_known(registry, certificate);
            return Ok(CallContext { well_known, ..context });
        }
        let renews = registry.policy().renewal != Renewal::Explicit;
        if renews && registry.certificate(&certificate.thumbprint).is_none() {
            // Boxed, because a proposal would add kilobytes to the future of every call.
            return Box::pin(self.renew(context)).await;
        }
        Ok(context)
    }

    /// Registers a renewed certificate and returns a context with the updated registry. If the policy refuses the
    /// certificate or it cannot be registered now, the caller remains unknown.
    async fn renew(&self, context: CallContext) -> Result<CallContext, Status> {
        let Some(certificate) = context.connection.certificate.clone() else { return Ok(context) };
        let Ok(found) = renewable(&context.registry, &certificate.der, context.at) else {
            return Ok(context);
        };
        if certificates::check_registrable(&found.parsed, Usage::Client, context.at).is_err() {
            return Ok(context);
        }
        if !self.recognition.may_ask(found.key, minute(context.at)) {
            return Ok(context);
        }
        let Ok(_place) = self.recognition.renewals.try_acquire() else { return Ok(context) };
        let renew = RenewCertificate { der: certificate.der.to_vec() };
        let command = ClusterCommand { command: Some(Command::RenewCertificate(renew)) };
        let sibling = &found.sibling.registration;
        match self.consensus.proposals.propose_as_member(command, context.deadline).await {
            Ok(_) => tracing::info!(
                thumbprint = %certificate.thumbprint,
                follows = %sibling.thumbprint,
                "a renewed certificate was registered automatically under the security policy"
            ),
            // Another node may have registered the certificate first. If so, it will be in the registry that is read
            // below.
            Err(error) => tracing::info!(
                thumbprint = %certificate.thumbprint, %error, "a renewed certificate was not registered"
            ),
        }
        let fresh =
            self.consensus.freshness.fresh(context.deadline).await.map_err(convert::status)?;
        Ok(CallContext { at: fresh.at, registry: fresh.registry, ..context })
    }

    /// Records the use of a certificate. Denied calls also count, unless the certificate itself was not accepted.
    pub(super) fn note_use(
        &self,
        context: &CallContext,
        denied: Option<&Denied>,
        operation: &'static str,
    ) {
        if denied.is_some_and(|denied| denied.reason.is_unauthenticated()) {
            return;
        }
        if let Some(well_known) = &context.well_known {
            tracing::warn!(
                thumbprint = %well_known.thumbprint,
                operation,
                remote = %context.connection.remote,
                allowed = denied.is_none(),
                "call from a well-known admin"
            );
        }
        let minute = minute(context.at);
        if context.connection.is_first_in(minute)
            && let Some(who) = context.registration()
        {
            self.recognition.uses.note(who.thumbprint, minute);
        }
    }
}

/// Returns the registration of a well-known admin, with the validity dates of the certificate. `None` if the
/// certificate cannot be parsed.
fn well_known(registry: &Registry, certificate: &PeerCertificate) -> Option<Arc<Registration>> {
    let known = registry.identity(&certificate.thumbprint)?;
    let parsed = certificates::parse(&certificate.der).ok()?;
    Some(Arc::new(Registration {
        not_before: parsed.not_before,
        not_after: parsed.not_after,
        der: certificate.der.clone(),
        ..Registration::clone(known)
    }))
}
