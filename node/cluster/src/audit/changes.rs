//! Converts commands and state changes to readable names and values for the audit log.
//!
//! Field names come from the protobuf descriptors, so new commands and records need no code here.
//! Numbers, text, thumbprints and IDs are shown by value. Certificates are shown as their thumbprint. For other fields,
//! only the length is shown.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use prost::Message as _;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, ReflectMessage as _, Value,
};
use rookery_audit::text::{escaped, escaped_within};
use rookery_authz::{Access, Clearance};
use rookery_base::names::Thumbprint;
use rookery_proto::log::v1::{AuditChange, AuditDifference, AuditField, ClusterCommand};
use rookery_state::{results::Error, storage::Overlay};

use crate::{limits, records};

/// The protobuf descriptors, which are compiled into this program.
static CONTRACT: LazyLock<Option<DescriptorPool>> =
    LazyLock::new(|| DescriptorPool::decode(rookery_proto::DESCRIPTORS).ok());

/// Fields that are not shown: they change with every command, and their value is the log index, which the audit record
/// already contains.
const UNTOLD: &[&str] = &["revision", "registry_revision"];

/// Key prefixes of the records that belong to the audit log itself, or to the observer log.
const OWN_KINDS: &[u8] = &[0x1c, 0x1d, 0x1e, 0x2a, 0x36];

/// Byte fields that are shown in hex. They contain identifiers, never secrets.
const SHOWN_BYTES: &[&str] = &[
    "thumbprint",
    "thumbprints",
    "revoked_thumbprints",
    "created_by",
    "enrolled_by",
    "author",
    "incarnation",
    "actor",
    "token_id",
];

/// A text field is redacted if its name contains one of these words.
const SECRET_WORDS: &[&str] = &["secret", "password", "passphrase", "recovery", "private"];

/// A text summary of what a command requests.
pub(super) struct CommandSummary {
    /// Name of the command in the log format, such as `put_certificate`.
    pub kind: String,
    /// The command's target, such as `node 3`; empty if the command names none.
    pub target: String,
    /// The fields of the command.
    pub fields: Vec<AuditField>,
}

fn message_named(name: &str) -> Option<MessageDescriptor> {
    CONTRACT.as_ref()?.get_message_by_name(name)
}

/// Describes what a command requests.
pub(super) fn summarize(command: &ClusterCommand) -> CommandSummary {
    let mut request =
        CommandSummary { kind: String::new(), target: String::new(), fields: Vec::new() };
    let decoded = message_named("rookery.log.v1.ClusterCommand")
        .and_then(|it| DynamicMessage::decode(it, command.encode_to_vec().as_slice()).ok());
    let Some(decoded) = decoded else { return request };
    if let Some((field, Value::Message(inner))) = decoded.fields().next() {
        request.kind = field.name().to_owned();
        request.target = target(inner);
        let shown = inner.fields().take(limits::AUDIT_FIELDS_MAX);
        request.fields = shown
            .map(|(field, value)| AuditField {
                name: field.name().to_owned(),
                value: escaped(&shown_value(&field, value)),
            })
            .collect();
    }
    request
}

/// Returns a command's target, such as `node 3`. Uses the first of the fields below that is set.
fn target(command: &DynamicMessage) -> String {
    const TELLING: &[(&str, &str)] = &[
        ("thumbprint", "certificate"),
        ("thumbprints", "certificates"),
        ("der", "certificate"),
        ("node_id", "node"),
        ("token_id", "join token"),
        ("cluster_id", "cluster"),
    ];
    let kind = command.descriptor().name().to_owned();
    for (name, what) in TELLING {
        if let Some(field) = command.descriptor().get_field_by_name(name)
            && command.has_field(&field)
        {
            let value = shown_value(&field, &command.get_field(&field));
            let value = value.trim_start_matches("certificate ");
            return escaped(&format!("{what} {value}"));
        }
    }
    match kind.as_str() {
        "ChangeServerCas" => return "server CAs".to_owned(),
        "SetSecurityPolicy" | "ChangeOutboundRules" => return "security policy".to_owned(),
        other if other.ends_with("CertificateReplacement") => {
            return "server certificates".to_owned();
        }
        _ => {}
    }
    for name in ["name", "id"] {
        if let Some(field) = command.descriptor().get_field_by_name(name) {
            let what = thing(&kind);
            let value = shown_value(&field, &command.get_field(&field));
            return escaped(format!("{what} {value}").trim());
        }
    }
    String::new()
}

/// Derives the target type from a message name: `CreateDatabase` targets a database, and `RevokeJoinToken` a join
/// token.
fn thing(message: &str) -> String {
    let mut words: Vec<String> = Vec::new();
    for c in message.chars() {
        if c.is_uppercase() {
            words.push(String::new());
        }
        if let Some(word) = words.last_mut() {
            word.extend(c.to_lowercase());
        }
    }
    words.retain(|word| {
        !matches!(word.as_str(), "state" | "record" | "group" | "change" | "replicas" | "nodes")
    });
    words.split_first().map_or_else(String::new, |(_, rest)| rest.join(" "))
}

/// Returns the changes that a command made, and the number of changed records omitted from the list.
pub(super) fn of(
    changed: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    state: &Overlay<'_>,
) -> Result<(Vec<AuditChange>, u64), Error> {
    let mut changes = Vec::new();
    let mut left_out = 0;
    for (key, before) in changed {
        let Some((kind, what, message)) = kind_of(&key) else { continue };
        if OWN_KINDS.contains(&kind) {
            continue;
        }
        let after = state.get(&key)?;
        if before == after {
            continue;
        }
        if changes.len() >= limits::AUDIT_CHANGES_MAX {
            left_out += 1;
            continue;
        }
        let (before, after) = (decoded(message, before), decoded(message, after));
        let fields = differences(before.as_ref(), after.as_ref());
        if !fields.is_empty() {
            let record = label(what, &key, after.as_ref().or(before.as_ref()));
            changes.push(AuditChange { record, fields });
        }
    }
    Ok((changes, left_out))
}

fn kind_of(key: &[u8]) -> Option<(u8, &'static str, &'static str)> {
    let prefix = key.first()?;
    records::KINDS.iter().copied().find(|(of, _, _)| of == prefix)
}

fn decoded(message: &str, bytes: Option<Vec<u8>>) -> Option<DynamicMessage> {
    DynamicMessage::decode(message_named(message)?, bytes?.as_slice()).ok()
}

/// Returns the label of a record, such as `database 3 sales`.
fn label(what: &str, key: &[u8], record: Option<&DynamicMessage>) -> String {
    if let Some(node_id) = records::declaring_node(key) {
        return format!("well-known admins of node {node_id}");
    }
    let id = match records::shown_id(key) {
        [] | [0] => String::new(),
        id => match <[u8; 8]>::try_from(id) {
            Ok(number) => u64::from_be_bytes(number).to_string(),
            Err(_) => match std::str::from_utf8(id) {
                Ok(text) if id.len() != 32 => text.to_owned(),
                Ok(_) | Err(_) => hex::encode(id),
            },
        },
    };
    let name = record.and_then(|record| {
        let field = record.descriptor().get_field_by_name("name")?;
        record.get_field(&field).as_str().map(str::to_owned)
    });
    let words = [what.to_owned(), id, name.unwrap_or_default()];
    escaped(words.join(" ").trim())
}

/// Returns the fields that differ. For lists, only the added and removed elements.
fn differences(
    before: Option<&DynamicMessage>,
    after: Option<&DynamicMessage>,
) -> Vec<AuditDifference> {
    let Some(either) = after.or(before) else { return Vec::new() };
    let mut differences = Vec::new();
    for field in either.descriptor().fields() {
        let value = |of: Option<&DynamicMessage>| {
            of.filter(|of| of.has_field(&field)).map(|of| of.get_field(&field).into_owned())
        };
        let (before, after) = (value(before), value(after));
        if before == after || UNTOLD.contains(&field.name()) {
            continue;
        }
        let (before, after) = shown_difference(&field, before, after);
        if differences.len() < limits::AUDIT_FIELDS_MAX {
            let name = field.name().to_owned();
            differences.push(AuditDifference { name, before, after });
        }
    }
    differences
}

fn shown_difference(
    field: &FieldDescriptor,
    before: Option<Value>,
    after: Option<Value>,
) -> (String, String) {
    if field.is_list() {
        let elements = |value: Option<Value>| -> BTreeSet<String> {
            let Some(Value::List(values)) = value else { return BTreeSet::new() };
            values.iter().map(|it| shown_value(field, it)).collect()
        };
        let (before, after) = (elements(before), elements(after));
        let only = |of: &BTreeSet<String>, other: &BTreeSet<String>| {
            let listed = of.difference(other).cloned().collect::<Vec<_>>().join(", ");
            escaped_within(&listed, limits::AUDIT_LIST_CHARS_MAX)
        };
        return (only(&before, &after), only(&after, &before));
    }
    let shown = |value: Option<Value>| {
        value.map_or_else(String::new, |it| escaped(&shown_value(field, &it)))
    };
    (shown(before), shown(after))
}

/// Formats one value, without escaping it.
fn shown_value(field: &FieldDescriptor, value: &Value) -> String {
    let name = field.name();
    match value {
        Value::Bool(it) => it.to_string(),
        Value::I32(it) => it.to_string(),
        Value::I64(it) => it.to_string(),
        Value::U32(it) => number_word(name, *it),
        Value::U64(it) => it.to_string(),
        Value::F32(it) => it.to_string(),
        Value::F64(it) => it.to_string(),
        Value::EnumNumber(it) => enum_word(field, *it),
        Value::String(it) => match SECRET_WORDS.iter().any(|word| name.contains(word)) {
            true => "(not shown)".to_owned(),
            false => it.clone(),
        },
        Value::Bytes(it) => shown_bytes(name, it),
        Value::Message(it) => shown_message(it),
        Value::List(values) => {
            let shown: Vec<String> = values.iter().map(|it| shown_value(field, it)).collect();
            shown.join(", ")
        }
        Value::Map(it) => format!("{} entries", it.len()),
    }
}

fn shown_message(message: &DynamicMessage) -> String {
    let fields = message.fields().filter(|(field, _)| !UNTOLD.contains(&field.name()));
    let shown: Vec<String> = fields
        .map(|(field, value)| format!("{}: {}", field.name(), shown_value(&field, value)))
        .collect();
    format!("{{{}}}", shown.join("; "))
}

/// Returns the name of a purpose, or of a group change's kind or state. Older enums stay numbers, because their audit
/// records must not change.
fn enum_word(field: &FieldDescriptor, number: i32) -> String {
    let kind = field.kind();
    let named = kind.as_enum().filter(|it| {
        let name = it.full_name();
        name.starts_with("rookery.log.v1.GroupChange") || name == "rookery.task.v1.Purpose"
    });
    let value = named.and_then(|it| it.get_value(number));
    let word = value.and_then(|it| Some(it.name().split_once('_')?.1.to_lowercase()));
    word.unwrap_or_else(|| number.to_string())
}

fn number_word(field: &str, number: u32) -> String {
    let word = match field {
        "clearance" => Clearance::try_from(number).ok().map(|it| it.to_string()),
        "access" => Access::try_from(number).ok().map(|it| it.title().to_owned()),
        _ => None,
    };
    word.unwrap_or_else(|| number.to_string())
}

fn shown_bytes(field: &str, bytes: &[u8]) -> String {
    match field {
        "der" | "certificate" | "node_certificates" | "server_cas" => {
            format!("certificate {}", Thumbprint::of(bytes))
        }
        shown if SHOWN_BYTES.contains(&shown) && bytes.len() <= 32 => hex::encode(bytes),
        _ => format!("({} bytes)", bytes.len()),
    }
}
