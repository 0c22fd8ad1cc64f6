//! The key service: status and rotation of this node's keys.

use std::sync::Arc;

use rookery_authz::ServerOperation;
use rookery_base::names::{DatabaseId, DatabaseName, GroupId};
use rookery_cluster::Registry;
use rookery_edge::{convert, decision::Call};
use rookery_proto::{
    Reason,
    security::v1::{
        GetKeyStatusRequest, GetKeyStatusResponse, RotateDataKeyRequest, RotateDataKeyResponse,
        RotateMasterKeyRequest, RotateMasterKeyResponse, rotate_data_key_request as rotation,
    },
};
use rookery_storage::Subject;
use tonic::{Code, Status};

use crate::{
    Services,
    node_keys::{Error, status},
};

service! {
    /// The key service.
}

impl Service {
    pub(crate) async fn get_key_status(
        &self,
        call: Call<GetKeyStatusRequest>,
    ) -> Result<GetKeyStatusResponse, Status> {
        let Call { context, .. } = call;
        let (keys, registry) = (self.0.keys.clone(), context.registry);
        let status = self.blocking(move || keys.status(|group| group_name(&registry, group)));
        status.await
    }

    pub(crate) async fn rotate_master_key(
        &self,
        call: Call<RotateMasterKeyRequest>,
    ) -> Result<RotateMasterKeyResponse, Status> {
        let operation = ServerOperation::RotateKey;
        let Call { context, .. } = call;
        let keys = self.0.keys.clone();
        self.0.audited(&context, operation, &self.0.node.name, "master key").await?;
        self.blocking(move || keys.rotate_master()).await
    }

    pub(crate) async fn rotate_data_key(
        &self,
        call: Call<RotateDataKeyRequest>,
    ) -> Result<RotateDataKeyResponse, Status> {
        let operation = ServerOperation::RotateKey;
        let Call { message: request, context, .. } = call;
        let keys = self.0.keys.clone();
        let (subject, words) = subject(&request, &context.registry)?;
        if let Subject::Group(group) = subject
            && !keys.holds(group)
        {
            let message = format!("Node {} has no replica of this database.", self.0.node.name);
            let answer =
                convert::Answer::new(Code::FailedPrecondition, Reason::NotHeldHere, message);
            return Err(answer.status());
        }
        self.0.audited(&context, operation, &self.0.node.name, &words).await?;
        let started = self.blocking(move || keys.rotate(subject)).await?;
        let node = self.0.node.name.clone();
        Ok(RotateDataKeyResponse { node, started })
    }
}

impl Service {
    /// Runs `work` on a separate thread, because it may wait for a disk, a command or a user.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Status> {
        let done = tokio::task::spawn_blocking(work).await;
        let done = done.map_err(|error| convert::internal("The key operation failed", error))?;
        done.map_err(|error| status(&error))
    }
}

fn group_name(registry: &Registry, group: GroupId) -> String {
    match group.database() {
        None => "cluster".to_owned(),
        Some(id) => registry.database_label(id),
    }
}

/// Returns the key to rotate, and its name for the audit log.
fn subject(
    request: &RotateDataKeyRequest,
    registry: &Registry,
) -> Result<(Subject, String), Status> {
    match &request.subject {
        Some(rotation::Subject::Database(name)) => {
            let name =
                DatabaseName::parse(name).map_err(|why| convert::invalid("database", why))?;
            let record = registry.database(&name);
            let record = record.ok_or_else(|| convert::not_found("database", &name))?;
            let group = GroupId::from(DatabaseId(record.id));
            Ok((Subject::Group(group), format!("data key of the database {name}")))
        }
        Some(rotation::Subject::Cluster(true)) => {
            Ok((Subject::Group(GroupId::CLUSTER), "data key of the cluster group".to_owned()))
        }
        Some(rotation::Subject::Files(true)) => Ok((Subject::Files, "storage file key".to_owned())),
        Some(rotation::Subject::Cluster(false) | rotation::Subject::Files(false)) | None => {
            let why = "is required: set database, cluster or files";
            Err(convert::invalid("subject", why))
        }
    }
}
