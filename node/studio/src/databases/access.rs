//! Database access: search for a User certificate, then grant, change or revoke access. Each change edits one
//! certificate and preserves its other grants. Granting or revoking access requires confirmation.

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::Query;
use rookery_proto::security::v1::{
    Access, Certificate, Clearance, EditCertificateRequest, GetCertificateRequest, Grant,
    ListCertificatesRequest,
};
use serde::Deserialize;
use tonic::{Code, Status};

use super::{path, show};
use crate::{
    answer::{self, Answer, ErrorPage},
    form_body::FormBody,
    notice::{self, Notice},
    outcome::FormError,
    visit::{Frame, Visit},
    words,
};

/// Maximum number of User certificates in a search result.
const FOUND_MAX: u32 = 20;

/// The query parameters for a search.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Search {
    db: String,
    q: String,
}

impl Search {
    fn request(&self) -> ListCertificatesRequest {
        let words = self.q.trim();
        // Treat eight or more hex digits as a thumbprint prefix, and anything else as part of a name.
        let digits = words.replace([':', ' '], "");
        let is_thumbprint =
            digits.len() >= 8 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        let (name_contains, thumbprint_prefix) = match is_thumbprint {
            true => (String::new(), digits),
            false => (words.to_owned(), String::new()),
        };
        ListCertificatesRequest {
            page_size: FOUND_MAX,
            clearance: Clearance::User.into(),
            name_contains,
            thumbprint_prefix,
            ..ListCertificatesRequest::default()
        }
    }
}

#[derive(Template)]
#[template(path = "databases/grant.html")]
struct GrantPage {
    frame: Frame,
    search: Search,
    users: Vec<User>,
    more: bool,
}

impl GrantPage {
    fn back(&self) -> String {
        path(&self.search.db)
    }
}

/// A User certificate in the search results.
struct User {
    it: Certificate,
    /// The access level for this database; unspecified if there is no grant.
    access: i32,
}

impl User {
    fn of(it: Certificate, database: &str) -> Self {
        Self { access: access(&it, database), it }
    }

    fn words(&self) -> &'static str {
        words::access(self.access)
    }

    /// Returns whether the form preselects this access level: the current one, or Read by default.
    fn begins_with(&self, access: Access) -> bool {
        let none = self.access == i32::from(Access::Unspecified);
        self.access == i32::from(access) || (none && access == Access::Read)
    }

    fn short(&self) -> &str {
        words::short(&self.it.thumbprint)
    }

    fn path(&self) -> String {
        format!("/studio/certificate{}", words::query(&[("t", &self.it.thumbprint)]))
    }
}

/// Returns a certificate's access level for a database; unspecified if there is no grant.
fn access(certificate: &Certificate, database: &str) -> i32 {
    let grant = certificate.grants.iter().find(|it| it.database.eq_ignore_ascii_case(database));
    grant.map_or(0, |grant| grant.access)
}

/// `GET /studio/database/grant?db=&q=`: searches for User certificates by name or thumbprint prefix.
pub(crate) async fn search(visit: Visit, Query(search): Query<Search>) -> Answer {
    let Visit { calls, frame } = visit;
    let found = calls.security().list_certificates(search.request()).await;
    let found = found.map_err(ErrorPage::on(&frame))?.into_inner();
    let users = found.certificates.into_iter().map(|it| User::of(it, &search.db)).collect();
    let more = !found.next_page_token.is_empty();
    Ok(answer::page(&GrantPage { frame, search, users, more }))
}

/// The form that changes a certificate's access to a database.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Change {
    db: String,
    /// The thumbprint.
    t: String,
    access: String,
    /// The registration's etag when the form was rendered.
    #[serde(default)]
    etag: String,
    /// The registration's etag when the confirmation page was rendered.
    #[serde(default)]
    confirmed: String,
    #[serde(default)]
    request_id: String,
}

impl Change {
    /// Returns the requested access level. Unknown values are rejected, so that they cannot revoke access by accident.
    fn access(&self) -> Result<i32, Status> {
        match self.access.as_str() {
            "none" => Ok(Access::Unspecified.into()),
            "read" => Ok(Access::Read.into()),
            "read-write" => Ok(Access::ReadWrite.into()),
            "admin" => Ok(Access::Admin.into()),
            _ => Err(Status::invalid_argument("The form contains an unknown access level.")),
        }
    }

    /// Returns whether the change was confirmed against the current registration. If not, it must be confirmed again.
    fn is_confirmed(&self, certificate: &Certificate) -> bool {
        !self.confirmed.is_empty() && self.confirmed == certificate.etag
    }
}

#[derive(Template)]
#[template(path = "databases/confirm.html")]
struct ConfirmPage {
    frame: Frame,
    change: Change,
    user: User,
    after: i32,
}

impl ConfirmPage {
    fn gives(&self) -> bool {
        self.after > self.user.access
    }

    fn takes_all(&self) -> bool {
        self.after == i32::from(Access::Unspecified)
    }

    fn then(&self) -> &'static str {
        if self.takes_all() { "none" } else { words::access(self.after) }
    }

    fn back(&self) -> String {
        path(&self.change.db)
    }
}

/// `POST /studio/database/access`.
pub(crate) async fn submit(visit: Visit, FormBody(change): FormBody<Change>) -> Answer {
    let (status, error) = match wanted(&visit, &change).await {
        Ok(NextStep::Confirmation(user, after)) => {
            let page = ConfirmPage { frame: visit.frame, change, user: *user, after };
            return Ok(answer::page(&page));
        }
        Ok(NextStep::Edit(edit)) => match visit.calls.security().edit_certificate(*edit).await {
            Ok(edited) => {
                let name = edited.into_inner().certificate.unwrap_or_default().name;
                return Ok(notice::done(&path(&change.db), Notice::AccessSaved, &name));
            }
            Err(status) => {
                let error = FormError::of(&visit.frame, &status, &change.request_id);
                (status, error)
            }
        },
        Err(status) => {
            let error = FormError::of(&visit.frame, &status, "").unsent();
            (status, error)
        }
    };
    // Show the permission error even to users who may not view the database.
    if status.code() == Code::PermissionDenied {
        return Err(ErrorPage::with_error(&visit.frame, &status, error));
    }
    show::after_change(visit, &change.db, &status, error).await
}

/// The next step: either confirm the new access level or apply the edit.
enum NextStep {
    Confirmation(Box<User>, i32),
    Edit(Box<EditCertificateRequest>),
}

/// Loads the certificate and returns the next step. A change that has an effect must be confirmed first.
async fn wanted(visit: &Visit, change: &Change) -> Result<NextStep, Status> {
    let after = change.access()?;
    let request = GetCertificateRequest { thumbprint: change.t.trim().to_owned() };
    let found = visit.calls.security().get_certificate(request).await?.into_inner();
    change.on(found.certificate.unwrap_or_default(), after)
}

impl Change {
    fn on(&self, certificate: Certificate, after: i32) -> Result<NextStep, Status> {
        if certificate.clearance != i32::from(Clearance::User) {
            let why = "Per-database access applies only to Users. All other clearances have access to all databases.";
            return Err(Status::failed_precondition(why));
        }
        let is_so = after == access(&certificate, &self.db);
        let is_old = !self.etag.is_empty() && self.etag != certificate.etag;
        // On a duplicate submission, the change has already been applied, and the cluster returns the stored result.
        let comes_again = is_so && !self.request_id.is_empty();
        if is_old && !comes_again {
            let why = "The certificate was changed after you opened this page. Check the current access and try again.";
            return Err(Status::aborted(why));
        }
        if !is_so && !self.is_confirmed(&certificate) {
            return Ok(NextStep::Confirmation(Box::new(User::of(certificate, &self.db)), after));
        }
        Ok(NextStep::Edit(Box::new(edit(certificate, self, after))))
    }
}

fn edit(certificate: Certificate, change: &Change, access: i32) -> EditCertificateRequest {
    let mut grants: BTreeMap<String, Grant> = certificate
        .grants
        .into_iter()
        .map(|grant| (grant.database.to_ascii_lowercase(), grant))
        .collect();
    let key = change.db.to_ascii_lowercase();
    if access == i32::from(Access::Unspecified) {
        grants.remove(&key);
    } else {
        grants.insert(key, Grant { database: change.db.clone(), access });
    }
    EditCertificateRequest {
        thumbprint: certificate.thumbprint,
        clearance: certificate.clearance,
        grants: grants.into_values().collect(),
        set_grants: true,
        // Use the etag from the form, falling back to the current one.
        expected_etag: match change.etag.as_str() {
            "" => certificate.etag,
            shown => shown.to_owned(),
        },
        request_id: change.request_id.clone(),
        ..EditCertificateRequest::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alice() -> Certificate {
        let grant = |database: &str, access: Access| Grant {
            database: database.to_owned(),
            access: access.into(),
        };
        Certificate {
            thumbprint: "ab".repeat(32),
            clearance: Clearance::User.into(),
            etag: "7".to_owned(),
            grants: vec![grant("Sales", Access::Read), grant("stock", Access::Admin)],
            ..Certificate::default()
        }
    }

    fn change(db: &str, access: &str, etag: &str, confirmed: &str) -> Change {
        let [db, access, etag, confirmed] = [db, access, etag, confirmed].map(str::to_owned);
        Change { db, t: "ab".repeat(32), access, etag, confirmed, request_id: String::new() }
    }

    #[test]
    fn a_change_of_one_grant_keeps_all_others() {
        let check = |change: &Change, expected: &[(&str, Access)], etag: &str| {
            let access = change.access().unwrap_or(-1);
            let edited = edit(alice(), change, access);
            let grants: Vec<_> =
                edited.grants.iter().map(|it| (it.database.as_str(), it.access)).collect();
            let expected: Vec<_> =
                expected.iter().map(|(name, access)| (*name, i32::from(*access))).collect();
            assert_eq!(grants, expected);
            assert!(edited.set_grants && edited.expected_etag == etag, "{edited:?}");
        };
        let stock = ("stock", Access::Admin);
        check(&change("sales", "admin", "6", ""), &[("sales", Access::Admin), stock], "6");
        check(&change("SALES", "none", "", ""), &[stock], "7");
        check(
            &change("new", "read", "7", "7"),
            &[("new", Access::Read), ("Sales", Access::Read), stock],
            "7",
        );
    }

    #[test]
    fn unknown_access_level_does_not_remove_access() {
        for access in ["", "owner", "None", "Read", "4"] {
            assert!(change("sales", access, "", "").access().is_err(), "{access}");
        }
        assert_eq!(access(&alice(), "sALES"), i32::from(Access::Read));
        assert_eq!(access(&alice(), "other"), 0);
    }

    #[test]
    fn confirmation_is_bound_to_the_reviewed_registration() {
        for (confirmed, expected) in [("7", true), ("6", false), ("", false)] {
            assert_eq!(change("new", "read", "7", confirmed).is_confirmed(&alice()), expected);
        }
        let none = Certificate { etag: String::new(), ..alice() };
        assert!(!change("new", "read", "", "").is_confirmed(&none));
    }

    #[test]
    fn access_changes_need_confirmation_and_are_idempotent() {
        let check = |change: Change, expected: Result<&str, Code>| {
            let wanted = change.access().and_then(|after| change.on(alice(), after));
            let wanted = wanted.map(|it| match it {
                NextStep::Confirmation(..) => "confirm",
                NextStep::Edit(_) => "edit",
            });
            assert_eq!(wanted.map_err(|status| status.code()), expected, "{change:?}");
        };
        let again = |change: Change| Change { request_id: "id".to_owned(), ..change };
        for access in ["none", "read-write", "admin"] {
            check(change("sales", access, "7", ""), Ok("confirm"));
            check(change("sales", access, "7", "6"), Ok("confirm"));
            check(change("sales", access, "7", "7"), Ok("edit"));
            check(again(change("sales", access, "6", "6")), Err(Code::Aborted));
        }
        check(change("sales", "read", "7", ""), Ok("edit"));
        check(change("sales", "read", "6", ""), Err(Code::Aborted));
        check(again(change("sales", "read", "6", "6")), Ok("edit"));
        check(change("other", "none", "7", ""), Ok("edit"));
    }

    #[test]
    fn search_matches_a_name_or_a_thumbprint_prefix() {
        for (q, name, thumbprint) in [
            (" Ann ", "Ann", ""),
            ("deadbeef", "", "deadbeef"),
            ("DE:AD:BE:EF 00", "", "DEADBEEF00"),
            ("deadbee", "deadbee", ""),
            ("", "", ""),
        ] {
            let search = Search { db: "sales".to_owned(), q: q.to_owned() };
            let request = search.request();
            assert_eq!((&*request.name_contains, &*request.thumbprint_prefix), (name, thumbprint));
            assert_eq!(request.clearance, i32::from(Clearance::User));
        }
    }
}
