//! Keeps the node's server certificate up to date. An update that a shutdown interrupts resumes at the next start.

use std::sync::Arc;

use rookery_edge::own_certificate;
use tokio_util::sync::CancellationToken;

use super::Background;

/// Looks for a new certificate in the configured source.
pub(super) async fn watch(node: Arc<Background>, _stop: CancellationToken) {
    own_certificate::watch(node.services.own_certificate.clone()).await;
}

/// Registers a new certificate, switches to it, and retires the previous ones.
pub(super) async fn update(node: Arc<Background>, _stop: CancellationToken) {
    node.services.own_certificate.clone().run().await;
}
