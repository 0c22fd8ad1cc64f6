//! Limits the number of commands that have no effect.
//!
//! Every log entry costs a stored result and disk space on every node, and in the cluster group an audit record, even if
//! its command is refused. Before the leader writes a command to the log, it applies two rules:
//!
//! 1. A second-factor command that would change nothing is answered from the registry, without a log entry. So is a
//!    database command that needs only Read access, from the state of its database.
//! 2. Each certificate has a budget for cluster commands that are refused, affect only the caller, or record an action
//!    of a database Admin. Once it is used up, further commands are refused, and recorded like denied calls.

use std::{collections::BTreeMap, time::Duration};

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use prost::Message as _;
use rookery_authz::{Access, Author};
use rookery_base::names::{RequestId, Thumbprint, Timestamp};
use rookery_proto::{
    Reason,
    log::v1::{
        Applied, ClusterCommand, ClusterOutcome, DatabaseCommand, Proposal, Refusal, applied,
        cluster_command, proposal,
    },
};
use rookery_state::results;
use tokio::time::Instant;

use super::token_bucket::{Rate, TokenBucket};
use crate::{Error, Group, Proposals, limits};

const RATE: Rate =
    Rate { burst: limits::INEFFECTIVE_COMMANDS_BURST, refill: limits::INEFFECTIVE_COMMANDS_REFILL };

/// Per-certificate rate limits for commands that are refused or affect only the caller (rule 2).
#[derive(Default)]
pub(crate) struct IneffectiveCommands {
    budgets: Mutex<BTreeMap<Thumbprint, TokenBucket>>,
}

impl IneffectiveCommands {
    /// Takes tokens before the outcome of the command is known. Returns false if the budget is exhausted.
    fn take(&self, author: Thumbprint, tokens: u32, now: Duration) -> bool {
        let mut budgets = self.budgets.lock();
        if budgets.len() >= limits::INEFFECTIVE_COMMANDS_ACTORS_MAX
            && !budgets.contains_key(&author)
        {
            budgets.retain(|_, budget| !budget.is_full(now));
            if budgets.len() >= limits::INEFFECTIVE_COMMANDS_ACTORS_MAX {
                let left = budgets.iter_mut().map(|(author, budget)| (budget.left(now), *author));
                if let Some((_, richest)) = left.max() {
                    budgets.remove(&richest);
                }
            }
        }
        budgets.entry(author).or_insert_with(|| TokenBucket::new(RATE)).take_many(tokens, now)
    }

    fn give_back(&self, author: &Thumbprint) {
        if let Some(budget) = self.budgets.lock().get_mut(author) {
            budget.give_back();
        }
    }
}

/// The result of screening a command before it reaches the log.
pub(crate) enum Gate {
    /// The command is answered without a log entry.
    Answered(Box<Applied>),
    /// The command may be written to the log. Pass the rate limit token to [`crate::Proposals::settle`] once the outcome is
    /// known. Cluster members are not rate-limited and get no token.
    Open(Option<Token>),
}

/// A rate limit token that was charged for a command.
pub(crate) struct Token {
    author: Thumbprint,
    is_unprivileged: bool,
}

impl Proposals {
    /// Screens a command before it reaches the log: responds directly to no-ops (rule 1) and enforces the rate limit
    /// (rule 2).
    ///
    /// # Errors
    /// [`Error::Refused`] if the command is refused, for example by the rate limit. The caller records the refusal in
    /// the audit log.
    pub(crate) async fn gate(
        &self,
        group: &Group,
        author: Author,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Result<Gate, Error> {
        if let Some(proposal::Command::Database(command)) = &proposal.command {
            return self.gate_database(group, proposal, command, deadline).await;
        }
        let (Some(proposal::Command::Cluster(command)), Author::Certificate(author)) =
            (&proposal.command, author)
        else {
            return Ok(Gate::Open(None));
        };
        if self.local.registry().member(&author).is_some() {
            return Ok(Gate::Open(None));
        }
        if let Some(answer) = self.idle_answer(group, &author, proposal, command, deadline).await? {
            return Ok(Gate::Answered(Box::new(answer)));
        }
        let is_unprivileged =
            rookery_cluster::is_unprivileged(&self.local.registry(), &author, command);
        let tokens = if is_unprivileged { tokens_for(command) } else { 1 };
        if self.ineffective.take(author, tokens, self.local.clock.boot()) {
            return Ok(Gate::Open(Some(Token { author, is_unprivileged })));
        }
        Err(Error::Refused(Box::new(too_many(command))))
    }

    /// Applies rule 1 to a database command. The commands of writers always reach the log, because a retry must find
    /// their stored result.
    async fn gate_database(
        &self,
        group: &Group,
        proposal: &Proposal,
        command: &DatabaseCommand,
        deadline: Instant,
    ) -> Result<Gate, Error> {
        if rookery_database::operation(command).is_none_or(|it| it.required() > Access::Read) {
            return Ok(Gate::Open(None));
        }
        let screen = || -> Result<Gate, Error> {
            let (index, _) = group.state.applied();
            let (view, space) = group.state.view();
            let now = Timestamp(self.freshness.entry_time());
            let outcome =
                rookery_database::idle_outcome(view.as_ref(), space, index + 1, now, command);
            // The view of a deleted database may be unreadable.
            group.check_not_retired()?;
            let (outcome, registry_revision) = (outcome?, proposal.registry_revision);
            Ok(match outcome {
                Some(_) => Gate::Answered(Box::new(Applied { index, registry_revision, outcome })),
                None => Gate::Open(None),
            })
        };
        if matches!(screen()?, Gate::Open(_)) {
            return Ok(Gate::Open(None));
        }
        // If this node is no longer the leader, its state may be outdated.
        Box::pin(self.groups.linearize(group, deadline)).await?;
        screen()
    }

    /// Refunds the command's rate limit token. There is no refund if the state machine refused the command, the command
    /// was unprivileged, or it timed out.
    pub(crate) fn settle(&self, token: Option<Token>, written: &Result<Applied, Error>) {
        let Some(token) = token else { return };
        let is_spent = match written {
            Ok(Applied { outcome: Some(applied::Outcome::Refusal(_)), .. }) => true,
            Ok(_) => token.is_unprivileged,
            Err(error) => matches!(error, Error::Timeout), // The command may be in the log.
        };
        if !is_spent {
            self.ineffective.give_back(&token.author);
        }
    }

    /// Returns the response to a command that would change nothing, or `None` if the command needs a log entry. Also
    /// returns `None` if the request ID has a stored result, so that the state machine can return that result.
    async fn idle_answer(
        &self,
        group: &Group,
        author: &Thumbprint,
        proposal: &Proposal,
        command: &ClusterCommand,
        deadline: Instant,
    ) -> Result<Option<Applied>, Error> {
        if matches!(rookery_cluster::idle_answer(&self.local.registry(), author, command), Ok(None))
        {
            return Ok(None);
        }
        // Perform a linearizable read first: if this node is no longer the leader, its registry may be missing the
        // session.
        self.groups.linearize_cluster(deadline).await?;
        if let Ok(id) = RequestId::from_bytes(&proposal.request_id)
            && group.state.read(|read, space| results::is_kept(read, space, id))?
        {
            return Ok(None);
        }
        let (index, _) = group.state.applied();
        let registry = self.local.registry();
        let answer = rookery_cluster::idle_answer(&registry, author, command);
        let answer = answer.map_err(|refusal| Error::Refused(Box::new(refusal)))?;
        let Some(outcome) = answer else { return Ok(None) };
        // Another call may have just ended the session. Wait, because the response guarantees that the session has
        // ended on every node.
        let term = group.raft.metrics().borrow_watched().current_term;
        self.freshness.wait_revoked(&registry, index, term, deadline).await?;
        Ok(Some(Applied {
            index,
            registry_revision: registry.revision,
            outcome: Some(applied::Outcome::Cluster(ClusterOutcome { outcome: Some(outcome) })),
        }))
    }
}

/// Returns the tokens of an unprivileged command. A large audit record displaces many others, so it takes more.
fn tokens_for(command: &ClusterCommand) -> u32 {
    let Some(cluster_command::Command::RecordAction(action)) = &command.command else { return 1 };
    let tokens = 1 + action.encoded_len() / limits::INEFFECTIVE_COMMANDS_TOKEN_BYTES;
    u32::try_from(tokens).unwrap_or(u32::MAX).min(RATE.burst)
}

fn too_many(command: &ClusterCommand) -> Refusal {
    let message = if rookery_cluster::database_operation(command).is_some() {
        "This certificate is temporarily rate-limited because it has performed too many audited database actions. \
         Wait a few seconds, then retry."
    } else {
        "This certificate is temporarily rate-limited because too many of its commands were refused or \
         changed nothing. Wait a few seconds, and check for a client that keeps retrying them."
    };
    let refused = rookery_proto::refusal::refusal(Reason::TooManyRefused, message);
    rookery_proto::refusal::with(
        refused,
        "retry_after_ms",
        limits::INEFFECTIVE_COMMANDS_REFILL.as_millis(),
    )
}

#[cfg(test)]
mod tests {
    use rookery_proto::log::v1::RecordAction;

    use super::*;

    #[test]
    fn each_certificate_has_a_budget_of_its_own() {
        let commands = IneffectiveCommands::default();
        let second = Duration::from_secs;
        let (one, other) = (Thumbprint::of(b"one"), Thumbprint::of(b"other"));
        let taken = (0..10_000).filter(|_| commands.take(one, 1, second(9))).count();
        assert_eq!(taken, limits::INEFFECTIVE_COMMANDS_BURST as usize);
        assert!(commands.take(other, 1, second(9)));
        commands.give_back(&one);
        assert!(commands.take(one, 1, second(9)) && !commands.take(one, 1, second(9)));
        assert!(commands.take(one, 1, second(9) + limits::INEFFECTIVE_COMMANDS_REFILL));
    }

    #[test]
    fn large_audit_records_exhaust_the_budget_sooner() {
        let accepted = |bytes| {
            let action = RecordAction { details: "x".repeat(bytes), ..RecordAction::default() };
            let command = Some(cluster_command::Command::RecordAction(action));
            let (tokens, commands) =
                (tokens_for(&ClusterCommand { command }), IneffectiveCommands::default());
            (0..1_000)
                .filter(|_| commands.take(Thumbprint::of(b"one"), tokens, Duration::ZERO))
                .count()
        };
        assert_eq!([100, 16_000].map(accepted), [512, 32]);
    }

    #[test]
    fn budgets_are_bounded_and_the_emptiest_ones_are_remembered() {
        let commands = IneffectiveCommands::default();
        let now = Duration::from_secs(9);
        let spender = Thumbprint::of(b"spender");
        while commands.take(spender, 1, now) {}
        for other in 0..limits::INEFFECTIVE_COMMANDS_ACTORS_MAX + 20 {
            commands.take(Thumbprint::of(&other.to_be_bytes()), 1, now);
        }
        assert_eq!(commands.budgets.lock().len(), limits::INEFFECTIVE_COMMANDS_ACTORS_MAX);
        assert!(!commands.take(spender, 1, now));
    }
}
