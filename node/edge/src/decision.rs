//! Authorizes requests. Calls reach the layers below only through this module.
//!
//! 1. Get the call's deadline and connection.
//! 2. Wait for a fresh registry, which is guaranteed to contain all acknowledged revocations.
//! 3. Identify the caller. The registry is searched by the SHA-256 of the certificate, and the registered DER must be
//!    equal to the presented one. [`unregistered_certificates`](super::unregistered_certificates) handles well-known
//!    admins and renewed certificates. If the caller has a second-factor session with a token, the call must include
//!    the token.
//! 4. Authorize the operation with `authz`, using the leader's clock. The decision is valid for this request only and
//!    is not cached.
//! 5. For a call to a database: check that it exists and is enabled. This comes last, so that callers without access
//!    learn nothing about it.
//!
//! **Invariant:** handlers take a [`Call`]. Only [`Edge::decide`], [`Edge::decide_database`] and, for `WhoAmI`,
//! [`Edge::identify`] create one. The consensus layer requires the permit from the call.

use std::sync::Arc;

use http::Extensions;
use rookery_authz::{
    Caller, Clearance, DatabaseOperation, DatabasePermit, Denied, Gap, Permit, Registration,
    ServerOperation,
};
use rookery_base::names::{DatabaseId, DatabaseName, Thumbprint, Timestamp};
use rookery_cluster::Registry;
use rookery_consensus::State;
use rookery_proto::{DatabaseRequest, Reason, log::v1::DatabaseRecord};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::{
    Edge,
    call::{Deadline, SessionDigest},
    connections::Connection,
    convert,
    history::CalledDatabase,
    limits, second_factor, traffic,
};

/// The data on which an authorization decision is based: the caller, the time and the registry.
pub struct CallContext {
    /// Deadline of the call.
    pub deadline: Instant,
    /// Time at which validity dates are checked.
    pub at: Timestamp,
    /// The registry that is used to authorize the call.
    pub registry: Arc<Registry>,
    /// The connection on which the call arrived.
    pub connection: Arc<Connection>,
    /// A registration built from the presented certificate if the caller is a well-known admin. See
    /// [`unregistered_certificates`](super::unregistered_certificates).
    pub well_known: Option<Arc<Registration>>,
    /// Digest of the session token in the request.
    pub session: Option<SessionDigest>,
}

impl CallContext {
    /// Looks up the connection's certificate in the registry and returns the caller.
    #[must_use]
    pub fn caller(&self) -> Caller<'_> {
        let Some(certificate) = &self.connection.certificate else { return Caller::Anonymous };
        if let Some(well_known) = &self.well_known {
            return Caller::Registered(well_known);
        }
        let caller = self.registry.caller(Some(certificate.thumbprint));
        let Some(found) = caller.registration() else { return caller };
        // Defence in depth: with this check, even a SHA-256 collision gives no access.
        if *found.der != *certificate.der {
            return Caller::Unknown(certificate.thumbprint);
        }
        if self.brings_token(found) { caller } else { Caller::Unproven(found, Gap::Token) }
    }

    /// Returns whether the call includes the required session token. Also true if no token is required.
    #[must_use]
    pub fn brings_token(&self, registration: &Registration) -> bool {
        let session = registration.second_factor.as_ref().and_then(|it| it.session.as_ref());
        let Some(expected) = session.and_then(|session| session.token_digest) else { return true };
        self.session.is_some_and(|brought| second_factor::same(&brought.0, &expected))
    }

    /// Returns the registration of the caller, if any.
    #[must_use]
    pub fn registration(&self) -> Option<&Registration> {
        self.caller().registration()
    }

    /// Returns the caller's clearance. Unregistered callers are reported as User, the lowest level, although they do
    /// not have a User's permissions.
    #[must_use]
    pub fn clearance(&self) -> Clearance {
        self.registration().map_or(Clearance::User, |registration| registration.clearance)
    }

    /// Returns the thumbprint of the presented certificate.
    #[must_use]
    pub fn thumbprint(&self) -> Option<Thumbprint> {
        self.connection.certificate.as_ref().map(|certificate| certificate.thumbprint)
    }
}

/// An authorized call.
///
/// **Invariant:** only this module creates calls, so no handler runs without the permit for its operation.
pub struct Call<Q, P = Permit> {
    /// The request.
    pub message: Q,
    /// The permit for the RPC's operation.
    pub permit: P,
    /// The caller and the time of the decision.
    pub context: CallContext,
    extensions: Extensions,
}

/// A request extension for database calls that also need a server operation, such as exports.
#[derive(Clone, Copy)]
pub struct AlsoRequires(pub ServerOperation);

/// A call to one database.
pub type DatabaseCall<Q> = Call<Q, DatabasePermit>;

impl<Q, P> Call<Q, P> {
    /// Authorizes a second operation for the same call.
    ///
    /// # Errors
    /// See [`Edge::decide`].
    pub async fn also(&self, edge: &Edge, operation: ServerOperation) -> Result<Permit, Status> {
        edge.decide_extensions(&self.extensions, operation).await.map(|(permit, _)| permit)
    }

    /// Attaches the decision to a later message of the same stream.
    pub(super) fn carrying<M>(self, message: M) -> Call<M, P> {
        Call { message, permit: self.permit, context: self.context, extensions: self.extensions }
    }

    /// Returns the request extensions, for streams that are authorized again for each message.
    pub fn extensions(&self) -> &Extensions {
        &self.extensions
    }
}

impl<Q: DatabaseRequest> DatabaseCall<Q> {
    /// Authorizes the call again. Use it after a wait, during which permissions may have changed.
    ///
    /// # Errors
    /// See [`Edge::decide_database`].
    pub async fn again(self, edge: &Edge) -> Result<Self, Status> {
        let Self { message, permit, extensions, .. } = self;
        edge.call_to_database(message, extensions, permit.operation()).await
    }
}

impl Edge {
    /// Authorizes a server-level or cluster-level operation.
    ///
    /// # Errors
    /// Returns a gRPC status if the call is denied, the registry is stale, or the node is not in a cluster.
    pub async fn decide<Q>(
        &self,
        request: tonic::Request<Q>,
        operation: ServerOperation,
    ) -> Result<Call<Q>, Status> {
        let (_, extensions, message) = request.into_parts();
        let (permit, context) = self.decide_extensions(&extensions, operation).await?;
        Ok(Call { message, permit, context, extensions })
    }

    /// Same as [`Self::decide`], but needs only the request extensions.
    ///
    /// # Errors
    /// See [`Self::decide`].
    pub async fn decide_extensions(
        &self,
        extensions: &Extensions,
        operation: ServerOperation,
    ) -> Result<(Permit, CallContext), Status> {
        let context = self.context(extensions).await?;
        let decided = rookery_authz::decide_server(
            context.caller(),
            operation,
            context.at,
            context.registry.revision,
        );
        let permit = self.recorded(decided, operation.name(), &context, "")?;
        Ok((permit, context))
    }

    /// Authorizes a call to a database. A nonexistent database produces the same error as one that the caller cannot
    /// access. Only callers who may see all databases get NOT_FOUND.
    ///
    /// # Errors
    /// Returns a gRPC status if the call cannot be authorized, or if the database is missing or disabled. Only callers
    /// with access get `DATABASE_DISABLED`.
    pub async fn decide_database<Q: DatabaseRequest>(
        &self,
        request: tonic::Request<Q>,
        operation: DatabaseOperation,
    ) -> Result<DatabaseCall<Q>, Status> {
        let (_, extensions, message) = request.into_parts();
        self.call_to_database(message, extensions, operation).await
    }

    pub(super) async fn call_to_database<Q: DatabaseRequest>(
        &self,
        message: Q,
        extensions: Extensions,
        operation: DatabaseOperation,
    ) -> Result<DatabaseCall<Q>, Status> {
        let context = match extensions.get::<AlsoRequires>() {
            // Boxed to keep the futures of ordinary calls small.
            Some(server) => Box::pin(self.decide_extensions(&extensions, server.0)).await?.1,
            None => self.context(&extensions).await?,
        };
        traffic::note_database(&extensions, message.database(), &context.registry);
        let permit = self.database_permit(&context, message.database(), operation);
        let id = permit.as_ref().ok().map(DatabasePermit::database).or_else(|| {
            let name = DatabaseName::parse(message.database()).ok()?;
            context.registry.database(&name).map(|record| DatabaseId(record.id))
        });
        if let (Some(called), Some(id)) = (extensions.get::<CalledDatabase>(), id) {
            called.set(id);
        }
        Ok(Call { message, permit: permit?, context, extensions })
    }

    /// Authorizes an additional database operation for the caller of `context`.
    ///
    /// # Errors
    /// See [`Self::decide_database`].
    pub fn database_permit(
        &self,
        context: &CallContext,
        name: &str,
        operation: DatabaseOperation,
    ) -> Result<DatabasePermit, Status> {
        let revision = context.registry.revision;
        let found = match DatabaseName::parse(name) {
            Ok(name) => {
                context.registry.database(&name).ok_or_else(|| convert::not_found("database", name))
            }
            Err(why) => Err(convert::invalid("database", why)),
        };
        let record = match found {
            Ok(record) => record,
            Err(status) => {
                let decided = rookery_authz::decide_missing_database(
                    context.caller(),
                    operation,
                    context.at,
                    revision,
                );
                self.recorded(decided, operation.name(), context, name)?;
                return Err(status);
            }
        };
        let id = DatabaseId(record.id);
        let decided =
            rookery_authz::decide_database(context.caller(), operation, id, context.at, revision);
        let permit = self.recorded(decided, operation.name(), context, name)?;
        if !record.enabled && !operation.serves_while_disabled() {
            return Err(disabled(record));
        }
        Ok(permit)
    }

    /// Identifies the caller without authorizing an operation. On a node that belongs to no cluster, all callers are
    /// unknown.
    ///
    /// # Errors
    /// Fails if the registry is not fresh.
    pub async fn identify<Q>(&self, request: tonic::Request<Q>) -> Result<Call<Q, ()>, Status> {
        let (_, extensions, message) = request.into_parts();
        let context = self.identify_extensions(&extensions).await?;
        Ok(Call { message, permit: (), context, extensions })
    }

    /// Same as [`Self::identify`], for requests that are not gRPC calls.
    ///
    /// # Errors
    /// See [`Self::identify`].
    pub async fn identify_extensions(
        &self,
        extensions: &Extensions,
    ) -> Result<CallContext, Status> {
        let arrived = arrived(extensions)?;
        match self.consensus.local.state() {
            State::Member => self.fresh(arrived).await,
            State::Passive(_) | State::Joining | State::Removed => Ok(CallContext {
                deadline: arrived.deadline,
                at: self.clock.wall(),
                registry: Arc::new(Registry::default()),
                connection: arrived.connection,
                well_known: None,
                session: arrived.session,
            }),
        }
    }

    pub(super) async fn context(&self, extensions: &Extensions) -> Result<CallContext, Status> {
        let arrived = arrived(extensions)?;
        match self.consensus.local.state() {
            State::Member => self.fresh(arrived).await,
            state @ (State::Passive(_) | State::Joining | State::Removed) => {
                Err(convert::not_serving(&state))
            }
        }
    }

    async fn fresh(&self, arrived: RequestExtensions) -> Result<CallContext, Status> {
        let RequestExtensions { connection, deadline, session } = arrived;
        let fresh = self.consensus.freshness.fresh(deadline).await.map_err(convert::status)?;
        let (at, registry) = (fresh.at, fresh.registry);
        let context = CallContext { deadline, at, registry, connection, well_known: None, session };
        self.recognise(context).await
    }

    /// Counts a decision in the metrics. Records a denial for the audit log.
    fn recorded<P>(
        &self,
        decided: Result<P, Denied>,
        operation: &'static str,
        context: &CallContext,
        database: &str,
    ) -> Result<P, Status> {
        self.note_use(context, decided.as_ref().err(), operation);
        match decided {
            Ok(permit) => {
                self.metrics.decided(operation, "allowed");
                Ok(permit)
            }
            Err(denied) => Err(self.denied(&denied, context, database)),
        }
    }
}

/// The extensions that [`listener`](super::listener) and [`call`](super::call) add to a request.
pub(super) struct RequestExtensions {
    pub connection: Arc<Connection>,
    pub deadline: Instant,
    pub session: Option<SessionDigest>,
}

pub(super) fn arrived(extensions: &Extensions) -> Result<RequestExtensions, Status> {
    let connection = extensions.get::<Arc<Connection>>().cloned().ok_or_else(|| {
        convert::internal(
            "Could not identify the client connection",
            "the request has no connection information attached",
        )
    })?;
    let deadline = extensions
        .get::<Deadline>()
        .map_or_else(|| Instant::now() + limits::DEADLINE_DEFAULT, |deadline| deadline.0);
    let session = extensions.get::<SessionDigest>().copied();
    Ok(RequestExtensions { connection, deadline, session })
}

pub(super) fn disabled(record: &DatabaseRecord) -> Status {
    if record.restore_id != 0 {
        let message = format!(
            "The database {} is being restored. Wait until the restore is done.",
            record.name
        );
        return convert::Answer::new(Code::FailedPrecondition, Reason::DatabaseDisabled, message)
            .status();
    }
    convert::Answer::new(
        Code::FailedPrecondition,
        Reason::DatabaseDisabled,
        format!(
            "The database {} is disabled, so its documents are unavailable. Ask an Operator to enable it.",
            record.name
        ),
    )
    .status()
}
