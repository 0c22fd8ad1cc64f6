//! The rules that decide which old versions of documents are kept.

use askama::Template;
use rookery_proto::document::v1::{
    GetRevisionSettingsRequest, RevisionRule, SetRevisionSettingsRequest,
};
use tonic::Status;

use super::{Form, Settings};
use crate::{contract::Calls, outcome::FormError, time_fields, visit::Frame, words};

#[derive(Template)]
#[template(path = "databases/revisions.html")]
struct Page {
    frame: Frame,
    settings: Revisions,
    form: Form,
    error: Option<FormError>,
}

impl Page {
    fn age(&self, rule: &RevisionRule) -> String {
        time_fields::format_duration(rule.age_max_seconds)
    }
}

#[derive(Clone)]
pub(super) struct Revisions {
    rules: Vec<RevisionRule>,
    is_trimming: bool,
}

impl Settings for Revisions {
    const PATH: &'static str = "/studio/database/revisions";

    async fn load(calls: &Calls, db: &str) -> Result<(Self, String), Status> {
        let request = GetRevisionSettingsRequest { database: db.to_owned() };
        let found = calls.revisions().get_revision_settings(request).await?.into_inner();
        Ok((Self { rules: found.rules, is_trimming: found.trimming }, found.etag))
    }

    fn fill(&self, form: &mut Form) {
        let rule = self.rules.iter().find(|rule| rule.collection == form.collection);
        if let Some(rule) = rule.filter(|_| form.is_edit()) {
            form.versions = rule.versions_max.to_string();
            form.duration = time_fields::format_duration(rule.age_max_seconds);
            (form.disabled, form.purge) = (rule.disabled, rule.purge_on_delete);
        }
    }

    fn apply(&mut self, form: &Form) -> Result<Vec<String>, Status> {
        let position = self.rules.iter().position(|rule| rule.collection == form.collection);
        let replaced = position.map(|position| self.rules.remove(position));
        let verb = match form.action.as_str() {
            "remove" => "removes",
            _ => {
                self.rules.push(parse_rule(form)?);
                if replaced.is_some() { "replaces" } else { "adds" }
            }
        };
        self.rules.sort_by(|a, b| a.collection.cmp(&b.collection));
        let mut consequences = vec![match form.collection.as_str() {
            "" => format!(
                "This {verb} the default rule, which applies to all documents that no other rule covers."
            ),
            name => format!("This {verb} the rule for the collection “{name}”."),
        }];
        let find = |name: &str| self.rules.iter().find(|rule| rule.collection == name);
        consequences.extend(effects(find(&form.collection).or_else(|| find(""))));
        Ok(consequences)
    }

    async fn save(self, calls: &Calls, form: &Form) -> Result<(), Status> {
        let request = SetRevisionSettingsRequest {
            database: form.db.clone(),
            rules: self.rules,
            expected_etag: form.etag.clone(),
            request_id: form.request_id.clone(),
        };
        calls.revisions().set_revision_settings(request).await.map(drop)
    }

    fn view(self, frame: Frame, form: Form, error: Option<FormError>) -> impl Template {
        Page { frame, settings: self, form, error }
    }
}

fn parse_rule(form: &Form) -> Result<RevisionRule, Status> {
    let versions = form.versions.trim().parse().ok().filter(|count| *count > 0 || form.disabled);
    let why = "The number of versions to keep must be a positive whole number.";
    Ok(RevisionRule {
        collection: form.collection.clone(),
        disabled: form.disabled,
        versions_max: versions.ok_or_else(|| Status::invalid_argument(why))?,
        age_max_seconds: match form.duration.trim() {
            "" => 0,
            _ => form.seconds("maximum age")?,
        },
        purge_on_delete: form.purge,
    })
}

/// Describes the rule that will apply to the affected documents.
fn effects(rule: Option<&RevisionRule>) -> Vec<String> {
    let Some(rule) = rule.filter(|rule| !rule.disabled) else {
        return vec!["Changes to these documents will no longer be added to their history.".into()];
    };
    let versions = words::several(rule.versions_max.into(), "old version");
    let age = match rule.age_max_seconds {
        0 => String::new(),
        seconds => format!(" for at most {}", time_fields::format_duration(seconds)),
    };
    let mut effects = vec![
        format!("Each document will keep up to {versions}{age}."),
        "Existing versions beyond this limit will be permanently deleted.".to_owned(),
    ];
    if rule.purge_on_delete {
        effects.push("Deleting a document will also delete its history.".to_owned());
    }
    effects
}
