//! `rookery cert server`: shows and replaces the node certificates and their CAs.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand};
use rookery_base::names::{Thumbprint, ThumbprintPrefix, Timestamp};
use rookery_client::{Context, proto::security::v1 as proto};
use rookery_pki::certificates;
use zeroize::Zeroizing;

use super::{
    Action, Column, CommandError, Result, Row, Session,
    cert::read_bounded,
    certificate_ref::complete,
    duration,
    output::{Format, column, time, wide},
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// List the certificates of all nodes
    Show,
    /// Replace the certificates of all nodes without downtime
    Replace(Replace),
    /// Show the status of the current or last certificate replacement (exits with code 9 if a node reports an error)
    Status {
        /// Refresh until the replacement has finished
        #[arg(long)]
        watch: bool,
        /// Refresh interval
        #[arg(long, value_parser = duration, default_value = "1s")]
        interval: Duration,
    },
    /// Cancel a replacement before the nodes switch to the new certificates
    Abort,
    /// Reload the connected node's certificate from the configured files or command
    Reload,
    /// Revoke a node's previous certificate now, without waiting for nodes that are down
    Revoke {
        /// SHA-256 thumbprint or thumbprint prefix, from `rookery cert server show`
        thumbprint: ThumbprintPrefix,
    },
    /// Manage the CAs with which clients verify the nodes
    #[command(subcommand)]
    Ca(CaVerb),
    /// Obtain and renew the certificates with ACME, for example from Let's Encrypt
    #[command(subcommand)]
    Acme(super::acme::Verb),
}

#[derive(Debug, Subcommand)]
pub(super) enum CaVerb {
    /// List the CAs that packages and updated contexts trust (exits with code 9 if one expires within 30 days)
    List,
    /// Add a CA, before the nodes get certificates from it
    Add {
        /// CA certificate (PEM or DER)
        file: PathBuf,
    },
    /// Remove a CA that no node uses
    Remove {
        /// SHA-256 thumbprint or thumbprint prefix, from `rookery cert server ca list`
        thumbprint: ThumbprintPrefix,
    },
}

/// The new certificates: one shared by all nodes, one per node, or a shared one with per-node overrides.
#[derive(Debug, Args)]
pub(super) struct Replace {
    /// PEM file with the certificate for all nodes, including its chain and (unless --key is given) its private key
    #[arg(long, value_name = "FILE", conflicts_with = "pfx")]
    cert: Option<PathBuf>,
    /// PEM file with the private key for --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// PKCS#12 file with the certificate and private key for all nodes
    #[arg(long, value_name = "FILE")]
    pfx: Option<PathBuf>,
    /// File containing the password for the PKCS#12 files
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Certificate and private key for one node: NAME=FILE, as PEM or PKCS#12; repeatable
    #[arg(long = "node", value_name = "NAME=FILE", value_parser = for_node)]
    nodes: Vec<(String, PathBuf)>,
    /// Skip checking that the certificates cover the nodes' host names
    #[arg(long)]
    force: bool,
    /// Switch without waiting for all nodes to confirm their new certificates
    #[arg(long)]
    immediately: bool,
    /// Cancel any replacement in progress and start this one instead
    #[arg(long)]
    supersede: bool,
    /// Accept certificates from an issuer that clients do not trust. This locks out all existing clients
    #[arg(long)]
    confirm_untrusted: bool,
}

const CERTIFICATES: &[Column] = &[
    column("node"),
    column("in_force"),
    column("state"),
    column("expires"),
    column("names"),
    column("thumbprint"),
    wide("subject"),
    wide("valid_from"),
];
const CAS: &[Column] = &[
    column("subject"),
    column("state"),
    column("expires"),
    column("nodes"),
    column("pinned"),
    column("thumbprint"),
];
const NODES: &[Column] = &[
    column("node"),
    column("phase"),
    column("installed"),
    column("swapped"),
    column("error"),
    wide("error_since"),
    wide("thumbprint"),
    wide("swap_reason"),
    wide("started"),
    wide("ended"),
    wide("id"),
];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::Ca(verb) => verb.run(session).await,
            Self::Acme(verb) => verb.run(session).await,
            Self::Revoke { thumbprint } => {
                let client = session.client()?;
                let all = client
                    .list_server_certificates(proto::ListServerCertificatesRequest {})
                    .await?
                    .certificates;
                let known = all.into_iter().map(|it| it.thumbprint).collect();
                let thumbprint = complete(&thumbprint, known, "rookery cert server show")?;
                session.confirm(
                    Action::Delete,
                    &format!("the registration of server certificate {thumbprint}"),
                )?;
                let row = Row::new().with("thumbprint", thumbprint.clone()).with("revoked", true);
                let request =
                    proto::RevokeServerCertificateRequest { thumbprint, ..Default::default() };
                client.revoke_server_certificate(request).await?;
                session.out.one("thumbprint", &row)
            }
            Self::Show => show(session).await,
            Self::Replace(replace) => replace.run(session).await,
            Self::Status { watch, interval } => status(session, watch, interval).await,
            Self::Abort => {
                let request = proto::AbortServerCertificateReplacementRequest::default();
                let answer =
                    session.client()?.abort_server_certificate_replacement(request).await?;
                let rows = answer.replacement.as_ref().map(rows).unwrap_or_default();
                session.out.list(NODES, "node", &rows)
            }
            Self::Reload => {
                let request = proto::ReloadServerCertificateRequest {};
                let answer = session.client()?.reload_server_certificate(request).await?;
                let row =
                    Row::new().with("thumbprint", answer.thumbprint).with("result", answer.result);
                session.out.one("result", &row)
            }
        }
    }
}

impl CaVerb {
    async fn run(self, session: &mut Session) -> Result<()> {
        let mut request = proto::ChangeServerCasRequest::default();
        let (field, thumbprints, next_step) = match self {
            Self::List => return list_cas(session).await,
            Self::Add { file } => {
                let cas = read_cas(&file)?;
                let pem: String =
                    cas.iter().map(|der| certificates::certificate_pem(der)).collect();
                request.add = pem.into_bytes();
                let added = cas.iter().map(|der| Thumbprint::of(der).to_string()).collect();
                ("added", added, "before you replace the server certificates")
            }
            Self::Remove { thumbprint } => {
                let all =
                    session.client()?.list_server_cas(proto::ListServerCasRequest {}).await?.cas;
                let known = all.into_iter().map(|it| it.thumbprint).collect();
                request.remove = complete(&thumbprint, known, "rookery cert server ca list")?;
                ("removed", vec![request.remove.clone()], "so that they stop trusting this CA")
            }
        };
        session.client()?.change_server_cas(request).await?;
        super::message(&format!("Run `rookery context update` on all clients {next_step}."));
        session.out.one(field, &Row::new().with(field, thumbprints))
    }
}

/// Returns the certificates in a CA file.
pub(super) fn read_cas(file: &Path) -> Result<Vec<Vec<u8>>> {
    certificates::authorities(&read_bounded(file)?)
        .map_err(|why| CommandError::usage(format!("{}: {why}", file.display())))
}

async fn list_cas(session: &mut Session) -> Result<()> {
    let cas = session.client()?.list_server_cas(proto::ListServerCasRequest {}).await?.cas;
    let row = |ca: &proto::ServerCa| {
        Row::new()
            .with("subject", ca.subject.clone())
            .with("state", ca.state.clone())
            .with("expires", time(ca.not_after_unix_ms))
            .with("nodes", ca.nodes.clone())
            .with("pinned", ca.pinned)
            .with("thumbprint", ca.thumbprint.clone())
    };
    session.out.list(CAS, "thumbprint", &cas.iter().map(row).collect::<Vec<_>>())?;
    match cas.iter().find(|ca| matches!(ca.state.as_str(), "expiring" | "expired")) {
        Some(ca) => Err(CommandError::check(format!(
            "{} is {}; replace it, or remove it if no node uses it",
            ca.subject, ca.state
        ))),
        None => Ok(()),
    }
}

/// Refuses certificates that would lock out the caller. The cluster cannot know whether this context was updated.
fn check_context_trusts(context: &Context, all: &[proto::NewServerCertificate]) -> Result<()> {
    let now = Timestamp(jiff::Timestamp::now().as_millisecond());
    // The node reports files that cannot be read.
    let mut identities = all
        .iter()
        .filter_map(|new| certificates::server_identity(&new.content, &new.password).ok());
    if identities.all(|new| certificates::is_trusted(&new.chain, context.ca(), now)) {
        return Ok(());
    }
    Err(CommandError::conflict(
        "you and other clients would be locked out, because this context does not trust the issuer of the new \
         certificate. Include any intermediate CA in the file. To change the CA, run `rookery cert server ca add`, \
         then `rookery context update` on all clients, and retry. To accept the lockout, pass --confirm-untrusted",
    ))
}

impl Replace {
    async fn run(self, session: &mut Session) -> Result<()> {
        let request = proto::ReplaceServerCertificatesRequest {
            certificates: self.certificates()?,
            force: self.force,
            immediately: self.immediately,
            supersede: self.supersede,
            confirm_untrusted: self.confirm_untrusted,
            request_id: String::new(),
        };
        let context = session.context()?;
        if !self.confirm_untrusted {
            check_context_trusts(&context, &request.certificates)?;
        }
        let answer = session.client_of(&context)?.replace_server_certificates(request).await?;
        if answer.unchanged {
            super::message("Nothing to do: the nodes already use these certificates");
            return session.out.one("unchanged", &Row::new().with("unchanged", true));
        }
        let rows = answer.replacement.as_ref().map(rows).unwrap_or_default();
        session.out.list(NODES, "node", &rows)
    }

    fn certificates(&self) -> Result<Vec<proto::NewServerCertificate>> {
        let password = match &self.password_file {
            Some(path) => {
                let content = read_bounded(path)?;
                let text = String::from_utf8_lossy(content.trim_ascii_end()).into_owned();
                Zeroizing::new(text)
            }
            None => Zeroizing::new(String::new()),
        };
        let new = |node: &str, content: &[u8]| proto::NewServerCertificate {
            node: node.to_owned(),
            content: content.to_vec(),
            password: password.to_string(),
        };
        let mut all = Vec::new();
        if let Some(path) = self.cert.as_ref().or(self.pfx.as_ref()) {
            let mut content = read_bounded(path)?;
            if let Some(key) = &self.key {
                content = Zeroizing::new([&content[..], b"\n", &read_bounded(key)?[..]].concat());
            }
            all.push(new("", &content));
        }
        for (name, path) in &self.nodes {
            all.push(new(name, &read_bounded(path)?));
        }
        if all.is_empty() {
            return Err(CommandError::usage(
                "no certificate specified: use --cert, --pfx or --node NAME=FILE",
            ));
        }
        Ok(all)
    }
}

fn for_node(text: &str) -> std::result::Result<(String, PathBuf), String> {
    let (name, path) = text.split_once('=').ok_or("expected NAME=FILE, such as n1=n1.pem")?;
    rookery_base::names::NodeName::parse(name).map_err(|e| e.to_string())?;
    Ok((name.to_owned(), PathBuf::from(path)))
}

async fn show(session: &mut Session) -> Result<()> {
    let request = proto::ListServerCertificatesRequest {};
    let all = session.client()?.list_server_certificates(request).await?.certificates;
    let row = |certificate: proto::ServerCertificate| {
        Row::new()
            .with("node", certificate.node_name)
            .with("node_id", certificate.node_id)
            .with("in_force", certificate.in_force)
            .with("state", certificate.state)
            .with("valid_from", time(certificate.not_before_unix_ms))
            .with("expires", time(certificate.not_after_unix_ms))
            .with("names", certificate.names)
            .with("subject", certificate.subject)
            .with("thumbprint", certificate.thumbprint)
    };
    let rows: Vec<Row> = all.into_iter().map(row).collect();
    session.out.list(CERTIFICATES, "thumbprint", &rows)
}

async fn status(session: &mut Session, watch: bool, interval: Duration) -> Result<()> {
    let client = session.client()?;
    loop {
        let request = proto::GetServerCertificateReplacementRequest {};
        let answer = match client.get_server_certificate_replacement(request).await {
            Ok(answer) => answer,
            // With `--watch`, report the error and continue, so that the user sees when the cluster is available again.
            Err(error) if watch => {
                super::message(&format!("error: {error}"));
                tokio::time::sleep(interval).await;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        let Some(replacement) = answer.replacement else {
            super::message("No replacement has been started");
            return match session.out.format {
                Format::Table | Format::Wide => Ok(()),
                Format::Json | Format::Jsonl | Format::Yaml | Format::Name => {
                    session.out.list(NODES, "node", &[])
                }
            };
        };
        if watch && matches!(session.out.format, Format::Table | Format::Wide) {
            session.out.bytes(b"\x1b[2J\x1b[H")?;
        }
        session.out.list(NODES, "node", &rows(&replacement))?;
        let running = matches!(replacement.phase.as_str(), "installing" | "swapping");
        if !watch || !running {
            let failing = replacement.nodes.iter().any(|node| !node.error.is_empty());
            return match running && failing {
                true => Err(CommandError::check(
                    "the replacement is blocked because a node reported an error",
                )),
                false => Ok(()),
            };
        }
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            _ = tokio::signal::ctrl_c() => return Ok(()),
        }
    }
}

fn rows(replacement: &proto::ServerCertificateReplacement) -> Vec<Row> {
    let row = |node: &proto::NodeReplacement| {
        Row::new()
            .with("node", node.node_name.clone())
            .with("node_id", node.node_id)
            .with("phase", replacement.phase.clone())
            .with("installed", time(node.installed_unix_ms))
            .with("swapped", time(node.swapped_unix_ms))
            .with("error", node.error.clone())
            .with("error_since", time(node.error_unix_ms))
            .with("thumbprint", node.thumbprint.clone())
            .with("swap_reason", replacement.swap_reason.clone())
            .with("started", time(replacement.started_unix_ms))
            .with("not_before", time(replacement.not_before_unix_ms))
            .with("ended", time(replacement.ended_unix_ms))
            .with("id", replacement.id.clone())
    };
    replacement.nodes.iter().map(row).collect()
}
