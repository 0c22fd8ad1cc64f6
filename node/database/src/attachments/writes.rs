//! The writes that change the attachments of a document.

use std::collections::BTreeSet;

use rookery_authz::DatabaseOperation;
use rookery_proto::log::v1::{
    AttachmentRecord, DeleteAttachment, DocumentResult, DocumentWrite, LinkAttachment,
    PutWithAttachments, Refusal,
};
use rookery_state::results::Stop;

use super::{check_content, end_upload, resolve};
use crate::{
    check::{self, invalid, over_limit},
    context::Context,
    documents::{self, Content, StoredDocument},
    limits,
    writes::{
        Target, Write,
        documents::{load, put, unchanged},
        stored,
    },
};

impl Write for LinkAttachment {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::WriteAttachment
    }

    fn payload_bytes(&self) -> usize {
        prost::Message::encoded_len(self)
    }

    fn check(&self, _: &DocumentWrite) -> Result<(), Refusal> {
        check_name(&self.name)?;
        if !self.content_type.is_empty() {
            let bytes_max = limits::ATTACHMENT_NAME_BYTES_MAX;
            check::name("content_type", "content type", &self.content_type, bytes_max)?;
        }
        check_content(&self.content_id, &self.sha256)
    }

    fn apply(
        &self,
        write: &DocumentWrite,
        context: &mut Context<'_, '_>,
    ) -> Result<DocumentResult, Stop> {
        let old = load(context, write)?.ok_or_else(check::document_not_found)?;
        let mut attachments = without(&old, &self.name);
        let index = attachments.partition_point(|it| it.name < self.name);
        attachments.insert(index, resolve(context, self)?);
        check_count("name", attachments.len())?;
        let result = store(context, &write.id, old, attachments)?;
        end_upload(context, &self.content_id)?;
        Ok(result)
    }
}

impl Write for DeleteAttachment {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::WriteAttachment
    }

    fn check(&self, _: &DocumentWrite) -> Result<(), Refusal> {
        check_name(&self.name)
    }

    fn apply(
        &self,
        write: &DocumentWrite,
        context: &mut Context<'_, '_>,
    ) -> Result<DocumentResult, Stop> {
        let old = load(context, write)?.ok_or_else(check::document_not_found)?;
        let attachments = without(&old, &self.name);
        if attachments.len() == old.record.attachments.len() {
            return Ok(unchanged(context, &write.id, Some(old.position())));
        }
        store(context, &write.id, old, attachments)
    }
}

impl Write for PutWithAttachments {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::BatchWrite
    }

    fn target(&self, id: &str) -> Target<'_> {
        self.put.as_ref().map_or(Target::Document, |put| put.target(id))
    }

    fn payload_bytes(&self) -> usize {
        let links: usize = self.attachments.iter().map(Write::payload_bytes).sum();
        links + self.put.as_ref().map_or(0, Write::payload_bytes)
    }

    fn input_cost(&self) -> usize {
        let links: usize = self.attachments.iter().map(Write::input_cost).sum();
        links + self.put.as_ref().map_or(0, Write::input_cost)
    }

    fn check(&self, write: &DocumentWrite) -> Result<(), Refusal> {
        self.put.as_ref().ok_or_else(missing_put)?.check(write)?;
        check_count("attachments", self.attachments.len())?;
        let mut names = BTreeSet::new();
        for (index, link) in self.attachments.iter().enumerate() {
            let in_list = |refusal| check::within("attachments", index, refusal);
            link.check(write).map_err(in_list)?;
            if !names.insert(&link.name) {
                return Err(in_list(invalid("name", "two attachments have the same name")));
            }
        }
        Ok(())
    }

    fn apply(
        &self,
        write: &DocumentWrite,
        context: &mut Context<'_, '_>,
    ) -> Result<DocumentResult, Stop> {
        let resolved = self.attachments.iter().map(|link| resolve(context, link));
        let mut attachments = resolved.collect::<Result<Vec<_>, _>>()?;
        attachments.sort_by(|a, b| a.name.cmp(&b.name));
        put(context, write, self.put.as_ref().ok_or_else(missing_put)?, Some(attachments))
    }
}

/// Stores a new version of a document that differs only in its attachments.
fn store(
    context: &mut Context<'_, '_>,
    id: &str,
    old: StoredDocument,
    attachments: Vec<AttachmentRecord>,
) -> Result<DocumentResult, Stop> {
    let content = Content {
        collection: old.record.collection.clone(),
        json: old.record.json.clone(),
        expires_unix_ms: old.record.expires_unix_ms,
        refresh_unix_ms: old.record.refresh_unix_ms,
        attachments: Some(attachments),
    };
    let position = documents::store(context, id, Some(old), content)?;
    Ok(stored(context, id, position))
}

fn without(document: &StoredDocument, name: &str) -> Vec<AttachmentRecord> {
    document.record.attachments.iter().filter(|it| it.name != name).cloned().collect()
}

pub(crate) fn check_name(name: &str) -> Result<(), Refusal> {
    check::name("name", "attachment name", name, limits::ATTACHMENT_NAME_BYTES_MAX)
}

fn check_count(field: &str, count: usize) -> Result<(), Refusal> {
    let max = limits::ATTACHMENTS_MAX;
    if count > max {
        let why = format!("a document can have at most {max} attachments; use another document");
        return Err(over_limit(field, why));
    }
    Ok(())
}

fn missing_put() -> Refusal {
    invalid("put", "the write has no document")
}
