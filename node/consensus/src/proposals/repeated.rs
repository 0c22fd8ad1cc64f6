//! Answers repeated bulk batches from their kept results, so that resuming a load does not write it to the log again.

use rookery_authz::Author;
use rookery_base::names::Timestamp;
use rookery_proto::log::v1::{Applied, Proposal, proposal};
use rookery_state::results;

use crate::{Error, Group, Proposals};

impl Proposals {
    /// Returns the result of a bulk batch that was already applied. The state may lag behind: if the result is missing
    /// here, the state machine still finds it.
    pub(super) fn repeated_batch(
        &self,
        group: &Group,
        author: Author,
        proposal: &Proposal,
    ) -> Result<Option<Applied>, Error> {
        let (Some(proposal::Command::Database(command)), Author::Certificate(author)) =
            (&proposal.command, author)
        else {
            return Ok(None);
        };
        if !results::is_bulk(command) {
            return Ok(None);
        }
        let (id, now) = (&proposal.request_id, Timestamp(self.freshness.entry_time()));
        Ok(group.state.read(|read, space| results::kept(read, space, id, author, command, now))?)
    }
}
