//! Editing a certificate. If the holder gains permissions or the editor loses some, the changes are shown and must be
//! confirmed.
//!
//! Only changed fields are sent, so that unchanged fields cannot cause a permission error for a user who may edit only
//! the name.

use askama::Template;
use axum::{extract::Query, http::StatusCode, response::Response};
use rookery_proto::{
    Reason,
    security::v1::{Certificate, Clearance, EditCertificateRequest},
};

use super::{
    CertificateView,
    actions::Act,
    confirm::{self, ConfirmReason, Consent, Question},
    field_error::{self, FieldError},
    fields::{ACCESSES, Difference, Fields, Sheet, accesses, differences},
    found,
    show::CertificateQuery,
};
use crate::{
    answer::{self, Answer, ErrorPage, reason},
    contract::Calls,
    form_body::FormBody,
    notice::{self, Notice},
    outcome,
    visit::{Frame, Visit},
};

const PATH: &str = "/studio/certificate/edit";

#[derive(Template)]
#[template(path = "certificates/edit.html")]
struct EditPage {
    frame: Frame,
    c: CertificateView,
    sheet: Sheet,
    /// The version that the form is based on.
    etag: String,
    /// Whether someone else has made the same change since the form was opened.
    stale: bool,
}

impl EditPage {
    async fn of(
        calls: &Calls,
        frame: Frame,
        c: CertificateView,
        fields: Fields,
        etag: String,
    ) -> Result<Self, Box<ErrorPage>> {
        let mut sheet = Sheet::new(calls, &frame, fields).await?;
        // The form offers Cluster Node clearance only if the certificate already has it.
        sheet.nodes_too = c.it.clearance == i32::from(Clearance::ClusterNode);
        Ok(Self { frame, c, sheet, etag, stale: false })
    }

    fn refused(mut self, code: StatusCode, error: FieldError) -> Response {
        self.sheet.error = Some(error);
        answer::page_with(code, &self)
    }
}

/// `GET /studio/certificate/edit?t=`.
pub(crate) async fn form(visit: Visit, Query(document): Query<CertificateQuery>) -> Answer {
    let Visit { calls, frame } = visit;
    let c = found(&calls, &frame, &document.t).await?;
    let (fields, etag) = (Fields::of(&c.it), c.it.etag.clone());
    Ok(answer::page(&EditPage::of(&calls, frame, c, fields, etag).await?))
}

/// `POST /studio/certificate/edit`.
pub(crate) async fn submit(visit: Visit, FormBody(fields): FormBody<Fields>) -> Answer {
    let Visit { calls, frame } = visit;
    let c = found(&calls, &frame, fields.other("t")).await?;
    // Keep the original etag when redisplaying the form, because the user has not reviewed any newer version.
    let opened = confirm::opened_with(&fields).to_owned();
    if confirm::is_to_change(&fields) {
        return Ok(answer::page(&EditPage::of(&calls, frame, c, fields, opened).await?));
    }
    if let Some(error) = fields.missing() {
        let page = EditPage::of(&calls, frame, c, fields, opened).await?;
        return Ok(page.refused(StatusCode::BAD_REQUEST, error));
    }
    let changed = differences(&c.it, &fields);
    let confirmed = Consent::of(&frame, &c.it.etag, &fields);
    if let Some(why) = doubt(&c.it, &fields, &changed, confirmed) {
        if changed.is_empty() {
            let etag = c.it.etag.clone();
            let page = EditPage::of(&calls, frame, c, fields, etag).await?;
            let page = EditPage { stale: true, ..page };
            return Ok(answer::page_with(StatusCode::CONFLICT, &page));
        }
        return Ok(edit_request(&c, &fields, &changed, why, &frame));
    }
    let request = request(&c.it, &fields, confirmed == Consent::YesToOwnLoss);
    let Err(status) = calls.security().edit_certificate(request).await else {
        return Ok(notice::done(&c.path(""), Notice::CertificateSaved, &fields.name));
    };
    if reason(&status) == Reason::ConfirmationRequired {
        return Ok(edit_request(&c, &fields, &changed, ConfirmReason::OwnLoss, &frame));
    }
    let error = FieldError::of(&status, &fields);
    let error_page =
        ErrorPage::with_error(&frame, &status, outcome::FormError::of(&frame, &status, ""));
    // Show the original error even if the form cannot be loaded.
    let page = EditPage::of(&calls, frame, c, fields, opened).await.map_err(|_| error_page)?;
    Ok(page.refused(field_error::code(&status), error))
}

/// Returns why a change needs confirmation, or `None` if it does not.
fn doubt(
    before: &Certificate,
    fields: &Fields,
    changed: &[Difference],
    confirmed: Consent,
) -> Option<ConfirmReason> {
    if confirmed != Consent::Nothing {
        return None;
    }
    // Without this check, the form would undo what someone else changed in the meantime.
    if fields.other("etag") != before.etag {
        return Some(ConfirmReason::Stale);
    }
    changed.iter().any(|it| it.widens).then_some(ConfirmReason::Widens)
}

fn edit_request(
    c: &CertificateView,
    fields: &Fields,
    differences: &[Difference],
    why: ConfirmReason,
    frame: &Frame,
) -> Response {
    let title = format!("Confirm changes to {}", c.it.name);
    Question { c, action: PATH, title: &title, why, differences, fields }.page(frame)
}

/// Builds a request containing only the changed fields, conditional on the certificate's current version.
fn request(before: &Certificate, after: &Fields, own_loss: bool) -> EditCertificateRequest {
    let clearance = i32::from(after.clearance());
    let grants = after.grants();
    let set_grants = accesses(&before.grants) != accesses(&grants);
    let text = |before: &str, after: &str| (before != after).then(|| after.to_owned());
    EditCertificateRequest {
        thumbprint: before.thumbprint.clone(),
        name: text(&before.name, &after.name).unwrap_or_default(),
        clearance: if clearance == before.clearance { 0 } else { clearance },
        grants: if set_grants { grants } else { Vec::new() },
        set_grants,
        expected_etag: before.etag.clone(),
        request_id: String::new(),
        note: text(&before.note, &after.note),
        owner: text(&before.owner, &after.owner),
        confirm_self_demotion: own_loss,
    }
}

#[cfg(test)]
mod tests {
    use rookery_proto::security::v1::{Access, Grant};

    use super::*;

    #[test]
    fn unchanged_fields_are_not_sent() {
        let grant = Grant { database: "sales".to_owned(), access: Access::Read.into() };
        let before = Certificate {
            name: "alice".to_owned(),
            clearance: Clearance::User.into(),
            grants: vec![grant],
            note: "a note".to_owned(),
            etag: "7".to_owned(),
            ..Certificate::default()
        };
        type Change = fn(&mut Fields);
        let check = |change: Change, expected: (&str, i32, bool, Option<&str>, Option<&str>)| {
            let mut fields = Fields::of(&before);
            change(&mut fields);
            let sent = request(&before, &fields, false);
            assert_eq!(sent.expected_etag, "7");
            assert!(sent.set_grants || sent.grants.is_empty(), "{sent:?}");
            let (note, owner) = (sent.note.as_deref(), sent.owner.as_deref());
            let found = (sent.name.as_str(), sent.clearance, sent.set_grants, note, owner);
            assert_eq!(found, expected);
        };
        check(|_| {}, ("", 0, false, None, None));
        check(|it| it.name = "bob".to_owned(), ("bob", 0, false, None, None));
        check(|it| it.note.clear(), ("", 0, false, Some(""), None));
        check(|it| it.owner = "ops".to_owned(), ("", 0, false, None, Some("ops")));
        check(|it| it.clearance = "operator".to_owned(), ("", 2, true, None, None));
        check(
            |it| {
                it.others.insert("grant:sales".to_owned(), String::new());
            },
            ("", 0, true, None, None),
        );
    }
}
