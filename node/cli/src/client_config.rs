//! `rookery client-config`: the central configuration of client libraries.

use clap::{Subcommand, ValueEnum};
use rookery_client::{
    Client,
    proto::config::v1::{self as proto, ClientConfiguration, ReadBalance},
};

use super::{Result, Row, Session, output::column};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Show the client configuration of the cluster or of a database
    Show {
        /// Show the configuration of this database
        #[arg(long)]
        db: Option<String>,
    },
    /// Change the client configuration; omitted options keep their values
    #[command(group(clap::ArgGroup::new("fields").required(true).multiple(true)))]
    Set {
        /// Override the cluster's configuration for this database
        #[arg(long)]
        db: Option<String>,
        /// Maximum number of calls in a unit of work; 0 removes the setting
        #[arg(long, value_name = "COUNT", group = "fields")]
        requests_per_unit: Option<u32>,
        /// Choice of the node for reads
        #[arg(long, value_enum, value_name = "MODE", group = "fields")]
        read_balance: Option<Balance>,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Balance {
    /// Read from the same node that receives the writes
    None,
    /// Read from all nodes in turn
    RoundRobin,
    /// Read from the node with the lowest latency
    FastestNode,
    /// Remove the setting
    Unset,
}

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let (Self::Show { db } | Self::Set { db, .. }) = &self;
        let (mut own, inherited) = load(&client, db.clone()).await?;
        if let Self::Set { requests_per_unit, read_balance, .. } = &self {
            let stored = own;
            own.requests_per_unit_max = requests_per_unit.unwrap_or(own.requests_per_unit_max);
            own.set_read_balance(read_balance.map_or(stored.read_balance(), ReadBalance::from));
            // Skip the write if nothing changes. Otherwise a retry would reuse its request ID with another revision.
            if own != stored {
                own.revision = save(&client, db.clone(), own).await?;
            }
        }
        let rows = match inherited {
            None => vec![row("cluster", own)],
            Some(cluster) => {
                vec![
                    row("cluster", cluster),
                    row("database", own),
                    row("effective", own.or(cluster)),
                ]
            }
        };
        let columns = ["scope", "requests_per_unit", "read_balance", "revision"].map(column);
        session.out.list(&columns, "scope", &rows)
    }
}

/// Returns the configuration of the cluster or of a database. For a database, also returns the cluster's.
async fn load(
    client: &Client,
    database: Option<String>,
) -> Result<(ClientConfiguration, Option<ClientConfiguration>)> {
    let Some(database) = database else {
        let request = proto::GetClusterClientConfigurationRequest {};
        let response = client.get_cluster_client_configuration(request).await?;
        return Ok((response.configuration.unwrap_or_default(), None));
    };
    let response =
        client.get_client_configuration(proto::GetClientConfigurationRequest { database }).await?;
    Ok((response.database.unwrap_or_default(), response.cluster))
}

/// Stores a configuration unless it has changed since it was read. Returns the new revision.
async fn save(client: &Client, database: Option<String>, new: ClientConfiguration) -> Result<u64> {
    let (configuration, expected_revision, request_id) =
        (Some(new), Some(new.revision), String::new());
    let Some(database) = database else {
        let request =
            proto::SetClientConfigurationRequest { configuration, expected_revision, request_id };
        return Ok(client.set_client_configuration(request).await?.revision);
    };
    let request = proto::SetDatabaseClientConfigurationRequest {
        database,
        configuration,
        expected_revision,
        request_id,
    };
    Ok(client.set_database_client_configuration(request).await?.revision)
}

fn row(scope: &str, configuration: ClientConfiguration) -> Row {
    let balance = match configuration.read_balance() {
        ReadBalance::Unspecified => None,
        ReadBalance::None => Some("none"),
        ReadBalance::RoundRobin => Some("round-robin"),
        ReadBalance::FastestNode => Some("fastest-node"),
    };
    let requests = configuration.requests_per_unit_max;
    Row::new()
        .with("scope", scope)
        .with("requests_per_unit", (requests != 0).then_some(requests))
        .with("read_balance", balance)
        .with("revision", configuration.revision)
}

impl From<Balance> for ReadBalance {
    fn from(balance: Balance) -> Self {
        match balance {
            Balance::None => Self::None,
            Balance::RoundRobin => Self::RoundRobin,
            Balance::FastestNode => Self::FastestNode,
            Balance::Unset => Self::Unspecified,
        }
    }
}
