//! Tests the state of long-running operations. The tests play the leader and propose the steps themselves.

use prost::Message as _;
use rookery_proto::{
    document::v1::{
        ForeignVersion, GetDocumentRequest, Patch, RevisionRule, VectorPart, patch::Change,
    },
    log::v1::{
        CancelOperation, ChangeByQuery, DatabaseCommand, DatabaseOutcome, OperationProgress,
        OperationRecord, QueryMatch, Refusal, ReportOperation, RevertDatabase, SetRevisionRules,
        StartOperation, StepOperation, database_command::Command, start_operation::Task,
    },
    operation::v1::{GetOperationRequest, ListOperationsRequest, OperationState},
};

use super::{
    conflicts,
    script::{Session, check, join},
};
use crate::limits;

const APPEND: &str = r#"[{"op":"add","path":"/log/-","value":1}]"#;

fn apply(session: &mut Session, command: Command) -> Result<DatabaseOutcome, Refusal> {
    session.apply(DatabaseCommand { writes: Vec::new(), command: Some(command) })
}

fn start_command(kind: &str, task: Option<Task>) -> Command {
    Command::StartOperation(StartOperation { kind: kind.into(), task, ..<_>::default() })
}

fn start(session: &mut Session, task: Option<Task>) -> u64 {
    apply(session, start_command("patch-by-query", task)).unwrap().operation_id
}

fn patch(operations: &str, stop_on_failure: bool) -> Option<Task> {
    let patch =
        Some(Patch { change: Some(Change::JsonPatch(operations.into())), ..<_>::default() });
    Some(Task::ChangeByQuery(ChangeByQuery { patch, stop_on_failure, ..<_>::default() }))
}

fn revert(to_unix_ms: i64, collection: &str) -> Option<Task> {
    Some(Task::RevertDatabase(RevertDatabase { to_unix_ms, collection: collection.into() }))
}

fn trim(versions_max: u32) -> Command {
    let rules = vec![RevisionRule { versions_max, ..<_>::default() }];
    Command::SetRevisionRules(SetRevisionRules { rules, ..<_>::default() })
}

fn cancel(id: u64) -> Command {
    Command::CancelOperation(CancelOperation { id, kind: "patch-by-query".into() })
}

fn report(id: u64, run: u64, changed: u64) -> Command {
    let progress = Some(OperationProgress {
        state: OperationState::Running.into(),
        changed,
        ..<_>::default()
    });
    Command::ReportOperation(ReportOperation { id, run, runner: "n1".into(), progress })
}

fn record(session: &Session, id: u64) -> OperationRecord {
    let key = [[0x1c].as_slice(), &id.to_be_bytes()].concat();
    OperationRecord::decode(session.records()[&key].as_slice()).unwrap()
}

/// Prepares a step in which the current versions of these documents are the last matches.
fn prepare(session: &Session, id: u64, documents: &str) -> Command {
    let record = record(session, id);
    let matches = documents.split_whitespace().map(|id| {
        let found = session.read(|it: &mut GetDocumentRequest| it.id = id.into());
        let conflicts = record.pending.iter().find(|it| it.id == id).map_or(0, |it| it.conflicts);
        QueryMatch { id: id.into(), etag: found.unwrap().document.unwrap().etag, conflicts }
    });
    let (number, matches) = (record.steps, matches.collect());
    Command::StepOperation(StepOperation {
        id,
        number,
        matches,
        is_scanned: true,
        ..<_>::default()
    })
}

fn step(session: &mut Session, id: u64, documents: &str) -> String {
    let command = prepare(session, id, documents);
    apply(session, command).unwrap();
    show(session, id)
}

/// Returns the state, the number of changed items, and the failures.
fn show(session: &Session, id: u64) -> String {
    match session.read(|it: &mut GetOperationRequest| it.id = id.to_string()) {
        Ok(found) => {
            let operation = found.operation.unwrap();
            let failures = operation.failures.iter().map(|it| format!("{} {}", it.id, it.reason));
            format!("{:?} {} {}", operation.state(), operation.changed, join(failures))
        }
        Err(refusal) => refusal.reason,
    }
}

#[test]
fn a_refused_write_rolls_back_only_its_own_document() {
    let mut session = check(
        r#"
        rule versions=5
        index u in=c fields=n unique
        due
        put a {"m":1} in=c; put b {"m":1} in=c; put c {} in=c; put d {"m":2} in=c
        "#,
    );
    let id = start(&mut session, patch(r#"[{"op":"move","from":"/m","path":"/n"}]"#, false));
    assert_eq!(step(&mut session, id, "a b c d"), "Done 2 b UNIQUE_VIOLATION, c PATCH_FAILED");
    session.check(
        r#"
        show history b => current {"m":1}
        show history d => current {"n":2}, {"m":2}
        feed from-start => b, c, a, d
        "#,
    );
}

#[test]
fn an_operation_respects_the_size_limit_and_can_stop_at_a_failure() {
    let mut session = check(r#"put a {"log":[]}; put b {"log":[]}; put c {"log":[]}"#);
    session.check("show size => 798\nlimit 799");
    let id = start(&mut session, patch(APPEND, true));
    assert_eq!(step(&mut session, id, "a b c"), "Failed 1 b DATABASE_FULL");
    session.check("show size => 799");
}

#[test]
fn a_changed_document_is_retried_ten_times() {
    let mut session = check(r#"put a {"log":[]}; put gone {}; put hot {}; put other {}"#);
    let id = start(&mut session, patch(APPEND, false));
    let first = prepare(&session, id, "a gone hot other");
    session.check(r#"put a {"log":[0]}; delete gone; put hot {}; put other {}"#);
    apply(&mut session, first.clone()).unwrap();
    assert_eq!(join(record(&session, id).pending.into_iter().map(|it| it.id)), "a, hot, other");
    assert_eq!(apply(&mut session, first).unwrap_err().reason, "CONCURRENCY");
    for retry in 0..10 {
        let next = prepare(&session, id, if retry == 0 { "a hot" } else { "hot" });
        session.check("put hot {}");
        apply(&mut session, next).unwrap();
    }
    assert_eq!(show(&session, id), "Done 1 hot CONCURRENCY");
    session.check(r#"show documents a other => {"log":[0,1]}, {}"#);
}

#[test]
fn large_documents_are_spread_over_several_steps() {
    let json = format!(r#"{{"log":[],"text":"{}"}}"#, "x".repeat(3 << 20));
    let mut session = check(&format!("put a {json}; put b {{\"log\":[]}}"));
    let id = start(&mut session, patch(APPEND, false));
    assert_eq!(step(&mut session, id, "a b"), "Running 1 -");
    assert_eq!(step(&mut session, id, ""), "Done 2 -");
}

#[test]
fn no_step_is_applied_after_a_cancellation() {
    let mut session = check(r#"put a {"log":[]}"#);
    let id = start(&mut session, patch(APPEND, false));
    let late = prepare(&session, id, "a");
    let other_kind = CancelOperation { id, kind: "delete-by-query".into() };
    assert!(apply(&mut session, Command::CancelOperation(other_kind)).is_err());
    apply(&mut session, cancel(id)).unwrap();
    assert!(apply(&mut session, late).is_err());
    assert_eq!(show(&session, id), "Cancelled 0 -");
}

#[test]
fn only_the_first_runner_can_report() {
    use OperationState::{Cancelled, Running, Unspecified};
    let mut session = Session::default();
    let (id, stepped) = (start(&mut session, None), start(&mut session, patch(APPEND, false)));
    for (command, expected) in [
        (report(stepped, 7, 1), Unspecified),
        (report(id, 7, 1), Running),
        (cancel(id), Unspecified),
        (report(id, 7, 2), Cancelled),
        (report(id, 8, 9), Unspecified),
    ] {
        assert_eq!(apply(&mut session, command).unwrap().operation_state(), expected);
    }
    assert_eq!(show(&session, id), "Cancelled 2 -");
}

#[test]
fn a_report_cannot_change_the_runner() {
    let mut session = Session::default();
    let id = start(&mut session, None);
    apply(&mut session, report(id, 7, 1)).unwrap();
    let forged = ReportOperation { id, run: 7, runner: "n2".into(), progress: None };
    apply(&mut session, Command::ReportOperation(forged)).unwrap();
    assert_eq!(record(&session, id).runner, "n1");
}

#[test]
fn users_cannot_take_the_slots_of_operators() {
    let mut session = Session::default();
    for kind in ["patch-by-query", "compact-database"] {
        for _ in 0..16 {
            apply(&mut session, start_command(kind, None)).unwrap();
        }
        let refusal = apply(&mut session, start_command(kind, None)).unwrap_err();
        assert_eq!(refusal.reason, "LIMIT_EXCEEDED");
    }
}

#[test]
fn the_last_thousand_ended_operations_are_kept_for_a_week() {
    let mut session = check("at 1000");
    let active = start(&mut session, None);
    // Without histories, a trim ends at once.
    let rules = SetRevisionRules::default();
    for _ in 0..=limits::OPERATIONS_ENDED_MAX {
        apply(&mut session, Command::SetRevisionRules(rules.clone())).unwrap();
    }
    let first = session.read(|it: &mut ListOperationsRequest| it.page_size = 999).unwrap();
    let rest = session.read(|it: &mut ListOperationsRequest| it.page_token = first.next_page_token);
    assert_eq!(join(rest.unwrap().operations.into_iter().map(|it| it.id)), "3, 1");
    assert_eq!(show(&session, 2), "NOT_FOUND");
    session.check("show next-due => 604801000\nat 604801000\ndue\nshow next-due => -");
    assert_eq!([show(&session, 1002), show(&session, active)], ["NOT_FOUND", "Running 0 -"]);
}

#[test]
fn ended_operations_with_many_failures_are_discarded_earlier() {
    let mut session = check("at 1000");
    let mut progress = OperationProgress { state: OperationState::Done.into(), ..<_>::default() };
    let text = "x".repeat(limits::OPERATION_TEXT_BYTES_MAX);
    for _ in 0..limits::OPERATION_FAILURES_MAX {
        crate::operations::add_failure(&mut progress, &text, &text, &text);
    }
    for _ in 0..40 {
        let (id, progress) = (start(&mut session, None), Some(progress.clone()));
        let report = ReportOperation { id, run: 1, progress, ..<_>::default() };
        apply(&mut session, Command::ReportOperation(report)).unwrap();
    }
    let kept = session.records().keys().filter(|key| key[0] == 0x1c && key.len() == 9).count();
    assert_eq!((kept, show(&session, 1).as_str()), (27, "NOT_FOUND"));
}

#[test]
fn a_revert_returns_each_document_to_its_state_at_that_time() {
    let mut session = check(
        r#"
        at 10
        rule versions=9; rule in=short versions=1; rule in=purged versions=1 purge; rule in=plain off
        put changed {"n":1}; put deleted {"n":1}; put again {}; put same {}; put trimmed {} in=short; put plain {} in=plain
        at 20
        put changed {"n":2}; delete again
        at 21
        put changed {"n":3}; delete deleted; put again {}; put new {} in=purged; put trimmed {}; put plain {"n":2}; put brief {}
        put changed {"n":4}; put trimmed {"n":3}; delete brief
        "#,
    );
    for time in [0, 22] {
        let refusal = apply(&mut session, start_command("revert-revisions", revert(time, "")));
        assert_eq!(refusal.unwrap_err().field, "to_unix_ms");
    }
    let id = start(&mut session, revert(20, "purged"));
    assert_eq!(step(&mut session, id, ""), "Done 1 -");
    let id = start(&mut session, revert(20, ""));
    assert_eq!(step(&mut session, id, ""), "Done 3 trimmed NOT_FOUND");
    session.check(
        r#"
        show documents changed deleted trimmed plain => {"n":2}, {"n":1}, {"n":3} in=short, {"n":2} in=plain
        show deleted => again, brief, new
        show history new => deleted, {}
        show history same => current {}
        "#,
    );
}

#[test]
fn a_revert_finds_documents_that_were_moved_to_another_collection() {
    let mut session = check(
        r#"
        at 10
        rule in=accounts versions=9; rule in=other versions=9
        put a {"n":1} in=accounts; put b {"n":1} in=accounts; put left {} in=accounts
        put left {} in=plain
        at 30
        put a {"n":2} in=other; put b {"n":2} in=plain; put left {"n":2}
        "#,
    );
    let id = start(&mut session, revert(20, "accounts"));
    assert_eq!(step(&mut session, id, ""), "Done 1 b CONCURRENCY");
    session.check(r#"show documents a b => {"n":1} in=accounts, {"n":2} in=plain"#);
}

#[test]
fn a_revert_does_not_guess_across_a_gap_in_the_history() {
    let script = "rule versions=9\nput a {}\nput a {}\nrule off\nat 9\nput a {}\nrule versions=9";
    let mut session = check(script);
    let id = start(&mut session, revert(5, ""));
    assert_eq!(step(&mut session, id, ""), "Done 0 a NOT_FOUND");
}

#[test]
fn a_revert_lists_deleted_documents_whose_version_was_never_kept() {
    let mut session = check("put a {}; put b {}\nat 9\nput a {}; put b {}; put later {}");
    apply(&mut session, trim(9)).unwrap();
    session.check("delete a; delete b; delete later\nput b {}");
    let id = start(&mut session, revert(5, ""));
    assert_eq!(step(&mut session, id, ""), "Done 0 a NOT_FOUND, b NOT_FOUND, later NOT_FOUND");
}

#[test]
fn a_revert_deletes_a_document_only_if_it_certainly_did_not_exist() {
    let overwrites = "put a {}\n".repeat(5);
    for (rule, afterwards) in [
        ("versions=3", overwrites.as_str()),
        ("versions=3 purge", "due\nput a {}"),
        ("versions=3 age=1", "at 9000\ndue\nput a {}"),
        ("versions=3", "delete-revisions a\ndue\nput a {}"),
        ("versions=3 purge", "at 90000\ndue\nput a {}"),
        ("versions=3 purge", "put a {}\ndelete a\nput a {}"),
    ] {
        let mut session = check(&format!("rule {rule}\nretention 60\nat 10\nput a {{}}"));
        session.check(&format!("at 30\ndelete a\nput new {{}}\n{afterwards}"));
        session.check(&"put new {}\n".repeat(5));
        let id = start(&mut session, revert(20, ""));
        assert_eq!(step(&mut session, id, ""), "Done 1 a NOT_FOUND", "{rule}: {afterwards}");
        session.check("check a if=exists; check new if=absent");
    }
}

#[test]
fn a_revert_undoes_merges_whatever_time_their_sender_gave() {
    let mut session = check("rule versions=9\nat 10\nput a {\"n\":1}\nat 30");
    let mut forged = conflicts::versions(&session).remove(0);
    forged.vector.push(VectorPart { source: "f".repeat(32), index: 1 });
    (forged.json, forged.modified_unix_ms) = (b"{}".into(), 1);
    conflicts::merge(&mut session, forged.clone());
    conflicts::merge(&mut session, ForeignVersion { id: "new".into(), ..forged.clone() });
    assert_eq!(session.history("a").unwrap()[0].modified_unix_ms, 30);
    let id = start(&mut session, revert(20, ""));
    assert_eq!(step(&mut session, id, ""), "Done 2 -");
    session.check("show documents a new => {\"n\":1}");

    let ahead = ForeignVersion { id: "ahead".into(), modified_unix_ms: 9000, ..forged };
    conflicts::merge(&mut session, ahead);
    session.check("at 50");
    let id = start(&mut session, revert(40, ""));
    assert_eq!(step(&mut session, id, ""), "Done 0 -");
}

#[test]
fn a_revert_restores_expiry_times_and_revives_nothing_that_has_expired() {
    let mut session = check(
        "
        rule versions=9
        at 10
        put token {} expires=30 as=token
        put lease {} expires=900; put renewed {} expires=30; put permanent {} in=c
        at 25
        expiration on; in=c life=10
        patch lease expires=0; patch renewed expires=900; put permanent {}
        at 40
        due
        ",
    );
    let id = start(&mut session, revert(20, ""));
    assert_eq!(step(&mut session, id, ""), "Done 3 -");
    session.check(
        "
        show documents lease permanent => {} expires=900, {} in=c
        show deleted => renewed, token
        revert token $token
        show documents token => {}
        ",
    );
}

#[test]
fn reverts_and_trims_continue_at_their_cursor() {
    let puts = Vec::from_iter((0..600).map(|number| format!("put {number} {{}}"))).join("; ");
    let mut session = check(&format!("rule versions=9\n{puts}\nat 9\n{puts}"));
    let id = start(&mut session, revert(5, ""));
    assert_eq!(step(&mut session, id, ""), "Running 337 -");
    assert_eq!(step(&mut session, id, ""), "Done 600 -");

    let [replaced, id] = [2, 1].map(|count| apply(&mut session, trim(count)).unwrap().operation_id);
    assert_eq!(show(&session, replaced), "Cancelled 0 -");
    session.check("show trimming => true");
    let last = (0..10).map(|_| step(&mut session, id, "")).find(|it| !it.starts_with("Running"));
    assert_eq!(last.unwrap(), "Done 600 -");
    session.check("show trimming => false\nshow history 99 => current {}, {}");
}

#[test]
fn operation_commands_and_records_match_the_golden_file() {
    let mut session = check("at 5\nput a {\"log\":[]}; put b {}; put c {}");
    let matches = [("a", "7-1-0"), ("b", "7-1-1"), ("c", "7-0-0")].map(|(id, etag)| QueryMatch {
        id: id.into(),
        etag: etag.into(),
        conflicts: 1,
    });
    let step = StepOperation {
        id: 2,
        matches: matches.into(),
        cursor: Some("c".into()),
        ..<_>::default()
    };
    let mut printed =
        "# Each command with its outcome and the records that it writes.\n".to_owned();
    for command in [
        start_command("patch-by-query", patch(APPEND, false)),
        Command::StepOperation(step),
        cancel(2),
        start_command("import-database", None),
        report(5, 7, 1),
        start_command("revert-revisions", revert(1, "c")),
        trim(2),
        trim(1),
    ] {
        let command = DatabaseCommand { writes: Vec::new(), command: Some(command) };
        assert_eq!(crate::since(&command), 1);
        let before = session.records();
        printed += &format!("\ncommand [{}]\n", hex::encode(command.encode_to_vec()));
        printed += &format!(
            "outcome [{}]\n",
            hex::encode(session.apply(command).unwrap().encode_to_vec())
        );
        for (key, value) in
            session.records().iter().filter(|(key, value)| before.get(*key) != Some(value))
        {
            printed += &format!("+ {} [{}]\n", hex::encode(key), hex::encode(value));
        }
    }
    expect_test::expect_file!["operations.golden.txt"].assert_eq(&printed);
}
