//! Tests the settings, sequences, indexes and old versions of imported files.

use rookery_authz::Access;
use rookery_proto::{
    database::v1::ExpirationSettings,
    document::v1::RevisionRule,
    index::v1::{IndexDefinition, IndexField},
    log::v1::{
        BackupIndex, BackupSequence, DatabaseCommand, ImportBatch, ImportItem, ImportedVersion,
        SetExpiration, SetRevisionRules, database_command::Command, import_item::Kind,
    },
};

use super::script::{Session, check};

fn command(kinds: Vec<Kind>) -> DatabaseCommand {
    let items = kinds.into_iter().map(|kind| ImportItem { kind: Some(kind) }).collect();
    let batch = ImportBatch { items, local_source: "f".repeat(32) };
    DatabaseCommand { writes: Vec::new(), command: Some(Command::ImportBatch(batch)) }
}

/// Returns the bits of the items that were left out.
fn import(session: &mut Session, kinds: Vec<Kind>) -> u8 {
    session.apply(command(kinds)).unwrap().skipped_bits.first().copied().unwrap_or(0)
}

fn version(id: &str, number: u32, json: &str, current: bool) -> Kind {
    let (id, json, modified_unix_ms) = (id.into(), json.into(), number.into());
    Kind::Version(ImportedVersion { id, number, json, modified_unix_ms, current, ..<_>::default() })
}

fn rules(versions_max: u32) -> Kind {
    let rules = vec![RevisionRule { versions_max, ..<_>::default() }];
    Kind::RevisionRules(SetRevisionRules { rules, ..<_>::default() })
}

fn expiration(disabled: bool) -> Kind {
    let settings = Some(ExpirationSettings { disabled, lives: Vec::new() });
    Kind::Expiration(SetExpiration { settings, ..<_>::default() })
}

fn sequence(last: u64) -> Kind {
    Kind::Sequence(BackupSequence { prefix: "o/".into(), last })
}

fn index(path: &str) -> Kind {
    let fields = vec![IndexField { path: path.into(), text: false }];
    let definition =
        IndexDefinition { name: "i".into(), collection: "c".into(), fields, ..<_>::default() };
    Kind::Index(BackupIndex { definition: Some(definition), disabled: false })
}

#[test]
fn imported_versions_precede_their_document_and_are_added_once() {
    let mut session = check("at 100\nput a {\"n\":3}");
    let versions = vec![
        version("a", 1, r#"{"n":1}"#, false),
        version("gone", 2, "{}", false),
        version("a", 3, r#"{"n":2}"#, false),
        version("gone", 4, "", false),
        version("a", 5, r#"{"n":3}"#, true),
    ];
    assert_eq!(import(&mut session, vec![rules(5)]), 0);
    assert_eq!(import(&mut session, versions.clone()), 0);
    assert_eq!(import(&mut session, versions), 0b1111);
    let times = session.history("a").unwrap().into_iter().map(|it| it.modified_unix_ms);
    assert_eq!(Vec::from_iter(times), [5, 3, 1]);
    session.check(
        r#"
        show history gone => deleted, {}
        show deleted => gone
        put a {"n":4}
        show history a => current {"n":4}, {"n":3}, {"n":2}, {"n":1}
        revert a 7-0-1 => a
        show documents a => {"n":1}
        "#,
    );
    assert_eq!(
        import(&mut session, vec![version("a", 9, "{}", false)]),
        1,
        "a has its own history"
    );
}

#[test]
fn versions_beyond_the_rule_are_reported() {
    let mut session = check("at 100\nput a {}\nrule versions=2");
    let versions = [1, 2, 3].map(|number| version("a", number, "{}", false));
    assert_eq!(import(&mut session, versions.into()), 0b100);
    assert_eq!(session.history("a").unwrap().len(), 3);
}

#[test]
fn an_import_replaces_nothing() {
    let mut session = Session::default();
    assert_eq!(session.apply(command(Vec::new())).unwrap().skipped, 0);
    for pair in
        [[rules(5), rules(1)], [expiration(true), expiration(false)], [index("a"), index("b")]]
    {
        assert_eq!(import(&mut session, pair.into()), 0b10);
    }
    assert_eq!(import(&mut session, vec![sequence(5), sequence(2)]), 0);
    session.check("put o/ {} => o/6");
    assert_eq!(session.apply(command(Vec::new())).unwrap().skipped, 1);
}

#[test]
fn items_need_the_access_of_their_own_commands() {
    for kind in [rules(1), expiration(true), index("a"), version("a", 1, "{}", false)] {
        let operation = crate::operation(&command(vec![kind.clone()])).unwrap();
        assert_eq!(operation.required(), Access::Admin);
        let hidden = crate::check(&command(vec![sequence(1), kind])).unwrap_err();
        assert_eq!(hidden.field, "items");
    }
    for kind in [rules(0), sequence(0), index(""), version("a", 1, "[]", false)] {
        assert!(crate::check(&command(vec![kind])).is_err());
    }
}
