//! One direction of one connection: reads data as it arrives, and forwards it as the toxics allow.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::Arc,
    time::Duration,
};

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::tcp::{ReadHalf, WriteHalf},
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use super::toxic::{Kind, Stream, Toxic};

/// Maximum number of bytes per read.
const CHUNK_BYTES_MAX: usize = 32 * 1024;
/// Maximum number of delayed bytes before a link stops reading. Then TCP flow control slows the sender down.
const HELD_BYTES_MAX: usize = 1024 * 1024;

/// The reason why a link closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The sender has closed this direction. The other direction continues.
    Done,
    /// One side has disconnected, or a toxic closes the connection.
    Closed,
    /// The connection must be reset (RST).
    Reset,
}

/// The current toxics of a proxy.
pub(super) type Toxics = Arc<Vec<Toxic>>;

pub(super) struct Link {
    stream: Stream,
    toxics: watch::Receiver<Toxics>,
    random: SmallRng,
    /// Whether each toxic affects this link, keyed by toxic name. Decided at random, once per toxic.
    drawn: BTreeMap<String, bool>,
    /// Number of bytes that have passed the current data limit toxic.
    passed: u64,
    /// When a timeout toxic began to affect this link.
    timeout_began: Option<Instant>,
    /// Whether a reset toxic existed when the connection was opened. Otherwise such a toxic closes it normally.
    may_reset: bool,
}

struct DelayedChunk {
    bytes: Vec<u8>,
    due: Instant,
}

impl Link {
    pub(super) fn new(stream: Stream, toxics: watch::Receiver<Toxics>, seed: u64) -> Self {
        let random = SmallRng::seed_from_u64(seed);
        let is_reset = |toxic: &Toxic| toxic.stream == stream && toxic.kind == Kind::ResetPeer;
        let may_reset = toxics.borrow().iter().any(is_reset);
        let drawn = BTreeMap::new();
        Self { stream, toxics, random, drawn, passed: 0, timeout_began: None, may_reset }
    }

    /// Copies data until one side closes or a toxic terminates the link.
    pub(super) async fn run(mut self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> End {
        match self.copy(&mut from, &mut to).await {
            Ok(end) => end,
            Err(_) => End::Closed, // One side has disconnected, so close the other.
        }
    }

    async fn copy(&mut self, from: &mut ReadHalf<'_>, to: &mut WriteHalf<'_>) -> io::Result<End> {
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        let mut held: VecDeque<DelayedChunk> = VecDeque::new();
        let mut held_bytes = 0;
        let mut open = true;
        loop {
            if self.has_timed_out() {
                return Ok(End::Closed);
            }
            if !open && held.is_empty() {
                self.slow_close().await;
                to.shutdown().await?;
                return Ok(End::Done);
            }
            let next = held.front().map(|held| held.due);
            tokio::select! {
                read = from.read(&mut buffer), if open && held_bytes < HELD_BYTES_MAX => {
                    let count = read?;
                    if let Some(toxic) = self.of(Kind::ResetPeer) {
                        sleep(Duration::from_millis(toxic.attributes.timeout)).await;
                        return Ok(if self.may_reset { End::Reset } else { End::Closed });
                    }
                    open = count > 0;
                    if let Some(bytes) = buffer.get(..count).filter(|bytes| !bytes.is_empty())
                        && !self.swallows()
                    {
                        held_bytes += count;
                        held.push_back(DelayedChunk { bytes: bytes.to_vec(), due: self.due() });
                    }
                }
                () = at(next) => {
                    if let Some(due) = held.pop_front() {
                        held_bytes -= due.bytes.len();
                        if let Some(end) = self.pass(&due.bytes, to).await? {
                            return Ok(end);
                        }
                    }
                }
                changed = self.toxics.changed() => {
                    if changed.is_err() {
                        return Ok(End::Closed); // The proxy was removed.
                    }
                }
                () = sleep(Duration::from_millis(20)), if self.timeout_began.is_some() => {}
            }
        }
    }

    /// Returns the toxics of this link, in the order in which they were added.
    fn mine(&mut self) -> Vec<Toxic> {
        let all = Arc::clone(&self.toxics.borrow());
        let mut mine = Vec::new();
        for toxic in all.iter().filter(|toxic| toxic.stream == self.stream) {
            let has = match self.drawn.get(&toxic.name) {
                Some(has) => *has,
                None => {
                    let has = self.random.random::<f32>() < toxic.toxicity;
                    self.drawn.insert(toxic.name.clone(), has);
                    has
                }
            };
            if has {
                mine.push(toxic.clone());
            }
        }
        mine
    }

    fn of(&mut self, kind: Kind) -> Option<Toxic> {
        self.mine().into_iter().find(|toxic| toxic.kind == kind)
    }

    /// Returns whether a timeout toxic has expired or was removed. After a removal, data would be missing.
    fn has_timed_out(&mut self) -> bool {
        let Some(toxic) = self.of(Kind::Timeout) else { return self.timeout_began.is_some() };
        let age = self.timeout_began.get_or_insert_with(Instant::now).elapsed();
        toxic.attributes.timeout > 0 && age >= Duration::from_millis(toxic.attributes.timeout)
    }

    /// Returns whether the link reads and discards data, because it has a timeout toxic.
    fn swallows(&mut self) -> bool {
        self.of(Kind::Timeout).is_some()
    }

    fn due(&mut self) -> Instant {
        let mut delay = 0_i64;
        for toxic in self.mine().iter().filter(|toxic| toxic.kind == Kind::Latency) {
            let jitter = i64::try_from(toxic.attributes.jitter).unwrap_or(i64::MAX / 4);
            let around = if jitter == 0 { 0 } else { self.random.random_range(-jitter..=jitter) };
            delay += i64::try_from(toxic.attributes.latency).unwrap_or(i64::MAX / 4) + around;
        }
        Instant::now() + Duration::from_millis(u64::try_from(delay).unwrap_or(0))
    }

    async fn slow_close(&mut self) {
        if let Some(toxic) = self.of(Kind::SlowClose) {
            sleep(Duration::from_millis(toxic.attributes.delay)).await;
        }
    }

    /// Writes a chunk, subject to the slicer, bandwidth and data limit toxics.
    async fn pass(&mut self, bytes: &[u8], to: &mut WriteHalf<'_>) -> io::Result<Option<End>> {
        let mut slicer = self.of(Kind::Slicer).map(|toxic| toxic.attributes);
        let mut rate = self.of(Kind::Bandwidth).map(|toxic| toxic.attributes.rate.max(1));
        let mut rest = bytes;
        while !rest.is_empty() {
            // Removing a toxic also releases the chunk that it is delaying, as in Toxiproxy.
            if self.toxics.has_changed().unwrap_or(true) {
                slicer = self.of(Kind::Slicer).map(|toxic| toxic.attributes);
                rate = self.of(Kind::Bandwidth).map(|toxic| toxic.attributes.rate.max(1));
            }
            let size = slicer.map_or(rest.len(), |slicer| {
                let spread = slicer.size_variation.min(slicer.average_size);
                let low = slicer.average_size.saturating_sub(spread).max(1);
                let size = self.random.random_range(low..=slicer.average_size.max(1) + spread);
                usize::try_from(size).unwrap_or(usize::MAX).min(rest.len())
            });
            let (piece, after) = rest.split_at(size);
            rest = after;
            if let Some(end) = self.limited(piece, to).await? {
                return Ok(Some(end));
            }
            if let Some(rate) = rate {
                // The API counts KB as 1,000 bytes.
                sleep(Duration::from_micros(piece.len() as u64 * 1_000 / rate)).await;
            }
            if let Some(slicer) = slicer.filter(|slicer| slicer.delay > 0) {
                sleep(Duration::from_micros(slicer.delay)).await;
            }
        }
        Ok(None)
    }

    async fn limited(&mut self, piece: &[u8], to: &mut WriteHalf<'_>) -> io::Result<Option<End>> {
        let Some(limit) = self.of(Kind::LimitData).map(|toxic| toxic.attributes.bytes) else {
            to.write_all(piece).await?;
            self.passed = 0;
            return Ok(None);
        };
        let left = usize::try_from(limit.saturating_sub(self.passed)).unwrap_or(usize::MAX);
        let allowed = piece.get(..left.min(piece.len())).unwrap_or_default();
        to.write_all(allowed).await?;
        self.passed += allowed.len() as u64;
        Ok((self.passed >= limit).then_some(End::Closed))
    }
}

/// Sleeps until `moment`, or forever if it is `None`.
async fn at(moment: Option<Instant>) {
    match moment {
        Some(moment) => sleep_until(moment).await,
        None => std::future::pending().await,
    }
}
