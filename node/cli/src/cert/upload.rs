//! `rookery cert upload`: registers existing certificates. Their private keys are not needed.

use std::path::PathBuf;

use clap::Args;
use rookery_client::proto::security::v1 as proto;

use super::{
    Remarks, Rights,
    files::{PasswordArgs, explain_upload},
    read_bounded, show,
};
use crate::{Result, Session};

/// Each file becomes one entry: its first certificate is the primary, and the rest are secondaries.
#[derive(Debug, Args)]
pub(crate) struct Upload {
    /// PEM, DER or PKCS#12 file (.pfx, .p12) with one or more certificates; `-` for stdin
    file: PathBuf,
    #[command(flatten)]
    password: PasswordArgs,
    /// Name of the certificate holder
    #[arg(long)]
    name: String,
    #[command(flatten)]
    rights: Rights,
    #[command(flatten)]
    remarks: Remarks,
    /// If the certificate is already registered, replace its registration
    #[arg(long)]
    overwrite: bool,
    /// Fail unless the registration's current etag matches this value
    #[arg(long, requires = "overwrite")]
    etag: Option<String>,
    /// Allow lowering the clearance of your own certificate
    #[arg(long, requires = "overwrite")]
    confirm_self_demotion: bool,
}

impl Upload {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let request = proto::UploadCertificateRequest {
            name: self.name,
            clearance: self.rights.clearance.into(),
            grants: self.rights.databases,
            password: self.password.read(&self.file)?,
            certificate: read_bounded(&self.file)?.to_vec(),
            overwrite: self.overwrite,
            note: self.remarks.note.unwrap_or_default(),
            owner: self.remarks.owner.unwrap_or_default(),
            confirm_self_demotion: self.confirm_self_demotion,
            expected_etag: self.etag.unwrap_or_default(),
            request_id: String::new(),
        };
        let answer = session.client()?.upload_certificate(request).await;
        let answer = answer.map_err(|error| self.password.explain(&self.file, error))?;
        explain_upload(&answer);
        show(session, answer.certificate)
    }
}
