//! `rookery context update`: replaces a context's CAs and addresses with those of the cluster.

use std::path::PathBuf;

use clap::Args;
use rookery_client::{
    context::ContextFile,
    proto::{cluster::v1::GetTopologyRequest, security::v1::ListServerCasRequest},
};
use rookery_pki::certificates::certificate_pem;

use super::{is_package, locate, write_private};
use crate::{CommandError, Result, Row, Session, cert_server::read_cas, server::read};

/// The file that receives the CAs. Another file that the context names might be shared with other programs.
const CA_FILE: &str = "ca.crt";

/// Arguments for `rookery context update`.
#[derive(Debug, Args)]
pub(crate) struct Update {
    /// Connect with this CA, if the context no longer trusts the nodes
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Keep the addresses, e.g. those of a load balancer or a tunnel
    #[arg(long)]
    keep_addresses: bool,
}

impl Update {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let global = &session.global;
        let path = locate(global.context_file.as_deref(), global.context.as_deref())?;
        if is_package(&path) {
            return Err(CommandError::usage(
                "a package cannot be updated; unpack it, or import it with `rookery context import`",
            ));
        }
        let mut context = session.context()?;
        if let Some(file) = &self.ca {
            let pem: String = read_cas(file)?.iter().map(|der| certificate_pem(der)).collect();
            context = context.with_ca(pem.as_bytes())?;
        }
        let client = session.client_of(&context)?;
        let topology = client.get_topology(GetTopologyRequest {}).await?;
        let is_related = context.cluster_id == topology.cluster_id
            || topology.former_cluster_ids.contains(&context.cluster_id);
        if !context.cluster_id.is_empty() && !is_related {
            return Err(CommandError::conflict(format!(
                "the context belongs to cluster {}, but the node belongs to cluster {}; import a package of that cluster",
                context.cluster_id, topology.cluster_id
            )));
        }
        let cas = client.list_server_cas(ListServerCasRequest {}).await?.cas;
        let pem: String = cas.iter().map(|ca| ca.pem.as_str()).collect();
        let mut updated = context.with_ca(pem.as_bytes())?;
        if !self.keep_addresses {
            updated.addresses =
                topology.nodes.into_iter().map(|node| node.client_address).collect();
        }
        session.client_of(&updated)?.whoami().await.map_err(|error| {
            let advice = "The context is unchanged, because it could not connect after the update. If this machine \
                          uses other addresses for the nodes, pass --keep-addresses";
            CommandError::from(error).hint(advice)
        })?;
        let before = ContextFile::parse(&read(&path)?)?;
        let file = ContextFile {
            addresses: updated.addresses,
            ca: CA_FILE.into(),
            cluster_id: topology.cluster_id,
            ..before
        };
        write_private(&path.with_file_name(CA_FILE), pem.as_bytes())?;
        write_private(&path, file.to_toml().as_bytes())?;
        let row = Row::new()
            .with("file", path.display().to_string())
            .with("addresses", file.addresses)
            .with("cas", cas.into_iter().map(|ca| ca.subject).collect::<Vec<_>>());
        session.out.one("file", &row)
    }
}
