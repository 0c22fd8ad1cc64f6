//! Tells whether the steps of long-running operations would be refused now.

use rookery_authz::Author;
use rookery_base::names::DatabaseId;
use rookery_proto::{
    Reason,
    log::v1::{Proposal, Refusal},
    refusal::refusal,
};

use crate::{Error, Group, Proposals};

/// The author of the steps of an operation.
pub(crate) const LEADER: Author = Author::Internal("operation");

impl Proposals {
    /// Returns why the operations of a database must wait, if they must.
    pub(crate) fn operations_pause(&self, group: &Group) -> Option<Refusal> {
        self.pause_of(group, &Proposal::default())
    }

    pub(crate) fn pause_of(&self, group: &Group, proposal: &Proposal) -> Option<Refusal> {
        if !self
            .local
            .registry()
            .database_by_id(DatabaseId(group.id.0))
            .is_some_and(|it| it.enabled)
        {
            let why = "the database is disabled; the operation continues when it is enabled";
            return Some(refusal(Reason::DatabaseDisabled, why));
        }
        self.disk_pause(group, proposal)
    }

    pub(crate) fn disk_pause(&self, group: &Group, proposal: &Proposal) -> Option<Refusal> {
        match self.disk_space.check_room(group, LEADER, proposal) {
            Err(Error::Refused(refusal)) => Some(*refusal),
            _ => None,
        }
    }
}
