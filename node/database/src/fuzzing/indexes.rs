//! Fuzzes index definitions and the key encoding.

use prost::Message as _;
use rookery_json::paths::{Field, Value};
use rookery_proto::{
    index::v1::{IndexDefinition, IndexField},
    log::v1::{
        Command, DatabaseCommand, DeleteDocument, DocumentWrite, PutDocument, PutIndex, applied,
        command, database_command, document_write::Operation,
    },
};
use rookery_state::{fuzzing::Replica, results::COMMAND_VERSION};

use crate::indexes::{Layout, keys};

const DOCUMENTS: [&str; 2] = [
    r#"{"a":"Één twee","b":[{"c":1.5,"d":[1,2]},{"c":"x"},null],"x y":2}"#,
    r#"{"a":{"c":[]},"b":[{"c":1.50}],"c":1e99}"#,
];

/// Checks that the paths of an accepted definition round-trip through printing and parsing, and that writes keep its
/// index consistent.
pub fn definition(bytes: &[u8]) -> bool {
    let Ok(definition) = IndexDefinition::decode(bytes) else { return false };
    if let Err(refusal) = Layout::parse(&definition) {
        assert!(refusal.message.len() < 1_000, "the error message is too long");
        return false;
    }
    let paths = definition.fields.iter().map(|field| &field.path);
    for path in paths.chain(&definition.group_by).chain(&definition.sum) {
        let field = Field::parse(path).unwrap();
        assert_eq!(Field::parse(&field.to_string()), Ok(field));
    }
    let mut replica = Replica::new(7);
    for (index, body) in (1u8..).zip(commands(definition)) {
        let entry = Command {
            version: COMMAND_VERSION,
            request_id: vec![index; 16],
            author: vec![1; 32],
            command: Some(command::Command::Database(body)),
            ..Command::default()
        };
        let reply = replica.batch(|state| crate::apply(index.into(), &entry, state)).unwrap();
        assert!(matches!(reply.outcome, Some(applied::Outcome::Database(_))), "{reply:?}");
        replica.check();
    }
    true
}

/// Creates the index, then creates, overwrites and deletes a document.
fn commands(definition: IndexDefinition) -> [DatabaseCommand; 4] {
    let write = |operation| DatabaseCommand {
        writes: vec![DocumentWrite { id: "a".into(), condition: None, operation: Some(operation) }],
        command: None,
    };
    let [create, overwrite] = DOCUMENTS.map(|json| {
        let collection = Some(definition.collection.clone());
        write(Operation::Put(PutDocument {
            collection,
            json: json.into(),
            ..PutDocument::default()
        }))
    });
    let put = PutIndex { definition: Some(definition), expected_revision: None };
    let put = DatabaseCommand {
        writes: Vec::new(),
        command: Some(database_command::Command::PutIndex(put)),
    };
    [put, create, overwrite, write(Operation::Delete(DeleteDocument {}))]
}

pub fn definition_seeds() -> Vec<Vec<u8>> {
    let field = |path: &str, text| IndexField { path: path.into(), text };
    let base = || IndexDefinition {
        name: "Orders/All".into(),
        collection: "Orders".into(),
        ..<_>::default()
    };
    [
        IndexDefinition { fields: vec![field("lower(a)", false)], unique: true, ..base() },
        IndexDefinition { fields: vec![field("b[].d[]", false), field("`x y`", false)], ..base() },
        IndexDefinition { fields: vec![field("a", true)], ..base() },
        IndexDefinition {
            group_by: vec!["b[].c".into()],
            sum: vec!["b[].d[]".into(), "c".into()],
            ..base()
        },
    ]
    .map(|definition| definition.encode_to_vec())
    .to_vec()
}

/// Checks that components, equality, comparison and canonical JSON agree. Each line of the input is one value.
pub fn key_order(bytes: &[u8]) -> bool {
    let lines = bytes
        .split(|byte| *byte == b'\n')
        .filter(|line| rookery_json::validate_value(line).is_ok());
    let lines: Vec<&[u8]> = lines.take(8).collect();
    for line in &lines {
        let a = Value::new(line);
        let (key_a, canonical) = (keys::component(a), a.to_canonical());
        assert_eq!(a.raw(), line.trim_ascii());
        assert_eq!(keys::component(Value::new(&canonical)), key_a);
        for b in lines.iter().copied().map(Value::new) {
            let key_b = keys::component(b);
            assert_eq!(a.equals(b), key_a == key_b);
            assert_eq!(a.equals(b), canonical == b.to_canonical());
            assert!(key_a >= key_b || keys::after(&key_a) < key_b, "two values share a range");
            if a.kind() < b.kind() || a.compare(b).is_some_and(|order| order.is_lt()) {
                assert!(
                    key_a < key_b || (keys::is_truncated(&key_a) && keys::is_truncated(&key_b))
                );
                assert!(
                    key_a < keys::upper_bound(b, false) && key_b >= keys::lower_bound(a, false)
                );
            }
        }
    }
    lines.len() > 1
}

pub fn key_seeds() -> Vec<Vec<u8>> {
    let long = "x".repeat(254);
    [
        "18 1.80e1 -0.005 -5e-3 0 9007199254740993 12e-1001",
        r#""a" "\u0061" "a\u0000" "é\\" null true"#,
        r#"[1,"]"] [1.0,"]",[]] {"a":1,"b":{}} {"b":{},"a":1}"#,
        format!(r#""{long}" "{long}\u0000" "{long}ab" "{long}ac""#).as_str(),
    ]
    .map(|values| values.replace(' ', "\n").into_bytes())
    .to_vec()
}
