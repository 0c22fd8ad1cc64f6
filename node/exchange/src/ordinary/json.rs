//! Detects and reads the shapes of JSON files: lines, arrays, CouchDB's `_all_docs` and GeoJSON (RFC 7946).

use super::{Mapper, couchdb, extended, text, unsuitable};
use crate::{Error, batches::Batcher, input::Input, limits, lines, parse};

/// The members of [`rookery_base::jsonl::Line`].
const ENVELOPE_NAMES: &str = "id collection document @expires @refresh etag revision modified created attachments conflicted";
/// Members around the list of a container that are not data.
const CONTAINER_NAMES: &[&str] = &["type", "total_rows", "offset", "update_seq"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// The format `jsonl` without its header.
    Envelopes,
    Lines,
    /// Objects that span several lines.
    Objects,
    Array,
    CouchDb,
    GeoJson,
}

/// Reads a file whose next byte starts a JSON value.
pub(crate) fn read(
    input: &mut Input<'_>,
    batcher: &mut Batcher<'_>,
    mapper: &mut Mapper<'_>,
) -> Result<(), Error> {
    let shape = detect(input.look_ahead()?, mapper.is_plain_json())?;
    let format = match shape {
        Shape::Envelopes => {
            mapper.require_no_options()?;
            return lines::read_plain(input, batcher);
        }
        Shape::Lines => "JSON lines",
        Shape::Objects => "JSON objects",
        Shape::Array => "JSON array",
        Shape::CouchDb => "CouchDB",
        Shape::GeoJson => "GeoJSON",
    };
    if !mapper.mapping.types.is_empty() {
        return Err(unsuitable("only the columns of CSV and TSV have types; omit --types"));
    }
    format.clone_into(&mut mapper.layout.format);
    let may_wrap_documents = matches!(shape, Shape::Lines | Shape::Objects)
        && !mapper.is_plain_json()
        && wraps_list(input.look_ahead()?);
    let mut values = 0_u64;
    // Several arrays or containers may follow each other, such as the pages of `_all_docs`.
    while input.skip_whitespace()?.is_some() {
        values += 1;
        match shape {
            Shape::Envelopes | Shape::Lines | Shape::Objects => {
                read_item(input, batcher, mapper, shape)?;
            }
            Shape::Array => read_array(input, batcher, mapper, shape)?,
            Shape::CouchDb | Shape::GeoJson => read_container(input, batcher, mapper, shape)?,
        }
    }
    if may_wrap_documents && values == 1 {
        let warning = "the file is one object, so it is one document; if an array in it has the documents, \
                       extract them first, as with jq -c '.data[]'; in pandas, use orient=\"records\"";
        batcher.warn(warning.to_owned());
    }
    Ok(())
}

/// Returns whether a member looks like a list of documents or rows, or like a column that pandas has written.
fn wraps_list(json: &[u8]) -> bool {
    let symbols = Vec::from_iter(json.iter().copied().filter(|byte| !byte.is_ascii_whitespace()));
    let contains = |text: &str| symbols.windows(text.len()).any(|window| window == text.as_bytes());
    [r#"":[{"#, r#"":[["#, r#"":{"0":"#].into_iter().any(contains)
}

/// Decides by the members of the first object, as far as `start` contains them.
fn detect(start: &[u8], is_plain: bool) -> Result<Shape, Error> {
    if !start.starts_with(b"{") {
        return Ok(if start.starts_with(b"[") { Shape::Array } else { Shape::Lines });
    }
    let (mut input, mut members) = (Input::decompressing(start)?, Vec::new());
    let is_cut = read_object(&mut input, |input, name| {
        let value = input.value();
        members.push((name, value.as_ref().cloned().unwrap_or_default()));
        value.map(drop)
    })
    .is_err();
    let first = start.get(..usize::try_from(input.position()).unwrap_or(usize::MAX));
    let plain = if first.unwrap_or(start).contains(&b'\n') { Shape::Objects } else { Shape::Lines };
    let value = |name: &str| members.iter().find(|it| it.0 == name).map(|it| it.1.as_slice());
    let has = |name: &str| value(name).is_some();
    let mentions = |text: &[u8]| start.windows(text.len()).any(|window| window == text);
    // With sorted members, the type follows the features.
    let is_geojson = match value("type") {
        Some(kind) => kind == b"\"FeatureCollection\"",
        None => is_cut && (mentions(b"\"Feature\"") || mentions(b"\"coordinates\"")),
    };
    let is_envelope = value("id").map_or(is_cut, |id| id.starts_with(b"\""))
        && value("document").is_some_and(|it| !it.starts_with(b"\""))
        && members.iter().all(|it| ENVELOPE_NAMES.split(' ').any(|name| name == it.0));
    Ok(if is_plain {
        plain
    } else if has("total_rows") && has("rows") {
        Shape::CouchDb
    } else if has("features") && is_geojson {
        Shape::GeoJson
    } else if is_envelope {
        Shape::Envelopes
    } else {
        plain
    })
}

/// Reads an object that has the documents in one of its members.
fn read_container(
    input: &mut Input<'_>,
    batcher: &mut Batcher<'_>,
    mapper: &mut Mapper<'_>,
    shape: Shape,
) -> Result<(), Error> {
    let list = if shape == Shape::CouchDb { "rows" } else { "features" };
    let (position, mut has_list) = (input.position(), false);
    read_object(input, |input, name| {
        if name == list {
            has_list = true;
            return read_array(input, batcher, mapper, shape);
        }
        if !CONTAINER_NAMES.contains(&name.as_str()) {
            batcher.skip(&name);
        }
        input.value().map(drop)
    })?;
    if has_list {
        return Ok(());
    }
    Err(Error::Malformed(position, format!("the object has no member \"{list}\"")))
}

fn read_array(
    input: &mut Input<'_>,
    batcher: &mut Batcher<'_>,
    mapper: &mut Mapper<'_>,
    shape: Shape,
) -> Result<(), Error> {
    read_list(input, *b"[]", |input| read_item(input, batcher, mapper, shape))
}

fn read_item(
    input: &mut Input<'_>,
    batcher: &mut Batcher<'_>,
    mapper: &mut Mapper<'_>,
    shape: Shape,
) -> Result<(), Error> {
    input.skip_whitespace()?;
    let position = input.position();
    let bytes = if shape == Shape::Lines { input.line()? } else { input.value()? };
    let is_plain = mapper.is_plain_json();
    let compact = |bytes: &[u8]| {
        if is_plain || matches!(shape, Shape::CouchDb | Shape::GeoJson) {
            text::compact(bytes.trim_ascii_end())
        } else {
            text::compact_with(bytes.trim_ascii_end(), extended::convert)
        }
    };
    let json = compact(&bytes).or_else(|why| {
        if is_plain || !bytes.starts_with(b"{") || bytes.len() > limits::DOCUMENT_BYTES_MAX {
            return Err(why);
        }
        compact(&extended::wrap_non_finite(&bytes))
    });
    match json {
        Ok(row) if shape == Shape::CouchDb => couchdb::add_row(batcher, mapper, position, &row),
        Ok(json) => {
            if !is_plain && extended::has_unconverted(&json) {
                let warning = "documents keep a $number or $date wrapper, because its value is NaN, infinite or out \
                               of range";
                mapper.warn(warning, 1);
            }
            mapper.add(batcher, position, json)
        }
        Err(why) if shape == Shape::Lines => batcher.add(position, "", Err(why)),
        // The end of a malformed value is unknown. Skipping it could drop any number of documents.
        Err(why) => Err(Error::Malformed(position, why)),
    }
}

/// Reads an object. `read_value` gets the name of each member.
fn read_object(
    input: &mut Input<'_>,
    mut read_value: impl FnMut(&mut Input<'_>, String) -> Result<(), Error>,
) -> Result<(), Error> {
    read_list(input, *b"{}", |input| {
        let name: String = parse(&input.value()?).map_err(|why| input.malformed(why))?;
        input.require(b':')?;
        read_value(input, name)
    })
}

/// Reads comma-separated items and their brackets.
fn read_list(
    input: &mut Input<'_>,
    [open, close]: [u8; 2],
    mut read_next: impl FnMut(&mut Input<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    input.require(open)?;
    if input.accept(close)? {
        return Ok(());
    }
    loop {
        read_next(input)?;
        if !input.accept(b',')? {
            return input.require(close);
        }
    }
}
