//! Exports metrics and spans with OTLP, if the configuration names a collector. What cannot be sent is dropped.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use rookery_base::{config::Telemetry, cpu, destination::Endpoint};
use rookery_edge::{Edge, history::Fate, spans::Span};
use rookery_outbound::otlp::{self, Collector, Export};
use rookery_proto::task::v1::{TlsSettings, tls_settings::Trust};
use tokio::{sync::mpsc::Receiver, time::sleep};
use tokio_util::sync::CancellationToken;

use super::Background;
use crate::{Services, metrics, outbound::connector_for_collector};

pub(super) async fn export_regularly(node: Arc<Background>, _: CancellationToken) {
    let settings = &node.consensus.local.configuration().telemetry;
    let Some(endpoint) = settings.collector() else { return };
    let collector = match collector(&node, settings, endpoint) {
        Ok(collector) => collector,
        Err(error) => {
            tracing::error!(%error, "telemetry.ca is unusable, so nothing is exported; correct it and restart the node");
            return;
        }
    };
    let (edge, percent) = (&*node.edge, settings.trace_percent);
    let mut spans = (percent > 0).then(|| edge.metrics.spans.start(percent));
    let (start_ns, mut was_failing) = (now_ns(edge), false);
    loop {
        sleep(Duration::from_millis(settings.interval_ms)).await;
        let mut error = None;
        for export in cpu::blocking(|| exports(&node.services, start_ns, spans.as_mut())) {
            error = collector.send(export).await.err().or(error);
        }
        match (&error, was_failing) {
            (Some(error), false) => {
                tracing::warn!(%error, "the export to telemetry.otlp failed; data is dropped until it works again");
            }
            (None, true) => tracing::info!("the export to telemetry.otlp works again"),
            (Some(_), true) | (None, false) => {}
        }
        was_failing = error.is_some();
    }
}

fn collector(
    node: &Background,
    settings: &Telemetry,
    endpoint: Endpoint,
) -> Result<Collector, String> {
    let trust = match &settings.ca {
        Some(file) => Trust::Ca(std::fs::read(file).map_err(|error| error.to_string())?),
        None if settings.is_plaintext() => Trust::Plaintext(true),
        None => Trust::PublicRoots(true),
    };
    let connector = connector_for_collector(&node.consensus, &endpoint, settings.is_plaintext());
    let tls = TlsSettings { trust: Some(trust) };
    Collector::new(connector, endpoint, &tls).map_err(|error| error.to_string())
}

/// Encodes the current metrics, and the spans that are queued.
fn exports(services: &Services, start_ns: u64, spans: Option<&mut Receiver<Span>>) -> Vec<Export> {
    let edge = &*services.edge;
    let local = &edge.consensus.local;
    let resource = [
        ("service.name", "rookery".to_owned()),
        ("service.version", env!("CARGO_PKG_VERSION").to_owned()),
        ("service.namespace", local.registry().cluster_id.clone()),
        ("service.instance.id", local.node_id().0.to_string()),
    ];
    let page = metrics::page(services).open_metrics();
    let mut exports = vec![Export::metrics(&resource, &page, start_ns, now_ns(edge))];
    if let Some(queue) = spans.filter(|queue| !queue.is_empty()) {
        let (count, now) = (queue.len(), (Instant::now(), now_ns(edge)));
        let queued = std::iter::from_fn(|| queue.try_recv().ok()).take(count);
        let spans: Vec<otlp::Span> = queued.map(|span| exported(&span, now)).collect();
        exports.push(Export::spans(&resource, &spans));
    }
    exports
}

/// Adds IDs and Unix times to a span. Calls leave this work to the exporter.
fn exported(span: &Span, (now, now_ns): (Instant, u64)) -> otlp::Span {
    let ns = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let start_ns = now_ns.saturating_sub(ns(now.saturating_duration_since(span.began)));
    otlp::Span {
        rpc: span.rpc,
        trace_id: span.parent.map_or_else(rand::random, |parent| parent.trace_id),
        span_id: rand::random(),
        parent_id: span.parent.map(|parent| parent.span_id),
        start_ns,
        end_ns: start_ns.saturating_add(ns(span.took)),
        code: span.code.into(),
        has_failed: Fate::of(span.code) == Fate::Failed,
    }
}

fn now_ns(edge: &Edge) -> u64 {
    u64::try_from(edge.clock.wall().0).unwrap_or(0).saturating_mul(1_000_000)
}
