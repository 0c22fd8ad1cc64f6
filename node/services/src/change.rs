//! The change feed. A stream is a series of `ReadChanges` reads, each starting at the cursor of the previous one.
//!
//! The next read starts only when the client has room for another message, so a stream keeps nothing but its cursor. A
//! node with a replica reads locally whenever it has applied new entries. Other nodes poll a remote replica.

use std::{collections::BTreeMap, sync::Arc};

use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use rookery_base::names::{DatabaseId, Thumbprint};
use rookery_edge::{
    database_streams::{Authorizer, Messages, resumable},
    decision::DatabaseCall,
};
use rookery_proto::document::v1::{ReadChangesRequest, WatchChangesRequest, WatchChangesResponse};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::{Response, Status};

use super::Services;
use crate::limits;

service! {
    /// Streams the changes of a database.
}

impl Service {
    pub(super) async fn watch_changes(
        &self,
        call: DatabaseCall<WatchChangesRequest>,
    ) -> Result<Messages<WatchChangesResponse>, Status> {
        let until_current = call.message.until_current;
        let mut feed = Feed::new(&self.0, call);
        // Read before responding, so that an invalid request fails the call and "now" is fixed when the call returns.
        let first = feed.read().await?;
        let rest = stream::try_unfold(feed, move |mut feed| async move {
            if until_current && feed.is_current {
                return Ok(None);
            }
            let message = feed.next().await?;
            Ok::<_, Status>(Some((message, feed)))
        });
        Ok(stream::iter([Ok(first)]).chain(rest).boxed())
    }
}

/// The time of the next free turn for each certificate with feeds that are catching up.
///
/// The reads of a stream bypass the rate limit for calls, and a filter that matches nothing causes no backpressure.
#[derive(Default)]
pub(super) struct Pacer(Mutex<BTreeMap<Option<Thumbprint>, Instant>>);

impl Pacer {
    /// Reserves one read and returns when it may start.
    pub(super) fn reserve(&self, owner: Option<Thumbprint>, now: Instant) -> Instant {
        let mut turns = self.0.lock();
        turns.retain(|_, next| *next > now);
        let next = turns.entry(owner).or_insert(now);
        // Cancelled streams leave unused turns behind, which must not add up without limit.
        let turn = (*next).min(now + limits::FEED_CURSOR_INTERVAL);
        *next = turn + limits::FEED_CATCH_UP_INTERVAL;
        turn
    }
}

/// A reader's position in the change list.
struct Feed {
    services: Arc<Services>,
    authorizer: Authorizer,
    database: DatabaseId,
    /// The primary certificate of the reader.
    owner: Option<Thumbprint>,
    /// The next read.
    request: ReadChangesRequest,
    /// The applied index at the last read.
    index: u64,
    /// Whether the last read reached the end of the change list.
    is_current: bool,
    last_read: Instant,
    /// When the next linearizable read is due. Without such reads, a disconnected replica would look like an idle
    /// database.
    next_linearizable: Instant,
}

impl Feed {
    fn new(services: &Arc<Services>, call: DatabaseCall<WatchChangesRequest>) -> Self {
        let now = Instant::now();
        Self {
            services: services.clone(),
            authorizer: Authorizer::new(&services.edge, &call),
            database: call.permit.database(),
            owner: call.context.thumbprint().map(|it| call.context.registry.primary(&it)),
            request: ReadChangesRequest {
                database: call.message.database,
                after: call.message.after,
                from_start: call.message.from_start,
                collection: call.message.collection,
                prefix: call.message.prefix,
                with_documents: call.message.with_documents,
                with_versions: call.message.with_versions,
                ..ReadChangesRequest::default()
            },
            index: 0,
            is_current: false,
            last_read: now,
            next_linearizable: now,
        }
    }

    /// Returns the next message as soon as there are changes, the reader catches up, or a periodic cursor update is
    /// due.
    async fn next(&mut self) -> Result<Response<WatchChangesResponse>, Status> {
        let cursor_due = Instant::now() + limits::FEED_CURSOR_INTERVAL;
        let was_current = self.is_current;
        loop {
            // Local reads never wait. Yield so that other tasks run and the stream's lifetime is checked.
            tokio::task::yield_now().await;
            if self.is_current {
                let _elapsed = timeout_at(cursor_due, self.wait_for_entries()).await;
            } else {
                let turn = self.services.feed_pacer.reserve(self.owner, Instant::now());
                sleep_until(turn.min(cursor_due)).await;
            }
            let message = self.read().await?;
            let has_caught_up = self.is_current && !was_current;
            if has_caught_up
                || !message.get_ref().changes.is_empty()
                || Instant::now() >= cursor_due
            {
                return Ok(message);
            }
        }
    }

    /// Waits until the database may have changed since the last read.
    async fn wait_for_entries(&self) {
        sleep_until(self.last_read + limits::FEED_READ_INTERVAL_MIN).await;
        let Some(mut replica) = self.services.consensus.groups.watch_replica(self.database) else {
            return sleep(limits::FEED_POLL_INTERVAL).await;
        };
        // If the replica has stopped, the next read reports why.
        drop(replica.wait_for(|applied| applied.index > self.index).await);
    }

    /// Reads the next changes and advances the cursor.
    async fn read(&mut self) -> Result<Response<WatchChangesResponse>, Status> {
        self.last_read = Instant::now();
        let replica = self.services.consensus.groups.watch_replica(self.database);
        // The local replica may be behind the cursor if another node served the last read.
        self.request.stale_ok = self.last_read < self.next_linearizable
            && replica.is_some_and(|replica| replica.borrow().index >= self.index);
        if !self.request.stale_ok {
            self.next_linearizable = self.last_read + limits::FEED_CURSOR_INTERVAL;
        }
        let call = self.authorizer.authorize(self.request.clone()).await.map_err(resumable)?;
        let response = self.services.read(call).await.map_err(resumable)?;
        let page = response.get_ref();
        self.request.after.clone_from(&page.cursor);
        self.request.from_start = false;
        self.index = page.position.map_or(0, |position| position.index);
        self.is_current = page.current;
        Ok(response.map(|page| WatchChangesResponse {
            changes: page.changes,
            cursor: page.cursor,
            current: page.current,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feeds_of_one_certificate_take_turns_without_delaying_others() {
        let (pacer, now) = (Pacer::default(), Instant::now());
        let reserve = |name: &[u8], at| pacer.reserve(Some(Thumbprint::of(name)), at) - at;
        for n in 0..2_000_u32 {
            let wait = (n * limits::FEED_CATCH_UP_INTERVAL).min(limits::FEED_CURSOR_INTERVAL);
            assert_eq!(reserve(b"a", now), wait);
        }
        assert!(reserve(b"b", now).is_zero());
        assert!(reserve(b"a", now + 2 * limits::FEED_CURSOR_INTERVAL).is_zero());
    }
}
