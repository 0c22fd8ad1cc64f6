//! Fuzzes the readers of imported files.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs)] // A violated property must abort the run.

use std::io::{self, Read};

use rookery_proto::{
    exchange::v1::{ImportColumn, ImportFormat, ImportMapping},
    log::v1::DatabaseCommand,
};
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

pub(crate) const MONGODB: &str = r#"{"_id":{"$oid":"65f000000000000000000001"},"n":{"$numberDecimal":"1.10"},"at":{"$date":{"$numberLong":"-1"}}}
{"_id":{"$binary":{"base64":"ASNFZ4mrze8BI0VniavN7w==","subType":"04"}},"at":{"$date":"2020-01-01T01:00:00+01:00"}}
"#;

pub(crate) const ARRAY: &str = "[\n {\"id\": \"a/1\", \"n\": 1.10},\n {\"n\": [1, \"] \\\"\"]}\n]";

pub(crate) const COUCHDB: &str = r#"{"total_rows":3,"offset":0,"rows":[
{"id":"_design/d","key":"_design/d","value":{"rev":"1-a"},"doc":{"_id":"_design/d","_rev":"1-a","views":{}}},
{"id":"a","key":"a","value":{"rev":"1-b"},"doc":{"_id":"a","_rev":"1-b","n":1.10,"_attachments":{"f":{"content_type":"text/plain","revpos":1,"data":"YWJj"}}}},
{"id":"b","key":"b","value":{"rev":"1-c"},"doc":{"_id":"b","_rev":"1-c","_attachments":{"f":{"stub":true}}}},
{"id":"c","key":"c","value":{"rev":"2-d","deleted":true},"doc":null}
]}"#;

pub(crate) const GEOJSON: &str = r#"{"type": "FeatureCollection", "bbox": [0, 0, 2, 2], "features": [
{"type": "Feature", "properties": {"n": "x"}, "geometry": {"type": "Point", "coordinates": [1.10, 2]}}]}"#;

const CSV: &str = "\u{feff}_id,n,,n,ok\r\n1,1.10,\"a,\"\"\n\",0E8,TRUE\r\n2,-1e-5,\"\",007,\r\n";
const TSV: &str = "id()\tn\na\t[1]\nb\t\"+5\"\n";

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
    read_mapped(file, options, &ImportMapping::default())
}

pub(crate) fn read_mapped(
    file: impl Read,
    options: Options,
    mapping: &ImportMapping,
) -> Result<(Vec<Step>, Report), Error> {
    let mut steps: Vec<Step> = Vec::new();
    let result = crate::read(file, options, mapping, &mut steps);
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
    drop(read_mapped(bytes, options, &some_mapping(bytes.len())));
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

/// Returns one of the combinations of format, ID field and column type.
fn some_mapping(number: usize) -> ImportMapping {
    let formats =
        [ImportFormat::Unspecified, ImportFormat::Json, ImportFormat::Csv, ImportFormat::PlainTsv];
    let kind = ["text", "number", "boolean", "json"].get(number % 5);
    let column = |kind: &&str| ImportColumn { name: "n".into(), kind: (*kind).into() };
    ImportMapping {
        format: formats[number % 4].into(),
        id_field: ["", "n", "properties.n"][number % 3].into(),
        types: kind.map(column).into_iter().collect(),
        ..ImportMapping::default()
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let plain = "{\"id\":\"x/\",\"document\":{}}\n".repeat(3);
    let exports = [JSONL, ROOKERY, DEFINITIONS, RAVENDB, RAVENDB_3, RAVENDB_4, &plain];
    let ordinary = [MONGODB, ARRAY, COUCHDB, GEOJSON, CSV, TSV];
    let utf16 = Vec::from_iter(CSV.encode_utf16().flat_map(u16::to_le_bytes));
    let windows = [utf16, b"sep=;\r\n\xe9;n\r\n\x80;NA\r\n".to_vec()];
    let utf8 = exports.into_iter().chain(ordinary).map(|file| file.as_bytes().to_vec());
    utf8.chain(windows).collect()
}
