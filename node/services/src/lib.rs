//! The RPCs for clients, with one file or folder per service. `contract` connects each handler to its RPC. A handler
//! follows these steps:
//!
//! 1. It gets a `Call` with the caller and the permit for the operation. The message is decoded but not validated,
//!    except for the database name.
//! 2. It parses every field once. Commands are validated with the same rules as in `apply`, so nothing invalid reaches
//!    the log.
//! 3. It calls consensus with the permit.
//! 4. It converts the result.
//!
//! Database reads have no handler: `database::requests` performs them.

#![forbid(unsafe_code)]

/// Declares the `Service` of a module. Its methods are the handlers that `contract` connects to their RPCs. The module
/// must import `Arc` and `Services`.
macro_rules! service {
    ($(#[$doc:meta])+) => {
        $(#[$doc])+
        pub(crate) struct Service(Arc<Services>);

        impl Service {
            /// Creates the service.
            pub(crate) fn new(services: &Arc<Services>) -> Self {
                Self(services.clone())
            }

            pub(crate) fn services(&self) -> &Services {
                &self.0
            }
        }
    };
}

mod acme;
pub mod admin;
mod attachment;
mod audit;
pub mod background;
mod backup;
mod bulk;
mod certificate_view;
mod change;
mod client_configuration;
mod cluster;
mod cluster_backup;
mod cluster_secret;
mod conflict;
mod connection_string;
mod console;
mod contract;
mod database;
mod database_commands;
mod database_group;
mod debug;
mod diagnostics;
mod document;
mod exchange;
mod hints;
mod index;
mod key;
mod licence;
pub mod limits;
mod log;
pub mod metrics;
mod monitoring;
pub mod node_keys;
mod observer;
mod operation;
pub mod outbound;
mod parse;
mod revision;
mod second_factor;
mod security;
mod server_cas;
mod server_certificate;
mod snmp;
mod sql_migration;
mod subscription;
mod task;
mod traffic;
mod trust;
mod uploads;

use std::{
    ops::Deref,
    sync::{Arc, atomic::AtomicBool},
};

use rookery_authz::Permit;
use rookery_base::names::RequestId;
use rookery_cluster::check;
use rookery_database::{
    page_token::{self, Binding},
    requests::{PendingRead, ReadRequest},
};
use rookery_edge::{
    Edge, convert,
    database_streams::StreamSlots,
    decision::{CallContext, DatabaseCall},
    own_certificate::OwnCertificate,
    unread::Room,
};
use rookery_proto::{
    DatabaseRequest, Reason,
    log::v1::{
        Applied, ClusterCommand, ClusterOutcome, Refusal, applied, cluster_command, cluster_outcome,
    },
};
use tonic::{Response, Status};

pub use self::contract::{of_admin_socket, of_clients};
use self::{node_keys::NodeKeys, second_factor::code_checks::CodeChecks};

/// The shared context of the services.
pub struct Services {
    /// The edge layer, with the access checks and the layers below.
    pub edge: Arc<Edge>,
    /// The keys of this node.
    pub keys: Arc<NodeKeys>,
    /// The certificate of this node.
    pub own_certificate: Arc<OwnCertificate>,
    /// Second-factor code checks in progress.
    pub code_checks: Arc<CodeChecks>,
    /// Open database streams.
    stream_slots: Arc<StreamSlots>,
    /// Open log streams, traffic streams and debug packages.
    diagnostic_slots: diagnostics::stream::Slots,
    /// Free slots for console scripts.
    console_slots: Arc<tokio::sync::Semaphore>,
    /// Whether `snmpd` has accepted this node.
    is_snmp_connected: AtomicBool,
    /// The rate limit of change feeds that are catching up.
    feed_pacer: change::Pacer,
    /// Free slots for heavy operations.
    heavy_operations: Arc<tokio::sync::Semaphore>,
    /// The part of those slots that Users may hold.
    user_share: operation::UserShare,
    /// Lets one backup of each database run at a time.
    backup_queue: backup::BackupQueue,
    /// Calls that talk to a SQL server.
    sql_calls: sql_migration::SqlCalls,
    /// Running uploads of attachments.
    upload_slots: uploads::UploadSlots,
}

impl Services {
    /// Creates the services of a node.
    #[must_use]
    pub fn new(
        edge: Arc<Edge>,
        keys: Arc<NodeKeys>,
        own_certificate: Arc<OwnCertificate>,
    ) -> Arc<Self> {
        let services = Arc::new(Self {
            edge,
            keys,
            own_certificate,
            code_checks: Arc::default(),
            stream_slots: Arc::default(),
            diagnostic_slots: diagnostics::stream::Slots::default(),
            console_slots: Arc::new(tokio::sync::Semaphore::new(limits::CONSOLE_SCRIPTS_MAX)),
            is_snmp_connected: AtomicBool::new(false),
            feed_pacer: change::Pacer::default(),
            heavy_operations: Arc::new(tokio::sync::Semaphore::new(
                crate::limits::HEAVY_OPERATIONS_MAX,
            )),
            user_share: operation::UserShare::default(),
            backup_queue: backup::BackupQueue::default(),
            sql_calls: sql_migration::SqlCalls::default(),
            upload_slots: uploads::UploadSlots::default(),
        });
        diagnostics::install(&services);
        services
    }

    /// Performs a database read. A large response may have to wait until the client has consumed earlier responses.
    /// After such a wait, both the access check and the read are repeated.
    async fn read<R>(&self, mut call: DatabaseCall<R>) -> Result<Response<R::Response>, Status>
    where
        R: ReadRequest + DatabaseRequest,
    {
        let mut room = Room::default();
        loop {
            let (permit, context) = (&call.permit, &call.context);
            let changes = || database_group::operations(&context.registry, permit.database());
            if let Some(answer) = call.message.find_group_change(changes) {
                return Ok(Response::new(answer));
            }
            let mut read = PendingRead::new(&call.message, permit).map_err(invalid_read)?;
            let answered = self.consensus.reads.read(permit, &mut read, context.deadline).await;
            answered.map_err(convert::status)?;
            let mut answer = read.into_response().ok_or_else(unexpected_outcome)?;
            call.message.add_group_changes(&mut answer, changes);
            let unread = &context.connection.unread;
            if let Some(response) = room.fit(unread, answer, context.deadline).await? {
                return Ok(response);
            }
            // Boxed to keep the futures of ordinary reads small.
            call = Box::pin(call.again(&self.edge)).await?;
        }
    }
}

impl Deref for Services {
    type Target = Edge;

    fn deref(&self) -> &Edge {
        &self.edge
    }
}

/// Converts the refusal of a read request that failed validation.
fn invalid_read(refusal: Refusal) -> Status {
    match refusal.reason() {
        Some(Reason::InvalidArgument) => convert::invalid(&refusal.field, refusal.message),
        _ => convert::refusal(refusal),
    }
}

/// Parses the client's request ID. Returns a new one if the client sent none.
fn request_id(text: &str) -> Result<RequestId, Status> {
    if text.is_empty() {
        return Ok(RequestId::random());
    }
    text.parse().map_err(|why| convert::invalid("request_id", why))
}

/// Returns the number of records per page.
fn page_size(request: u32) -> Result<usize, Status> {
    page_token::page_size(request).map_err(|why| convert::invalid("page_size", why))
}

/// Returns the position in a page token, or `None` for the first page.
fn page_start(binding: &Binding, token: &str) -> Result<Option<Vec<u8>>, Status> {
    if token.is_empty() {
        return Ok(None);
    }
    binding.decode(token).map(Some).map_err(|why| convert::invalid("page_token", why))
}

/// Validates a command, proposes it to the cluster group, and returns its outcome.
async fn propose(
    edge: &Edge,
    permit: Permit,
    context: &CallContext,
    id: RequestId,
    command: cluster_command::Command,
) -> Result<cluster_outcome::Outcome, Status> {
    propose_renamed(edge, permit, context, id, command, |field| field).await
}

/// Same as [`propose`], for commands whose field names differ from the request's. `renamed` returns the request field
/// name to use in error messages.
async fn propose_renamed(
    edge: &Edge,
    permit: Permit,
    context: &CallContext,
    id: RequestId,
    command: cluster_command::Command,
    renamed: impl Fn(String) -> String + Send,
) -> Result<cluster_outcome::Outcome, Status> {
    let refused = |refusal: Refusal| {
        let field = match refusal.field.as_str() {
            "expected_revision" => "expected_etag".to_owned(), // The name in the API.
            _ => renamed(refusal.field),
        };
        convert::refusal(Refusal { field, ..refusal })
    };
    let command = ClusterCommand { command: Some(command) };
    check(&command).map_err(refused)?;
    let proposed =
        edge.consensus.proposals.propose_cluster(permit, id, command, context.deadline).await;
    let applied = match proposed {
        Ok(applied) => applied,
        Err(rookery_consensus::Error::Refused(refusal)) => return Err(refused(*refusal)),
        Err(other) => return Err(convert::status(other)),
    };
    outcome_or(applied, refused)
}

/// Returns the outcome of an applied command.
fn outcome(applied: Applied) -> Result<cluster_outcome::Outcome, Status> {
    outcome_or(applied, convert::refusal)
}

fn outcome_or(
    applied: Applied,
    refused: impl Fn(Refusal) -> Status,
) -> Result<cluster_outcome::Outcome, Status> {
    match applied.outcome {
        Some(applied::Outcome::Cluster(ClusterOutcome { outcome: Some(outcome) })) => Ok(outcome),
        Some(applied::Outcome::Refusal(refusal)) => Err(refused(refusal)),
        Some(applied::Outcome::Cluster(_) | applied::Outcome::Database(_)) | None => {
            Err(unexpected_outcome())
        }
    }
}

fn unexpected_outcome() -> Status {
    convert::internal("Could not read the command result", "unexpected outcome type")
}
