//! The local administration command. It lets the owner of a node's files restore access, without a certificate, when no
//! administrator is left.
//!
//! The author is the node's own certificate, because the node received the command on its admin socket. The command can
//! register and delete certificates with the permissions of a Cluster Admin, but it cannot change members'
//! certificates.

use rookery_authz::{
    Clearance, Registration, ServerOperation,
    certificates_rules::{Action, Target},
};
use rookery_proto::log::v1::{OwnerCommand, OwnerDelete, Refusal, owner_command};

use crate::{
    ApplyContext, Outcome, Registry, certificates::decide, check, command::Command, done,
    is_primary, limits,
};

impl Command for OwnerCommand {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        let plain = |byte: u8| byte == b' ' || byte.is_ascii_graphic();
        let sound = !self.reason.is_empty()
            && self.reason.len() <= limits::OWNER_REASON_BYTES_MAX
            && self.reason.bytes().all(plain);
        if !sound {
            return Err(check::invalid(
                "reason",
                format!(
                    "must be 1 to {} printable ASCII characters",
                    limits::OWNER_REASON_BYTES_MAX
                ),
            ));
        }
        match &self.command {
            Some(owner_command::Command::Put(put)) => {
                check::check_put(put, "put.")?;
                if check::clearance("put.clearance", put.clearance)? == Clearance::ClusterNode {
                    let why = "nodes cannot be added over the admin socket; use a join token";
                    return Err(check::invalid("put.clearance", why));
                }
                Ok(())
            }
            Some(owner_command::Command::Delete(delete)) => {
                check::thumbprint(&delete.thumbprint).map(drop)
            }
            None => Err(check::invalid("command", "the command is missing")),
        }
    }

    fn revokes(&self, _: &Registry) -> bool {
        !matches!(&self.command, Some(owner_command::Command::Put(put)) if !put.overwrite)
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let author = &*state.actor()?;
        match &self.command {
            Some(owner_command::Command::Put(put)) => put.apply(state),
            Some(owner_command::Command::Delete(delete)) => owner_delete(state, author, delete),
            None => Err(check::invalid("command", "the command is missing").into()),
        }
    }
}

/// Deletes an entry. `force` only overrides the check that protects the last Cluster Admin.
fn owner_delete(
    state: &mut ApplyContext<'_, '_>,
    author: &Registration,
    delete: &OwnerDelete,
) -> Outcome {
    let (named, target) = state.target(author, &delete.thumbprint)?;
    let guarded = target.is_last_cluster_admin && !delete.force;
    decide(author, Action::Delete, &Target { is_last_cluster_admin: guarded, ..target })?;
    is_primary(&named)?;
    state.nothing_declared(&named)?;
    state.forget_certificate(&named.primary)?;
    Ok(done())
}
