//! The ops listener: `/livez`, `/readyz` and `/metrics` over plain HTTP on loopback. It reveals no data, and nothing
//! about the cluster except the metrics.

use std::{sync::Arc, time::Instant};

use axum::{
    Router,
    extract::State,
    response::{IntoResponse, Response},
    routing::get,
};
use bytes::Bytes;
use http::{StatusCode, header};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
    service::TowerToHyperService,
};
use rookery_base::cpu;
use rookery_consensus::Consensus;
use tokio::{
    net::TcpListener,
    sync::{Mutex, Semaphore},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use crate::{Edge, health, limits, metrics::Page};

const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The last page of metrics, and the time at which its reading began.
#[derive(Default)]
struct LatestPage(Mutex<Option<(Instant, Bytes)>>);

impl LatestPage {
    /// Returns a page that was read after this call began. Requests that wait together share one page, so that each
    /// waits for at most two, and holds no thread meanwhile.
    async fn read(&self, page: impl FnOnce() -> Page) -> Bytes {
        let arrived = Instant::now();
        let mut latest = self.0.lock().await;
        if let Some((began, text)) = &*latest
            && *began > arrived
        {
            return text.clone();
        }
        let began = Instant::now();
        let text = Bytes::from(cpu::blocking(|| page().prometheus()));
        *latest = Some((began, text.clone()));
        text
    }
}

/// Returns the router of the ops listener. `page` reads the metrics, most of which belong to higher layers.
pub fn router(edge: Arc<Edge>, page: impl Fn() -> Page + Clone + Send + Sync + 'static) -> Router {
    let latest = Arc::new(LatestPage::default());
    let metrics = move || {
        let (latest, page) = (latest.clone(), page.clone());
        async move { ([(header::CONTENT_TYPE, METRICS_TYPE)], latest.read(page).await) }
    };
    Router::new()
        .route("/livez", get(async || "alive\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .with_state(edge)
}

async fn ready(State(edge): State<Arc<Edge>>) -> Response {
    if health::serves(&edge.consensus).await {
        return "ready\n".into_response();
    }
    let state = format!("not ready: {}\n", state_name(&edge.consensus));
    (StatusCode::SERVICE_UNAVAILABLE, state).into_response()
}

fn state_name(consensus: &Consensus) -> &'static str {
    use rookery_consensus::State;
    match consensus.local.state() {
        State::Passive(_) => "passive",
        State::Joining => "joining",
        State::Member if !consensus.groups.is_reached() => "no leader reaches this node",
        State::Member => "the registry is stale",
        State::Removed => "removed",
    }
}

/// Serves until `shutdown`. The number of open connections is limited. Further connections wait in the listen backlog.
pub async fn serve(tcp: TcpListener, router: Router, shutdown: CancellationToken) {
    let places = Arc::new(Semaphore::new(limits::LOCAL_CONNECTIONS_MAX));
    loop {
        let Ok(place) = places.clone().acquire_owned().await else { return };
        let accepted = tokio::select! {
            accepted = tcp.accept() => accepted,
            () = shutdown.cancelled() => return,
        };
        let Ok((stream, _remote)) = accepted else {
            sleep(limits::ACCEPT_BACKOFF).await;
            continue;
        };
        let service = TowerToHyperService::new(router.clone());
        let shutdown = shutdown.clone();
        tokio::spawn(async move {
            let mut http = auto::Builder::new(TokioExecutor::new()).http1_only();
            http.http1()
                .timer(TokioTimer::new())
                .keep_alive(false)
                .header_read_timeout(limits::HANDSHAKE_TIMEOUT);
            tokio::select! {
                _ended = http.serve_connection(TokioIo::new(stream), service) => {}
                () = sleep(limits::DEADLINE_DEFAULT) => {}
                () = shutdown.cancelled() => {}
            }
            drop(place);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn waiting_requests_share_a_page_but_later_ones_get_a_new_one() {
        let (latest, reads) = (LatestPage::default(), Cell::new(0));
        let page = || {
            reads.set(reads.get() + 1);
            Page::default()
        };
        let busy = latest.0.lock().await;
        futures::future::join3(latest.read(page), latest.read(page), async move { drop(busy) })
            .await;
        assert_eq!(reads.get(), 1);
        latest.read(page).await;
        assert_eq!(reads.get(), 2);
    }
}
