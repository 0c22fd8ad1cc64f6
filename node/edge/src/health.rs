//! The `grpc.health.v1` service. Reports SERVING while this node is a member, its leader reaches it, and its
//! registry is fresh. It requires no certificate, because it reveals nothing else. A single task checks the health for
//! all streams.

use std::{pin::Pin, sync::Arc, time::Duration};

use rookery_consensus::{Consensus, State};
use rookery_proto::Reason;
use tokio::{
    sync::{OwnedSemaphorePermit, watch},
    time::{Instant, sleep},
};
use tokio_stream::{Stream, StreamExt as _, wrappers::WatchStream};
use tonic::{Code, Request, Response, Status};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse, health_check_response::ServingStatus,
    health_server::Health as Service,
};

use crate::{connections::Connection, convert, rpcs};

/// Maximum time that a check waits for a fresh registry.
const FRESH_WITHIN: Duration = Duration::from_millis(200);
/// Health check interval for `Watch` streams.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// Returns whether a node can currently serve calls.
pub async fn serves(consensus: &Consensus) -> bool {
    consensus.local.state() == State::Member
        && consensus.groups.is_reached()
        && consensus.freshness.fresh(Instant::now() + FRESH_WITHIN).await.is_ok()
}

/// The health service.
pub struct Health {
    consensus: Arc<Consensus>,
    /// The latest status, shared by all `Watch` streams. `None` before the first check.
    watched: watch::Receiver<Option<ServingStatus>>,
}

impl Health {
    /// Starts the health check task. The task exits when the service and all its streams are dropped.
    #[must_use]
    pub fn new(consensus: Arc<Consensus>) -> Self {
        let (sender, watched) = watch::channel(None);
        let checked = consensus.clone();
        tokio::spawn(async move {
            // The task must exit as soon as the last stream closes, because it keeps consensus and the store open.
            let checking = async {
                while !sender.is_closed() {
                    let now = Some(status(checked.as_ref()).await);
                    sender.send_if_modified(|last| std::mem::replace(last, now) != now);
                    sleep(WATCH_INTERVAL).await;
                }
            };
            tokio::select! {
                () = checking => {}
                () = sender.closed() => {}
            }
        });
        Self { consensus, watched }
    }
}

async fn status(consensus: &Consensus) -> ServingStatus {
    if serves(consensus).await { ServingStatus::Serving } else { ServingStatus::NotServing }
}

/// Returns whether a service exists. The empty name means the whole server.
fn is_known(service: &str) -> bool {
    let of_service = |rpc: &str| rpc.split('/').next() == Some(service);
    service.is_empty() || rpcs::of_clients().any(|(rpc, _)| of_service(rpc))
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Service for Health {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        if !is_known(&request.get_ref().service) {
            let message =
                "Unknown service. Check the name, or leave it empty to check the whole node.";
            let answer = convert::Answer::new(tonic::Code::NotFound, Reason::NotFound, message);
            return Err(answer.with("kind", "service").status());
        }
        Ok(Response::new(response(status(&self.consensus).await)))
    }

    type WatchStream =
        Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send + 'static>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let connection = request.extensions().get::<Arc<Connection>>();
        let place = connection.map(|it| it.health_streams.clone().try_acquire_owned());
        let place = place.transpose().map_err(|_| too_many_streams())?;
        if !is_known(&request.get_ref().service) {
            // The protocol requires the stream to stay open, because the service may be added later.
            let unknown = Ok::<_, Status>(response(ServingStatus::ServiceUnknown));
            let stream = tokio_stream::once(unknown).chain(tokio_stream::pending());
            return Ok(Response::new(Box::pin(held(stream, place))));
        }
        let changes = WatchStream::new(self.watched.clone());
        let changes = changes.filter_map(|status| status.map(response).map(Ok::<_, Status>));
        Ok(Response::new(Box::pin(held(changes, place))))
    }
}

/// Wraps a stream so that the `place` permit is released when the stream ends.
fn held<S: Stream>(stream: S, place: Option<OwnedSemaphorePermit>) -> impl Stream<Item = S::Item> {
    stream.map(move |item| {
        let _held = &place;
        item
    })
}

fn too_many_streams() -> Status {
    convert::Answer::new(
        Code::ResourceExhausted,
        Reason::LimitExceeded,
        "This connection already has an open health check stream. Use the existing stream.",
    )
    .status()
}
