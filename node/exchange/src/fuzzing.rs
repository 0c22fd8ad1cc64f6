//! Fuzzes the readers of imported files.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs)] // A violated property must abort the run.

use std::io::{self, Read};

use rookery_proto::log::v1::DatabaseCommand;
use sha2::{Digest as _, Sha256};

use crate::{Error, Options, Report, Sink, Step};

pub(crate) const JSONL: &str = r#"{"@export":"jsonl","version":1}
{"id":"a","collection":"C","@expires":"2030-01-01T00:00:00Z","document":{ "n":1.10 }}
{"id":"b","document":{"text":"}\"\\"}}
{"@end":true,"documents":2}"#;

pub(crate) const ROOKERY: &str = r#"{"@export":"rookery","version":1}
{"kind":"content","id":"ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad","bytes":3}
abc
{"kind":"document","id":"a","bytes":4,"counters":{"n":-2},"attachments":[{"name":"f","content_type":"text/plain","bytes":3,"sha256":"ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"}]}
 {
}
{"kind":"value","id":"v","bytes":1}
7
{"@end":true,"documents":1}"#;

pub(crate) const RAVENDB: &str = r#"{"BuildVersion":54,"DatabaseRecord":{"RavenEtls":[{"Name":"x"}]},"Docs":[
{"@metadata":{"@export-type":"Attachment"},"Hash":"h","Size":4,"Tag":"a"} "]},
{"n":1.10,"@metadata":{"@id":"a","@collection":"C","@attachments":[{"Name":"f","Hash":"h","ContentType":"","Size":4}]}},
{"@metadata":{"@id":"b","@collection":"@empty","@expires":"2030-01-01T00:00:00.0000000"} ,"o":{"@metadata":1}}],
"RevisionDocuments":[{"@metadata":{"@export-type":"Attachment"},"Hash":"i","Size":1}",{"@metadata":{"@id":"a"}}],
"Indexes":[{},{}],"Identities":[],
"CounterGroups":[{"DocId":"a","Values":{"@vals":{"likes":[2,70,3,80],"gone":"A:1"},"@names":{"likes":"Likes"}}}],
"TimeSeries":[{"@raven-data":{"DocId":"a"},"@raven-blob-size":2}{"]}"#;

pub(crate) const RAVENDB_3: &str = r#"{
"Indexes": [{ "name": "ByName", "definition": {} }],
"Docs": [
{ "N": 2, "@metadata": { "@id": "Users/1", "Raven-Entity-Name": "Users", "Raven-Document-Revision": 2, "Raven-Expiration-Date": "2030-01-01T00:00:00.0000000" } },
{ "N": 1, "@metadata": { "@id": "users/1/revisions/1", "Raven-Document-Revision-Status": "Historical" } },
{ "N": 2, "@metadata": { "@id": "users/1/revisions/2", "Raven-Document-Revision-Status": "Historical" } },
{ "ApiKey": "secret", "@metadata": { "@id": "Raven/Replication/Destinations" } },
{ "Max": 32, "@metadata": { "@id": "Raven/Hilo/users" } }],
"Attachments": [{ "Data": "YWJj", "Metadata": { "Content-Type": "image/png" }, "Key": "logo" }],
"Identities": [{ "Key": "Raven/Etag", "Value": 9 }, { "Key": "orders/", "Value": 7 }]
}"#;

/// Has the raw control characters and the counters of version 4.1, and a trailing comma of version 7.2.
pub(crate) const RAVENDB_4: &str = concat!(
    r#"{"BuildVersion":41,"DatabaseRecord":{"Expiration":{"Disabled":false},"Revisions":{
"Default":{"MinimumRevisionsToKeep":5},"Collections":{"orders":{"MinimumRevisionAgeToKeep":"1.01:02:03"},
"Both":{"MinimumRevisionsToKeep":5,"MinimumRevisionAgeToKeep":"00:05:00"}}}},
"Docs":[{"T":"a"#,
    '\u{19}',
    r#"b","@metadata":{"@id":"A/1","@collection":"Orders","@flags":"HasRevisions","@change-vector":"A:2"}}],
"RevisionDocuments":[{"T":"","@metadata":{"@id":"a/1","@change-vector":"A:1","@last-modified":"1970-01-01T00:00:01Z"}},
{"T":"a\u0019b","@metadata":{"@id":"A/1","@change-vector":"A:2"}},
{"@metadata":{"@id":"gone","@flags":"HasRevisions, DeleteRevision"}}],
"Indexes":[{"Type":"Map","IndexDefinition":{"Name":"Orders/Totals",}}],
"CompareExchange":[{"Key":"lock","Value":"{\"Object\":[1.0]}"}],
"Counters":[{"DocId":"a/1","Name":"Likes","Value":2},{"DocId":"a/1","Name":"Likes","Value":3.0}]}"#
);

const DEFINITIONS: &str = r#"{"@export":"rookery","version":1}
{"kind":"setting","id":"conflicts","bytes":13}
{"":"manual"}
{"kind":"sequence","id":"a/","bytes":1}
7
{"kind":"index","id":"i","bytes":110}
{"collection":"C","fields":[{"path":"a","text":false}],"group_by":[],"sum":[],"unique":false,"disabled":false}
{"@end":true,"documents":0}"#;

impl Sink for Vec<Step> {
    fn content_id(&self, hash: &str) -> Vec<u8> {
        Sha256::digest(hash)[..16].to_vec()
    }

    fn send(&mut self, step: Step) -> Result<(), Error> {
        self.push(step);
        if self.len() < 1_000 { Ok(()) } else { Err(Error::Stopped) }
    }
}

/// Reads a file into memory, and checks that its batches are valid.
pub(crate) fn read(file: impl Read, options: Options) -> Result<(Vec<Step>, Report), Error> {
    let mut steps: Vec<Step> = Vec::new();
    let result = crate::read(file, options, &mut steps);
    for step in &steps {
        if let Step::Batch(writes) = step {
            rookery_database::check(&DatabaseCommand { writes: writes.clone(), command: None })
                .unwrap();
        }
    }
    Ok((steps, result?))
}

struct ByteByByte<'a>(&'a [u8]);

impl Read for ByteByByte<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&mut self.0).take(1).read(buffer)
    }
}

/// Checks that errors are short, and that the result does not depend on how the file is split into messages.
pub fn file(bytes: &[u8]) -> bool {
    let options = Options { skip_invalid: true, ..Options::default() };
    match read(bytes, options) {
        Ok(content) => {
            assert_eq!(read(ByteByByte(bytes), options), Ok(content));
            true
        }
        Err(error) => {
            assert!(error.to_string().len() < 3_000, "the error message is too long");
            false
        }
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let plain = "{\"id\":\"x/\",\"document\":{}}\n".repeat(3);
    [JSONL, ROOKERY, DEFINITIONS, RAVENDB, RAVENDB_3, RAVENDB_4, &plain]
        .map(|file| file.as_bytes().to_vec())
        .to_vec()
}
