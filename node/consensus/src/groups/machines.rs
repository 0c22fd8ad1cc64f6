//! Connects the state machines of databases and of the cluster to their Raft groups.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use rookery_base::fault_point;
use rookery_proto::log::v1::command::Command;
use rookery_raft::state_machine::{Machine, MachineError};
use rookery_state::{
    results,
    storage::{Overlay, Read, Space},
};

use crate::LocalNode;

/// The state machine of a database group.
#[derive(Default)]
pub(crate) struct DatabaseMachine {
    amplifies_puts: AtomicBool,
}

impl Machine for DatabaseMachine {
    fn apply(
        &self,
        index: u64,
        command: &rookery_proto::log::v1::Command,
        state: &mut Overlay<'_>,
    ) -> Result<rookery_proto::log::v1::Applied, MachineError> {
        fault_point!("database-apply-before").map_err(rookery_state::storage::Error::file)?;
        let failed = |error| machine_error(index, error);
        let applied = rookery_database::apply(index, command, state).map_err(failed)?;
        // Writes cannot change the settings.
        if !matches!(&command.command, Some(Command::Database(it)) if it.command.is_none()) {
            let amplifies = rookery_database::amplifies_puts(state).map_err(failed)?;
            self.amplifies_puts.store(amplifies, Ordering::Relaxed);
        }
        Ok(applied)
    }

    fn publish(&self) {}

    fn reload(&self, read: &dyn Read, space: Space) -> Result<(), MachineError> {
        let amplifies =
            rookery_database::amplifies_puts(&mut Overlay::new(read, space, <_>::default()))
                .map_err(|error| machine_error(0, error))?;
        self.amplifies_puts.store(amplifies, Ordering::Relaxed);
        Ok(())
    }

    fn amplifies_puts(&self) -> bool {
        self.amplifies_puts.load(Ordering::Relaxed)
    }
}

pub(crate) fn machine_error(index: u64, error: results::Error) -> MachineError {
    if let results::Error::Storage(error) = error {
        return MachineError::Storage(error);
    }
    MachineError::Entry { index, why: error.to_string() }
}

/// The state machine of the cluster group. It publishes the registry.
pub(super) struct ClusterMachine(pub(super) Arc<LocalNode>);

impl ClusterMachine {
    fn announce(&self) {
        self.0.registry_changes.send_replace(self.0.cluster.registry().revision);
    }

    /// Notifies audit log subscribers.
    fn announce_audit(&self) {
        let sequence = self.0.cluster.audit_sequence();
        self.0
            .audit_changes
            .send_if_modified(|known| std::mem::replace(known, sequence) != sequence);
    }
}

impl Machine for ClusterMachine {
    fn apply(
        &self,
        index: u64,
        command: &rookery_proto::log::v1::Command,
        state: &mut Overlay<'_>,
    ) -> Result<rookery_proto::log::v1::Applied, MachineError> {
        self.0.cluster.apply(index, command, state).map_err(|error| machine_error(index, error))
    }

    fn publish(&self) {
        let before = self.0.cluster.registry().revision;
        if self.0.cluster.publish().revision != before {
            self.announce();
        }
        self.announce_audit();
    }

    fn reload(&self, read: &dyn Read, space: Space) -> Result<(), MachineError> {
        self.0.cluster.reload(read, space).map_err(|error| machine_error(0, error))?;
        self.announce();
        self.announce_audit();
        Ok(())
    }
}
