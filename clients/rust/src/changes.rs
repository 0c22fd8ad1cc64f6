//! A change feed that survives the failure of nodes and connections.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use rookery_proto::document::v1::{
    Change, WatchChangesRequest, WatchChangesResponse, change_service_client::ChangeServiceClient,
};
use tokio::time::Instant;

use crate::{
    Client, Error, Reason,
    client::{Kind, message_bytes_max},
    duplex::Retries,
    error::Attempt,
};

/// Default idle timeout, after which the feed reconnects. Nodes send a message at least every 10 seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(25);

impl Client {
    /// Returns the change feed of a database. It connects on the first call of [`ChangeFeed::next`]. If neither `after`
    /// nor `from_start` is set, it reports only changes made after it connects.
    #[must_use]
    pub fn watch_changes(&self, request: WatchChangesRequest) -> ChangeFeed {
        ChangeFeed {
            client: self.clone(),
            request,
            idle_timeout: IDLE_TIMEOUT,
            stream: None,
            is_finished: false,
        }
    }
}

/// The changes of a database. If the stream ends, breaks or goes silent, the feed resumes from its last cursor, on
/// another node if possible.
///
/// ```no_run
/// # use rookery_client::proto::document::v1::WatchChangesRequest;
/// # async fn example(client: rookery_client::Client) -> Result<(), rookery_client::Error> {
/// let request = WatchChangesRequest { database: "sales".into(), from_start: true, ..Default::default() };
/// let mut feed = client.watch_changes(request);
/// while let Some(message) = feed.next().await? {
///     for change in message.changes {
///         println!("{:?} {}", change.kind(), change.id);
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct ChangeFeed {
    client: Client,
    /// The request that resumes the feed.
    request: WatchChangesRequest,
    idle_timeout: Duration,
    stream: Option<Stream>,
    is_finished: bool,
}

#[derive(Debug)]
struct Stream {
    address: Arc<str>,
    messages: tonic::Streaming<WatchChangesResponse>,
    /// When the wait for the next message began. Cancelling `next` must not restart the idle timeout.
    waiting_since: Option<Instant>,
}

impl ChangeFeed {
    /// Returns the next message, or `None` once a feed with `until_current` has caught up. This method is cancel safe.
    ///
    /// # Errors
    /// Fails if a node refuses the feed, for example with `CHANGES_PRUNED`, or if the feed cannot be resumed within the
    /// client's timeout and retry policy. The feed keeps its cursor, so calling this method again loses nothing.
    pub async fn next(&mut self) -> Result<Option<WatchChangesResponse>, Error> {
        self.next_with(|_| {}).await
    }

    /// Like [`Self::next`], but calls `on_interruption` with the cause whenever the feed starts to reconnect.
    ///
    /// # Errors
    /// Same as for [`Self::next`].
    pub async fn next_with(
        &mut self,
        mut on_interruption: impl FnMut(&Error),
    ) -> Result<Option<WatchChangesResponse>, Error> {
        let mut retries = Retries::default();
        while !self.is_finished {
            let stream = match &mut self.stream {
                Some(stream) => stream,
                None => self.stream.insert(Stream::open(&self.client, &self.request).await?),
            };
            let failure = match stream.receive(self.idle_timeout).await {
                Ok(message) => {
                    self.advance(&message);
                    return Ok(Some(message));
                }
                Err(failure) => failure,
            };
            let address = Arc::clone(&stream.address);
            self.stream = None;
            // When a certificate loses any permission, the node closes all its streams. Reconnect to find out whether
            // this feed is still allowed.
            if matches!(&failure, Attempt::Answered(refusal) if refusal.reason != Reason::RightsChanged)
            {
                return Err(failure.into_error());
            }
            self.client.avoid(&address);
            let error = failure.into_error();
            on_interruption(&error);
            retries.pause(&self.client, error).await?;
        }
        Ok(None)
    }

    /// Returns the cursor from which the feed would resume. Save it to continue after a restart of your program.
    #[must_use]
    pub fn cursor(&self) -> Option<&str> {
        Some(self.request.after.as_str()).filter(|cursor| !cursor.is_empty())
    }

    /// Sets how long the feed waits for a message before it reconnects. The default is 25 seconds.
    #[must_use]
    pub fn with_idle_timeout(self, idle_timeout: Duration) -> Self {
        Self { idle_timeout, ..self }
    }

    fn advance(&mut self, message: &WatchChangesResponse) {
        self.request.after.clone_from(&message.cursor);
        self.request.from_start = false;
        if message.current && self.request.until_current {
            self.is_finished = true;
            self.stream = None;
        }
    }
}

/// A [`ChangeFeed`] that returns one change at a time and never ends. Set its options before the first call of
/// [`Changes::next`].
#[derive(Debug)]
#[must_use = "a feed does nothing until a change is requested"]
pub struct Changes {
    feed: ChangeFeed,
    pending: VecDeque<Change>,
}

impl Changes {
    pub(crate) fn new(feed: ChangeFeed) -> Self {
        Self { feed, pending: VecDeque::new() }
    }

    /// Reports only the documents in this collection.
    pub fn collection(mut self, name: &str) -> Self {
        name.clone_into(&mut self.feed.request.collection);
        self
    }

    /// Resumes after the `cursor` of a change that was processed earlier.
    pub fn after(mut self, cursor: &str) -> Self {
        cursor.clone_into(&mut self.feed.request.after);
        self
    }

    /// Reports all existing documents first.
    pub fn with_existing(mut self) -> Self {
        self.feed.request.from_start = true;
        self
    }

    /// Includes the document in each put.
    pub fn with_documents(mut self) -> Self {
        self.feed.request.with_documents = true;
        self
    }

    /// Waits for the next change. This method is cancel safe.
    ///
    /// # Errors
    /// Same as for [`ChangeFeed::next`].
    pub async fn next(&mut self) -> Result<Change, Error> {
        loop {
            if let Some(change) = self.pending.pop_front() {
                return Ok(change);
            }
            // Only a feed with `until_current` returns `None`.
            self.pending = self.feed.next().await?.unwrap_or_default().changes.into();
        }
    }
}

impl Stream {
    async fn open(client: &Client, request: &WatchChangesRequest) -> Result<Self, Error> {
        let (messages, address) = client
            .call_with_address(Kind::Read, request.clone(), |channel, mut request| async move {
                // The attempt timeout applies only to opening the stream.
                request.metadata_mut().remove("grpc-timeout");
                ChangeServiceClient::new(channel)
                    .max_decoding_message_size(message_bytes_max())
                    .watch_changes(request)
                    .await
            })
            .await?;
        Ok(Self { address, messages, waiting_since: None })
    }

    async fn receive(&mut self, idle_timeout: Duration) -> Result<WatchChangesResponse, Attempt> {
        let waited = self.waiting_since.get_or_insert_with(Instant::now).elapsed();
        let remaining = idle_timeout.saturating_sub(waited);
        let received = tokio::time::timeout(remaining, self.messages.message()).await;
        self.waiting_since = None;
        match received {
            Ok(Ok(Some(message))) => Ok(message),
            Ok(Ok(None)) => {
                Err(Attempt::of(&tonic::Status::unavailable("the node ended the feed")))
            }
            Ok(Err(status)) => Err(Attempt::of(&status)),
            Err(_) => Err(Attempt::timed_out(idle_timeout)),
        }
    }
}
