//! Writes the formats `jsonl` and `rookery`. Databases with equal content produce equal files.

use std::{collections::VecDeque, sync::Arc};

use rookery_database::{Contents, Error};
use rookery_proto::{
    exchange::v1::{ExportDatabaseResponse, ExportFormat, ExportSummary, ItemCounts},
    log::v1::{AttachmentRecord, DocumentRecord, ValueRecord},
};
use rookery_state::storage::{Read, Space};
use serde_json::{Value, json};

use super::{FORMAT_VERSION, definitions, time::Time};
use crate::limits;

/// Produces the messages of an export.
pub struct Exporter {
    contents: Contents,
    index: u64,
    is_jsonl: bool,
    /// What remains to be written, in order.
    parts: VecDeque<Part>,
    output: Vec<u8>,
    counts: ItemCounts,
    /// The documents that an interrupted export has written to the same file.
    earlier_documents: u64,
}

enum Part {
    EarlySettings,
    RemainingDocuments,
    /// The content of an attachment, starting at this chunk.
    Content(AttachmentRecord, u32),
    Document(String, Box<DocumentRecord>),
    RemainingValues,
    RemainingSequences,
    /// The lifetimes, the indexes and the closing line.
    End,
}

impl Exporter {
    /// Starts the export of a view that shows the log index `index`.
    #[must_use]
    pub fn new(read: Arc<dyn Read>, space: Space, index: u64, format: ExportFormat) -> Self {
        let is_jsonl = format != ExportFormat::Rookery;
        let header = json!({"@export": if is_jsonl { "jsonl" } else { "rookery" }, "version": FORMAT_VERSION});
        Self {
            contents: Contents::new(read, space),
            index,
            is_jsonl,
            parts: [Part::EarlySettings, Part::RemainingDocuments].into(),
            output: format!("{header}\n").into_bytes(),
            counts: ItemCounts::default(),
            earlier_documents: 0,
        }
    }

    /// Continues a file that ends with the document `id`, and has this number of documents. Call this first.
    pub fn resume_after(&mut self, id: &str, documents: u64) {
        self.contents.skip_to(id);
        self.parts = [Part::RemainingDocuments].into();
        self.output.clear();
        self.earlier_documents = documents;
    }

    /// Returns the next message. The last one has a summary.
    ///
    /// # Errors
    /// Fails if a record cannot be read.
    pub fn next_message(&mut self) -> Result<ExportDatabaseResponse, Error> {
        while self.output.len() < limits::EXPORT_MESSAGE_BYTES_MAX {
            match self.parts.pop_front() {
                Some(Part::EarlySettings) => self.write_early_settings()?,
                Some(Part::RemainingDocuments) => self.load_documents()?,
                Some(Part::Content(attachment, chunk)) => self.write_chunk(attachment, chunk)?,
                Some(Part::Document(id, document)) => self.write_document(&id, *document)?,
                Some(Part::RemainingValues) => self.write_values()?,
                Some(Part::RemainingSequences) => self.write_sequences()?,
                Some(Part::End) => self.write_end()?,
                None => break,
            }
        }
        let rest = self.output.split_off(self.output.len().min(limits::EXPORT_MESSAGE_BYTES_MAX));
        let is_last = rest.is_empty() && self.parts.is_empty();
        let data = std::mem::replace(&mut self.output, rest);
        Ok(ExportDatabaseResponse { data, summary: is_last.then(|| self.summary()) })
    }

    fn load_documents(&mut self) -> Result<(), Error> {
        let documents = self.contents.next_documents()?;
        let next =
            if documents.is_empty() { Part::RemainingValues } else { Part::RemainingDocuments };
        for (id, document) in documents {
            if !self.is_jsonl {
                self.parts
                    .extend(document.attachments.iter().map(|it| Part::Content(it.clone(), 0)));
            }
            self.parts.push_back(Part::Document(id, Box::new(document)));
        }
        self.parts.push_back(next);
        Ok(())
    }

    fn write_chunk(&mut self, attachment: AttachmentRecord, number: u32) -> Result<(), Error> {
        if number == 0 {
            let id = hex::encode(&attachment.sha256);
            self.write_line(
                json!({"kind": "content", "id": id, "bytes": attachment.bytes}).to_string(),
            );
        }
        if u64::from(number) < attachment.bytes.div_ceil(limits::ATTACHMENT_CHUNK_BYTES as u64) {
            self.output.extend(self.contents.chunk(&attachment.content_id, number)?);
            self.parts.push_front(Part::Content(attachment, number + 1));
        } else {
            self.write_line("");
        }
        Ok(())
    }

    fn write_document(&mut self, id: &str, document: DocumentRecord) -> Result<(), Error> {
        let counters = self.contents.counters(id)?;
        self.counts.documents += 1;
        self.counts.attachments += document.attachments.len() as u64;
        self.counts.counters += counters.len() as u64;
        let mut line = if self.is_jsonl {
            json!({"id": id})
        } else {
            json!({"kind": "document", "id": id, "bytes": document.json.len()})
        };
        line["collection"] = document.collection.into();
        set_time(&mut line, "@expires", document.expires_unix_ms);
        set_time(&mut line, "@refresh", document.refresh_unix_ms);
        if self.is_jsonl {
            self.write_with_document(&line, &document.json);
            return Ok(());
        }
        if !counters.is_empty() {
            line["counters"] = counters.into_iter().collect();
        }
        if !document.attachments.is_empty() {
            line["attachments"] = document.attachments.iter().map(describe).collect();
        }
        self.write_line(line.to_string());
        self.write_line(document.json);
        Ok(())
    }

    /// Writes the object `line` with one more member, `document`.
    fn write_with_document(&mut self, line: &Value, json: &[u8]) {
        self.output.extend(line.to_string().into_bytes());
        self.output.pop();
        self.output.extend_from_slice(br#","document":"#);
        // In valid JSON, line breaks occur only between tokens.
        let on_one_line = |byte: &u8| if matches!(byte, b'\n' | b'\r') { b' ' } else { *byte };
        self.output.extend(json.trim_ascii().iter().map(on_one_line));
        self.write_line("}");
    }

    fn write_values(&mut self) -> Result<(), Error> {
        let values = self.contents.next_values()?;
        if values.is_empty() {
            self.parts.push_back(if self.is_jsonl { Part::End } else { Part::RemainingSequences });
            return Ok(());
        }
        self.counts.values += values.len() as u64;
        self.parts.push_back(Part::RemainingValues);
        if !self.is_jsonl {
            for (key, ValueRecord { json, expires_unix_ms, .. }) in values {
                let mut line = json!({"kind": "value", "id": key, "bytes": json.len()});
                set_time(&mut line, "@expires", expires_unix_ms);
                self.write_line(line.to_string());
                self.write_line(json);
            }
        }
        Ok(())
    }

    fn write_early_settings(&mut self) -> Result<(), Error> {
        if !self.is_jsonl {
            for (name, json) in definitions::early_settings(&self.contents.settings()?) {
                self.counts.settings += 1;
                self.write_record("setting", name, &json);
            }
        }
        Ok(())
    }

    fn write_sequences(&mut self) -> Result<(), Error> {
        let sequences = self.contents.next_sequences()?;
        self.parts.push_back(if sequences.is_empty() {
            Part::End
        } else {
            Part::RemainingSequences
        });
        for (prefix, last) in sequences {
            self.counts.sequences += 1;
            self.write_record("sequence", &prefix, &Value::from(last));
        }
        Ok(())
    }

    /// Indexes come last, so that an import builds them in the background and they cannot refuse a document.
    fn write_end(&mut self) -> Result<(), Error> {
        if !self.is_jsonl {
            if let Some(json) = definitions::lifetimes(&self.contents.settings()?) {
                self.counts.settings += 1;
                self.write_record("setting", "expiration", &json);
            }
            for (name, json) in
                self.contents.indexes()?.into_iter().map(definitions::describe_index)
            {
                self.counts.indexes += 1;
                self.write_record("index", &name, &json);
            }
        }
        let documents = self.earlier_documents.saturating_add(self.counts.documents);
        self.write_line(json!({"@end": true, "documents": documents}).to_string());
        Ok(())
    }

    fn write_record(&mut self, kind: &str, id: &str, json: &Value) {
        let json = json.to_string();
        self.write_line(json!({"kind": kind, "id": id, "bytes": json.len()}).to_string());
        self.write_line(json);
    }

    fn write_line(&mut self, bytes: impl AsRef<[u8]>) {
        self.output.extend_from_slice(bytes.as_ref());
        self.output.push(b'\n');
    }

    fn summary(&self) -> ExportSummary {
        let (all, none) = (self.counts, ItemCounts::default());
        let (exported, omitted) = if self.is_jsonl {
            (ItemCounts { documents: all.documents, ..none }, ItemCounts { documents: 0, ..all })
        } else {
            (all, none)
        };
        ExportSummary { index: self.index, exported: Some(exported), omitted: Some(omitted) }
    }
}

fn set_time(line: &mut Value, name: &str, unix_ms: i64) {
    if unix_ms != 0 {
        line[name] = Time(unix_ms).to_json();
    }
}

fn describe(attachment: &AttachmentRecord) -> Value {
    let AttachmentRecord { name, content_type, bytes, sha256, .. } = attachment;
    json!({"name": name, "content_type": content_type, "bytes": bytes, "sha256": hex::encode(sha256)})
}
