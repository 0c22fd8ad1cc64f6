//! Reads uploaded certificates with limits on time and memory, and validates them before registration.

use rookery_base::names::Timestamp;
use rookery_edge::{Edge, convert};
use rookery_pki::certificates::{self, InputError, ParsedCertificate, Upload, Usage};
use tonic::Status;
use zeroize::Zeroizing;

use crate::limits;

/// Reads an upload in PEM, DER or PKCS#12. Zeroizes the bytes and the password afterwards.
///
/// # Errors
/// INVALID_ARGUMENT if `certificate` or `password` is invalid; RESOURCE_EXHAUSTED if too many PKCS#12 files are
/// waiting.
pub(super) async fn read(
    edge: &Edge,
    certificate: Vec<u8>,
    password: String,
) -> Result<Upload, Status> {
    let (certificate, password) = (Zeroizing::new(certificate), Zeroizing::new(password));
    if password.len() > limits::PKCS12_PASSWORD_BYTES_MAX {
        let why = format!("must not be longer than {} bytes", limits::PKCS12_PASSWORD_BYTES_MAX);
        return Err(convert::invalid("password", why));
    }
    // Only PKCS#12 needs a slow key derivation. Other formats take microseconds.
    let costly = certificates::is_pkcs12(&certificate);
    let reading = move || certificates::from_upload(&certificate, Some(&password));
    let read = if costly { edge.work.run(reading).await? } else { reading() };
    read.map_err(refused)
}

/// Validates every certificate in an upload, starting with the primary.
///
/// # Errors
/// INVALID_ARGUMENT on the `certificate` field if validation fails. If the upload has several certificates, the message
/// names the invalid one.
pub(super) fn judge(
    upload: &Upload,
    usage: Usage,
    at: Timestamp,
) -> Result<Vec<ParsedCertificate>, Status> {
    let several = upload.certificates.len() > 1;
    let judged = upload.certificates.iter().map(|der| {
        let parsed = certificates::parse(der).map_err(refused)?;
        match certificates::check_registrable(&parsed, usage, at) {
            Ok(()) => Ok(parsed),
            Err(why) if several => {
                let short_thumbprint = parsed.thumbprint.short();
                Err(convert::invalid(
                    "certificate",
                    format!("thumbprint {short_thumbprint}…: {why}"),
                ))
            }
            Err(why) => Err(refused(why)),
        }
    });
    judged.collect()
}

/// Converts a refusal to an error for the field that caused it.
#[must_use]
pub(super) fn refused(why: InputError) -> Status {
    let password = matches!(why, InputError::PasswordRequired | InputError::WrongPassword);
    convert::invalid(if password { "password" } else { "certificate" }, why)
}
