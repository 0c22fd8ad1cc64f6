//! Key and certificate files for `rookery cert`: signing requests, PFX files, passwords and exports.

use std::{
    io::{BufRead as _, Read as _},
    path::{Path, PathBuf},
};

use clap::Args;
use rookery_client::proto::security::v1 as proto;

use super::{generate::password, read_bounded};
use crate::{CommandError, Result, Row, Session, contexts::Place, message};

/// Maximum length of a password from standard input, in bytes.
const PASSWORD_BYTES_MAX: u64 = 1_024;

/// Key and PFX encryption options for a generated certificate.
#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    /// Issue the certificate from this signing request (PKCS#10 as PEM or DER; `-` for stdin)
    #[arg(long, value_name = "FILE", conflicts_with_all = ["pfx_compat", "password_file"])]
    csr: Option<PathBuf>,
    /// Encrypt the PFX with 3DES and SHA-1, for old Windows versions
    #[arg(long)]
    pub(crate) pfx_compat: bool,
}

impl KeyArgs {
    /// Returns the certificate signing request; empty if a new key should be generated.
    pub(crate) fn csr(&self) -> Result<Vec<u8>> {
        let csr = self.csr.as_deref().map(read_bounded).transpose()?;
        if csr.as_ref().is_some_and(|csr| csr.is_empty()) {
            return Err(CommandError::usage("the certificate signing request file is empty"));
        }
        Ok(csr.map_or_else(Vec::new, |csr| csr.to_vec()))
    }
}

/// The password for an uploaded PFX. It is never passed as an argument, which other local users could read.
#[derive(Debug, Args)]
pub(crate) struct PasswordArgs {
    /// File containing the PKCS#12 password
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Read the PKCS#12 password from the first line of standard input
    #[arg(long, conflicts_with = "password_file")]
    password_stdin: bool,
}

impl PasswordArgs {
    /// Converts an error from uploading `file`. If the file needs a password, the message lists the password options.
    pub(crate) fn explain(&self, file: &Path, error: rookery_client::Error) -> CommandError {
        let about_it = |failure: &rookery_client::Failure| {
            failure.violations.iter().any(|violation| violation.field == "password")
        };
        let given = self.password_stdin || self.password_file.is_some();
        if given || !error.failure().is_some_and(about_it) {
            return error.into();
        }
        let file = file.display();
        CommandError::usage(format!(
            "{file} is password-protected: use --password-file or --password-stdin"
        ))
    }

    /// Returns the password; empty if none was given. `file` is the file to upload.
    pub(crate) fn read(&self, file: &Path) -> Result<String> {
        if let Some(path) = &self.password_file {
            return password(path);
        }
        if !self.password_stdin {
            return Ok(String::new());
        }
        if file == Path::new("-") {
            return Err(CommandError::usage(
                "cannot read both the certificate and the password from standard input; use --password-file",
            ));
        }
        let mut line = String::new();
        let mut input = std::io::stdin().lock().take(PASSWORD_BYTES_MAX);
        input.read_line(&mut line).map_err(|e| CommandError::file(Path::new("-"), &e))?;
        line.truncate(line.trim_end_matches(['\r', '\n']).len());
        Ok(line)
    }
}

/// Reports the additional certificates in an upload, and which parts of the file were ignored.
pub(crate) fn explain_upload(answer: &proto::UploadCertificateResponse) {
    explain_left_out(answer.private_key_dropped, answer.authorities_skipped);
    if let [_, others @ ..] = answer.thumbprints.as_slice()
        && !others.is_empty()
    {
        message(&format!("Also registered in the same entry: {}", others.join(", ")));
    }
}

/// Reports which parts of a file were ignored.
pub(crate) fn explain_left_out(private_key_dropped: bool, authorities_skipped: u32) {
    if private_key_dropped {
        message(
            "warning: the file contains a private key. It was sent to the node, which ignored it. \
             Remove private keys before uploading",
        );
    }
    if authorities_skipped > 0 {
        let skipped = authorities_skipped;
        message(&format!("Skipped {skipped} CA certificate(s) in the file"));
    }
}

/// Arguments for `rookery cert export-server`.
#[derive(Debug, Args)]
pub(crate) struct ExportServer {
    /// Output file (must not exist): PEM if it ends in .pem or .crt, PKCS#12 otherwise
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// File containing a password for the PKCS#12 file (optional, as the export contains no secrets)
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

impl ExportServer {
    pub(crate) async fn run(self, session: &mut Session) -> Result<()> {
        let password = self.password_file.as_deref().map(password).transpose()?;
        let place = Place::take(&self.out)?;
        let request =
            proto::ExportServerCertificatesRequest { password: password.unwrap_or_default() };
        let answer = session.client()?.export_server_certificates(request).await?;
        let extension = self.out.extension().and_then(|extension| extension.to_str());
        let pem = extension.is_some_and(|it| matches!(it.to_lowercase().as_str(), "pem" | "crt"));
        let row = Row::new()
            .with("file", place.display())
            .with("format", if pem { "PEM" } else { "PKCS#12" })
            .with("certificates", answer.thumbprints.len())
            .with("thumbprints", answer.thumbprints);
        place.fill(if pem { answer.pem.as_bytes() } else { &answer.pfx })?;
        message(
            "Register the file in the cluster that receives connections from these nodes: \
             rookery cert upload FILE --name NAME --clearance CLEARANCE",
        );
        session.out.one("file", &row)
    }
}
