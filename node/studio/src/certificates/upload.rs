//! Uploading a certificate in two steps: first the file, then clearance and access. A private key in the file is
//! discarded in the first step. The second page contains only the public certificates.
//!
//! If the first certificate is already registered and its registration is to be overwritten, the changes are shown and
//! confirmed as for an edit. The call is conditional on the version that was shown, so that nothing is overwritten
//! without review.

use askama::Template;
use axum::{http::StatusCode, response::Response};
use rookery_proto::{
    Reason,
    security::v1::{
        Certificate, GetCertificateRequest, InspectCertificateRequest, InspectCertificateResponse,
        UploadCertificateRequest, UploadCertificateResponse,
    },
};
use tonic::Code;

use super::{
    CertificateView,
    confirm::{self, ConfirmReason, Consent, Question},
    field_error::{self, FieldError},
    fields::{ACCESSES, Difference, Fields, Sheet, differences},
    found, once, pem,
};
use crate::{
    answer::{self, Answer, ErrorPage, reason},
    contract::Calls,
    form::WithFiles,
    form_body::FormBody,
    outcome,
    visit::{Frame, Visit},
    words,
};

const REGISTER: &str = "/studio/certificates/register";

#[derive(Template)]
#[template(path = "certificates/upload.html")]
struct FilePage {
    frame: Frame,
    error: Option<FieldError>,
}

impl FilePage {
    fn has_error(&self, id: &str) -> bool {
        self.error.as_ref().is_some_and(|error| error.id == id)
    }
}

#[derive(Template)]
#[template(path = "certificates/uploading.html")]
struct RightsPage {
    frame: Frame,
    sheet: Sheet,
    certificates: Vec<UploadedCertificate>,
    request_id: String,
}

/// An uploaded certificate, and whether it is registered.
struct UploadedCertificate {
    c: CertificateView,
    registered: RegistrationStatus,
}

/// The registration status of an uploaded certificate.
enum RegistrationStatus {
    /// The certificate is not registered.
    No,
    /// The certificate is registered in the given entry.
    In(Box<CertificateView>),
    /// The status is unknown, or the certificate is declared in a node's configuration. Holds an explanation.
    Untold(String),
}

impl UploadedCertificate {
    async fn of(it: Certificate, calls: &Calls, frame: &Frame) -> Self {
        let request = GetCertificateRequest { thumbprint: it.thumbprint.clone() };
        let registered = match calls.security().get_certificate(request).await {
            Ok(found) => {
                let entry = found.into_inner().certificate.unwrap_or_default();
                RegistrationStatus::In(Box::new(CertificateView::new(entry, frame)))
            }
            Err(status) if status.code() == Code::NotFound => RegistrationStatus::No,
            Err(status) => RegistrationStatus::Untold(status.message().to_owned()),
        };
        Self { c: CertificateView::new(it, frame), registered }
    }

    /// Returns why the certificate cannot be registered or used yet; empty if it can.
    fn warning(&self) -> String {
        match self.c.it.state.as_str() {
            "expired" => format!(
                "It expired {} and cannot be registered.",
                self.c.relative(&self.c.it.not_after_unix_ms)
            ),
            "not yet valid" => {
                format!("It is valid from {} UTC.", self.c.date(&self.c.it.not_before_unix_ms))
            }
            "refused" => format!("It cannot be registered: {}.", self.c.it.refusal),
            _ => String::new(),
        }
    }
}

impl RightsPage {
    fn key_was_dropped(&self) -> bool {
        !self.sheet.fields.other(KEY_DROPPED).is_empty()
    }

    /// Formats the number of skipped issuer certificates; empty if zero.
    fn issuers(&self) -> String {
        match self.sheet.fields.other(ISSUERS).parse::<usize>() {
            Ok(0) | Err(_) => String::new(),
            Ok(1) => "1 issuer certificate was".to_owned(),
            Ok(more) => format!("{more} issuer certificates were"),
        }
    }

    /// Returns the warnings for individual certificates.
    fn warnings(&self) -> Vec<(&str, String)> {
        let all = self.certificates.iter().map(|it| (it.c.short(), it.warning()));
        all.filter(|(_, warning)| !warning.is_empty()).collect()
    }
}

#[derive(Template)]
#[template(path = "certificates/uploaded.html")]
struct UploadResultPage {
    frame: Frame,
    c: CertificateView,
    /// The formatted number of secondary certificates in the entry; empty if zero.
    others: String,
}

/// Hidden fields that carry information over from the first step: whether the file had a private key, and how many
/// issuer certificates were skipped.
const KEY_DROPPED: &str = "key-dropped";
const ISSUERS: &str = "issuers";
/// The field that holds the certificates.
const PEM: &str = "pem";

/// `GET /studio/certificates/upload`.
pub(crate) async fn form(visit: Visit) -> Answer {
    Ok(answer::page(&FilePage { frame: visit.frame, error: None }))
}

/// `POST /studio/certificates/upload`: reads the file.
pub(crate) async fn file(visit: Visit, mut form: WithFiles) -> Answer {
    let Visit { calls, frame } = visit;
    let certificate = form.files.remove("file").map(|content| content.to_vec()).unwrap_or_default();
    let request = InspectCertificateRequest { certificate, password: form.take("password") };
    match calls.security().inspect_certificate(request).await {
        Ok(found) => {
            let found = found.into_inner();
            let fields = kept(&found);
            rights(&calls, frame, fields, found.certificates, once::fresh(), None).await
        }
        Err(status) => {
            let error = Some(FieldError::of(&status, &Fields::default()).unsent());
            Ok(answer::page_with(field_error::code(&status), &FilePage { frame, error }))
        }
    }
}

/// Returns the hidden fields that pass the uploaded file's details to the second step.
fn kept(found: &InspectCertificateResponse) -> Fields {
    let pem: String = found.certificates.iter().map(|it| pem(&it.der)).collect();
    let dropped = if found.private_key_dropped { "yes" } else { "" };
    let others = [
        (PEM, pem),
        (KEY_DROPPED, dropped.to_owned()),
        (ISSUERS, found.authorities_skipped.to_string()),
    ];
    let others = others.into_iter().map(|(field, value)| (field.to_owned(), value));
    Fields { others: others.collect(), ..Fields::default() }
}

/// Renders the second upload step, where the user chooses clearance and database access.
async fn rights(
    calls: &Calls,
    frame: Frame,
    fields: Fields,
    certificates: Vec<Certificate>,
    request_id: String,
    error: Option<(StatusCode, FieldError)>,
) -> Answer {
    let mut seen = Vec::with_capacity(certificates.len());
    for it in certificates {
        seen.push(UploadedCertificate::of(it, calls, &frame).await);
    }
    let mut sheet = Sheet::new(calls, &frame, fields).await?;
    sheet.nodes_too = true;
    let (code, error) = error.unzip();
    sheet.error = error;
    let page = RightsPage { frame, sheet, certificates: seen, request_id };
    Ok(answer::page_with(code.unwrap_or(StatusCode::OK), &page))
}

/// `POST /studio/certificates/register`: registers the certificates with their permissions.
pub(crate) async fn register(visit: Visit, FormBody(fields): FormBody<Fields>) -> Answer {
    let Visit { calls, frame } = visit;
    let id = fields.other(once::FIELD).to_owned();
    let inspect = InspectCertificateRequest {
        certificate: fields.other(PEM).as_bytes().to_vec(),
        password: String::new(),
    };
    let inspected = calls.security().inspect_certificate(inspect).await;
    let certificates = inspected.map_err(ErrorPage::on(&frame))?.into_inner().certificates;
    if confirm::is_to_change(&fields) {
        return rights(&calls, frame, fields, certificates, once::fresh(), None).await;
    }
    let entry = match fields.other("overwrite") {
        "" => None,
        _ => overwritten(&calls, &frame, &certificates).await?,
    };
    let changed = entry.as_ref().map(|c| changes(&c.it, &fields, &certificates));
    let overwrite = entry.as_ref().zip(changed.as_deref());
    let confirmed =
        overwrite.map_or(Consent::Nothing, |(c, _)| Consent::of(&frame, &c.it.etag, &fields));
    if let Some((c, changed)) = overwrite
        && confirmed == Consent::Nothing
        && !changed.is_empty()
    {
        return Ok(confirmation_page(c, &fields, changed, ConfirmReason::Overwrites, &frame));
    }
    let own_loss = confirmed == Consent::YesToOwnLoss;
    let request = request(&fields, entry.as_ref().map(|c| &c.it), own_loss);
    let status = match calls.security().upload_certificate(request).await {
        Ok(registered) => return Ok(shown(frame, registered.into_inner())),
        Err(status) => status,
    };
    if let Some((c, changed)) = overwrite
        && reason(&status) == Reason::ConfirmationRequired
    {
        return Ok(confirmation_page(c, &fields, changed, ConfirmReason::OwnLoss, &frame));
    }
    let form = "/studio/certificates/upload";
    if let Some(page) = once::sent_before(&frame, &status, &fields.name, form, false) {
        return Ok(page);
    }
    let error = Some((field_error::code(&status), FieldError::of(&status, &fields)));
    let error_page =
        ErrorPage::with_error(&frame, &status, outcome::FormError::of(&frame, &status, &id));
    // Show the original error even if the form cannot be loaded.
    let page = rights(&calls, frame, fields, certificates, once::again(&id, &status), error).await;
    page.map_err(|_| error_page)
}

/// Returns the entry that an upload would overwrite: the one containing its first certificate.
async fn overwritten(
    calls: &Calls,
    frame: &Frame,
    certificates: &[Certificate],
) -> Result<Option<CertificateView>, Box<ErrorPage>> {
    let Some(first) = certificates.first() else { return Ok(None) };
    let request = GetCertificateRequest { thumbprint: first.thumbprint.clone() };
    match calls.security().get_certificate(request).await {
        Ok(_) => found(calls, frame, &first.thumbprint).await.map(Some),
        // Unregistered certificates and well-known admins have no entry to overwrite. For a well-known admin, the
        // upload response explains what to do.
        Err(status) if [Code::NotFound, Code::FailedPrecondition].contains(&status.code()) => {
            Ok(None)
        }
        Err(status) => Err(ErrorPage::on(frame)(status)),
    }
}

/// Returns the changes that overwriting an entry would make to its editable fields and its certificates.
fn changes(entry: &Certificate, fields: &Fields, uploaded: &[Certificate]) -> Vec<Difference> {
    let mut changes = differences(entry, fields);
    let before: Vec<&str> = entry.secondaries.iter().map(|it| it.thumbprint.as_str()).collect();
    let after: Vec<&str> = uploaded.iter().skip(1).map(|it| it.thumbprint.as_str()).collect();
    let adds = after.iter().any(|it| !before.contains(it));
    if adds || before.iter().any(|it| !after.contains(it)) {
        changes.push(Difference {
            field: "Other certificates".to_owned(),
            before: listed(&before),
            after: listed(&after),
            widens: adds,
        });
    }
    changes
}

fn listed(thumbprints: &[&str]) -> String {
    match thumbprints {
        [] => words::NONE.to_owned(),
        some => some.iter().map(|it| words::short(it)).collect::<Vec<_>>().join(", "),
    }
}

fn confirmation_page(
    c: &CertificateView,
    fields: &Fields,
    differences: &[Difference],
    why: ConfirmReason,
    frame: &Frame,
) -> Response {
    let title = format!("Overwrite {}?", c.it.name);
    Question { c, action: REGISTER, title: &title, why, differences, fields }.page(frame)
}

/// Builds an upload request that can overwrite only the entry version that the user reviewed. If someone else registers
/// the certificate in the meantime, the user must confirm again.
fn request(
    fields: &Fields,
    overwritten: Option<&Certificate>,
    own_loss: bool,
) -> UploadCertificateRequest {
    UploadCertificateRequest {
        name: fields.name.clone(),
        clearance: fields.clearance().into(),
        grants: fields.grants(),
        certificate: fields.other(PEM).as_bytes().to_vec(),
        request_id: fields.other(once::FIELD).to_owned(),
        overwrite: overwritten.is_some(),
        expected_etag: overwritten.map_or_else(String::new, |it| it.etag.clone()),
        note: fields.note.clone(),
        owner: fields.owner.clone(),
        confirm_self_demotion: own_loss,
        password: String::new(), // PEM certificates have no password.
    }
}

fn shown(frame: Frame, registered: UploadCertificateResponse) -> Response {
    let certificate: Certificate = registered.certificate.unwrap_or_default();
    let c = CertificateView::new(certificate, &frame);
    let others = match c.it.secondaries.len() {
        0 => String::new(),
        _ => c.further(),
    };
    answer::page(&UploadResultPage { frame, c, others })
}

#[cfg(test)]
mod tests {
    use rookery_proto::security::v1::{Clearance, SecondaryCertificate};

    use super::*;

    #[test]
    fn overwrite_lists_added_and_removed_certificates() {
        let certificate = |thumbprint: &str| Certificate {
            thumbprint: thumbprint.to_owned(),
            ..Default::default()
        };
        let secondary = |thumbprint: &&str| SecondaryCertificate {
            thumbprint: (*thumbprint).to_owned(),
            ..SecondaryCertificate::default()
        };
        let check = |had: &[&str], gets: &[&str], expected: Option<(&str, &str, bool)>| {
            let entry = Certificate {
                name: "alice".to_owned(),
                clearance: Clearance::Operator.into(),
                secondaries: had.iter().map(secondary).collect(),
                ..certificate("a")
            };
            let uploaded: Vec<_> = ["a"].iter().chain(gets).map(|it| certificate(it)).collect();
            let found = changes(&entry, &Fields::of(&entry), &uploaded);
            let found: Vec<_> =
                found.iter().map(|it| (it.before.as_str(), it.after.as_str(), it.widens)).collect();
            assert_eq!(found, Vec::from_iter(expected), "{had:?} {gets:?}");
        };
        check(&[], &[], None);
        check(&["b", "c"], &["c", "b"], None);
        check(&[], &["b"], Some(("–", "b", true)));
        check(&["b", "c"], &["b"], Some(("b, c", "b", false)));
        check(&["b"], &["c"], Some(("b", "c", true)));
    }
}
