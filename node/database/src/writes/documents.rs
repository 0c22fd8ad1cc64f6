//! The writes that address a document: put, delete, check, patch and revert.

use rookery_authz::DatabaseOperation;
use rookery_json::patch;
use rookery_proto::{
    document::v1::{CheckWrite, Patch, patch::Change},
    log::v1::{
        AttachmentRecord, DeleteDocument, DocumentResult, DocumentWrite, PutDocument, Refusal,
        RevertDocument, document_write::Condition,
    },
};
use rookery_state::results::Stop;

use super::{Target, Write, deleted, stored, test_document, test_precondition};
use crate::{
    check::{self, invalid},
    context::Context,
    documents::{self, Content, StoredDocument},
    history, identifiers,
    position::Position,
};

impl Write for PutDocument {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::PutDocument
    }

    fn target(&self, id: &str) -> Target<'_> {
        if id.ends_with('/') { Target::NewDocument } else { Target::Document }
    }

    fn payload_bytes(&self) -> usize {
        self.json.len()
    }

    fn input_cost(&self) -> usize {
        rookery_json::cost::of_validation(&self.json)
    }

    fn check(&self, write: &DocumentWrite) -> Result<(), Refusal> {
        let expects_document =
            matches!(write.condition, Some(Condition::ExpectedEtag(_) | Condition::MustExist(_)));
        if expects_document && self.target(&write.id) == Target::NewDocument {
            let why = "an ID that ends in `/` always creates a new document; omit the precondition or use the full ID";
            return Err(invalid("precondition", why));
        }
        check::collection(self.collection())?;
        check::time("expires_unix_ms", self.expires_unix_ms)?;
        check::time("refresh_unix_ms", self.refresh_unix_ms)?;
        check::document("json", &self.json)
    }

    fn apply(
        &self,
        write: &DocumentWrite,
        context: &mut Context<'_, '_>,
    ) -> Result<DocumentResult, Stop> {
        put(context, write, self, None)
    }
}

/// Applies a put. The document keeps its attachments unless new ones are given.
pub(crate) fn put(
    context: &mut Context<'_, '_>,
    write: &DocumentWrite,
    put: &PutDocument,
    attachments: Option<Vec<AttachmentRecord>>,
) -> Result<DocumentResult, Stop> {
    let (id, old) = if put.target(&write.id) == Target::NewDocument {
        (&format!("{}{}", write.id, identifiers::allocate(context, &write.id, 1)?), None)
    } else {
        (&write.id, load(context, write)?)
    };
    let collection = put.collection.as_ref().or(old.as_ref().map(|old| &old.record.collection));
    let mut content =
        Content::new(context, collection.cloned().unwrap_or_default(), put.json.clone());
    if put.expires_unix_ms != 0 {
        content.expires_unix_ms = put.expires_unix_ms;
    }
    content.refresh_unix_ms = put.refresh_unix_ms;
    content.attachments = attachments;
    let position = documents::store(context, id, old, content)?;
    Ok(stored(context, id, position))
}

impl Write for DeleteDocument {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::DeleteDocument
    }

    fn apply(
        &self,
        write: &DocumentWrite,
        context: &mut Context<'_, '_>,
    ) -> Result<DocumentResult, Stop> {
        let Some(old) = load(context, write)? else { return Ok(deleted(&write.id, false)) };
        documents::delete(context, &write.id, old, context.author.clone())?;
        Ok(deleted(&write.id, true))
    }
}

impl Write for CheckWrite {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::BatchWrite
    }

    fn check(&self, write: &DocumentWrite) -> Result<(), Refusal> {
        match write.condition {
            Some(_) => Ok(()),
            None => Err(invalid("precondition", "a check requires a precondition")),
        }
    }

    fn apply(
        &self,
        write: &DocumentWrite,
        context: &mut Context<'_, '_>,
    ) -> Result<DocumentResult, Stop> {
        let current = test_document(context, write)?;
        Ok(unchanged(context, &write.id, current))
    }
}

impl Write for Patch {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::PatchDocument
    }

    fn payload_bytes(&self) -> usize {
        let change = self
            .change
            .as_ref()
            .map_or(0, |(Change::JsonPatch(json) | Change::MergePatch(json))| json.len());
        change + self.if_missing.len()
    }

    fn input_cost(&self) -> usize {
        self.change.as_ref().map_or(0, patch::parse_cost)
            + rookery_json::cost::of_validation(&self.if_missing)
    }

    fn check(&self, _: &DocumentWrite) -> Result<(), Refusal> {
        check::collection(self.collection())?;
        check::time("expires_unix_ms", self.expires_unix_ms())?;
        check::time("refresh_unix_ms", self.refresh_unix_ms())?;
        if !self.if_missing.is_empty() {
            check::document("if_missing", &self.if_missing)?;
        }
        self.change.as_ref().map_or(Ok(()), patch::check)
    }

    fn apply(
        &self,
        write: &DocumentWrite,
        context: &mut Context<'_, '_>,
    ) -> Result<DocumentResult, Stop> {
        let old = load(context, write)?;
        let mut content = match &old {
            None if self.if_missing.is_empty() => return Err(check::document_not_found().into()),
            None => Content::new(context, self.collection().to_owned(), self.if_missing.clone()),
            Some(StoredDocument { record, .. }) => Content {
                collection: self.collection.as_ref().unwrap_or(&record.collection).clone(),
                json: patched_json(context, self, &record.json)?,
                expires_unix_ms: record.expires_unix_ms,
                refresh_unix_ms: record.refresh_unix_ms,
                attachments: None,
            },
        };
        content.expires_unix_ms = self.expires_unix_ms.unwrap_or(content.expires_unix_ms);
        content.refresh_unix_ms = self.refresh_unix_ms.unwrap_or(content.refresh_unix_ms);
        if let Some(old) = old.as_ref().filter(|old| content.equals(&old.record)) {
            return Ok(unchanged(context, &write.id, Some(old.position())));
        }
        let position = documents::store(context, &write.id, old, content)?;
        Ok(stored(context, &write.id, position))
    }
}

fn patched_json(
    context: &mut Context<'_, '_>,
    patch: &Patch,
    json: &[u8],
) -> Result<Vec<u8>, Refusal> {
    match &patch.change {
        Some(change) => context.metered(usize::MAX, |budget| patch::apply(change, json, budget)),
        None => Ok(json.to_vec()),
    }
}

impl Write for RevertDocument {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::RevertRevisions
    }

    fn check(&self, _: &DocumentWrite) -> Result<(), Refusal> {
        check::etag("etag", &self.etag)
    }

    fn apply(
        &self,
        write: &DocumentWrite,
        context: &mut Context<'_, '_>,
    ) -> Result<DocumentResult, Stop> {
        let old = load(context, write)?;
        let current = old.as_ref().map(StoredDocument::position);
        if current.is_some_and(|position| context.etag(position) == self.etag) {
            return Ok(unchanged(context, &write.id, current));
        }
        let (version, json) = history::find(context.state, &write.id, &self.etag)?;
        if version.deleted {
            return Err(history::not_a_version("etag").into());
        }
        let mut content = Content::new(context, version.collection, json);
        // Restoring an expiry time that has passed would delete the document again.
        if !documents::has_expired(context, version.expires_unix_ms) {
            content.expires_unix_ms = version.expires_unix_ms;
        }
        content.attachments = Some(version.attachments);
        let position = documents::store(context, &write.id, old, content)?;
        Ok(stored(context, &write.id, position))
    }
}

/// Reads the document that a write targets, and tests the precondition.
pub(crate) fn load(
    context: &mut Context<'_, '_>,
    write: &DocumentWrite,
) -> Result<Option<StoredDocument>, Stop> {
    let document = documents::load_unexpired(context, &write.id)?;
    let current = document.as_ref().map(StoredDocument::position);
    test_precondition(context, write, Target::Document, current)?;
    Ok(document)
}

pub(crate) fn unchanged(
    context: &Context<'_, '_>,
    id: &str,
    current: Option<Position>,
) -> DocumentResult {
    let etag = current.map(|position| context.etag(position)).unwrap_or_default();
    DocumentResult { id: id.to_owned(), etag, unchanged: true, ..DocumentResult::default() }
}
