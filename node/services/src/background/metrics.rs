//! Samples the metrics at a fixed interval.

use std::sync::Arc;

use rookery_edge::history;
use tokio_util::sync::CancellationToken;

use super::Background;

pub(super) async fn sample_regularly(node: Arc<Background>, _: CancellationToken) {
    history::sample_regularly(&node.edge.metrics).await;
}
