//! Repeated calls on open connections while a permission is revoked. Every call that starts after the acknowledgement
//! must be refused (promise P3 in docs/testing.md).

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::Result;
use rookery_proto::{
    cluster::v1::{GetTopologyRequest, ListJoinTokensRequest},
    document::v1::GetDocumentRequest,
    security::v1::ListCertificatesRequest,
};
use tonic::Status;

use crate::{
    caller::{Caller, Decision, put_request, reason},
    cluster::Cluster,
    identity::Identity,
};

/// How long calls are made before the revocation.
const BEFORE: Duration = Duration::from_millis(100);
/// How long requests continue after the change is acknowledged.
const AFTER: Duration = Duration::from_millis(400);

/// A call that a prober repeats. A prober is a task that makes calls over one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    /// A linearizable read.
    Read,
    /// A read from the node's own replica, which may be stale.
    StaleRead,
    /// A write.
    Write,
    /// Reads the cluster topology. Every registered certificate may do this.
    Topology,
    /// Lists certificates. This requires Operator clearance or higher.
    Certificates,
    /// Lists join tokens. This requires Cluster Admin clearance.
    JoinTokens,
}

/// The document that probers read. They write to another document in the same database.
#[derive(Debug, Clone, Copy)]
pub struct Target<'a> {
    /// Database that contains the document.
    pub database: &'a str,
    /// ID of the document.
    pub id: &'a str,
}

impl Call {
    /// Returns a readable name for the call.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::StaleRead => "stale read",
            Self::Write => "write",
            Self::Topology => "topology",
            Self::Certificates => "list of certificates",
            Self::JoinTokens => "list of join tokens",
        }
    }

    /// Makes the call once.
    ///
    /// # Errors
    /// Returns the gRPC status if the call fails.
    pub async fn make(self, caller: &Caller, target: Target<'_>) -> Result<(), Status> {
        let read = |stale_ok| GetDocumentRequest {
            database: target.database.to_owned(),
            id: target.id.to_owned(),
            stale_ok,
        };
        match self {
            Self::Read => caller.documents().get_document(read(false)).await.map(drop),
            Self::StaleRead => caller.documents().get_document(read(true)).await.map(drop),
            Self::Write => {
                let request = put_request(target.database, "written-by-probes", "{}");
                caller.documents().put_document(request).await.map(drop)
            }
            Self::Topology => caller.cluster().get_topology(GetTopologyRequest {}).await.map(drop),
            Self::Certificates => {
                let request = ListCertificatesRequest { page_size: 1, ..Default::default() };
                caller.security().list_certificates(request).await.map(drop)
            }
            Self::JoinTokens => {
                caller.cluster().list_join_tokens(ListJoinTokensRequest {}).await.map(drop)
            }
        }
    }
}

/// One call made by a prober.
#[derive(Debug)]
struct Probe {
    start: Instant,
    end: Instant,
    outcome: Result<(), Status>,
}

/// The result of probing one revocation.
#[derive(Debug, Default)]
pub struct ProbeResult {
    /// Number of calls that were allowed before the acknowledgement.
    pub before: usize,
    /// Number of calls that started after the acknowledgement. All of them were refused.
    pub after: usize,
    /// Time until the revocation was acknowledged.
    pub took: Duration,
}

/// Repeats `calls` on every node as `identity` while `revoke` runs. Each prober's call must succeed before the
/// revocation. Each call that starts after the acknowledgement must be refused, and each prober must get one of
/// `reasons`.
///
/// # Errors
/// A call was allowed after the acknowledgement, or failed for a different reason.
pub async fn through(
    cluster: &Cluster,
    identity: &Identity,
    target: Target<'_>,
    calls: &[Call],
    reasons: &[&str],
    revoke: impl Future<Output = Result<(), Status>>,
) -> Result<ProbeResult> {
    let stop = Arc::new(AtomicBool::new(false));
    let mut probers = Vec::new();
    for (node, caller) in cluster.everywhere(Some(identity))?.into_iter().enumerate() {
        for &call in calls {
            call.make(&caller, target).await?; // Opens the connection and checks that the call is allowed.
            let prober = prober(call, caller.clone(), target, Arc::clone(&stop));
            probers.push((node, call, prober));
        }
    }
    tokio::time::sleep(BEFORE).await;
    let started = Instant::now();
    revoke.await?;
    let acknowledged = Instant::now();
    tokio::time::sleep(AFTER).await;
    stop.store(true, Ordering::Relaxed);
    let mut seen = ProbeResult { took: acknowledged - started, ..ProbeResult::default() };
    for (node, call, prober) in probers {
        let probes = prober.await?;
        let who = format!("n{}, {}", node + 1, call.name());
        judge(&who, &probes, acknowledged, reasons, &mut seen)?;
    }
    Ok(seen)
}

fn prober(
    call: Call,
    caller: Caller,
    target: Target<'_>,
    stop: Arc<AtomicBool>,
) -> tokio::task::JoinHandle<Vec<Probe>> {
    let (database, id) = (target.database.to_owned(), target.id.to_owned());
    tokio::spawn(async move {
        let target = Target { database: &database, id: &id };
        let mut probes = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let start = Instant::now();
            let outcome = call.make(&caller, target).await;
            probes.push(Probe { start, end: Instant::now(), outcome });
        }
        probes
    })
}

fn judge(
    who: &str,
    probes: &[Probe],
    acknowledged: Instant,
    reasons: &[&str],
    seen: &mut ProbeResult,
) -> Result<()> {
    let mut is_reported = false;
    for probe in probes {
        if probe.start <= acknowledged {
            seen.before += usize::from(probe.outcome.is_ok());
            continue;
        }
        seen.after += 1;
        let Err(status) = &probe.outcome else {
            let late = probe.start - acknowledged;
            anyhow::bail!("{who}: allowed, {late:?} after the acknowledgement");
        };
        let expected = reasons.contains(&reason(status).as_str());
        is_reported |= expected;
        // The node may close the connection during a call. That also counts as a refusal.
        let cut = matches!(Decision::of(&probe.outcome), Decision::None(_));
        anyhow::ensure!(expected || cut, "{who}: answered {status:?}");
    }
    if let Some(last) = probes.last().filter(|_| !is_reported) {
        let (start, took) = (acknowledged.duration_since(last.start), last.end - last.start);
        anyhow::bail!(
            "{who}: never told why, in {} calls; the last started {start:?} before the acknowledgement, took {took:?} \
             and was answered {:?}",
            probes.len(),
            last.outcome
        );
    }
    anyhow::ensure!(probes.iter().any(|probe| probe.outcome.is_ok()), "{who}: never let in");
    Ok(())
}
