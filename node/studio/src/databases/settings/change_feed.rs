//! The tombstone retention setting of the change feed.

use askama::Template;
use rookery_proto::database::v1::{GetDatabaseSettingsRequest, SetDatabaseSettingsRequest};
use tonic::Status;

use super::{Form, Settings};
use crate::{contract::Calls, outcome::FormError, time_fields, visit::Frame};

#[derive(Template)]
#[template(path = "databases/change-feed.html")]
struct Page {
    frame: Frame,
    settings: ChangeFeed,
    form: Form,
    error: Option<FormError>,
}

#[derive(Clone)]
pub(super) struct ChangeFeed {
    retention_seconds: u64,
}

impl ChangeFeed {
    fn retention(&self) -> String {
        time_fields::format_duration(self.retention_seconds)
    }
}

impl Settings for ChangeFeed {
    const PATH: &'static str = "/studio/database/change-feed";

    async fn load(calls: &Calls, db: &str) -> Result<(Self, String), Status> {
        let request = GetDatabaseSettingsRequest { database: db.to_owned() };
        let found = calls.databases().get_database_settings(request).await?.into_inner();
        Ok((Self { retention_seconds: found.tombstones_kept_seconds }, found.etag))
    }

    fn fill(&self, form: &mut Form) {
        form.duration = self.retention();
    }

    fn apply(&mut self, form: &Form) -> Result<Vec<String>, Status> {
        let before = std::mem::replace(&mut self.retention_seconds, form.seconds("retention")?);
        if self.retention_seconds >= before {
            return Ok(Vec::new());
        }
        Ok(vec![
            format!("Tombstones will be deleted after {}.", self.retention()),
            "Clients that are further behind may have to read the change feed from the start."
                .to_owned(),
        ])
    }

    async fn save(self, calls: &Calls, form: &Form) -> Result<(), Status> {
        let request = SetDatabaseSettingsRequest {
            database: form.db.clone(),
            tombstones_kept_seconds: self.retention_seconds,
            prune_early: None,
            expected_etag: form.etag.clone(),
            request_id: form.request_id.clone(),
        };
        calls.databases().set_database_settings(request).await.map(drop)
    }

    fn view(self, frame: Frame, form: Form, error: Option<FormError>) -> impl Template {
        Page { frame, settings: self, form, error }
    }
}
