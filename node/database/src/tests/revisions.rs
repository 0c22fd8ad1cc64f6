//! Tests document histories, their limits, and reverts.

use super::script::check;

#[test]
fn a_revert_restores_the_version_from_before_revisions_were_enabled() {
    check(
        r#"
        put a {"n":1.10} in=c expires=9 refresh=8 as=first
        rule versions=5
        put a {"n":2} in=d as=second
        put b {} as=other
        show diff a $first $second => [{"op":"replace","path":"/n","value":2}]
        show diff a $first $other => NOT_FOUND
        revert a $other => NOT_FOUND writes[0]
        revert a nonsense => NOT_FOUND writes[0]
        revert a $second => a unchanged
        revert a $first if=$first => CONCURRENCY writes[0].precondition
        revert a $first => a
        show documents a => {"n":1.10} in=c expires=9
        show history a => current {"n":1.10}, {"n":2}, {"n":1.10}
        "#,
    );
}

#[test]
fn a_deletion_leaves_a_marker_that_is_not_a_version() {
    check(
        r#"
        rule versions=2
        put a {"n":1} as=first
        delete a
        show history a => deleted, {"n":1}
        show deleted => a
        revert a 7-3-0 => INVALID_ARGUMENT writes[0].etag
        show diff a $first 7-3-0 => INVALID_ARGUMENT new_etag
        revert a $first
        show deleted => -
        put a {"n":2}
        show history a => current {"n":2}, {"n":1}, deleted, {"n":1}
        patch a {"n":3}
        show history a => current {"n":3}, {"n":2}, {"n":1}
        revert a $first => NOT_FOUND writes[0]
        "#,
    );
}

#[test]
fn the_age_of_a_version_counts_from_its_replacement() {
    check(
        r#"
        rule versions=5 age=10
        put a {"n":1}
        at 100000
        put a {"n":2}
        at 105000
        delete a
        at 109999
        run-due
        show history a => deleted, {"n":2}, {"n":1}
        at 110000
        due
        show history a => deleted, {"n":2}
        at 115000
        due
        show history a => NOT_FOUND
        show deleted => -
        "#,
    );
}

#[test]
fn the_rule_of_a_collection_overrides_the_default() {
    check(
        "
        rule versions=1; rule in=more versions=2; rule in=none off; rule in=purged versions=2 purge
        put a {}; put b {} in=more; put c {} in=none; put d {} in=purged
        put a {}; put b {}; put c {}; put d {}
        show history d => current {}, {}
        delete a; delete b; delete c; delete d
        show history a => deleted, {}
        show history b => deleted, {}, {}
        show deleted => a, b
        ",
    );
}

#[test]
fn new_rules_trim_existing_histories_unless_they_are_disabled() {
    check(
        r#"
        rule versions=5 age=10
        put a {"n":1}
        put a {"n":2}
        put a {"n":3}
        rule versions=1 age=1 purge off
        at 20000
        delete a
        trim
        due
        show history a => {"n":2}, {"n":1}
        rule versions=1 age=30
        show trimming => true
        trim
        due
        show trimming => false
        show history a => {"n":2}
        show next-due => 30000
        "#,
    );
}

#[test]
fn deleting_revisions_keeps_the_document_and_later_versions() {
    check(
        r#"
        rule versions=5
        put a {"n":1}
        delete a
        put a {"n":2}
        delete-revisions a => 1
        delete-revisions a => 0
        show history a => current {"n":2}
        put a {"n":3}
        due
        show history a => current {"n":3}, {"n":2}
        "#,
    );
}

#[test]
fn moving_a_document_does_not_erase_its_history() {
    check(
        r#"
        rule in=kept versions=5 age=100; rule in=scratch versions=1 age=1 purge
        put a {"n":1} in=kept
        put a {"n":2} in=scratch
        put a {"n":3}
        delete a
        at 99999
        due
        show history a => {"n":2}, {"n":1}
        at 100000
        due
        show history a => NOT_FOUND
        "#,
    );
}
