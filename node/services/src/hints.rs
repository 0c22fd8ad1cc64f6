//! The response headers that guide client libraries. Only callers with a permit for the database get them.

use rookery_edge::decision::DatabaseCall;
use rookery_proto::{LEADER_HEADER, config::v1::ClientConfiguration};
use tonic::{
    Response, Status,
    metadata::{Ascii, MetadataValue},
};

use super::Services;

/// The headers for the response to one call.
pub(super) struct Hints {
    /// The revision of the client configuration that applies to the call.
    revision: u64,
    /// The client address of the database's leader, if that is another node.
    leader: Option<MetadataValue<Ascii>>,
}

impl Hints {
    pub(super) fn of<R>(services: &Services, call: &DatabaseCall<R>) -> Self {
        let (registry, database) = (&call.context.registry, call.permit.database());
        let leader = services.consensus.groups.remote_leader(database);
        let leader = leader.and_then(|id| registry.node(id));
        Self {
            revision: registry.effective_client_configuration(database).revision,
            leader: leader.and_then(|node| node.client_address.parse().ok()),
        }
    }

    /// Adds the headers. Errors carry them too, because a client may see nothing but `NOT_FOUND` for a long time.
    pub(super) fn add_to<T>(
        self,
        mut result: Result<Response<T>, Status>,
    ) -> Result<Response<T>, Status> {
        let metadata = result.as_mut().map_or_else(Status::metadata_mut, Response::metadata_mut);
        if self.revision != 0 {
            metadata.insert(ClientConfiguration::HEADER, self.revision.into());
        }
        if let Some(leader) = self.leader {
            metadata.insert(LEADER_HEADER, leader);
        }
        result
    }
}
