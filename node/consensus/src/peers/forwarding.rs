//! Forwards client calls to other nodes.
//!
//! The other node authorizes the client again, using the client's thumbprint and its own fresh registry.

use rookery_authz::Author;
use rookery_base::names::{NodeId, Thumbprint};
use rookery_proto::{
    log::v1::Refusal,
    peer::v1::{
        ForwardRequest, channel_request, channel_response, forward_request::Call,
        forward_response::Result as Given,
    },
};
use rookery_raft::channel::CallError;
use tokio::time::Instant;

use crate::{Error, Peers};

/// Why a forwarded call failed.
#[derive(Debug)]
pub(crate) enum ForwardError {
    /// The other node refused the call.
    Refused(Box<Refusal>),
    /// The other node could not serve the call, or its response did not arrive.
    Call(CallError),
    /// The response does not match the type of the call.
    Unexpected,
}

impl From<CallError> for ForwardError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

impl From<ForwardError> for Error {
    fn from(error: ForwardError) -> Self {
        match error {
            ForwardError::Refused(refusal) => Self::Refused(refusal),
            ForwardError::Call(error) => error.into(),
            ForwardError::Unexpected => Self::unexpected_answer(),
        }
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unreachable(_) | CallError::Closed => Self::NoLeader,
            CallError::Timeout => Self::Timeout,
            CallError::Refused(error) => error.into(),
        }
    }
}

/// Returns the certificate that identifies `author` in a forwarded call.
///
/// # Errors
/// [`Error::NotLeader`] if the author has no certificate. Such a call cannot be forwarded.
pub(crate) fn client(author: Author) -> Result<Thumbprint, Error> {
    author.thumbprint().ok_or(Error::NotLeader)
}

impl Peers {
    /// Forwards a client's call to another node. Returns the response; the caller checks whether it matches the call.
    pub(crate) async fn forward(
        &self,
        to: NodeId,
        author: Thumbprint,
        call: Call,
        deadline: Instant,
    ) -> Result<Given, ForwardError> {
        let left = deadline.saturating_duration_since(Instant::now());
        let body = channel_request::Body::Forward(ForwardRequest {
            author: author.as_bytes().to_vec(),
            deadline_ms: u32::try_from(left.as_millis()).unwrap_or(u32::MAX),
            call: Some(call),
        });
        let channel = self.channels().ok().and_then(|channels| channels.peer(to));
        let channel = channel
            .ok_or_else(|| CallError::Unreachable("the node is not a cluster member".into()))?;
        let answer = channel.call(body, deadline).await?;
        let channel_response::Body::Forward(response) = answer else {
            return Err(ForwardError::Unexpected);
        };
        match response.result.ok_or(ForwardError::Unexpected)? {
            Given::Refused(refusal) => Err(ForwardError::Refused(Box::new(refusal))),
            Given::Error(error) => Err(CallError::Refused(error).into()),
            given @ (Given::Applied(_) | Given::Read(_) | Given::Local(_) | Given::Led(_)) => {
                Ok(given)
            }
        }
    }
}
