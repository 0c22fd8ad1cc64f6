//! Tests of the readers for JSON, CSV and the exports of other databases.

#![allow(clippy::unwrap_used, clippy::panic)]

use std::{fs, io::Write as _, path::Path};

use rookery_proto::{
    exchange::v1::{ImportColumn, ImportFormat, ImportLayout, ImportMapping},
    log::v1::{PutWithAttachments, document_write::Operation},
};

use super::collection_of;
use crate::{
    Error, Options, Report, Step,
    fuzzing::{ARRAY, COUCHDB, GEOJSON, JSONL, MONGODB, read_mapped},
    limits,
};

/// Returns the mapping for the file `T.txt`, from options such as `id:code type:zip=text`.
fn mapping(options: &str) -> ImportMapping {
    let mut mapping = ImportMapping { file_name: "T.txt".into(), ..ImportMapping::default() };
    for option in options.split_whitespace() {
        match option.split_once(':').unwrap() {
            ("id", field) => mapping.id_field = field.into(),
            ("format", name) => {
                let format = ImportFormat::from_str_name(&format!("IMPORT_FORMAT_{name}"));
                mapping.set_format(format.unwrap());
            }
            ("type", column) => {
                let (name, kind) = column.split_once('=').unwrap();
                mapping.types.push(ImportColumn { name: name.into(), kind: kind.into() });
            }
            _ => panic!("unknown option {option}"),
        }
    }
    mapping
}

/// Returns a line for each document and each piece of an attachment.
fn describe(steps: &[Step]) -> Vec<String> {
    let mut lines = Vec::new();
    for step in steps {
        if let Step::Content(bytes) = step {
            lines.push(format!("content {}", bytes.escape_ascii()));
        }
        let Step::Batch(writes) = step else { continue };
        for write in writes {
            let (Some(Operation::Put(put))
            | Some(Operation::PutWithAttachments(PutWithAttachments {
                put: Some(put), ..
            }))) = &write.operation
            else {
                panic!("unexpected write {write:?}")
            };
            lines.push(format!("{} {}", write.id, str::from_utf8(&put.json).unwrap()));
        }
    }
    lines
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Checks the documents of a file in each compression.
#[track_caller]
fn check(file: impl AsRef<[u8]>, options: &str, expected: &[&str]) -> Report {
    let file = file.as_ref();
    let read = |file: &[u8]| read_mapped(file, Options::default(), &mapping(options)).unwrap();
    let result = read(file);
    assert_eq!(describe(&result.0), expected);
    assert_eq!(read(&gzip(file)), result);
    assert_eq!(read(&zstd::encode_all(file, 1).unwrap()), result);
    result.1
}

#[track_caller]
fn assert_refused(file: impl AsRef<[u8]>, options: &str, words: &str) {
    let result = read_mapped(file.as_ref(), Options::default(), &mapping(options));
    let error = result.map(drop).unwrap_err().to_string();
    assert!(error.contains(words), "{words:?} is not in: {error}");
}

fn kinds(layout: &ImportLayout) -> Vec<&str> {
    layout.columns.iter().map(|column| column.kind.as_str()).collect()
}

#[test]
fn lines_objects_and_arrays_keep_digits_and_order() {
    let expected = [r#"t/ {"z":1.10,"a":"x y"}"#, r#"t/ {"n":123456789012345678901234567890}"#];
    let second = r#"{"n":123456789012345678901234567890}"#;
    for (file, format) in [
        (format!("{{\"z\": 1.10, \"a\": \"x y\"}}\r\n\r\n{second}"), "JSON lines"),
        (format!("{{\n \"z\": 1.10,\n \"a\": \"x y\"\n}}\n{second}\n"), "JSON objects"),
        (format!("\u{feff} [ {{\"z\":1.10,\"a\":\"x y\"}} ,\n{second} ]\n"), "JSON array"),
    ] {
        let layout = check(file, "", &expected).layout.unwrap();
        assert_eq!((layout.format.as_str(), layout.collection.as_str()), (format, "T"));
    }
    check(ARRAY, "", &[r#"a/1 {"id":"a/1","n":1.10}"#, r#"t/ {"n":[1,"] \""]}"#]);
}

#[test]
fn ids_come_from_a_field_or_are_generated() {
    for (json, options, id) in [
        (r#"{"_id":"x"}"#, "", "x"),
        (r#"{"_id":7}"#, "", "t/7"),
        (r#"{"_id":{"a":1}}"#, "", r#"t/{"a":1}"#),
        (r#"{"_id":"x/"}"#, "", "t/"),
        (r#"{"_id":"x"}"#, "id:-", "t/"),
        (r#"{"id":"x"}"#, "", "t/"),
        (r#"{"id":"x","document":"text"}"#, "", "t/"),
        (r#"{"id":1,"document":{}}"#, "id:id", "t/1"),
        (r#"{"a":{"b":"\u00e9"}}"#, "id:a.b", "é"),
        (r#"{"a":{"b":1},"a.b":2}"#, "id:a.b", "t/2"),
        (r#"{"id":"a","document":{}}"#, "format:JSON", "t/"),
        (r#"{"Docs":{"$oid":"x"}}"#, "format:JSON", "t/"),
        (r#"{"type":"car","features":[{"type":"Feature"}]}"#, "", "t/"),
    ] {
        check(json, options, &[format!("{id} {json}").as_str()]);
    }
}

#[test]
fn extended_json_becomes_plain_values() {
    for (wrapper, plain) in [
        (r#"{"$numberInt": "10"}"#, "10"),
        (r#"[{"$numberLong":"9223372036854775807"}]"#, "[9223372036854775807]"),
        (r#"{"$numberDouble":"-1.0E+300"}"#, "-1.0E+300"),
        (r#"{"$date":"2020-01-01T00:00:00Z"}"#, r#""2020-01-01T00:00:00.000Z""#),
        (r#"{"$date":"2020-01-01T00:00:00.5Z"}"#, r#""2020-01-01T00:00:00.500Z""#),
        (r#"{"$date":{"$numberLong":"253402300799999"}}"#, r#""9999-12-31T23:59:59.999Z""#),
    ] {
        check(format!("{{\"v\":{wrapper}}}"), "", &[format!("t/ {{\"v\":{plain}}}").as_str()]);
    }
    for (kept, warnings) in [
        (r#"{"v":{"$numberDouble":"NaN"}}"#, 1),
        (r#"{"v":{"$numberDecimal":"1E+6000"}}"#, 1),
        (r#"{"v":{"$date":9223372036854775807}}"#, 1),
        (r#"{"v":{"$oid":"x","other":1}}"#, 0),
        (r#"{"v":{"$binary":{"base64":"AQ==","subType":"00"}}}"#, 0),
        (r#"{"v":"{\"$numberInt\":\"1\"}"}"#, 0),
    ] {
        let report = check(kept, "", &[format!("t/ {kept}").as_str()]);
        assert_eq!(report.warnings.len(), warnings, "{kept}");
    }
    let (oid, uuid) = ("65f000000000000000000001", "01234567-89ab-cdef-0123-456789abcdef");
    let first = format!(r#"{oid} {{"_id":"{oid}","n":1.10,"at":"1969-12-31T23:59:59.999Z"}}"#);
    let second = format!(r#"{uuid} {{"_id":"{uuid}","at":"2020-01-01T00:00:00.000Z"}}"#);
    check(MONGODB, "", &[first.as_str(), second.as_str()]);
}

#[test]
fn couchdb_rows_yield_documents_and_attachments() {
    let expected = [
        "content abc",
        r#"a {"_id":"a","n":1.10}"#,
        r#"b {"_id":"b","_attachments":{"f":{"stub":true}}}"#,
    ];
    let report = check(COUCHDB, "", &expected);
    assert_eq!(format!("{:?}", report.skipped), r#"{"DesignDocuments": 1, "deleted": 1}"#);
    assert_eq!(report.omissions[0].id, "_design/d");
    assert!(report.warnings[0].contains("attachments=true"));
}

#[test]
fn geojson_features_are_documents() {
    let feature = r#"{"type":"Feature","properties":{"n":"x"},"geometry":{"type":"Point","coordinates":[1.10,2]}}"#;
    let report = check(GEOJSON, "id:properties.n", &[format!("x {feature}").as_str()]);
    assert_eq!(format!("{:?}", report.skipped), r#"{"bbox": 1}"#);
    // The type comes after more bytes than the detection reads.
    let sorted =
        format!(r#"{{"features":[{}],"type":"FeatureCollection"}}"#, [feature; 900].join(","));
    let document = format!("t/ {feature}");
    check(sorted, "", &[document.as_str(); 900]);
}

#[test]
fn each_column_has_one_type() {
    let file =
        "zip,code,n,ok,none\n12345,1E5,1.10,TRUE,\n00123,0E8,-1e-05,false,\"\"\n1,2,\"\",,\n";
    let expected = [
        r#"t/ {"zip":"12345","code":"1E5","n":1.10,"ok":true,"none":null}"#,
        r#"t/ {"zip":"00123","code":"0E8","n":-1e-05,"ok":false,"none":""}"#,
        r#"t/ {"zip":"1","code":"2","n":null,"ok":null,"none":null}"#,
    ];
    let layout = check(file, "", &expected).layout.unwrap();
    assert_eq!(kinds(&layout), ["text", "text", "number", "boolean", "text"]);
    let types = "type:a=text type:b=number type:c=number type:d=json";
    check("a,b,c,d\n1,+007,-.5,[ 1.10 ]", types, &[r#"t/ {"a":"1","b":7,"c":-0.5,"d":[1.10]}"#]);
}

#[test]
fn dialects_of_tables_are_detected() {
    for (file, options, expected) in [
        ("a,b\r\n\r\n\"x,\"\"\r\ny\",5\" disk\r\n", "", r#"t/ {"a":"x,\"\r\ny","b":"5\" disk"}"#),
        ("a;\"b,c,d\"\r1,5;x\r", "", r#"t/ {"a":"1,5","b,c,d":"x"}"#),
        ("\ta\ta\n0\t1\t2\n", "", r#"t/ {"column_1":0,"a":1,"a_3":2}"#),
        ("a\tb\n\"x\" y\t\"\n", "format:PLAIN_TSV", r#"t/ {"a":"\"x\" y","b":"\""}"#),
        ("\u{feff}\"id()\",\"n\"\r\n\"a\",1\r\n", "", r#"a {"n":1}"#),
        ("[a]\n1\n", "format:CSV", r#"t/ {"[a]":1}"#),
        ("sep=;\r\na,b;c\r\n1;2\r\n", "", r#"t/ {"a,b":1,"c":2}"#),
        ("a;b\n-1,50;2\n;\n;\n", "type:a=number", r#"t/ {"a":-1.50,"b":2}"#),
        ("a,b\n1\n", "", r#"t/ {"a":1}"#),
        ("a,b\n1,2,\n", "id:b", r#"t/2 {"a":1,"b":2}"#),
    ] {
        check(file, options, &[expected]);
    }
}

#[test]
fn value_after_the_sample_changes_the_type_or_is_kept_as_text() {
    let row = format!("1,{}\n", "x".repeat(limits::IMPORT_SAMPLE_BYTES_MAX / 4));
    let file = format!("zip,text\n{}00123,x\n", row.repeat(4));
    let read = |mapping: ImportMapping| {
        let (steps, report) = read_mapped(file.as_bytes(), Options::default(), &mapping).unwrap();
        (describe(&steps), report.layout.unwrap(), report.warnings)
    };
    let (documents, _, warnings) = read(mapping(""));
    assert!(documents[0].starts_with(r#"t/ {"zip":1,"#));
    assert_eq!(documents[4], r#"t/ {"zip":"00123","text":"x"}"#);
    assert!(warnings[0].contains("\"zip\""), "{warnings:?}");

    let (documents, layout, _) = read(ImportMapping { can_resend: true, ..mapping("") });
    assert!(documents.is_empty() && layout.resend);
    let (documents, layout, warnings) =
        read(ImportMapping { types: layout.columns, ..mapping("") });
    assert!(documents[0].starts_with(r#"t/ {"zip":"1","#) && documents.len() == 5);
    assert!(warnings.is_empty() && !layout.resend);
}

#[test]
fn encodings_of_windows_are_converted() {
    let expected = [r#"t/ {"é":"€ 😀","n":1}"#];
    for text in ["\u{feff}é\tn\r\n€ 😀\t1\r\n", "\u{feff}[{\"é\":\"€ 😀\",\"n\":1}]"] {
        let units = text.encode_utf16();
        check(Vec::from_iter(units.clone().flat_map(u16::to_le_bytes)), "", &expected);
        check(Vec::from_iter(units.flat_map(u16::to_be_bytes)), "", &expected);
    }
    assert_refused(b"\xff\xfe{\0\0\xd8}\0", "", "not valid UTF-16");
    assert_refused(b"\xff\xfe{\0}", "", "truncated");

    let report = check(b"\xe9;n\r\n\x80 \xdf;1\r\n", "", &[r#"t/ {"é":"€ ß","n":1}"#]);
    assert!(report.warnings[0].contains("Windows-1252"));
    // Cyrillic in Windows-1251, and damaged UTF-8.
    assert_refused(b"a,b\n\xca\xe8\xe5\xe2,1\n", "", "not UTF-8");
    assert_refused(b"a,b\n\xc3\xa9,1\n\xc3,2\n", "", "not UTF-8");
}

#[test]
fn missing_values_do_not_turn_numbers_into_text() {
    let expected = [
        r#"t/ {"n":null,"ok":true,"country":"NA","only":"NA"}"#,
        r#"t/ {"n":1.50,"ok":null,"country":"DE","only":"null"}"#,
    ];
    let report = check("n,ok,country,only\nNA,TRUE,NA,NA\n1.50,\\N,DE,null\n", "", &expected);
    assert!(report.warnings[0].ends_with("(count: 2)"), "{:?}", report.warnings);
}

#[test]
fn files_of_mongodb_tools_give_the_same_documents() {
    let (oid, uuid) = ("65f000000000000000000001", "01234567-89ab-cdef-0123-456789abcdef");
    let expected = [
        format!(
            r#"{oid} {{"_id":"{oid}","n":10,"big":9223372036854775807,"total":120.10,"x":1E+21,"placed":"2025-01-14T09:30:00.050Z","tags":["gift","Łódź"]}}"#
        ),
        format!(
            r#"{uuid} {{"_id":"{uuid}","born":"1960-02-29T00:00:00.000Z","never":"9999-12-31T23:59:59.000Z","lines":[{{"n":-1,"x":2.5}}]}}"#
        ),
        r#"t/7 {"_id":7,"x":{"$numberDouble":"NaN"},"at":{"$timestamp":{"t":1,"i":2}}}"#.to_owned(),
    ];
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("dumps/mongodb");
    let file = |name: &str| fs::read(folder.join(format!("{name}.json"))).unwrap();
    for name in ["canonical", "relaxed", "array", "bsondump"] {
        check(file(name), "", &[&expected[0], &expected[1], &expected[2]]);
    }
    let first = expected[0].replace("1E+21", "1e+21").replace("Łódź", r"\u0141\u00f3d\u017a");
    check(file("pymongo-legacy"), "", &[&first, &expected[1], &expected[2]]);
}

#[test]
fn non_finite_numbers_of_python_are_wrapped() {
    let file = r#"[{"a": "\" NaN", "b": -Infinity}]"#;
    let report = check(file, "", &[r#"t/ {"a":"\" NaN","b":{"$numberDouble":"-Infinity"}}"#]);
    assert!(report.warnings[0].contains("NaN"));
    assert_refused(file, "format:JSON", "malformed");
}

#[test]
fn only_object_with_a_list_causes_a_warning() {
    let (file, document) = ("{\"data\": [ {} ]}\n", r#"t/ {"data":[{}]}"#);
    assert!(check(file, "", &[document]).warnings[0].contains("one object"));
    assert!(check(file.repeat(2), "", &[document; 2]).warnings.is_empty());
    for pandas in [r#"{"n":{"0":1}}"#, r#"{"columns":["n"],"data":[[1]]}"#] {
        assert!(check(pandas, "", &[&format!("t/ {pandas}")]).warnings[0].contains("pandas"));
    }
}

#[test]
fn text_sequences_are_read_like_lines() {
    check("\u{1e}{\"n\":1}\n\u{1e}{\"n\":2}\n", "", &[r#"t/ {"n":1}"#, r#"t/ {"n":2}"#]);
}

/// A reader that held the whole file would never send a batch.
#[test]
fn endless_files_yield_batches() {
    struct Endless(&'static [u8], usize);
    impl std::io::Read for Endless {
        fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
            assert!(self.1 < 2 * limits::IMPORT_SAMPLE_BYTES_MAX, "the file is held back");
            let count = std::io::Read::read(&mut &self.0[self.1 % self.0.len()..], buffer)?;
            self.1 += count;
            Ok(count)
        }
    }
    struct FirstStep;
    impl crate::Sink for FirstStep {
        fn content_id(&self, _: &str) -> Vec<u8> {
            Vec::new()
        }
        fn send(&mut self, _: Step) -> Result<(), Error> {
            Err(Error::Stopped)
        }
    }
    for (start, item) in [
        ("", "{\"n\":1}\n"),
        ("[", "{\"n\":1},"),
        ("a,b\n", "1,some text\n"),
        (r#"{"total_rows":1,"rows":["#, r#"{"doc":{"n":1}},"#),
        (r#"{"type":"FeatureCollection","features":["#, "{},"),
    ] {
        let file = std::io::Read::chain(start.as_bytes(), Endless(item.as_bytes(), 0));
        let result = crate::read(file, Options::default(), &mapping(""), &mut FirstStep);
        assert_eq!(result, Err(Error::Stopped), "{start}");
    }
}

#[test]
fn bad_files_and_options_are_refused() {
    for (file, options, words) in [
        ("just text\nand more\n", "", "expected JSON, or CSV"),
        ("a\0,\0b\0", "", "in UTF-8"),
        ("PK\x03\x04\x14\0", "", "a zip archive"),
        ("BZh91AY&SY", "", "bzip2"),
        ("a,b\n1,2,3\n", "", "byte 4 is invalid: the row has 3 cells"),
        ("a,b\n\"1,2\n3,4\n", "", "byte 4: a quote in this row is never closed"),
        ("a,b\n\"1\"x,2\n", "", "text after a closing quote"),
        ("a,b\n1,2\n3", "", "truncated"),
        ("a,b\nx,2\n", "type:a=number", "has the type number, but the value \"x\""),
        ("a,b\n1,2\n", "type:c=text", "no column \"c\""),
        ("a,b\n1,2\n", "type:a=date", "is not a type"),
        ("a,b\n,2\n", "id:a", "null cannot be an ID"),
        ("{\"a\":1}", "id:b", "has no field \"b\""),
        ("{\"a\":1}", "type:a=text", "only the columns of CSV"),
        ("{\"a\":1 2}", "", "byte 0 is invalid"),
        ("[{\"a\":1 2}]", "", "malformed at byte 1"),
        ("[1]", "", "must be a JSON object"),
        (r#"{"total_rows":1,"rows":[{"id":"a"}]}"#, "", "include_docs=true"),
        (JSONL, "id:a", "has its own IDs"),
    ] {
        assert_refused(file, options, words);
    }
    for file in [ARRAY, COUCHDB, GEOJSON] {
        for length in 1..file.len() {
            assert_refused(&file[..length], "", "truncated at byte");
        }
    }
}

#[test]
fn damaged_files_yield_their_other_documents() {
    let options = Options { skip_invalid: true, partial: true, ..Options::default() };
    let read = |file: &[u8]| describe(&read_mapped(file, options, &mapping("")).unwrap().0);
    assert_eq!(read(b"{\"a\":1}\n{\"a\":\"\n{\"a\":3}\n"), [r#"t/ {"a":1}"#, r#"t/ {"a":3}"#]);
    let packed = gzip(format!("a,b\n{}", "1,2\n".repeat(100)).as_bytes());
    assert_eq!(read(&packed[..packed.len() - 1]).len(), 100);
}

#[test]
fn collection_is_named_after_the_file() {
    for (file, collection) in
        [("dumps/order-lines.csv.gz", "order_lines"), ("Städte.v2.json", "Städte_v2"), ("", "")]
    {
        assert_eq!(collection_of(file), collection);
    }
    assert_eq!(collection_of(&"é".repeat(100)).len(), limits::COLLECTION_BYTES_MAX);
}
