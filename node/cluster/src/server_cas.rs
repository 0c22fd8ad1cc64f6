//! The list of CAs with which clients verify the nodes. Nodes do not use it to verify each other or their clients.

use rookery_authz::ServerOperation;
use rookery_base::names::Thumbprint;
use rookery_proto::{
    Reason,
    log::v1::{ChangeServerCas, ClusterSettings, Refusal},
    refusal::refusal_at,
};
use rookery_state::results::{Error, Stop};

use crate::{ApplyContext, Outcome, Registry, check, command::Command, done, limits, records};

impl Command for ChangeServerCas {
    fn operation(&self) -> ServerOperation {
        ServerOperation::ReplaceServerCertificate
    }

    fn check(&self) -> Result<(), Refusal> {
        if !self.thumbprint.is_empty() {
            check::thumbprint(&self.thumbprint)?;
        }
        check_cas(&self.server_cas)
    }

    fn revokes(&self, _: &Registry) -> bool {
        false
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let mut cas = state.registry.server_cas.to_vec();
        if !self.thumbprint.is_empty() {
            let removed = check::thumbprint(&self.thumbprint)?;
            cas.retain(|der| Thumbprint::of(der) != removed);
            if cas.len() == state.registry.server_cas.len() {
                let message = "the cluster has no CA with this thumbprint";
                return Err(refusal_at(Reason::NotFound, "remove", message).into());
            }
        }
        state.store_server_cas(extended(&cas, &self.server_cas)?)?;
        Ok(done())
    }
}

/// Validates the CAs in a command.
pub(super) fn check_cas(cas: &[Vec<u8>]) -> Result<(), Refusal> {
    if cas.len() > limits::SERVER_CAS_MAX {
        return Err(check::too_many("server_cas", limits::SERVER_CAS_MAX));
    }
    cas.iter().try_for_each(|der| check::certificate("server_cas", der).map(drop))
}

/// Returns `cas`, followed by those of `added` that it lacks.
pub(super) fn extended(cas: &[Vec<u8>], added: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, Stop> {
    let mut cas = cas.to_vec();
    for der in added {
        if !cas.contains(der) {
            cas.push(der.clone());
        }
    }
    if cas.len() > limits::SERVER_CAS_MAX {
        let message = format!(
            "the cluster can have at most {} CAs; remove one first",
            limits::SERVER_CAS_MAX
        );
        return Err(refusal_at(Reason::LimitExceeded, "server_cas", message).into());
    }
    Ok(cas)
}

impl ApplyContext<'_, '_> {
    pub(super) fn store_server_cas(&mut self, server_cas: Vec<Vec<u8>>) -> Result<(), Error> {
        if *self.registry.server_cas == *server_cas {
            return Ok(());
        }
        self.changed = true;
        self.registry.server_cas = server_cas.as_slice().into();
        let settings = ClusterSettings { server_cas, ..self.settings()? };
        records::put(self.overlay, &settings)
    }
}
