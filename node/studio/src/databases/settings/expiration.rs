//! Whether documents expire, and the default lifetimes of collections.

use askama::Template;
use rookery_proto::database::v1::{
    CollectionLife, ExpirationSettings, GetExpirationSettingsRequest, SetExpirationSettingsRequest,
};
use tonic::Status;

use super::{Form, Settings};
use crate::{contract::Calls, outcome::FormError, time_fields, visit::Frame};

#[derive(Template)]
#[template(path = "databases/expiration.html")]
struct Page {
    frame: Frame,
    settings: Expiration,
    form: Form,
    error: Option<FormError>,
}

impl Page {
    fn lifetime(&self, life: &CollectionLife) -> String {
        time_fields::format_duration(life.seconds)
    }
}

pub(super) type Expiration = ExpirationSettings;

impl Settings for Expiration {
    const PATH: &'static str = "/studio/database/expiration";

    async fn load(calls: &Calls, db: &str) -> Result<(Self, String), Status> {
        let request = GetExpirationSettingsRequest { database: db.to_owned() };
        let found = calls.databases().get_expiration_settings(request).await?.into_inner();
        Ok((found.settings.unwrap_or_default(), found.etag))
    }

    fn fill(&self, form: &mut Form) {
        let life = self.lives.iter().find(|life| life.collection == form.collection);
        if let Some(life) = life.filter(|_| form.is_edit()) {
            form.duration = time_fields::format_duration(life.seconds);
        }
    }

    fn apply(&mut self, form: &Form) -> Result<Vec<String>, Status> {
        let collection = &form.collection;
        let effect = match form.action.as_str() {
            "enable" => {
                self.disabled = false;
                "All documents whose expiry time has passed will be deleted immediately.".to_owned()
            }
            "disable" => {
                self.disabled = true;
                "Expired documents will be kept until expiration is enabled again.".to_owned()
            }
            "remove" => {
                self.lives.retain(|life| life.collection != *collection);
                format!(
                    "Documents saved in “{collection}” will no longer expire by default. Existing expiry times are kept."
                )
            }
            _ => {
                let seconds = form.seconds("lifetime")?;
                self.lives.retain(|life| life.collection != *collection);
                self.lives.push(CollectionLife { collection: collection.clone(), seconds });
                self.lives.sort_by(|a, b| a.collection.cmp(&b.collection));
                let lifetime = time_fields::format_duration(seconds);
                format!(
                    "From now on, documents saved in “{collection}” without an expiry time will expire after {lifetime}."
                )
            }
        };
        Ok(vec![effect])
    }

    async fn save(self, calls: &Calls, form: &Form) -> Result<(), Status> {
        let request = SetExpirationSettingsRequest {
            database: form.db.clone(),
            settings: Some(self),
            expected_etag: form.etag.clone(),
            request_id: form.request_id.clone(),
        };
        calls.databases().set_expiration_settings(request).await.map(drop)
    }

    fn view(self, frame: Frame, form: Form, error: Option<FormError>) -> impl Template {
        Page { frame, settings: self, form, error }
    }
}
