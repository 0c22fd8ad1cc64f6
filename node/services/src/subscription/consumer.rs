//! The stream of one worker: waits for the subscription, sends one batch at a time, and stores acknowledgements.
//!
//! Reads may use the local replica. If that replica is cut off from its leader, the next renewal of the hold fails and
//! ends the stream.

use std::{future::pending, sync::Arc};

use rookery_database::subscriptions;
use rookery_edge::{
    convert, database_streams::Authorizer, decision::DatabaseCall, request_streams::Requests,
};
use rookery_proto::{
    Reason,
    document::v1::{
        ConsumeMode, ConsumeRequest, ConsumeResponse, GetSubscriptionRequest,
        GetSubscriptionResponse, consume_request::Message as Incoming,
        consume_response::Message as Outgoing,
    },
    log::v1::{AcknowledgeBatch, OpenSubscription, subscription_command::Action},
};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Response, Status};
use tonic_types::StatusExt as _;
use uuid::Uuid;

use super::{
    hold::{Hold, Worker},
    scan::Scan,
};
use crate::{Services, limits};

/// When the stream reads again.
#[derive(Clone, Copy)]
enum Wake {
    Now,
    At(Instant),
    /// When the database has changed.
    OnChange,
}

pub(super) struct Consumer {
    worker: Arc<Worker>,
    documents_max: u32,
    /// `None` while the worker waits for the subscription.
    hold: Option<Hold>,
    scan: Option<Scan>,
    awaits_acknowledgement: bool,
    /// The highest log index that this stream has written or read.
    index: u64,
    wake: Wake,
}

impl Consumer {
    /// Validates the first message and opens the subscription.
    pub(super) async fn open(
        services: &Arc<Services>,
        call: DatabaseCall<ConsumeRequest>,
    ) -> Result<Self, Status> {
        let Some(Incoming::Open(open)) = &call.message.message else {
            return Err(convert::invalid("open", "must be set in the first message"));
        };
        let id = Uuid::try_parse(&open.worker)
            .map_err(|_| convert::invalid("worker", "must be a UUID"))?;
        let documents_max = match open.documents_max {
            0 => limits::SUBSCRIPTION_BATCH_DEFAULT,
            count @ 1..=limits::SUBSCRIPTION_BATCH_MAX => count,
            _ => {
                let why = format!("must be between 1 and {}", limits::SUBSCRIPTION_BATCH_MAX);
                return Err(convert::invalid("documents_max", why));
            }
        };
        let owner = call.context.thumbprint().map(|it| call.context.registry.primary(&it));
        let worker = Arc::new(Worker {
            services: services.clone(),
            authorizer: Authorizer::new(&services.edge, &call),
            owner,
            database_id: call.permit.database(),
            database: open.database.clone(),
            subscription: open.name.clone(),
            id: subscriptions::worker_id(id, owner),
        });
        let mut consumer = Self {
            worker,
            documents_max,
            hold: None,
            scan: None,
            awaits_acknowledgement: false,
            index: 0,
            wake: Wake::OnChange,
        };
        consumer.acquire(open.mode).await?;
        Ok(consumer)
    }

    /// Returns the next message, or `None` once the worker has closed its side and the hold is released.
    pub(super) async fn next(
        &mut self,
        requests: &mut Requests<ConsumeRequest>,
    ) -> Result<Option<Response<ConsumeResponse>>, Status> {
        let request = loop {
            tokio::select! {
                biased;
                status = lost(self.hold.as_mut()) => return Err(status),
                request = requests.next_untimed() => break request?,
                () = wait(&self.worker, self.wake, self.index) => {}
            }
            if let Some(batch) = self.step().await? {
                return Ok(Some(batch));
            }
        };
        let Some(request) = request else {
            if let Some(hold) = self.hold.take() {
                hold.release().await;
            }
            return Ok(None);
        };
        let Some(Incoming::Acknowledge(cursor)) = request.call.message.message else {
            return Err(convert::invalid(
                "acknowledge",
                "must be set in all messages but the first",
            ));
        };
        self.acknowledge(cursor.clone()).await?;
        Ok(Some(Response::new(ConsumeResponse { message: Some(Outgoing::Acknowledged(cursor)) })))
    }

    /// Tries to get the hold. For a waiting worker, it is not an error if the subscription is in use.
    async fn acquire(&mut self, mode: i32) -> Result<(), Status> {
        let node = self.worker.services.node.name.clone();
        let open = OpenSubscription { worker: self.worker.id.clone(), node, mode };
        match self.worker.propose(Action::Open(open)).await {
            Ok(index) => {
                self.hold = Some(Hold::start(&self.worker, index));
                (self.index, self.wake) = (index, Wake::Now);
                Ok(())
            }
            Err(status) if mode == i32::from(ConsumeMode::Wait) && is_in_use(&status) => Ok(()),
            Err(status) => Err(status),
        }
    }

    async fn acknowledge(&mut self, cursor: String) -> Result<(), Status> {
        let batch = AcknowledgeBatch { worker: self.worker.id.clone(), cursor };
        self.index = self.worker.propose(Action::Acknowledge(batch)).await?;
        (self.awaits_acknowledgement, self.wake) = (false, Wake::Now);
        // Continue from the stored cursor. After a reconnect, it may not be that of the batch that was sent last.
        if let Some(scan) = &mut self.scan {
            scan.cursor.clear();
        }
        Ok(())
    }

    /// Reacts to the current state of the subscription, and returns a batch if one is ready.
    async fn step(&mut self) -> Result<Option<Response<ConsumeResponse>>, Status> {
        self.wake = Wake::OnChange;
        let state = self.read_state().await?;
        let subscription = state.subscription.unwrap_or_default();
        if subscription.disabled {
            return Err(convert::refusal(subscriptions::disabled()));
        }
        let is_free = subscription.worker.is_empty();
        let Some(hold) = &self.hold else {
            if is_free {
                self.acquire(ConsumeMode::Wait.into()).await?;
            }
            return Ok(None);
        };
        // If another certificate took over with the same UUID, the next renewal or acknowledgement fails.
        if !is_free && subscription.worker != subscriptions::worker_uuid(&self.worker.id) {
            return Err(convert::refusal(subscriptions::taken()));
        }
        // If the hold has ended, the next renewal either restores it or ends the stream.
        if is_free || self.awaits_acknowledgement {
            return Ok(None);
        }
        let scan = match self.scan.take().filter(|it| it.query_revision == state.query_revision) {
            Some(scan) => scan,
            None => Scan::new(&subscription.query, state.query_revision, self.documents_max)?,
        };
        let scan = self.scan.insert(scan);
        if scan.cursor.is_empty() {
            scan.cursor = state.scan_cursor;
        }
        let batch = scan.read(&self.worker, self.index).await?;
        if batch.get_ref().documents.is_empty() {
            hold.note_scanned(scan.query_revision, &scan.cursor);
            if !scan.is_current {
                let pacer = &self.worker.services.feed_pacer;
                self.wake = Wake::At(pacer.reserve(self.worker.owner, Instant::now()));
            }
            return Ok(None);
        }
        self.awaits_acknowledgement = true;
        Ok(Some(batch.map(|batch| ConsumeResponse { message: Some(Outgoing::Batch(batch)) })))
    }

    async fn read_state(&mut self) -> Result<GetSubscriptionResponse, Status> {
        let request = GetSubscriptionRequest {
            database: self.worker.database.clone(),
            name: self.worker.subscription.clone(),
            // A waiting worker has no renewals that would reveal a disconnected replica.
            stale_ok: self.hold.is_some() && self.worker.can_read_locally(self.index),
        };
        let call = self.worker.authorizer.authorize(request).await?;
        let state = self.worker.services.read(call).await?.into_inner();
        self.index = self.index.max(state.position.map_or(0, |position| position.index));
        Ok(state)
    }
}

async fn lost(hold: Option<&mut Hold>) -> Status {
    match hold {
        Some(hold) => hold.lost().await,
        None => pending().await,
    }
}

async fn wait(worker: &Worker, wake: Wake, index: u64) {
    match wake {
        Wake::Now => {}
        Wake::At(time) => sleep_until(time).await,
        Wake::OnChange => {
            sleep(limits::SUBSCRIPTION_POLL_INTERVAL).await;
            let Some(mut replica) =
                worker.services.consensus.groups.watch_replica(worker.database_id)
            else {
                return sleep(limits::FEED_POLL_INTERVAL).await;
            };
            let changed = async { replica.wait_for(|applied| applied.index > index).await.is_ok() };
            let _elapsed = timeout(limits::FEED_CURSOR_INTERVAL, changed).await;
        }
    }
}

fn is_in_use(status: &Status) -> bool {
    status.get_details_error_info().is_some_and(|info| info.reason == Reason::SubscriptionInUse)
}
