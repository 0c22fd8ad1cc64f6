//! The settings pages of a database: revisions, expiration and the change feed.
//!
//! The API replaces a whole list of rules, but a form changes one rule. A submission therefore reads the list, changes
//! it, and writes it back only if the settings still have the etag that the user saw.

mod change_feed;
mod expiration;
mod revisions;

use askama::Template;
use axum::{Router, extract::Query, routing::get};
use serde::Deserialize;
use tonic::{Code, Status};

use crate::{
    answer::{self, Answer, ErrorPage},
    confirm::Confirm,
    contract::{Calls, Contract},
    form_body::FormBody,
    notice::{self, Notice},
    outcome::FormError,
    time_fields,
    visit::{Frame, Visit},
    words,
};

/// Returns the routes of the settings pages.
pub(super) fn routes() -> Router<Contract> {
    fn route<S: Settings>() -> Router<Contract> {
        Router::new().route(S::PATH, get(page::<S>).post(submit::<S>))
    }
    route::<revisions::Revisions>()
        .merge(route::<expiration::Expiration>())
        .merge(route::<change_feed::ChangeFeed>())
}

/// A group of settings with its own page.
trait Settings: Clone + Send + Sync + 'static {
    const PATH: &'static str;

    /// Returns the settings and their etag.
    fn load(calls: &Calls, db: &str)
    -> impl Future<Output = Result<(Self, String), Status>> + Send;

    /// Fills in the form from the stored settings.
    fn fill(&self, form: &mut Form);

    /// Applies the form. Returns the consequences that the user must confirm, if any.
    fn apply(&mut self, form: &Form) -> Result<Vec<String>, Status>;

    fn save(self, calls: &Calls, form: &Form) -> impl Future<Output = Result<(), Status>> + Send;

    fn view(self, frame: Frame, form: Form, error: Option<FormError>) -> impl Template;
}

/// The fields of all settings forms.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Form {
    db: String,
    etag: String,
    request_id: String,
    /// `edit`, `remove`, `enable` or `disable`; empty to add a rule.
    action: String,
    collection: String,
    versions: String,
    duration: String,
    disabled: bool,
    purge: bool,
    confirmed: bool,
}

impl Form {
    fn is_edit(&self) -> bool {
        self.action == "edit"
    }

    fn query(&self) -> String {
        words::query(&[("db", &self.db)])
    }

    fn edit_query(&self, collection: &str) -> String {
        words::query(&[("db", &self.db), ("action", "edit"), ("collection", collection)])
    }

    /// Parses the duration field. `label` names it in the error.
    fn seconds(&self, label: &str) -> Result<u64, Status> {
        time_fields::parse_duration(&self.duration).ok_or_else(|| {
            Status::invalid_argument(format!(
                "The {label} must be a positive whole number of seconds, minutes, hours or days, such as “30 days”."
            ))
        })
    }

    fn confirmation(self, frame: Frame, path: &'static str, consequences: Vec<String>) -> Confirm {
        Confirm {
            frame,
            above: vec![(super::path(&self.db), self.db.clone())],
            title: format!("Change the settings of {}", self.db),
            consequences,
            error: None,
            action: path,
            button: "Save settings".to_owned(),
            is_destructive: false,
            why_not: None,
            back: format!("{path}{}", self.query()),
            fields: vec![
                ("db", self.db),
                ("etag", self.etag),
                ("request_id", self.request_id),
                ("action", self.action),
                ("collection", self.collection),
                ("versions", self.versions),
                ("duration", self.duration),
                ("disabled", self.disabled.to_string()),
                ("purge", self.purge.to_string()),
                ("confirmed", true.to_string()),
            ],
        }
    }
}

async fn page<S: Settings>(visit: Visit, Query(query): Query<Form>) -> Answer {
    let Visit { calls, frame } = visit;
    let Form { db, action, collection, .. } = query;
    let (settings, etag) = S::load(&calls, &db).await.map_err(ErrorPage::on(&frame))?;
    let request_id = frame.request_id();
    let mut form = Form { db, etag, request_id, action, collection, ..Form::default() };
    settings.fill(&mut form);
    Ok(answer::page(&settings.view(frame, form, None)))
}

async fn submit<S: Settings>(visit: Visit, FormBody(mut form): FormBody<Form>) -> Answer {
    let Visit { calls, frame } = visit;
    let (stored, etag) =
        S::load(&calls, &form.db).await.map_err(ErrorPage::before_change(&frame))?;
    if form.etag.is_empty() {
        form.etag.clone_from(&etag);
    }
    let mut changed = stored.clone();
    let result = match changed.apply(&form) {
        Ok(consequences) if !consequences.is_empty() && !form.confirmed => {
            return Ok(answer::page(&form.confirmation(frame, S::PATH, consequences)));
        }
        Ok(_) => changed.save(&calls, &form).await,
        Err(status) => Err(status),
    };
    let Err(status) = result else {
        let path = format!("{}{}", S::PATH, form.query());
        return Ok(notice::done(&path, Notice::SettingsSaved, &form.db));
    };
    let mut error = FormError::of(&frame, &status, &form.request_id);
    if status.code() == Code::Aborted {
        let why = "Someone else changed the settings after you opened this page. Review them and try again.";
        error = error.without_field().in_words(why.to_owned());
        form.etag = etag;
    }
    form.request_id = error.request_id(&frame, &form.request_id);
    Ok(answer::page_with(answer::as_http(status.code()).0, &stored.view(frame, form, Some(error))))
}
