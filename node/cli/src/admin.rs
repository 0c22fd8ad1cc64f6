//! `rookery admin`: administration over a node's admin socket. The user who owns the node's files can use it without a
//! certificate.

use std::path::PathBuf;

use clap::{Subcommand, ValueEnum};
use rookery_base::names::{CertificateName, ThumbprintPrefix};
use rookery_client::{
    admin::Admin,
    proto::{admin::v1 as proto, security::v1 as security},
};

use super::{
    Action, CommandError, Result, Row, Session, clearance_name,
    contexts::Place,
    grant,
    init::pki,
    output::time,
    server::{SocketOf, read},
};

/// Clearance level. Cluster Node is omitted on purpose: nodes join with a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum ClearanceArg {
    /// Can access only the databases granted with --db
    User,
    /// Can manage databases, as well as User and Operator certificates
    Operator,
    /// Full access
    ClusterAdmin,
}

impl From<ClearanceArg> for security::Clearance {
    fn from(clearance: ClearanceArg) -> Self {
        match clearance {
            ClearanceArg::User => Self::User,
            ClearanceArg::Operator => Self::Operator,
            ClearanceArg::ClusterAdmin => Self::ClusterAdmin,
        }
    }
}

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Register a certificate through the local node, e.g. if no Cluster Admin is left
    Trust {
        /// Certificate file (PEM or DER)
        file: PathBuf,
        /// Name of the certificate holder
        #[arg(long)]
        name: String,
        /// Clearance level
        #[arg(long, value_enum)]
        clearance: ClearanceArg,
        /// Database access for User clearance: NAME:r, NAME:rw or NAME:admin
        #[arg(long = "db", value_parser = grant, value_name = "NAME:ACCESS", value_delimiter = ',')]
        databases: Vec<security::Grant>,
        #[command(flatten)]
        socket: SocketOf,
    },
    /// Generate a client certificate on this machine and register it through the local node
    Generate {
        /// Name of the certificate holder
        name: String,
        /// Clearance level
        #[arg(long, value_enum)]
        clearance: ClearanceArg,
        /// Output file (must not exist)
        #[arg(long, value_name = "ZIP")]
        out: PathBuf,
        #[command(flatten)]
        socket: SocketOf,
    },
    /// Delete a certificate's registration
    Delete {
        /// SHA-256 thumbprint or thumbprint prefix (at least 8 digits)
        thumbprint: ThumbprintPrefix,
        /// Delete it even if it is the last Cluster Admin
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        socket: SocketOf,
    },
    /// Show the state of the local node
    Status {
        #[command(flatten)]
        socket: SocketOf,
    },
}

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::Trust { file, name, clearance, databases, socket } => {
                let request = proto::TrustCertificateRequest {
                    certificate: read(&file)?,
                    name,
                    clearance: security::Clearance::from(clearance).into(),
                    grants: databases,
                };
                let trusted = socket.connect(session)?.trust_certificate(request).await?;
                if trusted.private_key_dropped {
                    super::message(
                        "warning: the file contains a private key. It was ignored; keep the file safe",
                    );
                }
                session.out.one("thumbprint", &trusted_row(&trusted))
            }
            Self::Generate { name, clearance, out, socket } => {
                generate(session, &name, clearance, &out, &socket).await
            }
            Self::Delete { thumbprint, force, socket } => {
                let what = format!("the registration of certificate {}", thumbprint.as_str());
                session.confirm(Action::Delete, &what)?;
                let thumbprint = thumbprint.as_str().to_owned();
                let request = proto::RevokeCertificateRequest { thumbprint, force };
                let revoked = socket.connect(session)?.revoke_certificate(request).await?;
                let row = Row::new().with("thumbprint", revoked.thumbprint);
                session.out.one("thumbprint", &row.with("deleted", true))
            }
            Self::Status { socket } => {
                let state = socket.connect(session)?.node_state().await?;
                session.out.one("state", &state_row(state))
            }
        }
    }
}

/// Generates the private key in this process and writes it only to the package. The node receives only the certificate.
async fn generate(
    session: &mut Session,
    name: &str,
    clearance: ClearanceArg,
    out: &std::path::Path,
    socket: &SocketOf,
) -> Result<()> {
    CertificateName::parse(name).map_err(|e| CommandError::usage(e.to_string()))?;
    let admin: Admin = socket.connect(session)?;
    let place = Place::take(out)?;
    let made = pki::administrator(name)?;
    let package = pki::package_for(name, &made, &admin.node_state().await?)?;
    let request = proto::TrustCertificateRequest {
        certificate: made.der.clone(),
        name: name.to_owned(),
        clearance: security::Clearance::from(clearance).into(),
        grants: Vec::new(),
    };
    let trusted = admin.trust_certificate(request).await?;
    let written = place.display();
    place.fill(&package.zip)?;
    super::message(
        "Save the password for the PFX file in the package now. It will not be shown again.",
    );
    let row = trusted_row(&trusted).with("password", package.password.expose());
    session.out.one("thumbprint", &row.with("package", written))
}

fn trusted_row(trusted: &proto::TrustCertificateResponse) -> Row {
    Row::new()
        .with("name", trusted.name.clone())
        .with("thumbprint", trusted.thumbprint.clone())
        .with_whole_thumbprint()
        .with("clearance", clearance_name(trusted.clearance))
        .with("expires", time(trusted.not_after_unix_ms))
}

fn state_row(state: proto::GetNodeStateResponse) -> Row {
    let status = state.status.unwrap_or_default();
    Row::new()
        .with("state", state.state)
        .with("node", state.node_name)
        .with("node_id", state.node_id)
        .with("cluster_id", state.cluster_id)
        .with("thumbprint", state.thumbprint)
        .with("certificate_expires", time(status.certificate_not_after_unix_ms))
        .with("fresh", status.authorization_fresh)
        .with("registry_revision", status.registry_revision)
        .with("version", state.version)
        .with("reason", state.reason)
}
