//! `rookery cert generate` and `rookery cert clone`: create a key and a certificate, and save them as a package.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use rookery_client::proto::security::v1 as proto;
use rookery_pki::certificates::file_stem;

use super::{Remarks, Rights, files::KeyArgs, read_bounded, row};
use crate::{
    CommandError, Result, Session, certificate_ref::CertificateRef, contexts::Place, duration,
    message, output::Format,
};

/// The fields that the default format shows.
const SUMMARY: &[&str] =
    &["name", "clearance", "databases", "expires", "thumbprint", "package", "password"];

/// Options for the generated package.
#[derive(Debug, Args)]
pub(crate) struct Package {
    /// Validity period, such as 365d [default: 5 years]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    ttl: Option<Duration>,
    /// File containing the PFX password [default: generate one and show it once]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Output file (must not exist) [default: NAME.zip]
    #[arg(long, value_name = "ZIP")]
    out: Option<PathBuf>,
}

/// Arguments for `rookery cert generate`.
#[derive(Debug, Args)]
pub(crate) struct Generate {
    /// Name of the certificate holder
    name: String,
    #[command(flatten)]
    rights: Rights,
    #[command(flatten)]
    remarks: Remarks,
    #[command(flatten)]
    package: Package,
    #[command(flatten)]
    key: KeyArgs,
}

/// Arguments for `rookery cert clone`.
#[derive(Debug, Args)]
pub(crate) struct Clone {
    /// Certificate to copy from: name, thumbprint or thumbprint prefix (at least 8 digits)
    certificate: CertificateRef,
    /// Name of the certificate holder
    #[arg(long)]
    name: String,
    #[command(flatten)]
    package: Package,
}

impl Generate {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let (place, password) = self.package.prepare(&self.name)?;
        let request = proto::GenerateCertificateRequest {
            name: self.name,
            clearance: self.rights.clearance.into(),
            grants: self.rights.databases,
            lifetime_seconds: self.package.lifetime_seconds(),
            password,
            csr: self.key.csr()?,
            pfx_compat: self.key.pfx_compat,
            note: self.remarks.note.unwrap_or_default(),
            owner: self.remarks.owner.unwrap_or_default(),
            ..Default::default()
        };
        let answer = session.client()?.generate_certificate(request).await?;
        write(session, place, answer.package, answer.certificate, answer.password)
    }
}

impl Clone {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let (place, password) = self.package.prepare(&self.name)?;
        let client = session.client()?;
        let request = proto::CloneCertificateRequest {
            thumbprint: self.certificate.resolve(&client).await?.to_string(),
            name: self.name,
            lifetime_seconds: self.package.lifetime_seconds(),
            password,
            request_id: String::new(),
        };
        let answer = client.clone_certificate(request).await?;
        write(session, place, answer.package, answer.certificate, answer.password)
    }
}

impl Package {
    /// Reserves the output path before the key is created, because a key that cannot be saved would be lost.
    fn prepare(&self, name: &str) -> Result<(Place, String)> {
        let password = self.password_file.as_deref().map(password).transpose()?;
        let out = self.out.clone().unwrap_or_else(|| free_path(&file_stem(name)));
        Ok((Place::take(&out)?, password.unwrap_or_default()))
    }

    fn lifetime_seconds(&self) -> u64 {
        self.ttl.map_or(0, |ttl| ttl.as_secs())
    }
}

fn write(
    session: &mut Session,
    place: Place,
    package: Vec<u8>,
    certificate: Option<proto::Certificate>,
    password: String,
) -> Result<()> {
    let package = zeroize::Zeroizing::new(package);
    let described = row(&certificate.unwrap_or_default()).with("package", place.display());
    place.fill(&package)?;
    let described = if password.is_empty() {
        described
    } else {
        message(
            "Save the password for the PFX file in the package now. It will not be shown again.",
        );
        described.with("password", password)
    };
    let described = match session.out.format {
        Format::Table => described.only(SUMMARY),
        Format::Wide | Format::Json | Format::Jsonl | Format::Yaml | Format::Name => described,
    };
    session.out.one("thumbprint", &described)
}

/// Returns an unused path in the current folder, derived from `stem`.
fn free_path(stem: &str) -> PathBuf {
    (0..1000)
        .map(|n| if n == 0 { format!("{stem}.zip") } else { format!("{stem}-{n}.zip") })
        .map(PathBuf::from)
        .find(|path| !path.exists())
        .unwrap_or_else(|| PathBuf::from(format!("{stem}-{}.zip", uuid::Uuid::now_v7())))
}

pub(crate) fn password(path: &Path) -> Result<String> {
    let bytes = read_bounded(path)?;
    let text = std::str::from_utf8(&bytes)
        .map_err(|_| CommandError::usage("the password is not valid UTF-8"))?;
    let text = text.trim_end_matches(['\r', '\n']).to_owned();
    if text.is_empty() { Err(CommandError::usage("the password file is empty")) } else { Ok(text) }
}
