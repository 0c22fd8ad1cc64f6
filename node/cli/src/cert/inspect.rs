//! `rookery cert inspect`: shows the certificates in a file without registering them.

use std::path::PathBuf;

use clap::Args;
use rookery_client::proto::security::v1 as proto;

use super::{
    files::{PasswordArgs, explain_left_out},
    read_bounded, row,
};
use crate::{
    Column, Result, Session, message,
    output::{column, wide},
};

/// Arguments for `rookery cert inspect`, which accepts the same files and passwords as `upload`.
#[derive(Debug, Args)]
pub(crate) struct Inspect {
    /// PEM, DER or PKCS#12 file (.pfx, .p12) with one or more certificates; `-` for stdin
    file: PathBuf,
    #[command(flatten)]
    password: PasswordArgs,
}

const COLUMNS: &[Column] = &[
    column("subject"),
    column("thumbprint"),
    column("issuer"),
    column("key_algorithm"),
    column("state"),
    column("expires"),
    wide("valid_from"),
    wide("serial"),
];

impl Inspect {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let request = proto::InspectCertificateRequest {
            password: self.password.read(&self.file)?,
            certificate: read_bounded(&self.file)?.to_vec(),
        };
        let answer = session.client()?.inspect_certificate(request).await;
        let answer = answer.map_err(|error| self.password.explain(&self.file, error))?;
        explain_left_out(answer.private_key_dropped, answer.authorities_skipped);
        let read = |certificate| {
            row(certificate).with_whole_thumbprint().only(&[
                "subject",
                "thumbprint",
                "short",
                "thumbprint_sha1",
                "issuer",
                "serial",
                "key_algorithm",
                "state",
                "valid_from",
                "expires",
            ])
        };
        let rows: Vec<_> = answer.certificates.iter().map(read).collect();
        for it in answer.certificates.iter().filter(|it| !it.refusal.is_empty()) {
            message(&format!("warning: {} cannot be registered: {}", it.subject, it.refusal));
        }
        session.out.list(COLUMNS, "thumbprint", &rows)
    }
}
