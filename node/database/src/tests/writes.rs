//! Tests transactions, compare-exchange values, generated IDs, patches, counters and size accounting.

use super::script::check;

#[test]
fn a_failed_check_rolls_back_every_kind_of_write() {
    check(
        "
        rule versions=1
        put a {} in=c; put b {} expires=9; put expired {} expires=1; put-value v 1
        put guard {} as=old
        put guard {} as=new
        at 5
        put a {} in=d; delete b; put expired {}; check guard if=$old => CONCURRENCY writes[3].precondition
        put o/ {}; counter a n add=1; delete-value v; check x if=exists => CONCURRENCY writes[3].precondition
        put o/ {}; check guard if=$new; check x if=absent => o/1, guard unchanged, x unchanged
        check guard if=$new
        show documents b x a => {} expires=9, {} in=c
        ",
    );
}

#[test]
fn a_failed_precondition_takes_priority_over_an_earlier_refusal() {
    check(
        r#"
        put a {}; put b {}; put-value v 1; put old {} expires=1; put-value old 1 expires=1
        at 1
        patch a [{"op":"remove","path":"/x"}]; check b if=7-0-0 => CONCURRENCY writes[1].precondition
        patch x {}; put-value v 2 if=absent => CONCURRENCY writes[1].precondition
        patch x {}; check old if=absent; put-value old 2 if=absent => NOT_FOUND writes[0]
        delete b; patch x {}; counter b n add=1 if=exists => NOT_FOUND writes[1]
        "#,
    );
}

#[test]
fn a_value_is_a_lock_until_it_expires() {
    check(
        r#"
        expiration off
        put-value lock "ann" if=absent expires=3000 as=ann
        at 2999
        put-value lock "bob" if=absent => CONCURRENCY writes[0].precondition
        show value lock => "ann" revision=2
        at 3000
        put-value lock "ann" if=$ann => CONCURRENCY writes[0].precondition
        delete-value lock if=$ann => CONCURRENCY writes[0].precondition
        put-value lock "bob" if=absent expires=4000 as=bob
        put-value lock "bob" if=$bob expires=5000
        show value lock => "bob" revision=7
        show next-due => 5000
        at 5000
        due
        show value lock => NOT_FOUND
        "#,
    );
}

#[test]
fn values_are_separate_from_documents() {
    check(
        "
        rule versions=5
        put-value e/1 1; put-value e/2 null; put-value e/ [3]; put-value f 4; put f {} if=absent
        show values e/ => e/=[3], e/1=1, e/2=null
        delete-value f; delete-value g => f deleted, g unchanged
        feed from-start => f
        show history f => current {}
        ",
    );
}

#[test]
fn generated_ids_skip_used_and_reserved_numbers() {
    check(
        "
        put o/ {}; put o/ {} if=absent; put O/ {} => o/1, o/2, O/1
        reserve o/ 100 => 3
        put o/ {}; put o/103 {} => o/104, o/103
        put i/1 {}; put i/2 {}; put i/3 {}; put i/4 {}; put i/5 {}
        delete i/4
        put i/ {}; put i/ {} => i/8, i/9
        # The history of a deleted document blocks its ID even after the tombstone is pruned.
        rule in=kept versions=1
        put h/1 {} in=kept
        delete h/1; delete i/9
        at 2000000000
        due
        put h/ {}; put i/ {} => h/2, i/10
        ",
    );
}

#[test]
fn a_put_keeps_the_collection_and_the_creation_time() {
    check(
        "
        at 1
        put a {} in=c
        at 2
        put a {}
        show documents a => {} in=c
        show times a => created=1 modified=2
        put a {} in=
        show documents a => {}
        delete a
        put a {}
        show times a => created=2 modified=2
        ",
    );
}

#[test]
fn a_patch_changes_only_what_it_names() {
    check(
        r#"
        patch a {"b":2} => NOT_FOUND writes[0]
        patch a {"b":2} if-missing={"a":1.10,"b":1} in=c expires=9 refresh=8
        show documents a => {"a":1.10,"b":1} in=c expires=9 refresh=8
        patch a {"b":2} if-missing={}
        show documents a => {"a":1.10,"b":2} in=c expires=9 refresh=8
        patch a in= expires=0 refresh=0
        show documents a => {"a":1.10,"b":2}
        put b {}; patch a [{"op":"test","path":"/b","value":1}] => PATCH_TEST_FAILED writes[1].json_patch[0]
        patch a [{"op":"remove","path":"/c"}] => PATCH_FAILED writes[0].json_patch[0].path
        "#,
    );
}

#[test]
fn a_patch_without_effect_writes_nothing() {
    check(
        r#"
        rule versions=5
        put a {"n":1} in=c as=first
        patch a {"n":1} in=c expires=0 as=second => a unchanged
        check a if=$second
        feed after=$first => -
        show history a => current {"n":1}
        patch a {"n":1.0} => a
        "#,
    );
}

#[test]
fn counters_belong_to_their_document_but_do_not_change_it() {
    check(
        "
        rule versions=5
        counter a n add=1 => NOT_FOUND writes[0]
        put a {} as=first
        counter a n add=9223372036854775807; counter a m add=-2 => a 9223372036854775807, a -2
        counter a m add=1; counter a n add=1 => LIMIT_EXCEEDED writes[1].add
        show counters a m x => m=-2
        counter a n delete; counter a x delete => a deleted, a unchanged
        feed after=$first => -
        show history a => current {}
        # The precondition of a counter refers to the document before the batch.
        put a {}; counter a m add=5 if=$first => a, a 3
        delete a; counter a m add=1 if=exists => NOT_FOUND writes[1]
        delete a
        show counters a => NOT_FOUND
        put a {}; counter a m add=1 if=absent => a, a 1
        ",
    );
}

#[test]
fn imported_counters_are_set_if_their_document_exists_and_has_room() {
    let others: Vec<_> = (2..100).map(|name| format!("counter a {name} set=1")).collect();
    check(&format!(
        "
        counter a n set=1 => a unchanged
        put a {{}}; counter a n set=5 => a, a 5
        counter a n set=6 keep; counter a m set=2 keep => a unchanged, a 2
        {}
        counter a n set=-7; counter a x set=1 => a -7, a unchanged
        show counters a m n x => m=2, n=-7
        ",
        others.join("; ")
    ));
}

#[test]
fn versions_values_counters_and_prefixes_count_towards_the_size_limit() {
    check(
        "
        rule versions=1
        put a {}; put b {} expires=5; put-value v 1; counter a n add=1
        show size => 1029
        limit 1029
        put a {} => DATABASE_FULL
        put-value v 10 => DATABASE_FULL
        counter a m add=1 => DATABASE_FULL
        reserve o/ 1 => DATABASE_FULL
        # Deletions and expiration work in a full database, although they create old versions.
        limit 1
        counter a n add=1; put-value v 2
        delete a; delete-value v
        at 5
        due
        show size => 516
        delete-revisions a
        delete-revisions b
        show size => 0
        ",
    );
}

#[test]
fn invalid_input_is_refused_with_its_field() {
    check(
        r#"
        check a => INVALID_ARGUMENT writes[0].precondition
        put a {}; check a if=absent => INVALID_ARGUMENT writes[1].id
        put-value a 1; delete-value a => INVALID_ARGUMENT writes[1].id
        counter a n add=1; counter a n delete => INVALID_ARGUMENT writes[1].id
        counter a n add=1 delete => INVALID_ARGUMENT writes[0].add
        counter a => INVALID_ARGUMENT writes[0].name
        put-value a text => INVALID_ARGUMENT writes[0].json
        put-value a 1 expires=-1 => INVALID_ARGUMENT writes[0].expires_unix_ms
        put a {} expires=-1 => INVALID_ARGUMENT writes[0].expires_unix_ms
        put a {} refresh=-1 => INVALID_ARGUMENT writes[0].refresh_unix_ms
        patch a expires=-1 => INVALID_ARGUMENT writes[0].expires_unix_ms
        patch a if-missing=[] => INVALID_ARGUMENT writes[0].if_missing
        patch a [{"op":"remove","path":"a"}] => INVALID_ARGUMENT writes[0].json_patch[0].path
        patch o/ {} => INVALID_ARGUMENT writes[0].id
        delete o/ => INVALID_ARGUMENT writes[0].id
        put o/ {} if=7-1-0 => INVALID_ARGUMENT writes[0].precondition
        show times o/ => INVALID_ARGUMENT id
        show documents a o/ => INVALID_ARGUMENT ids[1]
        show documents => INVALID_ARGUMENT ids
        reserve o 1 => INVALID_ARGUMENT prefix
        reserve o/ 0 => INVALID_ARGUMENT count
        rule versions=0 => INVALID_ARGUMENT rules[0].versions_max
        rule versions=10001 => INVALID_ARGUMENT rules[0].versions_max
        rule in=c versions=1; rule in=c off => INVALID_ARGUMENT rules[1].collection
        expiration on; in=c life=0 => INVALID_ARGUMENT lives[0].seconds
        expiration on; life=1 => INVALID_ARGUMENT lives[0].collection
        retention 59 => INVALID_ARGUMENT tombstones_kept_seconds
        retention 31536001 => INVALID_ARGUMENT tombstones_kept_seconds
        "#,
    );
}

#[test]
fn all_settings_share_one_etag() {
    check(
        "
        rule versions=1 as=first
        retention 60 if=$first as=second
        rule versions=2 if=$first => CONCURRENCY expected_etag
        expiration off if=$first => CONCURRENCY expected_etag
        expiration off if=$second
        retention 61 if=$second => CONCURRENCY expected_etag
        ",
    );
}
