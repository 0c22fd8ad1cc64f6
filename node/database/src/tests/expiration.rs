//! Tests the expiration and refresh of documents.

use prost::Message as _;
use rookery_proto::log::v1::DueFloorsRecord;

use super::script::{Session, check};
use crate::{due::Kind, limits};

#[test]
fn expiration_is_an_ordinary_deletion() {
    check(
        "
        rule versions=5
        put a {} expires=5000 refresh=5000 as=first
        counter a n add=1
        show next-due => 5000
        at 4999
        run-due
        at 5000
        show count => 1
        run-due
        show counters a => NOT_FOUND
        show history a => expired, {}
        feed after=$first => a deleted
        ",
    );
}

#[test]
fn a_write_never_sees_an_expired_document() {
    check(
        "
        rule versions=5
        put a {} in=c expires=5000 as=first
        counter a n add=1
        at 5000
        check a if=$first => CONCURRENCY writes[0].precondition
        patch a expires=0 => NOT_FOUND writes[0]
        counter a n add=1 => NOT_FOUND writes[0]
        put a {} if=absent
        due
        show documents a => {}
        show counters a => -
        show history a => current {}, expired, {}
        ",
    );
}

#[test]
fn the_lifetime_of_a_collection_applies_to_later_puts() {
    check(
        r#"
        put early {} in=c
        expiration on; in=c life=10; in=d life=18446744073709551615
        at 1000
        put a {} in=c; put b {} in=c expires=7000; put far {} in=d
        show documents early a b => {} in=c, {} in=c expires=11000, {} in=c expires=7000
        show documents far => {} in=d expires=9223372036854775807
        at 2000
        patch a {"n":1}; put b {}; put far {} in=
        show documents a b far => {"n":1} in=c expires=11000, {} in=c expires=12000, {}
        "#,
    );
}

#[test]
fn documents_stay_while_expiration_is_off() {
    check(
        "
        expiration off
        at 5000
        put a {} expires=1000 refresh=2000
        due
        show next-due => -
        check a if=exists
        show documents a => {} expires=1000
        expiration on
        due
        show documents a => -
        ",
    );
}

#[test]
fn a_refresh_changes_the_etag_once_and_keeps_no_version() {
    check(
        "
        rule versions=5
        put a {} in=c refresh=5000 as=first
        at 5000
        due
        check a if=$first => CONCURRENCY writes[0].precondition
        feed after=$first in=c => a
        show documents a => {} in=c
        show history a => current {}
        # Only the record of the trim that `rule` started is still due.
        show next-due => 604800001
        ",
    );
}

#[test]
fn the_floor_follows_documents_whose_expiry_is_postponed_or_removed() {
    let floor_after = |session: &mut Session, line: &str| {
        session.database.index =
            (session.database.index + 1).next_multiple_of(limits::DUE_FLOORS_RAISED_EVERY) - 1;
        session.check(line);
        let record =
            DueFloorsRecord::decode(session.records()[[0x16_u8].as_slice()].as_slice()).unwrap();
        record.floors[&(Kind::Expiry as u32)].clone()
    };
    let mut session = check("put a {} expires=1000");
    assert_eq!(floor_after(&mut session, "put a {} expires=2000"), Kind::Expiry.key(2000, b"a"));
    assert_eq!(floor_after(&mut session, "put a {}"), Kind::Expiry.key(i64::MAX, b""));
    session.check("put b {} expires=500\nshow next-due => 500\nat 500\ndue\nshow count => 1");
}
