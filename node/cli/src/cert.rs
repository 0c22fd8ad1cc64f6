//! `rookery cert`: certificates and their permissions.

mod files;
mod generate;
mod inspect;
mod list;
mod upload;

use std::{io::Read as _, path::Path};

use clap::{Args, Subcommand};
use rookery_base::{limits, names::Thumbprint};
use rookery_client::{Client, proto::security::v1 as proto};
use serde_json::json;
use zeroize::Zeroizing;

use super::{
    Action, ClearanceArg, CommandError, Result, Row, Session,
    certificate_ref::CertificateRef,
    clearance_name, grant, grants, monitoring,
    output::{Format, time},
    trust,
};

pub(super) use generate::password;
pub(super) use list::all;

/// Clearance and database access. They are stored in the cluster, not in the certificate.
#[derive(Debug, Args)]
pub(super) struct Rights {
    /// Clearance level
    #[arg(long, value_enum)]
    clearance: ClearanceArg,
    /// Database access for User clearance: NAME:r, NAME:rw or NAME:admin
    #[arg(long = "db", value_parser = grant, value_name = "NAME:ACCESS", value_delimiter = ',')]
    databases: Vec<proto::Grant>,
}

/// Descriptive metadata that does not affect permissions.
#[derive(Debug, Args)]
pub(super) struct Remarks {
    /// Free-text note, up to 1,024 characters
    #[arg(long)]
    note: Option<String>,
    /// Responsible person or team, e.g. an e-mail address
    #[arg(long)]
    owner: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// List certificates
    List(list::List),
    /// Show a certificate and its secondary certificates
    Show {
        /// Certificate name, thumbprint or thumbprint prefix (at least 8 digits)
        certificate: CertificateRef,
    },
    /// Generate and register a client certificate and save it as a .zip (the cluster does not keep the private key)
    Generate(generate::Generate),
    /// Show the certificates in a file without registering them
    Inspect(inspect::Inspect),
    /// Register existing certificates; those in the same file share one name and the same permissions
    Upload(upload::Upload),
    /// Register the client certificates of a RavenDB server with their permissions, after a preview
    Migrate(crate::ravendb::MigrateCertificates),
    /// Generate a new certificate, copying clearance, database access, note and owner from an existing one
    Clone(generate::Clone),
    /// Change a certificate's name, clearance, database access, note or owner
    Edit(Edit),
    /// Disable a certificate on all nodes until it is enabled again
    Disable {
        /// Certificate name, thumbprint or thumbprint prefix (at least 8 digits)
        certificate: CertificateRef,
        /// Fail unless the registration's current etag matches this value
        #[arg(long)]
        etag: Option<String>,
    },
    /// Enable a disabled certificate
    Enable {
        /// Certificate name, thumbprint or thumbprint prefix (at least 8 digits)
        certificate: CertificateRef,
        /// Fail unless the registration's current etag matches this value
        #[arg(long)]
        etag: Option<String>,
    },
    /// Show or replace the server certificates
    #[command(subcommand)]
    Server(super::cert_server::Verb),
    /// Delete a certificate's registration, revoking its access on all nodes
    Delete {
        /// Certificate name, thumbprint or thumbprint prefix (at least 8 digits)
        certificate: CertificateRef,
    },
    /// Delete the registrations of all expired certificates that you have permission to delete
    Purge,
    /// Export the public certificates of all nodes, to register them in another cluster
    ExportServer(files::ExportServer),
    #[command(flatten)]
    Trust(trust::Verb),
    #[command(flatten)]
    Live(monitoring::Verb),
}

/// Changes to a certificate; omitted options leave their values unchanged.
#[derive(Debug, Args)]
pub(super) struct Edit {
    /// Certificate name, thumbprint or thumbprint prefix (at least 8 digits)
    certificate: CertificateRef,
    /// New name
    #[arg(long)]
    name: Option<String>,
    /// New clearance
    #[arg(long, value_enum)]
    clearance: Option<ClearanceArg>,
    /// Replace all database permissions with these: NAME:r, NAME:rw or NAME:admin
    #[arg(long = "db", value_parser = grant, value_name = "NAME:ACCESS", value_delimiter = ',')]
    databases: Vec<proto::Grant>,
    /// Remove all database access
    #[arg(long, conflicts_with = "databases")]
    no_db: bool,
    #[command(flatten)]
    remarks: Remarks,
    /// Fail unless the registration's current etag matches this value
    #[arg(long)]
    etag: Option<String>,
    /// Allow lowering the clearance of your own certificate
    #[arg(long)]
    confirm_self_demotion: bool,
}

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::List(list) => list.run(session).await,
            Self::Server(verb) => verb.run(session).await,
            Self::Show { certificate } => {
                let client = session.client()?;
                let thumbprint = certificate.resolve(&client).await?;
                let certificate = get(&client, &thumbprint).await?;
                show(session, Some(certificate))
            }
            Self::Generate(generate) => generate.run(session).await,
            Self::Inspect(inspect) => inspect.run(session).await,
            Self::Upload(upload) => upload.run(session).await,
            Self::Migrate(migrate) => migrate.run(session).await,
            Self::Clone(clone) => clone.run(session).await,
            Self::Edit(edit) => edit.run(session).await,
            Self::Disable { certificate, etag } => disable(session, &certificate, etag).await,
            Self::Enable { certificate, etag } => {
                let client = session.client()?;
                let request = proto::EnableCertificateRequest {
                    thumbprint: certificate.resolve(&client).await?.to_string(),
                    expected_etag: etag.unwrap_or_default(),
                    request_id: String::new(),
                };
                let answer = client.enable_certificate(request).await?;
                show(session, answer.certificate)
            }
            Self::Delete { certificate } => delete(session, &certificate).await,
            Self::Purge => purge(session).await,
            Self::ExportServer(export) => export.run(session).await,
            Self::Trust(verb) => verb.run(session).await,
            Self::Live(verb) => verb.run(session).await,
        }
    }
}

impl Edit {
    async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let request = proto::EditCertificateRequest {
            thumbprint: self.certificate.resolve(&client).await?.to_string(),
            name: self.name.unwrap_or_default(),
            clearance: self.clearance.map_or(0, i32::from),
            set_grants: self.no_db || !self.databases.is_empty(),
            grants: self.databases,
            expected_etag: self.etag.unwrap_or_default(),
            request_id: String::new(),
            note: self.remarks.note,
            owner: self.remarks.owner,
            confirm_self_demotion: self.confirm_self_demotion,
        };
        let answer = client.edit_certificate(request).await?;
        crate::task::warn_of_blocked(&answer.blocked_tasks);
        show(session, answer.certificate)
    }
}

async fn get(client: &Client, thumbprint: &Thumbprint) -> Result<proto::Certificate> {
    let request = proto::GetCertificateRequest { thumbprint: thumbprint.to_string() };
    Ok(client.get_certificate(request).await?.certificate.unwrap_or_default())
}

async fn disable(
    session: &mut Session,
    certificate: &CertificateRef,
    etag: Option<String>,
) -> Result<()> {
    let client = session.client()?;
    let thumbprint = certificate.resolve(&client).await?;
    let certificate = get(&client, &thumbprint).await?;
    session.confirm(Action::Disable, &entry(&certificate))?;
    let request = proto::DisableCertificateRequest {
        thumbprint: thumbprint.to_string(),
        expected_etag: etag.unwrap_or_default(),
        request_id: String::new(),
    };
    let answer = client.disable_certificate(request).await?;
    crate::task::warn_of_blocked(&answer.blocked_tasks);
    show(session, answer.certificate)
}

async fn delete(session: &mut Session, certificate: &CertificateRef) -> Result<()> {
    let client = session.client()?;
    let thumbprint = certificate.resolve(&client).await?;
    let certificate = get(&client, &thumbprint).await?;
    session.confirm(Action::Delete, &format!("the registration of {}", entry(&certificate)))?;
    let request = proto::DeleteCertificateRequest {
        thumbprint: thumbprint.to_string(),
        request_id: String::new(),
    };
    crate::task::warn_of_blocked(&client.delete_certificate(request).await?.blocked_tasks);
    let row = Row::new()
        .with("thumbprint", thumbprint.to_string())
        .with("name", certificate.name)
        .with("deleted", true);
    session.out.one("thumbprint", &row)
}

/// Deletes all expired certificates that the caller may delete. Repeats the RPC, because each call deletes only a
/// limited number.
async fn purge(session: &mut Session) -> Result<()> {
    let client = session.client()?;
    if !session.global.yes {
        let registrations = match list::expired(&client).await? {
            0 => None,
            1 => Some("the registration of 1 expired certificate".to_owned()),
            all => Some(format!("the registrations of all {all} expired certificates")),
        };
        registrations.map_or(Ok(()), |what| session.confirm(Action::Delete, &what))?;
    }
    let mut thumbprints = Vec::new();
    let kept = loop {
        let answer = client.purge_certificates(proto::PurgeCertificatesRequest::default()).await?;
        let nothing = answer.thumbprints.is_empty();
        thumbprints.extend(answer.thumbprints);
        if !answer.more || nothing {
            break answer.kept;
        }
    };
    if kept > 0 {
        super::message(&format!(
            "Skipped {kept} expired certificate(s) that you do not have permission to delete"
        ));
    }
    let row = Row::new()
        .with("purged", thumbprints.len())
        .with("kept", kept)
        .with("thumbprints", thumbprints);
    session.out.one("thumbprints", &row)
}

/// Describes a certificate entry for a confirmation prompt.
fn entry(certificate: &proto::Certificate) -> String {
    let secondaries = match certificate.secondaries.len() {
        0 => String::new(),
        1 => " and its secondary".to_owned(),
        several => format!(" and its {several} secondaries"),
    };
    let short = certificate.thumbprint.get(..12).unwrap_or_default();
    format!("certificate {:?} ({short}){secondaries}", certificate.name)
}

fn show(session: &mut Session, certificate: Option<proto::Certificate>) -> Result<()> {
    let certificate = certificate.unwrap_or_default();
    let described = row(&certificate).with_whole_thumbprint();
    let described = match session.out.format {
        Format::Json | Format::Jsonl | Format::Yaml => {
            described.with("der", hex::encode(&certificate.der))
        }
        Format::Table | Format::Wide | Format::Name => described,
    };
    session.out.one("thumbprint", &described)
}

pub(super) fn row(certificate: &proto::Certificate) -> Row {
    let c = certificate.clone();
    let short = c.thumbprint.get(..12).unwrap_or_default().to_owned();
    let secondaries: Vec<_> = c.secondaries.iter().map(secondary).collect();
    let row = Row::new()
        .with("name", c.name)
        .with("thumbprint", c.thumbprint)
        .with("short", short)
        .with("thumbprint_sha1", c.thumbprint_sha1)
        .with("clearance", clearance_name(c.clearance))
        .with("databases", grants(&c.grants))
        .with("state", c.state)
        .with("disabled", c.disabled)
        .with("valid_from", time(c.not_before_unix_ms))
        .with("expires", time(c.not_after_unix_ms))
        .with("subject", c.subject)
        .with("issuer", c.issuer)
        .with("serial", c.serial_hex)
        .with("key_algorithm", c.key_algorithm)
        .with("generated", c.generated)
        .with("certificates", 1 + secondaries.len())
        .with("secondaries", secondaries)
        .with("note", c.note)
        .with("owner", c.owner)
        .with("created", time(c.created_unix_ms))
        .with("created_by", c.created_by)
        .with("last_used", time(c.last_used_unix_ms))
        .with("last_used_node", c.last_used_node)
        .with("etag", c.etag)
        .with("second_factor", second_factor(certificate));
    if c.kept_grants.is_empty() {
        row
    } else {
        row.with("deleted_databases", grants(&c.kept_grants))
    }
}

fn second_factor(certificate: &proto::Certificate) -> &'static str {
    match (certificate.has_second_factor, certificate.session_expires_unix_ms > 0) {
        (true, true) => "logged in",
        (true, false) => "confirmed",
        (false, _) if certificate.second_factor_pending => "pending",
        (false, _) => "",
    }
}

fn secondary(secondary: &proto::SecondaryCertificate) -> serde_json::Value {
    json!({
        "thumbprint": secondary.thumbprint,
        "state": secondary.state,
        "expires": time(secondary.not_after_unix_ms),
        "subject": secondary.subject,
    })
}

/// Reads a file containing certificates, keys or a password; `-` is standard input. Fails if it is larger than the
/// upload limit.
pub(crate) fn read_bounded(path: &Path) -> Result<Zeroizing<Vec<u8>>> {
    let bytes_max = limits::UPLOAD_BYTES_MAX as u64;
    // Preallocate the buffer, because reallocating would leave copies of secrets in memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(limits::UPLOAD_BYTES_MAX + 1));
    let failed = |e: std::io::Error| CommandError::file(path, &e);
    if path == Path::new("-") {
        std::io::stdin().take(bytes_max + 1).read_to_end(&mut bytes).map_err(failed)?;
    } else {
        let file = std::fs::File::open(path).map_err(failed)?;
        file.take(bytes_max + 1).read_to_end(&mut bytes).map_err(failed)?;
    }
    if bytes.len() as u64 > bytes_max {
        let why = format!("{} is larger than {bytes_max} bytes", path.display());
        return Err(CommandError::usage(why));
    }
    Ok(bytes)
}
