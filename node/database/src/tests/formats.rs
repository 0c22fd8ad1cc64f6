//! Golden bytes for every command, outcome, key and record of a database.
//!
//! A difference in the golden file changes the log or disk format, which requires a new command version.
//! `UPDATE_EXPECT=1` rewrites the file.

use prost::Message as _;

use super::script::Session;

const ENTRIES: &[(i64, &str)] = &[
    (1, "rule versions=2 age=100; rule in=x versions=1 purge off"),
    (2, "expiration off if=7-1-0; in=c life=9"),
    (3, "retention 60 if=7-2-0"),
    (4, "reserve o/ 2"),
    (5, "put o/ {} in=c refresh=20; put a {} expires=30 if=absent"),
    (6, "put-value v 1; put-value w 2 expires=40; counter a n add=-2; counter a m add=1"),
    (7, "check a if=exists; delete-value v; counter a m delete"),
    (8, r#"patch a {"n":1} if-missing={} in=c expires=0 refresh=0"#),
    (9, r#"patch a [{"op":"remove","path":"/n"}] in="#),
    (10, "put-value v 1; delete a if=7-9-1"),
    (11, "revert a 7-8-0"),
    (12, "rule versions=1 if=7-3-0"),
    (13, "delete-revisions a"),
    (70_000, "run-due"),
    (70_001, "index t in=i fields=n,~t if=0"),
    (70_002, "index g in=i group=lower(t) sum=s"),
    (70_003, r#"put x {"n":1,"t":"A,b","s":0.5} in=i; put y {"n":1,"s":1e99} in=i"#),
    (70_004, "index u in=i fields=n unique"),
    (70_005, "run-due"),
    (70_006, "index-state disable g"),
    (70_007, "index-reset t"),
    (70_008, "index-delete t"),
    (70_009, "run-due"),
    (70_009, "subscription s create 7-1-0"),
    (70_009, "subscription s take-over w"),
    (70_009, "subscription s ack w 7-2-0"),
    (70_009, "subscription s release w 25 7-3-0 24"),
    (70_009, "subscription s query r"),
    (70_009, "subscription s disable"),
    (70_009, "subscription s delete"),
    (70_009, "subscription s create-from-start"),
    (90_000, "upload one"),
    (90_001, "bulk skip put-with files one; put x {}"),
    (90_002, "upload two"),
    (90_003, "attach files f two"),
    (90_004, "detach files one"),
    (90_005, "upload three"),
    (90_006, "discard three"),
    (90_007, "run-due"),
    (99_000_000, "put k {}; counter k n set=-3 keep"),
];

#[test]
fn commands_and_records_match_the_golden_file() {
    let mut session = Session::default();
    let mut printed =
        "# Each entry with its outcome and the records that it deletes (-) and writes (+).\n"
            .to_owned();
    for (time, line) in ENTRIES {
        session.check(&format!("at {time}"));
        let (command, before) = (session.command(line), session.records());
        printed +=
            &format!("\nat {time}: {line}\ncommand [{}]\n", hex::encode(command.encode_to_vec()));
        let outcome = session.apply(command).expect(line);
        printed += &format!("outcome [{}]\n", hex::encode(outcome.encode_to_vec()));
        let after = session.records();
        for key in before.keys().filter(|key| !after.contains_key(*key)) {
            printed += &format!("- {}\n", hex::encode(key));
        }
        for (key, value) in after.iter().filter(|(key, value)| before.get(*key) != Some(value)) {
            printed += &format!("+ {} [{}]\n", hex::encode(key), hex::encode(value));
        }
    }
    expect_test::expect_file!["formats.golden.txt"].assert_eq(&printed);
}
