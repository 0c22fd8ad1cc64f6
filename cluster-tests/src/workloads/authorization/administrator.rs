//! The administrator of one certificate: makes one change after another, and retries each one until it is acknowledged.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use rand::{RngExt as _, rngs::StdRng};
use tonic::{Code, Status};

use super::{
    AFTER, BEFORE, CertificateHistory, RightsChange, SharedState,
    requester::Requester,
    rights::{Change, Rights, Subject},
};
use crate::{authorization_history::Moment, identity::Identity};

/// Timeout for one attempt. A revocation waits about a second for a node that does not respond.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(4);
/// Backoff after a failed attempt.
const PAUSE: Duration = Duration::from_millis(50);
/// Maximum time to retry a change that nodes keep refusing.
const REFUSED_LIMIT: Duration = Duration::from_secs(20);
/// Maximum time to retry a change after the end of the run.
const END_LIMIT: Duration = Duration::from_secs(20);

/// The administrator of one certificate, and the client that uses this certificate.
pub(super) struct Administrator {
    shared: Arc<SharedState>,
    identity: Identity,
    makes_database: bool,
    dice: StdRng,
    requester: Requester,
    history: CertificateHistory,
}

impl Administrator {
    /// Creates the administrator of a certificate that was just registered without grants.
    pub(super) fn new(
        shared: Arc<SharedState>,
        identity: Identity,
        database: String,
        makes_database: bool,
        dice: StdRng,
    ) -> Result<Self> {
        let requester = Requester::new(&shared, &identity)?;
        let rights = Rights { registered: true, database: !makes_database, ..Rights::NONE };
        let first =
            RightsChange { rights, invoked: Moment::ZERO, acknowledged: Some(Moment::ZERO) };
        let name = identity.name.clone();
        let history = CertificateHistory {
            name,
            database,
            changes: vec![first],
            ..CertificateHistory::default()
        };
        Ok(Self { shared, identity, makes_database, dice, requester, history })
    }

    /// Makes changes until the run ends.
    pub(super) async fn work(mut self) -> Result<Vec<CertificateHistory>> {
        let database = self.history.database.clone();
        let mut rights = self.history.changes[0].rights;
        while !self.shared.stopped() {
            self.shared.pace.turn().await;
            // Wait for a random time, so that administrators do not stay synchronised.
            tokio::time::sleep(Duration::from_millis(self.dice.random_range(0..40))).await;
            let (identity, makes_database) = (&self.identity, self.makes_database);
            let subject = Subject { identity, database: &database, makes_database };
            let (change, next) = subject.change(&mut self.dice, rights);
            let burst = self.requester.burst(&self.shared, &database, &mut self.dice);
            tokio::time::sleep(BEFORE).await;
            let first = self.dice.random_range(0..self.shared.admins.len());
            let invoked = self.shared.now();
            let acknowledged = make(&self.shared, &change, first).await;
            let acknowledged =
                acknowledged.with_context(|| format!("{}: {change:?}", self.history.name));
            if acknowledged.is_ok() {
                tokio::time::sleep(AFTER).await;
            }
            self.requester.end(burst, &mut self.history).await?;
            let acknowledged = acknowledged?;
            self.history.changes.push(RightsChange { rights: next, invoked, acknowledged });
            if acknowledged.is_none() {
                break; // The run ended before an acknowledgement: the outcome is unknown.
            }
            rights = next;
        }
        Ok(vec![self.history])
    }
}

/// Returns whether a change that failed with this error may have been applied, or may succeed on another node.
fn may_be_made(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal
            | Code::ResourceExhausted
    )
}

/// Sends a change to one node after another, always with the same request ID, until one acknowledges it. Returns the
/// time of the acknowledgement, or `None` if the run ended first.
///
/// # Errors
/// The nodes refuse the change permanently.
pub(super) async fn make(
    shared: &SharedState,
    change: &Change,
    first: usize,
) -> Result<Option<Moment>> {
    let (mut refused_since, mut stopped_since) = (None, None);
    let mut failures: BTreeMap<String, u64> = BTreeMap::new();
    for attempt in first.. {
        let (_, admin) = shared.admins.at(attempt);
        let status = match tokio::time::timeout(ATTEMPT_LIMIT, change.ask(&admin)).await {
            Ok(Ok(())) => {
                shared.changes.fetch_add(1, Ordering::Relaxed);
                return Ok(Some(shared.now()));
            }
            Ok(Err(status)) => status,
            Err(_) => Status::deadline_exceeded("no answer"),
        };
        *failures.entry(format!("{:?}: {}", status.code(), status.message())).or_default() += 1;
        if may_be_made(&status) {
            refused_since = None;
        } else {
            let since = *refused_since.get_or_insert_with(Instant::now);
            anyhow::ensure!(since.elapsed() < REFUSED_LIMIT, "permanently refused: {failures:?}");
        }
        if shared.stopped() {
            let since = *stopped_since.get_or_insert_with(Instant::now);
            if since.elapsed() > END_LIMIT {
                return Ok(None);
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(None)
}
