//! Opens the SQL servers of connection strings.

use rookery_base::names::DatabaseId;
use rookery_edge::Edge;
use rookery_outbound::sql::{Error, Server};
use rookery_proto::{
    Reason,
    log::v1::Refusal,
    refusal::{refusal, with},
    task::v1::{Purpose, connection_target::Kind},
};

use super::{connector_for, unopened};
use crate::cluster_secret::Secrets;

/// The metadata key for the SQLSTATE of a refused statement.
pub(crate) const SQLSTATE: &str = "sqlstate";

/// Opens the server of a stored connection string. Each statement checks, also while it waits, that the outbound rules allow the
/// target, that the database is enabled, and that the connection string still has this target and purpose.
pub(crate) fn open(
    edge: &Edge,
    database: DatabaseId,
    name: &str,
    purpose: Purpose,
) -> Result<Server, Refusal> {
    let registry = edge.consensus.local.registry();
    let record = registry.usable_connection_string(database, name, purpose)?;
    let Some(Kind::Sql(target)) = record.target.as_ref().and_then(|it| it.kind.as_ref()) else {
        return Err(refusal(Reason::InvalidArgument, "the connection string has no SQL target"));
    };
    let secrets = Secrets::new(&edge.consensus, &edge.node.sealing);
    let secret = secrets.open_login(&registry, record).map_err(unopened)?;
    let connector = connector_for(edge, database, record, purpose);
    Server::open(connector, target, &secret).map_err(super::refusal_of)
}

/// Converts the error of a SQL server.
pub(crate) fn refusal_of(error: Error) -> Refusal {
    let (message, is_transient) = (error.to_string(), error.is_transient());
    let reason =
        if is_transient { Reason::DestinationUnreachable } else { Reason::DestinationRefused };
    match error {
        Error::Outbound(error) => super::refusal_of(error),
        Error::Login => refusal(reason, message),
        Error::Statement { state, .. } => with(refusal(reason, message), SQLSTATE, state),
    }
}
