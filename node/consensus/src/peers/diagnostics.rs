//! Calls for the logs, the traffic and the process of one node, on behalf of a client.
//!
//! The rules of [`node_calls`](super::node_calls) apply. Unlike those calls, these are heavy work and have large
//! responses, so they use the bulk lane. The services provide the data through a [`Handler`].

use prost::Message as _;
use rookery_authz::{Permit, ServerOperation};
use rookery_base::{
    cpu,
    names::{NodeId, Thumbprint},
};
use rookery_proto::{
    Reason,
    peer::v1::{
        DiagnosticAnswer, DiagnosticCall, diagnostic_call::Call, forward_request, forward_response,
    },
};
use tokio::time::Instant;

use super::{forwarding, node_calls::Silence};
use crate::{Error, Fresh, Peers};

/// Serves an authorized call. Returns `None` if the call is malformed, or if the node is stopping.
pub type Handler = Box<dyn Fn(&Permit, Call) -> Option<DiagnosticAnswer> + Send + Sync>;

fn operation(call: &Call) -> ServerOperation {
    match call {
        Call::Logs(_) | Call::LogLevels(_) => ServerOperation::WatchAdminLogs,
        Call::SetLogLevel(_) => ServerOperation::ConfigureAdminLogs,
        Call::Traffic(_) => ServerOperation::WatchTraffic,
        Call::Process(_) => ServerOperation::ViewProcess,
        Call::DebugPackage(_) => ServerOperation::DebugPackage,
    }
}

impl Peers {
    /// Installs the handler for this node's diagnostic calls. Only the first call has an effect.
    pub fn serve_diagnostics_with(&self, handler: Handler) {
        let _first = self.diagnostics.set(handler);
    }

    /// Sends a call to one node, which may be this one, on behalf of the permit's author.
    ///
    /// # Errors
    /// Returns why the node gave no answer.
    pub async fn diagnose(
        &self,
        permit: &Permit,
        node: NodeId,
        call: Call,
        deadline: Instant,
    ) -> Result<DiagnosticAnswer, Silence> {
        if node == self.local.node_id() {
            return self.diagnose_here(permit, call).await.ok_or(Silence::Failed);
        }
        let author = forwarding::client(permit.author()).map_err(|_| Silence::Failed)?;
        let call = forward_request::Call::Diagnostic(DiagnosticCall { call: Some(call) });
        let response = self.forward(node, author, call, deadline).await?;
        let forward_response::Result::Read(bytes) = response else { return Err(Silence::Failed) };
        cpu::heavy_step().await;
        DiagnosticAnswer::decode(bytes.as_slice()).map_err(|_| Silence::Failed)
    }

    /// Serves a call that another node forwarded. The client is authorized again with this node's registry.
    pub(crate) async fn serve_diagnostic(
        &self,
        fresh: &Fresh,
        author: Thumbprint,
        call: Call,
    ) -> Result<Vec<u8>, Error> {
        let permit = rookery_authz::decide_server(
            fresh.registry.caller(Some(author)),
            operation(&call),
            fresh.at,
            fresh.registry.revision,
        )?;
        match self.diagnose_here(&permit, call).await {
            Some(answer) => Ok(answer.encode_to_vec()),
            None => Err(Error::refused(Reason::InvalidArgument, "it cannot serve this call")),
        }
    }

    async fn diagnose_here(&self, permit: &Permit, call: Call) -> Option<DiagnosticAnswer> {
        cpu::heavy_step().await;
        let handler = self.diagnostics.get()?;
        handler(permit, call)
    }
}
