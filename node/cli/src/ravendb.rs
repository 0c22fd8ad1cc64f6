//! The login to a RavenDB server, and `rookery cert migrate`.

use std::path::{Path, PathBuf};

use clap::Args;
use rookery_client::{
    Client,
    proto::{
        exchange::v1::{CertificatePreview, PreviewCertificatesRequest, RavenDbSource},
        security::v1::UploadCertificateRequest,
        task::v1::{TlsSettings, tls_settings::Trust},
    },
};

use crate::{
    Action, Column, CommandError, Result, Row, Session,
    cert::{password, read_bounded},
    clearance_name, grants, message,
    output::{Format, Out, column, printable, time, wide},
};

const COLUMNS: &[Column] = &[
    column("name"),
    column("clearance"),
    column("databases"),
    column("result"),
    column("remarks"),
    wide("expires"),
    wide("thumbprints"),
];

/// How a node connects to a RavenDB server. The command that includes these options defines `--ravendb`.
#[derive(Debug, Args)]
pub(crate) struct RavenDbLogin {
    /// Certificate with Operator clearance in RavenDB (.pfx, or PEM); its key is sent to this cluster
    #[arg(long, value_name = "FILE", requires = "ravendb")]
    source_cert: Option<PathBuf>,
    /// Its private key in PEM, if that is a separate file
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
    /// File containing the password of the .pfx file
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_password_file: Option<PathBuf>,
    /// CA of the RavenDB server [default: the public CAs]
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_ca: Option<PathBuf>,
    /// Accept only the server certificate with this SHA-256 thumbprint
    #[arg(long, value_name = "THUMBPRINT", requires = "source_cert", conflicts_with = "source_ca")]
    source_pin: Option<String>,
    /// Connect to an unsecured RavenDB server, without TLS and without a certificate
    #[arg(long, requires = "ravendb", conflicts_with = "source_cert")]
    source_plaintext: bool,
}

impl RavenDbLogin {
    pub(crate) fn source(&self, address: &str) -> Result<RavenDbSource> {
        if self.source_cert.is_none() && !self.source_plaintext {
            return Err(CommandError::usage("--ravendb needs --source-cert or --source-plaintext"));
        }
        let trust = match (&self.source_ca, &self.source_pin) {
            (Some(file), _) => Trust::Ca(read_bounded(file)?.to_vec()),
            (None, Some(pin)) => Trust::Pin(pin.clone()),
            (None, None) if self.source_plaintext => Trust::Plaintext(true),
            (None, None) => Trust::PublicRoots(true),
        };
        let password = self.source_password_file.as_deref().map(password).transpose()?;
        Ok(RavenDbSource {
            address: address.to_owned(),
            tls: Some(TlsSettings { trust: Some(trust) }),
            certificate: content(self.source_cert.as_deref())?,
            key: content(self.source_key.as_deref())?,
            password: password.unwrap_or_default(),
            ..RavenDbSource::default()
        })
    }
}

fn content(file: Option<&Path>) -> Result<Vec<u8>> {
    Ok(file.map(read_bounded).transpose()?.map(|bytes| bytes.to_vec()).unwrap_or_default())
}

/// Arguments for `rookery cert migrate`.
#[derive(Debug, Args)]
pub(crate) struct MigrateCertificates {
    /// Names of the certificates in RavenDB [default: all]
    names: Vec<String>,
    /// Node of the RavenDB cluster
    #[arg(long, value_name = "HOST:PORT")]
    ravendb: String,
    #[command(flatten)]
    login: RavenDbLogin,
    /// Show the preview, and register nothing
    #[arg(long)]
    dry_run: bool,
}

impl MigrateCertificates {
    pub(crate) async fn run(self, session: &mut Session) -> Result<()> {
        let client = session.client()?;
        let mut entries = preview(&client, self.login.source(&self.ravendb)?).await?;
        let is_missing = |name: &&String| !entries.iter().any(|it| it.name == **name);
        if let Some(name) = self.names.iter().find(is_missing) {
            return Err(CommandError::not_found(format!("the source has no certificate {name:?}")));
        }
        entries.retain(|it| self.names.is_empty() || self.names.contains(&it.name));
        if self.dry_run {
            return session.out.list(COLUMNS, "name", &rows(&entries, "register"));
        }
        register(session, &client, &entries).await?;
        // A table would repeat the preview.
        if matches!(session.out.format, Format::Table | Format::Wide) {
            return Ok(());
        }
        session.out.list(COLUMNS, "name", &rows(&entries, "registered"))
    }
}

/// Returns the certificates of the source, as they would be registered.
pub(crate) async fn preview(
    client: &Client,
    source: RavenDbSource,
) -> Result<Vec<CertificatePreview>> {
    let request = PreviewCertificatesRequest { ravendb: Some(source) };
    Ok(client.preview_certificates(request).await?.certificates)
}

/// Shows the entries on standard error, asks for confirmation, and registers exactly those.
pub(crate) async fn register(
    session: &Session,
    client: &Client,
    entries: &[CertificatePreview],
) -> Result<()> {
    let format = if session.out.format == Format::Wide { Format::Wide } else { Format::Table };
    Out::new(Box::new(std::io::stderr()), format).list(
        COLUMNS,
        "name",
        &rows(entries, "register"),
    )?;
    let accepted = Vec::from_iter(entries.iter().filter(|it| it.refusal.is_empty()));
    if !accepted.is_empty() {
        let count = accepted.len();
        session
            .confirm(Action::Register, &format!("{count} certificate(s) with these permissions"))?;
    }
    for entry in &accepted {
        let request = UploadCertificateRequest {
            name: entry.name.clone(),
            clearance: entry.clearance,
            grants: entry.grants.clone(),
            certificate: entry.pem.clone().into_bytes(),
            ..UploadCertificateRequest::default()
        };
        client.upload_certificate(request).await.map_err(|error| {
            let hint =
                "The certificates before it are registered. To continue: rookery cert migrate";
            CommandError::from(error).context(&printable(&entry.name)).hint(hint)
        })?;
    }
    message(&format!("Registered {} of {} certificates", accepted.len(), entries.len()));
    Ok(())
}

/// `result` is shown for the entries that are not skipped.
fn rows(entries: &[CertificatePreview], result: &str) -> Vec<Row> {
    let row = |entry: &CertificatePreview| {
        let (result, remarks) = match entry.refusal.as_str() {
            "" => (result, entry.warnings.join(". ")),
            refusal => ("skip", refusal.to_owned()),
        };
        Row::new()
            .with("name", entry.name.as_str())
            .with("clearance", clearance_name(entry.clearance))
            .with("databases", grants(&entry.grants))
            .with("result", result)
            .with("remarks", remarks)
            .with("expires", time(entry.not_after_unix_ms))
            .with("thumbprints", entry.thumbprints.clone())
    };
    entries.iter().map(row).collect()
}
