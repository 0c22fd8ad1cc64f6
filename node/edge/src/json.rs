//! Converts between the messages of the contract and JSON, for scripts and for the HTTP API.
//!
//! Requests are encoded while they are read. A tree of values would take up to a hundred times the size of its JSON.

use std::{
    collections::BTreeMap,
    fmt::{self, Display},
    sync::LazyLock,
};

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD},
};
use prost::encoding::{self, WireType};
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor,
    MethodDescriptor, OneofDescriptor, ReflectMessage as _, Value,
};
use rookery_proto::codec::{DEPTH_MAX, ELEMENTS_MAX};
use serde::de::{self, Deserializer as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use tonic::Status;

use crate::convert;

/// The names of the `bytes` fields that contain JSON.
const JSON_FIELDS: &[&str] = &["json", "json_patch", "merge_patch", "if_missing", "parameters"];

static DESCRIPTORS: LazyLock<Option<DescriptorPool>> =
    LazyLock::new(|| DescriptorPool::decode(rookery_proto::DESCRIPTORS).ok());

/// How a message is written as JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// The names of the `.proto` files, all integers as numbers, and documents as nested JSON with their exact digits.
    Plain,
    /// The JSON mapping of protobuf: names in camel case, 64-bit integers as strings, and documents in Base64.
    Standard,
}

impl Style {
    /// Returns the name of a field.
    #[must_use]
    pub fn name(self, field: &FieldDescriptor) -> &str {
        match self {
            Self::Plain => field.name(),
            Self::Standard => field.json_name(),
        }
    }

    /// Returns whether a field is written as nested JSON instead of Base64.
    #[must_use]
    pub fn nests(self, field: &FieldDescriptor) -> bool {
        self == Self::Plain
            && matches!(field.kind(), Kind::Bytes)
            && JSON_FIELDS.contains(&field.name())
    }

    /// Returns whether a value of this kind may be given with quotes, or without them.
    fn accepts(self, kind: &Kind, is_quoted: bool) -> bool {
        let is_text = matches!(kind, Kind::String | Kind::Bytes);
        if self == Self::Standard && !is_text && !matches!(kind, Kind::Bool) {
            return true;
        }
        is_quoted == (is_text || matches!(kind, Kind::Enum(_)))
    }
}

/// Returns the descriptor of an RPC with a name such as `rookery.database.v1.DatabaseService/ListDatabases`. The RPC
/// may belong to any listener.
#[must_use]
pub fn rpc(name: &str) -> Option<MethodDescriptor> {
    let (service, method) = name.split_once('/')?;
    let service = DESCRIPTORS.as_ref()?.get_service_by_name(service)?;
    service.methods().find(|it| it.name() == method)
}

/// Parses a request and returns it in the wire format.
///
/// # Errors
/// `INVALID_ARGUMENT` with the path of the field.
pub fn read_message(
    kind: &MessageDescriptor,
    json: &[u8],
    style: Style,
) -> Result<Vec<u8>, Status> {
    let json = serde_json::from_slice::<&RawValue>(json);
    let json = json.map_err(|_| convert::invalid("request", "must be JSON"))?;
    let mut reader = Reader { style, values_left: ELEMENTS_MAX as usize };
    reader.message(kind, json.get(), "request", DEPTH_MAX)
}

/// Appends a field such as `precondition.etag` to a message in the wire format, and thereby overrides its earlier
/// value. Bytes are taken as they are, and all other values are parsed from text without quotes.
///
/// # Errors
/// `INVALID_ARGUMENT` with the name of the field.
pub fn append_field(
    out: &mut Vec<u8>,
    kind: &MessageDescriptor,
    path: &str,
    value: &[u8],
) -> Result<(), Status> {
    let (name, rest) = path.split_once('.').unwrap_or((path, ""));
    let field = kind.get_field_by_name(name);
    let field = field.ok_or_else(|| convert::invalid(name, "is not a known field"))?;
    if let Kind::Message(kind) = field.kind() {
        let mut nested = Vec::new();
        append_field(&mut nested, &kind, rest, value)?;
        append_bytes(out, &field, &nested);
    } else if matches!(field.kind(), Kind::Bytes) {
        append_bytes(out, &field, value);
    } else {
        let text =
            std::str::from_utf8(value).map_err(|_| convert::invalid(name, "must be UTF-8"))?;
        append_scalar(out, &field, text).ok_or_else(|| wrong_type(name, &field.kind()))?;
    }
    Ok(())
}

struct Reader {
    style: Style,
    values_left: usize,
}

impl Reader {
    fn message(
        &mut self,
        kind: &MessageDescriptor,
        json: &str,
        path: &str,
        levels: u32,
    ) -> Result<Vec<u8>, Status> {
        let levels = levels.checked_sub(1);
        let levels = levels.ok_or_else(|| convert::invalid(path, "is nested too deeply"))?;
        // If there are more members than fields, one of them is unknown or repeated.
        let members = children(json, '{', kind.fields().len());
        let members = members.ok_or_else(|| convert::invalid(path, "must be an object"))?;
        let mut out = Vec::new();
        let mut numbers: Vec<u32> = Vec::new();
        let mut oneofs: Vec<OneofDescriptor> = Vec::new();
        for (name, json) in members {
            let (path, json) = (format!("{path}.{name:.64}"), json.get());
            let field = kind.get_field_by_name(&name).or_else(|| {
                kind.get_field_by_json_name(&name).filter(|_| self.style == Style::Standard)
            });
            let field = field.filter(|field| !field.is_map());
            let field = field.ok_or_else(|| convert::invalid(&path, "is not a known field"))?;
            if numbers.contains(&field.number()) {
                return Err(convert::invalid(&path, "is given twice"));
            }
            numbers.push(field.number());
            // Null leaves a field unset, except that a compare-exchange value can be null.
            let is_nullable = name == "json" && self.style.nests(&field);
            if json == "null" && !is_nullable {
                continue;
            }
            // Setting a second case of a oneof would silently drop the first.
            if field.containing_oneof().is_some_and(|oneof| oneofs.contains(&oneof)) {
                return Err(convert::invalid(&path, "cannot be combined with another given field"));
            }
            oneofs.extend(field.containing_oneof());
            if field.is_list() {
                let items = children(json, '[', self.values_left);
                let items = items.ok_or_else(|| convert::invalid(&path, "must be an array"))?;
                for (index, (_, item)) in items.into_iter().enumerate() {
                    self.value(&mut out, &field, item.get(), &format!("{path}[{index}]"), levels)?;
                }
            } else {
                self.value(&mut out, &field, json, &path, levels)?;
            }
        }
        Ok(out)
    }

    fn value(
        &mut self,
        out: &mut Vec<u8>,
        field: &FieldDescriptor,
        json: &str,
        path: &str,
        levels: u32,
    ) -> Result<(), Status> {
        let left = self.values_left.checked_sub(1);
        self.values_left =
            left.ok_or_else(|| convert::invalid("request", "has too many values"))?;
        let kind = field.kind();
        if let Kind::Message(kind) = &kind {
            append_bytes(out, field, &self.message(kind, json, path, levels)?);
            return Ok(());
        }
        if self.style.nests(field) {
            append_bytes(out, field, json.as_bytes());
            return Ok(());
        }
        let is_quoted = json.starts_with('"');
        let text = if is_quoted {
            serde_json::from_str::<String>(json).ok()
        } else {
            Some(json.to_owned())
        };
        let text = text.filter(|_| self.style.accepts(&kind, is_quoted));
        text.and_then(|text| append_scalar(out, field, &text))
            .ok_or_else(|| wrong_type(path, &kind))
    }
}

/// The name and value of an object's member. Items of arrays have no name.
type Child<'a> = (String, &'a RawValue);

/// Splits an object or an array, and stops after the first child beyond `count_max`. Returns `None` if `json` does not
/// begin with `open`.
fn children(json: &str, open: char, count_max: usize) -> Option<Vec<Child<'_>>> {
    if !json.starts_with(open) {
        return None;
    }
    let mut found = Vec::new();
    let collector = Collector { found: &mut found, count_max };
    let is_complete = serde_json::Deserializer::from_str(json).deserialize_any(collector).is_ok();
    (is_complete || found.len() > count_max).then_some(found)
}

struct Collector<'a, 'de> {
    found: &'a mut Vec<Child<'de>>,
    count_max: usize,
}

impl<'de> Collector<'_, 'de> {
    fn add<E: de::Error>(&mut self, child: Child<'de>) -> Result<(), E> {
        self.found.push(child);
        if self.found.len() > self.count_max { Err(E::custom("too many values")) } else { Ok(()) }
    }
}

impl<'de> Visitor<'de> for Collector<'_, 'de> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<(), A::Error> {
        while let Some(member) = members.next_entry::<String, &'de RawValue>()? {
            self.add::<A::Error>(member)?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element::<&'de RawValue>()? {
            self.add::<A::Error>((String::new(), item))?;
        }
        Ok(())
    }
}

/// Returns `None` if `text` is not a value of the field.
fn append_scalar(out: &mut Vec<u8>, field: &FieldDescriptor, text: &str) -> Option<()> {
    let tag = field.number();
    match field.kind() {
        Kind::Bool => encoding::bool::encode(tag, &text.parse::<bool>().ok()?, out),
        Kind::Float => encoding::float::encode(tag, &text.parse::<f32>().ok()?, out),
        Kind::Double => encoding::double::encode(tag, &text.parse::<f64>().ok()?, out),
        Kind::Int32 => encoding::int32::encode(tag, &text.parse::<i32>().ok()?, out),
        Kind::Sint32 => encoding::sint32::encode(tag, &text.parse::<i32>().ok()?, out),
        Kind::Sfixed32 => encoding::sfixed32::encode(tag, &text.parse::<i32>().ok()?, out),
        Kind::Int64 => encoding::int64::encode(tag, &text.parse::<i64>().ok()?, out),
        Kind::Sint64 => encoding::sint64::encode(tag, &text.parse::<i64>().ok()?, out),
        Kind::Sfixed64 => encoding::sfixed64::encode(tag, &text.parse::<i64>().ok()?, out),
        Kind::Uint32 => encoding::uint32::encode(tag, &text.parse::<u32>().ok()?, out),
        Kind::Fixed32 => encoding::fixed32::encode(tag, &text.parse::<u32>().ok()?, out),
        Kind::Uint64 => encoding::uint64::encode(tag, &text.parse::<u64>().ok()?, out),
        Kind::Fixed64 => encoding::fixed64::encode(tag, &text.parse::<u64>().ok()?, out),
        Kind::String => append_bytes(out, field, text.as_bytes()),
        Kind::Bytes => {
            let text = text.trim_end_matches('=');
            let bytes = STANDARD_NO_PAD.decode(text).or_else(|_| URL_SAFE_NO_PAD.decode(text));
            append_bytes(out, field, &bytes.ok()?);
        }
        Kind::Enum(kind) => {
            let case = kind.get_value_by_name(text);
            let case = case.or_else(|| kind.get_value(text.parse::<i32>().ok()?))?;
            encoding::int32::encode(tag, &case.number(), out);
        }
        Kind::Message(_) => return None,
    }
    Some(())
}

fn append_bytes(out: &mut Vec<u8>, field: &FieldDescriptor, bytes: &[u8]) {
    encoding::encode_key(field.number(), WireType::LengthDelimited, out);
    encoding::encode_varint(bytes.len() as u64, out);
    out.extend_from_slice(bytes);
}

fn wrong_type(path: &str, kind: &Kind) -> Status {
    let expected = match kind {
        Kind::Bool => "true or false",
        Kind::Float | Kind::Double => "a number",
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => "a 32-bit integer",
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => "a 64-bit integer",
        Kind::Uint32 | Kind::Fixed32 => "an unsigned 32-bit integer",
        Kind::Uint64 | Kind::Fixed64 => "an unsigned 64-bit integer",
        Kind::String => "a string",
        Kind::Bytes => "a string in Base64",
        Kind::Enum(_) => "a name of the enum, as in the .proto file",
        Kind::Message(_) => "an object",
    };
    convert::invalid(path, format!("must be {expected}"))
}

/// Appends a response. Fields with default values are included; messages and optional fields only if they are set.
pub fn write_message(out: &mut String, message: &DynamicMessage, style: Style) {
    let kind = message.descriptor();
    let fields = kind.fields().filter(|it| !it.supports_presence() || message.has_field(it));
    write_all(out, ['{', '}'], fields, |out, field| {
        write_string(out, style.name(&field));
        out.push(':');
        write_value(out, &field, &message.get_field(&field), style);
    });
}

fn write_value(out: &mut String, field: &FieldDescriptor, value: &Value, style: Style) {
    let plain = |out: &mut String, value: &dyn Display| out.push_str(&value.to_string());
    match value {
        Value::Bool(value) => plain(out, value),
        Value::I64(value) if style == Style::Standard => write_string(out, &value.to_string()),
        Value::U64(value) if style == Style::Standard => write_string(out, &value.to_string()),
        Value::I32(value) => plain(out, value),
        Value::I64(value) => plain(out, value),
        Value::U32(value) => plain(out, value),
        Value::U64(value) => plain(out, value),
        // Unlike `Display`, serde_json writes null for NaN and infinity.
        Value::F32(value) => plain(out, &serde_json::Value::from(*value)),
        Value::F64(value) => plain(out, &serde_json::Value::from(*value)),
        Value::String(text) => write_string(out, text),
        Value::Bytes(bytes) if style.nests(field) => {
            out.push_str(serde_json::from_slice::<&RawValue>(bytes).map_or("null", RawValue::get));
        }
        Value::Bytes(bytes) => write_string(out, &STANDARD.encode(bytes)),
        Value::EnumNumber(number) => {
            match field.kind().as_enum().and_then(|it| it.get_value(*number)) {
                Some(case) => write_string(out, case.name()),
                None => plain(out, number),
            }
        }
        Value::Message(message) => write_message(out, message, style),
        Value::List(items) => {
            write_all(out, ['[', ']'], items, |out, it| write_value(out, field, it, style))
        }
        Value::Map(entries) => {
            let entry = field.kind().as_message().map(MessageDescriptor::map_entry_value_field);
            let sorted: BTreeMap<_, _> =
                entries.iter().map(|(key, it)| (key_text(key), it)).collect();
            write_all(out, ['{', '}'], sorted, |out, (key, value)| {
                write_string(out, &key);
                out.push(':');
                write_value(out, entry.as_ref().unwrap_or(field), value, style);
            });
        }
    }
}

fn write_all<T>(
    out: &mut String,
    [open, close]: [char; 2],
    items: impl IntoIterator<Item = T>,
    write: impl Fn(&mut String, T),
) {
    out.push(open);
    for (index, item) in items.into_iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        write(out, item);
    }
    out.push(close);
}

fn write_string(out: &mut String, text: &str) {
    out.push_str(&serde_json::Value::from(text).to_string());
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key.clone(),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use rookery_proto::document::v1::{GetCountersResponse, PutDocumentRequest};

    use super::{
        Style::{Plain, Standard},
        *,
    };

    const PUT: &str = "rookery.document.v1.DocumentService/PutDocument";
    const BATCH: &str = "rookery.document.v1.DocumentService/BatchWrite";
    const EDIT: &str = "rookery.security.v1.SecurityService/EditCertificate";

    fn read(method: &str, json: &str, style: Style) -> Result<Vec<u8>, Status> {
        read_message(&rpc(method).unwrap().input(), json.as_bytes(), style)
    }

    fn written(kind: MessageDescriptor, message: &[u8], style: Style) -> String {
        let mut json = String::new();
        write_message(&mut json, &DynamicMessage::decode(kind, message).unwrap(), style);
        json
    }

    #[test]
    fn documents_and_large_numbers_keep_their_digits() {
        let plain = r#"{"database":"a\"b","id":"","json":{"n":0.10000000000000000001},"request_id":"","expires_unix_ms":9007199254740993,"refresh_unix_ms":0}"#;
        let standard = r#"{"database":"a\"b","id":"","json":"eyJuIjowLjEwMDAwMDAwMDAwMDAwMDAwMDAxfQ==","requestId":"","expiresUnixMs":"9007199254740993","refreshUnixMs":"0"}"#;
        for (json, style) in [(plain, Plain), (standard, Standard)] {
            let message = read(PUT, json, style).unwrap();
            let typed = PutDocumentRequest::decode(message.as_slice()).unwrap();
            assert_eq!(typed.json, br#"{"n":0.10000000000000000001}"#);
            assert_eq!((typed.expires_unix_ms, typed.collection), (9_007_199_254_740_993, None));
            assert_eq!(written(rpc(PUT).unwrap().input(), &message, style), json);
        }
    }

    #[test]
    fn standard_mapping_accepts_its_other_spellings() {
        for (method, usual, other) in [
            (PUT, r#"{"expiresUnixMs":"-1"}"#, r#"{"expires_unix_ms":-1}"#),
            (PUT, r#"{"json":"+/8="}"#, r#"{"json":"-_8"}"#),
            (PUT, "{}", r#" {"json": null} "#),
            (EDIT, r#"{"clearance":"CLEARANCE_UNSPECIFIED"}"#, r#"{"clearance":0}"#),
        ] {
            let expected = read(method, usual, Standard).unwrap();
            assert_eq!(read(method, other, Standard).unwrap(), expected, "{other}");
        }
    }

    #[test]
    fn enums_lists_and_maps_are_converted() {
        let json = r#"{"clearance":"CLEARANCE_USER","grants":[{"database":"a"},{"database":"b"}],"note":null}"#;
        let edit = written(rpc(EDIT).unwrap().input(), &read(EDIT, json, Plain).unwrap(), Plain);
        let edit: serde_json::Value = serde_json::from_str(&edit).unwrap();
        assert_eq!(edit["clearance"], "CLEARANCE_USER");
        assert_eq!(edit["grants"][1]["database"], "b");
        assert_eq!(edit.get("note"), None);

        let counters = [("b".to_owned(), -2), ("a".to_owned(), 1)].into();
        let bytes = GetCountersResponse { counters, ..Default::default() }.encode_to_vec();
        let kind = rpc("rookery.document.v1.DocumentService/GetCounters").unwrap().output();
        assert_eq!(written(kind.clone(), &bytes, Plain), r#"{"counters":{"a":1,"b":-2}}"#);
        assert_eq!(written(kind, &bytes, Standard), r#"{"counters":{"a":"1","b":"-2"}}"#);
    }

    #[test]
    fn errors_name_the_field() {
        let many = format!(r#"{{"grants":[{}{{}}]}}"#, "{},".repeat(ELEMENTS_MAX as usize));
        let repeated = format!(r#"{{{}"id":null}}"#, r#""id":null,"#.repeat(100));
        let long_name = format!(r#"{{"{}":1}}"#, "n".repeat(10_000));
        for (method, json, expected) in [
            (PUT, "{", "request: must be JSON"),
            (PUT, "[]", "request: must be an object"),
            (PUT, r#"{"databse":"a"}"#, "request.databse: is not a known field"),
            (PUT, r#"{"requestId":"a"}"#, "request.requestId: is not a known field"),
            (PUT, long_name.as_str(), "request.nnn"),
            (PUT, repeated.as_str(), "request.id: is given twice"),
            (
                PUT,
                r#"{"expires_unix_ms":1.5}"#,
                "request.expires_unix_ms: must be a 64-bit integer",
            ),
            (EDIT, r#"{"clearance":"root"}"#, "request.clearance: must be a name of the enum"),
            (
                EDIT,
                r#"{"grants":[{},{"database":1}]}"#,
                "request.grants[1].database: must be a string",
            ),
            (EDIT, many.as_str(), "request: has too many values"),
            (
                BATCH,
                r#"{"writes":[{"delete":{},"put":{}}]}"#,
                "request.writes[0].put: cannot be combined",
            ),
        ] {
            let status = read(method, json, Plain).unwrap_err();
            assert!(status.message().starts_with(expected), "{status}");
            assert!(status.details().len() < 1_000, "{expected}");
        }
    }
}
