//! Reads of the database settings.

use rookery_proto::{
    database::v1::{
        GetDatabaseSettingsRequest, GetDatabaseSettingsResponse, GetExpirationSettingsRequest,
        GetExpirationSettingsResponse,
    },
    document::v1::{GetRevisionSettingsRequest, GetRevisionSettingsResponse},
    log::v1::Refusal,
};
use rookery_state::results::Stop;

use super::{ReadRequest, Reader, View};
use crate::{operations, settings::Settings};

impl ReadRequest for GetDatabaseSettingsRequest {
    type Query = ();
    type Response = GetDatabaseSettingsResponse;

    fn stale_ok(&self) -> bool {
        false
    }

    fn query(&self, _: Reader) -> Result<Self::Query, Refusal> {
        Ok(())
    }

    fn answer((): &Self::Query, reader: Reader, view: &View<'_>) -> Result<Self::Response, Stop> {
        let settings = Settings::load(&view.records())?;
        Ok(GetDatabaseSettingsResponse {
            etag: settings.etag(reader.database),
            tombstones_kept_seconds: settings.tombstones_kept_seconds(),
            prune_early: settings.0.prune_early,
        })
    }
}

impl ReadRequest for GetExpirationSettingsRequest {
    type Query = ();
    type Response = GetExpirationSettingsResponse;

    fn stale_ok(&self) -> bool {
        false
    }

    fn query(&self, _: Reader) -> Result<Self::Query, Refusal> {
        Ok(())
    }

    fn answer((): &Self::Query, reader: Reader, view: &View<'_>) -> Result<Self::Response, Stop> {
        let settings = Settings::load(&view.records())?;
        Ok(GetExpirationSettingsResponse {
            etag: settings.etag(reader.database),
            settings: Some(settings.0.expiration.unwrap_or_default()),
        })
    }
}

impl ReadRequest for GetRevisionSettingsRequest {
    type Query = ();
    type Response = GetRevisionSettingsResponse;

    fn stale_ok(&self) -> bool {
        false
    }

    fn query(&self, _: Reader) -> Result<Self::Query, Refusal> {
        Ok(())
    }

    fn answer((): &Self::Query, reader: Reader, view: &View<'_>) -> Result<Self::Response, Stop> {
        let settings = Settings::load(&view.records())?;
        Ok(GetRevisionSettingsResponse {
            etag: settings.etag(reader.database),
            rules: settings.0.revision_rules,
            trimming: operations::active_trim(&view.records())?.is_some(),
        })
    }
}
