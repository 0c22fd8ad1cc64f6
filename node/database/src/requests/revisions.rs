//! Reads of document histories.

use std::ops::ControlFlow;

use rookery_base::names::DatabaseId;
use rookery_json::patch;
use rookery_proto::{
    document::v1::{
        DeletedDocument, DiffRevisionsRequest, DiffRevisionsResponse, GetRevisionRequest,
        GetRevisionResponse, ListDeletedDocumentsRequest, ListDeletedDocumentsResponse,
        ListRevisionsRequest, ListRevisionsResponse, Revision,
    },
    log::v1::{DocumentRecord, HistoryRecord, Refusal, VersionRecord},
};
use rookery_state::results::{Error, Stop};

use super::{Paging, ReadRequest, Reader, View};
use crate::{
    attachments::{self, attachments_bytes},
    check::{self, invalid},
    history, limits,
    page_token::TokenError,
    position::Position,
    records::{self, Prefix, Records},
};

impl ReadRequest for ListRevisionsRequest {
    type Query = (String, Paging);
    type Response = ListRevisionsResponse;

    fn stale_ok(&self) -> bool {
        self.stale_ok
    }

    fn query(&self, reader: Reader) -> Result<Self::Query, Refusal> {
        check::document_id("id", &self.id)?;
        let paging = Paging::new(reader, "revisions", &self.id, self.page_size, &self.page_token)?;
        Ok((self.id.clone(), paging))
    }

    fn answer(
        (id, paging): &Self::Query,
        reader: Reader,
        view: &View<'_>,
    ) -> Result<Self::Response, Stop> {
        let state = view.records();
        let head = history::head(&state, id)?;
        let mut page =
            ListRevisionsResponse { position: Some(view.position), ..Default::default() };
        let end = if paging.start.is_empty() {
            page.revisions.extend(
                current(&state, id)?.map(|current| Revision { json: Vec::new(), ..current }),
            );
            if page.revisions.is_empty() && head.versions == 0 {
                return Err(check::document_not_found().into());
            }
            head.next
        } else {
            let end = paging.start.as_slice().try_into().map(u64::from_be_bytes);
            end.map_err(|_| invalid("page_token", TokenError::Malformed))?.min(head.next)
        };
        let mut bytes = 0;
        for number in (head.first_kept..end).rev() {
            bytes += page.revisions.last().map_or(0, |it| attachments_bytes(&it.attachments));
            if page.revisions.len() == paging.size || bytes > limits::PAGE_BYTES_MAX {
                page.next_page_token = paging.binding.encode(&(number + 1).to_be_bytes());
                break;
            }
            page.revisions.push(revision(
                reader.database,
                history::entry(&state, id, number)?,
                Vec::new(),
            ));
        }
        Ok(page)
    }
}

impl ReadRequest for GetRevisionRequest {
    type Query = Self;
    type Response = GetRevisionResponse;

    fn stale_ok(&self) -> bool {
        self.stale_ok
    }

    fn query(&self, _: Reader) -> Result<Self::Query, Refusal> {
        check::document_id("id", &self.id).map(|_| self.clone())
    }

    fn answer(query: &Self::Query, _: Reader, view: &View<'_>) -> Result<Self::Response, Stop> {
        let revision = find(&view.records(), &query.id, &query.etag)?;
        Ok(GetRevisionResponse { revision: Some(revision), position: Some(view.position) })
    }
}

impl ReadRequest for DiffRevisionsRequest {
    type Query = Self;
    type Response = DiffRevisionsResponse;

    fn stale_ok(&self) -> bool {
        self.stale_ok
    }

    fn query(&self, _: Reader) -> Result<Self::Query, Refusal> {
        check::document_id("id", &self.id).map(|_| self.clone())
    }

    fn answer(query: &Self::Query, _: Reader, view: &View<'_>) -> Result<Self::Response, Stop> {
        let json = |field, etag| match find(&view.records(), &query.id, etag)? {
            Revision { deleted: true, .. } => Err(Stop::from(history::not_a_version(field))),
            revision => Ok(revision.json),
        };
        let json_patch =
            patch::diff(&json("old_etag", &query.old_etag)?, &json("new_etag", &query.new_etag)?)?;
        Ok(DiffRevisionsResponse { json_patch, position: Some(view.position) })
    }
}

impl ReadRequest for ListDeletedDocumentsRequest {
    type Query = Paging;
    type Response = ListDeletedDocumentsResponse;

    fn stale_ok(&self) -> bool {
        self.stale_ok
    }

    fn query(&self, reader: Reader) -> Result<Self::Query, Refusal> {
        Paging::new(reader, "deleted documents", "", self.page_size, &self.page_token)
    }

    fn answer(paging: &Self::Query, _: Reader, view: &View<'_>) -> Result<Self::Response, Stop> {
        let mut page =
            ListDeletedDocumentsResponse { position: Some(view.position), ..Default::default() };
        let mut examined = 0;
        let from = Prefix::History.key(&paging.start);
        view.records().each(&Prefix::History.key(""), &from, |key, head| {
            let id = records::name_in(key)?;
            let HistoryRecord { collection, versions, deleted_unix_ms, .. } =
                records::parse(&head)?;
            let deleted_unix_ms = deleted_unix_ms.filter(|_| versions > 0);
            let overflows = deleted_unix_ms.is_some() && page.documents.len() == paging.size;
            if overflows || examined == limits::PAGE_EXAMINED_MAX {
                page.next_page_token = paging.binding.encode(id.as_bytes());
                return Ok(ControlFlow::Break(()));
            }
            examined += 1;
            if let Some(deleted_unix_ms) = deleted_unix_ms {
                page.documents.push(DeletedDocument { id, collection, deleted_unix_ms, versions });
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(page)
    }
}

/// Returns the current version or the history entry with this etag.
fn find(state: &impl Records, id: &str, etag: &str) -> Result<Revision, Stop> {
    if let Some(current) = current(state, id)?.filter(|current| current.etag == etag) {
        return Ok(current);
    }
    let (entry, json) = history::find(state, id, etag)?;
    Ok(revision(state.database(), entry, json))
}

fn current(state: &impl Records, id: &str) -> Result<Option<Revision>, Error> {
    let document: Option<DocumentRecord> = state.record(&records::document_key(id))?;
    Ok(document.map(|document| Revision {
        current: true,
        ..revision(state.database(), history::metadata(&document), document.json)
    }))
}

fn revision(database: DatabaseId, entry: VersionRecord, json: Vec<u8>) -> Revision {
    Revision {
        etag: Position::from(&entry).etag(database),
        author: if entry.author.is_empty() {
            "expiration".to_owned()
        } else {
            hex::encode(entry.author)
        },
        collection: entry.collection,
        json,
        deleted: entry.deleted,
        modified_unix_ms: entry.stored_unix_ms,
        current: false,
        bytes: entry.bytes,
        attachments: attachments::describe(entry.attachments),
    }
}
