//! `rookery cluster outbound` and `rookery cluster remote-build`: connections from the nodes to other servers.

use clap::{Args, Subcommand};
use rookery_client::proto::{
    cluster::v1::GetRemoteBuildRequest,
    security::v1::{ChangeOutboundRulesRequest, GetSecurityPolicyRequest, OutboundRule},
};

use crate::{Result, Row, Session, output::column};

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Allow the nodes to connect to a destination
    Allow {
        /// HOST is a name, *.example.com, an address, or a range such as 10.1.0.0/16; PORT is a number or *
        #[arg(value_name = "HOST:PORT")]
        destination: String,
        /// Also allow loopback and private addresses
        #[arg(long)]
        internal: bool,
        /// Also allow connections without TLS
        #[arg(long)]
        plaintext: bool,
    },
    /// List the outbound rules
    List,
    /// Remove an outbound rule
    Remove {
        /// Destination of the rule, as `list` shows it
        #[arg(value_name = "HOST:PORT")]
        destination: String,
    },
}

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let policy = match self {
            Self::Allow { destination, internal, plaintext } => {
                let allow = vec![OutboundRule { destination, internal, plaintext }];
                let request = ChangeOutboundRulesRequest { allow, ..Default::default() };
                client.change_outbound_rules(request).await?.policy
            }
            Self::List => client.get_security_policy(GetSecurityPolicyRequest {}).await?.policy,
            Self::Remove { destination } => {
                let remove = vec![destination];
                let request = ChangeOutboundRulesRequest { remove, ..Default::default() };
                client.change_outbound_rules(request).await?.policy
            }
        };
        let row = |rule: OutboundRule| {
            Row::new()
                .with("destination", rule.destination)
                .with("internal", rule.internal)
                .with("plaintext", rule.plaintext)
        };
        let rows: Vec<Row> =
            policy.unwrap_or_default().outbound_rules.into_iter().map(row).collect();
        let columns = ["destination", "internal", "plaintext"].map(column);
        session.out.list(&columns, "destination", &rows)
    }
}

/// Arguments for `rookery cluster remote-build`.
#[derive(Debug, Args)]
pub(crate) struct RemoteBuild {
    /// Address of the server; an outbound rule must allow it
    #[arg(value_name = "HOST:PORT")]
    destination: String,
    /// Connect without TLS
    #[arg(long)]
    plaintext: bool,
}

impl RemoteBuild {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let request =
            GetRemoteBuildRequest { address: self.destination, plaintext: self.plaintext };
        let build = session.client()?.get_remote_build(request).await?;
        let row = Row::new()
            .with("product", build.product)
            .with("version", build.version)
            .with("build", (build.build != 0).then_some(build.build))
            .with("cluster_id", build.cluster_id)
            .with("thumbprint", build.thumbprint)
            .with_whole_thumbprint();
        session.out.one("thumbprint", &row)
    }
}
