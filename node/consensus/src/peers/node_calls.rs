//! Fans out calls to all nodes to access their connections and metrics, which are not replicated.
//!
//! 1. The node that received the call authorizes the caller, and forwards the call to the other nodes with the caller's
//!    thumbprint.
//! 2. Each of these nodes authorizes the caller again with its own fresh registry. No node relies on another node's
//!    authorization.
//! 3. Each node then passes the call with its own permit to [`Local`], which has access to the connections and metrics.
//!
//! A node that does not respond in time is reported as [`Silence`]. The timeout is the same as for other calls to
//! peers.

use std::sync::Arc;

use futures::future::join_all;
use rookery_authz::{
    Author, Permit, ServerOperation,
    certificates_rules::{self, Action},
};
use rookery_base::names::{DatabaseId, NodeId, Thumbprint};
use rookery_proto::{
    Reason,
    monitoring::v1::Sample,
    peer::v1::{
        self as peer, LocalAnswer, LocalCall, LocalConnections, LocalConnectionsAnswer,
        LocalCutAnswer, LocalMetricsAnswer, local_answer::Answer, local_call::Call,
        peer_error::Kind,
    },
};
use rookery_raft::channel::CallError;
use tokio::time::Instant;

use super::forwarding::{self, ForwardError};
use crate::{Error, Fresh, Peers, limits};

/// Access to this node's connections and metrics.
pub trait Local: Send + Sync + 'static {
    /// Returns the open connections.
    fn connections(&self, permit: &Permit, request: &LocalConnections) -> LocalConnectionsAnswer;
    /// Closes all open connections for the certificates in `whose`, or just the one whose ID is `only`. Returns the
    /// number closed.
    fn cut(&self, permit: &Permit, whose: &[Thumbprint], only: Option<u64>) -> u64;
    /// Returns call counts and latencies for the last hour, for one database or for all calls.
    fn samples(&self, permit: &Permit, database: Option<DatabaseId>) -> Vec<Sample>;
}

/// Why the result contains no data from a node. The text is shown to the caller, so it contains no addresses.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Silence {
    /// There is no channel to the node.
    #[error("the node cannot be reached")]
    Unreachable,
    /// The node did not respond in time.
    #[error("the node did not respond in time")]
    Late,
    /// The node's registry is stale, so it cannot currently authorize calls.
    #[error("the node cannot currently confirm that its certificate registry is up to date")]
    Stale,
    /// The node runs a different version, or is starting or stopping.
    #[error("the node could not process the request")]
    Failed,
    /// The node refused the call.
    #[error("the node refused the request: {0}")]
    Refused(String),
}

impl From<CallError> for Silence {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unreachable(_) | CallError::Closed => Self::Unreachable,
            CallError::Timeout => Self::Late,
            CallError::Refused(error) => Self::from(&error),
        }
    }
}

impl From<ForwardError> for Silence {
    fn from(error: ForwardError) -> Self {
        match error {
            ForwardError::Refused(refusal) => Self::Refused(refusal.message),
            ForwardError::Call(error) => error.into(),
            ForwardError::Unexpected => Self::Failed,
        }
    }
}

impl From<&peer::PeerError> for Silence {
    fn from(error: &peer::PeerError) -> Self {
        match error.kind() {
            Kind::Stale => Self::Stale,
            Kind::Timeout => Self::Late,
            Kind::Unspecified
            | Kind::NoGroup
            | Kind::NotLeader
            | Kind::NoQuorum
            | Kind::Stopped
            | Kind::Malformed => Self::Failed,
        }
    }
}

/// Serves an authorized call.
///
/// # Errors
/// The call contains malformed thumbprints.
pub fn serve(local: &dyn Local, permit: &Permit, call: &Call) -> Result<LocalAnswer, Error> {
    let answer = match call {
        Call::Connections(request) => Answer::Connections(local.connections(permit, request)),
        Call::Cut(request) => {
            let whose = thumbprints(&request.thumbprints)?;
            let only = Some(request.connection_id).filter(|id| *id != 0);
            Answer::Cut(LocalCutAnswer { cut: local.cut(permit, &whose, only) })
        }
        Call::Metrics(request) => {
            let database = (request.database_id != 0).then_some(DatabaseId(request.database_id));
            Answer::Metrics(LocalMetricsAnswer { samples: local.samples(permit, database) })
        }
    };
    Ok(LocalAnswer { answer: Some(answer) })
}

/// Parses the certificates in a local call.
///
/// # Errors
/// Fails if a thumbprint is malformed, or if there are more than [`limits::ENTRY_CERTIFICATES_MAX`].
pub fn thumbprints(named: &[Vec<u8>]) -> Result<Vec<Thumbprint>, Error> {
    let malformed = || Error::refused(Reason::InvalidArgument, "the certificates are malformed");
    if named.len() > limits::ENTRY_CERTIFICATES_MAX {
        return Err(malformed());
    }
    let parsed = named.iter().map(|bytes| Thumbprint::from_bytes(bytes));
    parsed.collect::<Result<_, _>>().map_err(|_| malformed())
}

fn operation(call: &Call) -> ServerOperation {
    match call {
        Call::Connections(_) => ServerOperation::ViewConnections,
        Call::Cut(_) => ServerOperation::CloseConnections,
        Call::Metrics(_) => ServerOperation::ViewMetrics,
    }
}

impl Peers {
    /// Installs the handler for this node's connections and metrics. Only the first call has an effect.
    pub fn serve_with(&self, local: Arc<dyn Local>) {
        let _first = self.node_calls.set(local);
    }

    /// Sends each node its call, on behalf of the permit's author. Returns the responses in the order of the calls.
    pub async fn ask_nodes(
        &self,
        permit: &Permit,
        calls: Vec<(NodeId, LocalCall)>,
        deadline: Instant,
    ) -> Vec<Result<LocalAnswer, Silence>> {
        let author = permit.author();
        join_all(calls.into_iter().map(|(node, call)| self.ask_node(author, node, call, deadline)))
            .await
    }

    async fn ask_node(
        &self,
        author: Author,
        node: NodeId,
        call: LocalCall,
        deadline: Instant,
    ) -> Result<LocalAnswer, Silence> {
        let author = forwarding::client(author).map_err(|_| Silence::Failed)?;
        let deadline = deadline.min(Instant::now() + limits::PEER_ANSWER_TIMEOUT);
        let call = peer::forward_request::Call::Local(call);
        let given = self.forward(node, author, call, deadline).await?;
        let peer::forward_response::Result::Local(answer) = given else {
            return Err(Silence::Failed);
        };
        Ok(answer)
    }

    /// Serves a client's call that another node forwarded. The client is authorized again with this node's registry.
    pub(crate) fn serve_local(
        &self,
        fresh: &Fresh,
        author: Thumbprint,
        call: Call,
    ) -> Result<LocalAnswer, Error> {
        let registry = &fresh.registry;
        let caller = registry.caller(Some(author));
        let permit =
            rookery_authz::decide_server(caller, operation(&call), fresh.at, registry.revision)?;
        if let (Call::Cut(request), Some(actor)) = (&call, caller.registration()) {
            for thumbprint in thumbprints(&request.thumbprints)? {
                let target = registry.target_of(&thumbprint, Some(author), fresh.at);
                certificates_rules::decide(actor.clearance, Action::Cut, &target)?;
            }
        }
        let local = self.node_calls.get().ok_or(Error::NoLeader)?;
        serve(&**local, &permit, &call)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn callers_see_why_a_node_is_unavailable_but_not_its_address() {
        let error = |kind: Kind| {
            let message = "secret 10.0.0.7:7444".to_owned();
            CallError::Refused(peer::PeerError { kind: kind.into(), message, leader_id: 0 })
        };
        for (error, expected) in [
            (CallError::Unreachable("10.0.0.7:7444 refused".into()), Silence::Unreachable),
            (CallError::Closed, Silence::Unreachable),
            (CallError::Timeout, Silence::Late),
            (error(Kind::Stale), Silence::Stale),
            (error(Kind::Timeout), Silence::Late),
            (error(Kind::Malformed), Silence::Failed),
        ] {
            let silence = Silence::from(error);
            assert_eq!(silence, expected);
            assert!(!silence.to_string().contains("10.0.0.7"), "{silence}");
        }
    }

    #[test]
    fn certificates_in_a_call_must_be_well_formed_and_bounded() {
        let check = |named: &[Vec<u8>], expected: Option<usize>| {
            assert_eq!(thumbprints(named).ok().map(|it| it.len()), expected);
        };
        check(&[], Some(0));
        check(&[vec![1; 32], vec![2; 32]], Some(2));
        check(&[vec![1; 31]], None);
        check(&vec![vec![1; 32]; limits::ENTRY_CERTIFICATES_MAX], Some(16));
        check(&vec![vec![1; 32]; limits::ENTRY_CERTIFICATES_MAX + 1], None);
    }
}
