//! Reads of several documents at once, and of counters.

use std::collections::BTreeSet;

use rookery_base::names::DocumentId;
use rookery_proto::{
    document::v1::{
        GetCountersRequest, GetCountersResponse, GetDocumentsRequest, GetDocumentsResponse,
    },
    log::v1::Refusal,
};
use rookery_state::results::Stop;

use super::{ReadRequest, Reader, View};
use crate::{
    check::{self, invalid, over_limit},
    counters, limits,
};

impl ReadRequest for GetDocumentsRequest {
    type Query = Vec<DocumentId>;
    type Response = GetDocumentsResponse;

    fn stale_ok(&self) -> bool {
        self.stale_ok
    }

    fn query(&self, _: Reader) -> Result<Self::Query, Refusal> {
        if self.ids.is_empty() {
            return Err(invalid("ids", "must contain at least one ID"));
        }
        if self.ids.len() > limits::GET_IDS_MAX {
            return Err(over_limit(
                "ids",
                format!("one call can read at most {} documents", limits::GET_IDS_MAX),
            ));
        }
        let mut seen = BTreeSet::new();
        let distinct = self.ids.iter().enumerate().filter(|(_, id)| seen.insert(*id));
        distinct.map(|(index, id)| check::document_id(&format!("ids[{index}]"), id)).collect()
    }

    fn answer(ids: &Self::Query, _: Reader, view: &View<'_>) -> Result<Self::Response, Stop> {
        let mut documents = Vec::new();
        let mut bytes = 0;
        for id in ids {
            let Some(document) = crate::get(view.read, view.space, id)? else { continue };
            bytes += document.json.len() + crate::attachments_bytes(&document.attachments);
            if bytes > limits::PAGE_BYTES_MAX {
                let why = format!(
                    "the documents exceed {} bytes in total; request fewer IDs",
                    limits::PAGE_BYTES_MAX
                );
                return Err(over_limit("ids", why).into());
            }
            documents.push(document);
        }
        Ok(GetDocumentsResponse { documents, position: Some(view.position) })
    }
}

impl ReadRequest for GetCountersRequest {
    type Query = (DocumentId, Vec<String>);
    type Response = GetCountersResponse;
    const LIGHT: bool = true;

    fn stale_ok(&self) -> bool {
        self.stale_ok
    }

    fn query(&self, _: Reader) -> Result<Self::Query, Refusal> {
        if self.names.len() > limits::COUNTERS_MAX {
            return Err(over_limit(
                "names",
                format!("one call can read at most {} counters", limits::COUNTERS_MAX),
            ));
        }
        Ok((check::document_id("id", &self.id)?, self.names.clone()))
    }

    fn answer(
        (id, names): &Self::Query,
        _: Reader,
        view: &View<'_>,
    ) -> Result<Self::Response, Stop> {
        let mut counters = counters::load(&view.records(), id.as_str())?;
        if counters.is_empty() && crate::get(view.read, view.space, id)?.is_none() {
            return Err(check::document_not_found().into());
        }
        counters.retain(|name, _| names.is_empty() || names.contains(name));
        Ok(GetCountersResponse { counters, position: Some(view.position) })
    }
}
