//! Turns an export in the format `rookery` into the items of a restore, which is how a migration fills its database.

use std::{collections::BTreeMap, mem};

use rookery_base::names::Thumbprint;
use rookery_proto::log::v1::{
    AttachmentRecord, BackupDocument, BackupItem, DocumentRecord, DocumentWrite, ImportItem,
    LinkAttachment, PutWithAttachments, StoreChunk, backup_item::Item, document_write::Operation,
    import_item::Kind,
};
use sha2::{Digest as _, Sha256};

use super::Step;
use crate::limits;

/// The sizes of attachments, by content ID.
type Sizes = BTreeMap<Vec<u8>, u64>;

/// The sizes and SHA-256 hashes of attachments, by content ID.
type SharedContents = BTreeMap<[u8; 16], (u64, [u8; 32])>;

/// Converts the steps of one file.
pub struct ItemBuilder {
    author: Thumbprint,
    unix_ms: i64,
    /// The next chunk. It is held back until more data arrives, because the last chunk must carry the hash.
    chunk: StoreChunk,
    hasher: Sha256,
    content_bytes: u64,
    /// The content since the last batch, and that before it. Older content is not needed, because the format repeats
    /// it directly before each document.
    sizes: Sizes,
    earlier_sizes: Sizes,
    /// All content so far, if the file has each only once.
    shared: Option<SharedContents>,
}

impl ItemBuilder {
    /// Creates a builder for documents with this author and modification time.
    #[must_use]
    pub fn new(author: Thumbprint, unix_ms: i64) -> Self {
        Self {
            author,
            unix_ms,
            chunk: StoreChunk::default(),
            hasher: Sha256::new(),
            content_bytes: 0,
            sizes: Sizes::new(),
            earlier_sizes: Sizes::new(),
            shared: None,
        }
    }

    /// Accepts a RavenDB dump, whose documents may refer to any earlier content, and not by its SHA-256.
    #[must_use]
    pub fn with_shared_content(self) -> Self {
        Self { shared: Some(SharedContents::new()), ..self }
    }

    /// Returns the content ID for an attachment that the file identifies by `hash`.
    #[must_use]
    pub fn content_id(hash: &str) -> Vec<u8> {
        Sha256::digest(hash).into_iter().take(16).collect()
    }

    /// Returns the batches that a step completes, in order. The items of a batch are of one kind.
    ///
    /// # Errors
    /// Why the file is not an export in this format.
    pub fn push(&mut self, step: Step) -> Result<Vec<Vec<BackupItem>>, &'static str> {
        match step {
            Step::BeginContent(_) if self.sizes.len() >= limits::MIGRATION_CONTENTS_MAX => {
                Err("it has attachments without documents")
            }
            Step::BeginContent(content_id) => {
                self.chunk = StoreChunk { content_id, ..StoreChunk::default() };
                self.content_bytes = 0;
                Ok(Vec::new())
            }
            Step::Content(bytes) => Ok(self.append(&bytes)),
            Step::EndContent => {
                let sha256 = mem::take(&mut self.hasher).finalize().to_vec();
                let last = StoreChunk { sha256, ..mem::take(&mut self.chunk) };
                self.remember(&last)?;
                Ok(vec![vec![item(Item::Chunk(last))]])
            }
            Step::Batch(writes) => self.convert(writes),
            Step::BeginSettings => Ok(Vec::new()),
            Step::Items(items) => {
                let items = items.into_iter().map(|it| self.imported(it));
                Ok(vec![items.collect::<Result<_, _>>()?])
            }
        }
    }

    /// Keeps what documents need to refer to the content that ends with this chunk.
    fn remember(&mut self, last: &StoreChunk) -> Result<(), &'static str> {
        let Some(shared) = &mut self.shared else {
            self.sizes.insert(last.content_id.clone(), self.content_bytes);
            return Ok(());
        };
        if shared.len() >= limits::MIGRATION_SHARED_CONTENTS_MAX {
            return Err("it has too many attachments; export it to a file, and import that");
        }
        if let Some((id, sha256)) =
            last.content_id.first_chunk::<16>().zip(last.sha256.first_chunk::<32>())
        {
            shared.insert(*id, (self.content_bytes, *sha256));
        }
        Ok(())
    }

    /// Returns the reference to content that was stored before.
    fn resolve(&self, link: LinkAttachment) -> Result<AttachmentRecord, &'static str> {
        let LinkAttachment { name, content_type, content_id, sha256 } = link;
        let found = match &self.shared {
            Some(shared) => {
                let found = content_id.first_chunk::<16>().and_then(|id| shared.get(id));
                found.map(|(bytes, sha256)| (*bytes, sha256.to_vec()))
            }
            None => {
                let size =
                    self.sizes.get(&content_id).or_else(|| self.earlier_sizes.get(&content_id));
                size.map(|bytes| (*bytes, sha256))
            }
        };
        let (bytes, sha256) = found.ok_or("the content of an attachment is missing")?;
        Ok(AttachmentRecord { name, content_type, content_id, sha256, bytes })
    }

    fn append(&mut self, mut bytes: &[u8]) -> Vec<Vec<BackupItem>> {
        self.hasher.update(bytes);
        self.content_bytes += bytes.len() as u64;
        let mut batches = Vec::new();
        while !bytes.is_empty() {
            if self.chunk.data.len() == limits::ATTACHMENT_CHUNK_BYTES {
                let data = mem::take(&mut self.chunk.data);
                batches.push(vec![item(Item::Chunk(StoreChunk { data, ..self.chunk.clone() }))]);
                self.chunk.number += 1;
            }
            let room = limits::ATTACHMENT_CHUNK_BYTES - self.chunk.data.len();
            let (piece, rest) = bytes.split_at(room.min(bytes.len()));
            self.chunk.data.extend_from_slice(piece);
            bytes = rest;
        }
        batches
    }

    fn convert(
        &mut self,
        writes: Vec<DocumentWrite>,
    ) -> Result<Vec<Vec<BackupItem>>, &'static str> {
        let (mut documents, mut others) = (Vec::new(), Vec::new());
        for write in writes {
            match write.operation {
                Some(Operation::PutWithAttachments(put)) => {
                    let record = Some(self.record(put)?);
                    documents.push(item(Item::Document(BackupDocument { id: write.id, record })));
                }
                Some(Operation::SetCounter(_) | Operation::PutValue(_)) => {
                    others.push(item(Item::Write(write)));
                }
                Some(_) | None => return Err("it has another format"),
            }
        }
        self.earlier_sizes = mem::take(&mut self.sizes);
        Ok([documents, others].into_iter().filter(|items| !items.is_empty()).collect())
    }

    /// Ties the attachments of an old version to content of this file.
    fn imported(&self, mut imported: ImportItem) -> Result<BackupItem, &'static str> {
        if let Some(Kind::Version(version)) = &mut imported.kind {
            for link in &mut version.attachments {
                link.sha256 = self.resolve(link.clone())?.sha256;
            }
        }
        Ok(item(Item::Imported(imported)))
    }

    fn record(&self, write: PutWithAttachments) -> Result<DocumentRecord, &'static str> {
        let attachments = write.attachments.into_iter().map(|link| self.resolve(link));
        let mut attachments = attachments.collect::<Result<Vec<_>, _>>()?;
        attachments.sort_by(|a, b| a.name.cmp(&b.name));
        let put = write.put.unwrap_or_default();
        Ok(DocumentRecord {
            collection: put.collection.unwrap_or_default(),
            json: put.json,
            created_unix_ms: self.unix_ms,
            modified_unix_ms: self.unix_ms,
            expires_unix_ms: put.expires_unix_ms,
            refresh_unix_ms: put.refresh_unix_ms,
            author: self.author.as_bytes().to_vec(),
            attachments,
            ..DocumentRecord::default()
        })
    }
}

fn item(item: Item) -> BackupItem {
    BackupItem { item: Some(item) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_proto::log::v1::{ImportedVersion, PutDocument};

    use super::*;

    fn builder() -> ItemBuilder {
        ItemBuilder::new(Thumbprint::of(b"operator"), 1)
    }

    fn upload(builder: &mut ItemBuilder, name: &str, bytes: usize) -> Vec<BackupItem> {
        let begin = Step::BeginContent(ItemBuilder::content_id(name));
        let steps = [begin, Step::Content(vec![7; bytes]), Step::EndContent];
        steps.into_iter().flat_map(|step| builder.push(step).unwrap()).flatten().collect()
    }

    fn batch(operation: Operation) -> Step {
        Step::Batch(vec![DocumentWrite {
            id: "a".into(),
            condition: None,
            operation: Some(operation),
        }])
    }

    fn document_with(name: &str) -> Step {
        let link =
            LinkAttachment { content_id: ItemBuilder::content_id(name), ..Default::default() };
        batch(Operation::PutWithAttachments(PutWithAttachments {
            put: None,
            attachments: vec![link],
        }))
    }

    #[test]
    fn only_the_last_chunk_is_short_and_has_the_hash() {
        const FULL: usize = limits::ATTACHMENT_CHUNK_BYTES;
        let mut builder = builder();
        for (bytes, expected) in [(0, vec![0]), (FULL, vec![FULL]), (FULL + 1, vec![FULL, 1])] {
            let items = upload(&mut builder, "a", bytes);
            assert_eq!(items.len(), expected.len(), "{bytes}");
            for (number, size) in expected.iter().enumerate() {
                let is_last = number + 1 == expected.len();
                let sha256 = Sha256::digest(vec![7_u8; bytes]).to_vec();
                let chunk = StoreChunk {
                    content_id: ItemBuilder::content_id("a"),
                    number: number.try_into().unwrap(),
                    data: vec![7; *size],
                    sha256: if is_last { sha256 } else { Vec::new() },
                };
                assert!(
                    items[number] == item(Item::Chunk(chunk)),
                    "chunk {number} of {bytes} bytes"
                );
            }
        }
    }

    #[test]
    fn content_is_remembered_for_two_batches() {
        let mut builder = builder();
        upload(&mut builder, "a", 3);
        let results = [(); 3].map(|()| builder.push(document_with("a")).is_ok());
        assert_eq!(results, [true, true, false]);
    }

    #[test]
    fn shared_content_is_remembered_with_its_hash() {
        let mut builder = builder().with_shared_content();
        upload(&mut builder, "a", 3);
        for _ in 0..4 {
            let items = builder.push(document_with("a")).unwrap();
            let Some(Item::Document(document)) = &items[0][0].item else { panic!("no document") };
            let attachment = &document.record.as_ref().unwrap().attachments[0];
            assert_eq!(attachment.bytes, 3);
            assert_eq!(attachment.sha256, Sha256::digest([7_u8; 3]).to_vec());
        }
        assert!(builder.push(document_with("b")).is_err());
    }

    #[test]
    fn old_versions_refer_to_shared_content() {
        let mut builder = builder().with_shared_content();
        upload(&mut builder, "a", 3);
        let version = |name: &str, sha256: Vec<u8>| {
            let content_id = ItemBuilder::content_id(name);
            let attachments = vec![LinkAttachment { content_id, sha256, ..Default::default() }];
            let version = ImportedVersion { attachments, ..Default::default() };
            ImportItem { kind: Some(Kind::Version(version)) }
        };
        let expected = version("a", Sha256::digest([7_u8; 3]).to_vec());
        let batches = builder.push(Step::Items(vec![version("a", Vec::new())])).unwrap();
        assert!(batches == [[item(Item::Imported(expected))]]);
        assert!(builder.push(Step::Items(vec![version("b", Vec::new())])).is_err());
    }

    #[test]
    fn other_formats_and_endless_content_are_refused() {
        let mut builder = builder();
        assert!(builder.push(batch(Operation::Put(PutDocument::default()))).is_err());
        for number in 0..limits::MIGRATION_CONTENTS_MAX {
            upload(&mut builder, &number.to_string(), 0);
        }
        assert!(builder.push(Step::BeginContent(vec![0; 16])).is_err());
    }
}
