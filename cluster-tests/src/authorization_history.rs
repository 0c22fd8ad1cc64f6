//! An exact checker for authorization histories: can the versions of a permission explain every recorded decision?
//!
//! One history covers one permission of one certificate. Its **versions** are in the order in which one administrator
//! created them, each with its invocation and acknowledgement times. **Requests** come from any number of clients. A
//! version explains a request if
//! 1. the version was invoked before the request ended,
//! 2. no later version was acknowledged before the request started,
//! 3. the version allows the request if and only if the node allowed it, and
//! 4. no earlier request on the same node was explained by a later version: a node's registry never moves backwards.
//!
//! Nodes may apply a new version at different times until it is acknowledged. Rule 4 therefore applies to each node
//! separately.
//!
//! The sweep processes the events of one node in order and assigns each request the **earliest** version that explains
//! it. Rules 2 and 4 only exclude versions that are too old. An early version therefore never leaves fewer choices for
//! later requests than a later version would, and the result is exact. The tests compare it with a brute-force search
//! over random histories.

use std::{collections::BTreeMap, fmt, time::Duration};

/// Time since the start of the history.
pub type Moment = Duration;

/// A request counts as close to a revocation if it starts within this time after the acknowledgement.
pub const NEAR: Duration = Duration::from_millis(100);

/// Grace period after a grant is acknowledged, during which a denial is not a violation. The leader acknowledges a grant
/// at the caller's deadline at the latest, even if a node that missed it still has a lease. That node may deny requests
/// until its registry becomes stale (after one second by default).
pub const GRANT_LAG: Duration = Duration::from_millis(1_500);

/// One version of the permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Version {
    /// Time at which the administrator requested this version.
    pub invoked: Moment,
    /// Time of the acknowledgement, or `None` if there was none.
    pub acknowledged: Option<Moment>,
    /// Whether this version allows the request.
    pub allows: bool,
}

/// A request that was allowed or denied. Requests without a decision (no response, node not ready) are not included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    /// The node that made the decision.
    pub node: usize,
    /// Time just before the request was sent.
    pub start: Moment,
    /// Time just after the response arrived. [`Moment::MAX`] for a write that got no response but was applied.
    pub end: Moment,
    /// Whether the request was allowed.
    pub allowed: bool,
}

/// Coverage statistics for a history that passed the check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Coverage {
    /// Number of requests that were allowed or denied.
    pub requests: usize,
    /// Number of acknowledged versions that revoked the permission.
    pub revocations: usize,
    /// Number of requests that started within [`NEAR`] after a revocation was acknowledged.
    pub near: usize,
}

impl Coverage {
    /// Adds the counts from `other`.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            requests: self.requests + other.requests,
            revocations: self.revocations + other.revocations,
            near: self.near + other.near,
        }
    }
}

/// A request whose outcome is not consistent with any version of the permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Violation {
    /// The request.
    pub request: Request,
    /// Index of the oldest version that the request may have seen (rules 2 and 4).
    pub from: usize,
    /// Index of the newest version that the request may have seen (rule 1).
    pub to: usize,
    /// Acknowledgement time of the version `from`, if rule 2 excludes the versions before it.
    pub acknowledged: Option<Moment>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { request, from, to, acknowledged } = self;
        let decided = if request.allowed { "allowed" } else { "denied" };
        let (node, start, end) = (request.node + 1, request.start, request.end);
        write!(
            f,
            "n{node} {decided} a request from {start:.1?} to {end:.1?}, which contradicts all versions from {from} to {to}"
        )?;
        match acknowledged {
            Some(at) => write!(
                f,
                "; version {from} was acknowledged {:.1?} before",
                start.saturating_sub(*at)
            ),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Violation {}

/// All versions. `next[i]` holds the indexes of the first denying and the first allowing version at or after `i`.
struct Versions<'a> {
    versions: &'a [Version],
    next: Vec<[usize; 2]>,
}

impl<'a> Versions<'a> {
    fn new(versions: &'a [Version]) -> Self {
        let none = versions.len();
        let mut next = vec![[none; 2]; none + 1];
        for (at, version) in versions.iter().enumerate().rev() {
            next[at] = next[at + 1];
            next[at][usize::from(version.allows)] = at;
        }
        Self { versions, next }
    }

    /// Applies rule 1: returns the last version that was invoked before `end`.
    fn last_asked_for(&self, end: Moment) -> usize {
        self.versions.partition_point(|version| version.invoked < end).saturating_sub(1)
    }
}

/// A sweep event. On a tie, starts are processed first, because rules 2 and 4 only affect requests that start later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Start(usize),
    Acknowledged(usize),
    End(usize),
}

/// Checks one history. The first version is the initial permission: it is invoked and acknowledged at time 0.
///
/// # Errors
/// Returns a [`Violation`] if no version explains a request. It names the earliest such request by start time.
pub fn check(versions: &[Version], requests: &[Request]) -> Result<Coverage, Violation> {
    let versions = Versions::new(versions);
    let mut of_node: BTreeMap<usize, Vec<Request>> = BTreeMap::new();
    for request in requests {
        of_node.entry(request.node).or_default().push(*request);
    }
    for requests in of_node.values() {
        sweep(&versions, requests)?;
    }
    Ok(coverage(versions.versions, requests))
}

/// Same as [`check`], but without rule 4. Use it for requests that more than one node authorizes: writes, which the
/// leader checks again, and forwarded reads, because each read may go to a different node.
///
/// # Errors
/// Returns a [`Violation`] if no version explains a request. It names the first such request.
pub fn check_apart(versions: &[Version], requests: &[Request]) -> Result<Coverage, Violation> {
    let known = Versions::new(versions);
    let mut acknowledged: Vec<(Moment, usize)> = (0..)
        .zip(versions)
        .filter_map(|(at, version)| version.acknowledged.map(|moment| (moment, at)))
        .collect();
    acknowledged.sort_unstable();
    let mut last = 0;
    for (_, at) in &mut acknowledged {
        last = last.max(*at);
        *at = last;
    }
    for request in requests {
        let before = acknowledged.partition_point(|(moment, _)| *moment < request.start);
        let from = before.checked_sub(1).map_or(0, |at| acknowledged[at].1);
        let to = known.last_asked_for(request.end);
        if known.next[from][usize::from(request.allowed)] > to {
            let acknowledged = versions[from].acknowledged;
            return Err(Violation { request: *request, from, to, acknowledged });
        }
    }
    Ok(coverage(versions, requests))
}

fn sweep(versions: &Versions<'_>, requests: &[Request]) -> Result<(), Violation> {
    let acknowledgements = versions.versions.iter().enumerate().filter_map(|(at, version)| {
        version.acknowledged.map(|moment| (moment, Event::Acknowledged(at)))
    });
    let mut events: Vec<(Moment, Event)> = acknowledgements.collect();
    for (at, request) in requests.iter().enumerate() {
        events.push((request.start, Event::Start(at)));
        events.push((request.end, Event::End(at)));
    }
    events.sort_unstable();
    let (mut acknowledged, mut floor) = (0, 0);
    let mut explained_by = vec![0; requests.len()];
    for (_, event) in events {
        match event {
            Event::Acknowledged(at) => acknowledged = acknowledged.max(at),
            Event::End(at) => floor = floor.max(explained_by[at]),
            Event::Start(at) => {
                let request = requests[at];
                let from = floor.max(acknowledged);
                let to = versions.last_asked_for(request.end);
                let chosen = versions.next[from][usize::from(request.allowed)];
                if chosen > to {
                    let by_rule_2 = acknowledged == from;
                    let moment = versions.versions[from].acknowledged.filter(|_| by_rule_2);
                    return Err(Violation { request, from, to, acknowledged: moment });
                }
                explained_by[at] = chosen;
            }
        }
    }
    Ok(())
}

fn coverage(versions: &[Version], requests: &[Request]) -> Coverage {
    let mut revocations: Vec<Moment> = versions
        .windows(2)
        .filter(|pair| pair[0].allows && !pair[1].allows)
        .filter_map(|pair| pair[1].acknowledged)
        .collect();
    revocations.sort_unstable();
    let is_near = |request: &&Request| {
        let before = revocations.partition_point(|moment| *moment < request.start);
        before > 0 && request.start - revocations[before - 1] <= NEAR
    };
    Coverage {
        requests: requests.len(),
        revocations: revocations.len(),
        near: requests.iter().filter(is_near).count(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn ms(moment: u64) -> Moment {
        Duration::from_millis(moment)
    }

    /// Builds versions from `(invoked, acknowledged, allows)`. For every version but the first, an `acknowledged` of 0
    /// means "never acknowledged".
    fn versions(all: &[(u64, u64, bool)]) -> Vec<Version> {
        let version = |(at, (invoked, acknowledged, allows)): (usize, &(u64, u64, bool))| Version {
            invoked: ms(*invoked),
            acknowledged: (at == 0 || *acknowledged > 0).then(|| ms(*acknowledged)),
            allows: *allows,
        };
        all.iter().enumerate().map(version).collect()
    }

    /// Builds requests from `(node, start, end, allowed)`.
    fn requests(all: &[(usize, u64, u64, bool)]) -> Vec<Request> {
        let request = |(node, start, end, allowed): &(usize, u64, u64, bool)| Request {
            node: *node,
            start: ms(*start),
            end: ms(*end),
            allowed: *allowed,
        };
        all.iter().map(request).collect()
    }

    #[test]
    fn each_kind_of_violation_is_caught_and_nothing_else() {
        type History<'a> = (&'a str, bool, &'a [(u64, u64, bool)], &'a [(usize, u64, u64, bool)]);
        let revoked: &[_] = &[(0, 0, true), (100, 200, false)];
        let granted: &[_] = &[(0, 0, false), (100, 200, true)];
        let twice: &[_] = &[(0, 0, true), (100, 200, false), (300, 400, true)];
        let unknown: &[_] = &[(0, 0, true), (100, 0, false)];
        let table: &[History<'_>] = &[
            (
                "allowed before, denied after",
                true,
                revoked,
                &[(0, 10, 20, true), (0, 210, 220, false)],
            ),
            ("allowed after the acknowledgement", false, revoked, &[(0, 201, 220, true)]),
            ("allowed, started at the acknowledgement", true, revoked, &[(0, 200, 220, true)]),
            ("allowed, started before and ended after", true, revoked, &[(0, 199, 500, true)]),
            ("denied before it was asked for", false, revoked, &[(0, 10, 20, false)]),
            ("denied while it was under way", true, revoked, &[(0, 90, 101, false)]),
            ("a node goes back", false, revoked, &[(0, 110, 120, false), (0, 130, 140, true)]),
            (
                "overlapping requests go either way",
                true,
                revoked,
                &[(0, 110, 140, false), (0, 130, 150, true)],
            ),
            (
                "two nodes differ while it is under way",
                true,
                revoked,
                &[(0, 110, 120, false), (1, 130, 140, true)],
            ),
            ("denied after the grant was acknowledged", false, granted, &[(0, 201, 210, false)]),
            ("allowed before the grant was asked for", false, granted, &[(0, 50, 60, true)]),
            ("allowed between the revocation and the grant", false, twice, &[(0, 210, 290, true)]),
            ("allowed again once the grant is asked for", true, twice, &[(0, 210, 301, true)]),
            ("a revocation without an answer, either way", true, unknown, &[(0, 900, 910, true)]),
            ("and then back", false, unknown, &[(0, 900, 910, false), (0, 920, 930, true)]),
            (
                "a write seen later counts from its start",
                false,
                revoked,
                &[(2, 250, 9_000_000, true)],
            ),
        ];
        for (what, holds, of, made) in table {
            let checked = check(&versions(of), &requests(made));
            assert_eq!(checked.is_ok(), *holds, "{what}: {checked:?}");
        }
    }

    #[test]
    fn unordered_requests_are_checked_independently() {
        let mut dice = Dice(20_261_122);
        let (mut legal, mut illegal) = (0, 0);
        for round in 0..30_000 {
            let (versions, mut requests) = random_history(&mut dice);
            // Each request is on a different node, so rule 4 has no effect.
            for (at, request) in requests.iter_mut().enumerate() {
                request.node = at;
            }
            let apart = check_apart(&versions, &requests).is_ok();
            let by_sweep = check(&versions, &requests).is_ok();
            assert_eq!(apart, by_sweep, "round {round}\n{versions:?}\n{requests:?}");
            *(if apart { &mut legal } else { &mut illegal }) += 1;
        }
        assert!(legal > 5_000 && illegal > 5_000, "{legal} legal, {illegal} illegal");
    }

    #[test]
    fn coverage_counts_requests_right_after_a_revocation() {
        let made = requests(&[
            (0, 150, 160, false),
            (0, 210, 220, false),
            (1, 290, 299, false),
            (0, 301, 320, false),
        ]);
        let covered = check(&versions(&[(0, 0, true), (100, 200, false)]), &made).unwrap();
        assert_eq!(covered, Coverage { requests: 4, revocations: 1, near: 2 });
    }

    /// Tries all assignments of versions to requests.
    fn brute_force(versions: &[Version], requests: &[Request]) -> bool {
        fn explains(versions: &[Version], request: &Request, at: usize) -> bool {
            let later = &versions[at + 1..];
            versions[at].allows == request.allowed
                && (at == 0 || versions[at].invoked < request.end)
                && !later
                    .iter()
                    .any(|v| v.acknowledged.is_some_and(|moment| moment < request.start))
        }
        fn search(versions: &[Version], requests: &[Request], chosen: &mut Vec<usize>) -> bool {
            let Some(request) = requests.get(chosen.len()) else { return true };
            for at in 0..versions.len() {
                let in_order = requests.iter().zip(chosen.iter()).all(|(other, choice)| {
                    let same = other.node == request.node;
                    (!same || other.end >= request.start || *choice <= at)
                        && (!same || request.end >= other.start || at <= *choice)
                });
                if !in_order || !explains(versions, request, at) {
                    continue;
                }
                chosen.push(at);
                if search(versions, requests, chosen) {
                    return true;
                }
                chosen.pop();
            }
            false
        }
        search(versions, requests, &mut Vec::new())
    }

    /// A small random number generator (xorshift64*) that yields the same sequence on every machine.
    struct Dice(u64);

    impl Dice {
        fn below(&mut self, bound: u64) -> u64 {
            self.0 ^= self.0 >> 12;
            self.0 ^= self.0 << 25;
            self.0 ^= self.0 >> 27;
            (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 33) % bound
        }
    }

    fn random_history(dice: &mut Dice) -> (Vec<Version>, Vec<Request>) {
        let mut now = 0;
        let mut made = vec![(0, 0, dice.below(2) == 0)];
        for _ in 0..dice.below(4) {
            let invoked = now + dice.below(4);
            let acknowledged = invoked + 1 + dice.below(4);
            let unknown = dice.below(5) == 0;
            made.push((invoked, if unknown { 0 } else { acknowledged }, dice.below(2) == 0));
            now = acknowledged;
        }
        let request = |dice: &mut Dice| {
            let start = dice.below(now + 4);
            (dice.below(2) as usize, start, start + 1 + dice.below(4), dice.below(2) == 0)
        };
        let requested: Vec<_> = (0..dice.below(5)).map(|_| request(dice)).collect();
        (versions(&made), requests(&requested))
    }

    #[test]
    fn the_sweep_agrees_with_brute_force() {
        let seed = std::env::var("AUTHZ_SEED").map_or(20_261_122, |seed| seed.parse().unwrap());
        let mut dice = Dice(seed | 1);
        let (mut legal, mut illegal) = (0, 0);
        for round in 0..30_000 {
            let (versions, requests) = random_history(&mut dice);
            let swept = check(&versions, &requests);
            let found = brute_force(&versions, &requests);
            assert_eq!(
                swept.is_ok(),
                found,
                "AUTHZ_SEED={seed}, round {round}: {swept:?}\n{versions:?}\n{requests:?}"
            );
            *(if found { &mut legal } else { &mut illegal }) += 1;
        }
        assert!(legal > 5_000 && illegal > 5_000, "{legal} legal, {illegal} illegal");
    }
}
