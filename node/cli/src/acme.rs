//! `rookery cert server acme`: node certificates from an ACME authority, such as Let's Encrypt.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use rookery_client::proto::{
    security::v1 as proto,
    task::v1::{TlsSettings, tls_settings::Trust},
};

use super::{
    Column, CommandError, Result, Row, Session,
    cert::read_bounded,
    message,
    output::{column, printable, time, wide},
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Enable ACME or replace its settings; each node orders the names in its tls.acme_names
    Set(Set),
    /// Show the result of each node's last order (exits with code 9 if one has failed)
    Status,
    /// Order new certificates now
    Renew {
        /// Name of a node; all nodes if omitted
        node: Option<String>,
    },
    /// Stop renewing and delete the account key; the nodes keep their certificates
    Disable,
}

#[derive(Debug, Args)]
pub(super) struct Set {
    /// URL of the authority's directory
    directory: String,
    /// How the nodes prove that they control their names
    #[arg(long, value_enum)]
    challenge: Challenge,
    /// Email address for messages from the authority; repeatable
    #[arg(long = "contact", value_name = "EMAIL")]
    contacts: Vec<String>,
    /// Agree to the authority's terms of service
    #[arg(long, required = true)]
    agree_to_terms: bool,
    /// Verify the authority's server with the CAs in this file instead of the public CAs
    #[arg(long, value_name = "FILE")]
    directory_ca: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Challenge {
    /// On the client listener, which must be reachable on port 443
    #[value(name = "tls-alpn-01")]
    TlsAlpn,
    /// On listen.acme, which must be reachable on port 80
    #[value(name = "http-01")]
    Http,
    /// With the command tls.acme_dns_exec
    #[value(name = "dns-01")]
    Dns,
}

const NODES: &[Column] = &[
    column("node"),
    column("state"),
    column("names"),
    column("next_order"),
    column("error"),
    wide("failures"),
    wide("thumbprint"),
    wide("directory"),
    wide("challenge"),
    wide("contacts"),
];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::Set(set) => store(session, Some(set.settings()?)).await,
            Self::Disable => store(session, None).await,
            Self::Status => status(session).await,
            Self::Renew { node } => {
                let node = node.unwrap_or_default();
                let request =
                    proto::RenewAcmeCertificateRequest { node, request_id: String::new() };
                session.client()?.renew_acme_certificate(request).await?;
                message("Follow the orders with `rookery cert server acme status`.");
                session.out.one("requested", &Row::new().with("requested", true))
            }
        }
    }
}

impl Set {
    fn settings(self) -> Result<proto::AcmeSettings> {
        let trust = match &self.directory_ca {
            Some(file) => Trust::Ca(read_bounded(file)?.to_vec()),
            None => Trust::PublicRoots(true),
        };
        let challenge = match self.challenge {
            Challenge::TlsAlpn => proto::AcmeChallenge::TlsAlpn,
            Challenge::Http => proto::AcmeChallenge::Http,
            Challenge::Dns => proto::AcmeChallenge::Dns,
        };
        Ok(proto::AcmeSettings {
            directory: self.directory,
            contacts: self.contacts,
            challenge: challenge.into(),
            terms_agreed: self.agree_to_terms,
            tls: Some(TlsSettings { trust: Some(trust) }),
        })
    }
}

async fn store(session: &mut Session, settings: Option<proto::AcmeSettings>) -> Result<()> {
    let row = Row::new().with("enabled", settings.is_some());
    let request = proto::SetAcmeSettingsRequest { settings, request_id: String::new() };
    session.client()?.set_acme_settings(request).await?;
    session.out.one("enabled", &row)
}

async fn status(session: &mut Session) -> Result<()> {
    let answer = session.client()?.get_acme_status(proto::GetAcmeStatusRequest {}).await?;
    if answer.settings.is_none() {
        message("note: ACME is disabled. Enable it with `rookery cert server acme set`");
    }
    let settings = answer.settings.unwrap_or_default();
    let challenge = match settings.challenge() {
        proto::AcmeChallenge::Unspecified => "",
        proto::AcmeChallenge::TlsAlpn => "tls-alpn-01",
        proto::AcmeChallenge::Http => "http-01",
        proto::AcmeChallenge::Dns => "dns-01",
    };
    let row = |node: &proto::AcmeNodeStatus| {
        Row::new()
            .with("node", node.node.clone())
            .with("state", node.state.clone())
            .with("names", node.names.clone())
            .with("next_order", time(node.next_order_unix_ms))
            .with("error", node.error.clone())
            .with("failures", node.failures)
            .with("thumbprint", node.thumbprint.clone())
            .with("directory", settings.directory.clone())
            .with("challenge", challenge)
            .with("contacts", settings.contacts.clone())
    };
    session.out.list(NODES, "node", &answer.nodes.iter().map(row).collect::<Vec<_>>())?;
    match answer.nodes.iter().find(|node| node.failures > 0) {
        Some(failed) => Err(CommandError::check(format!(
            "the last order of {} has failed; remove the cause, then run `rookery cert server acme renew`",
            printable(&failed.node)
        ))),
        None => Ok(()),
    }
}
