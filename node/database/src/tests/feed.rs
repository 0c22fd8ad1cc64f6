//! Tests the change feed and the pruning of tombstones.

use super::script::check;

#[test]
fn the_feed_reports_the_last_change_of_each_document_in_log_order() {
    check(
        "
        feed as=empty => -
        put c {}; put b {}; put a/1 {}
        put a/2 {} as=etag
        feed as=now => -
        delete b; put c {}; delete missing
        feed after=$empty => a/1, a/2, b deleted, c
        feed after=$etag => b deleted, c
        feed after=$now take=1 as=middle => b deleted
        feed after=$middle as=end => c
        feed after=$end => -
        feed from-start prefix=a/ => a/1, a/2
        put b {}
        feed after=$now => c, b
        ",
    );
}

#[test]
fn readers_of_a_collection_learn_that_a_document_left_it() {
    check(
        "
        put moved {} in=c; put back {} in=c; put recreated {} in=c; put gone {} in=c
        feed as=start
        put moved {} in=d; patch back in=; delete recreated; put gone {} in=d
        put back {} in=c; put recreated {} in=d; delete gone
        feed after=$start in=c => moved left, back left, gone left, back, recreated left
        feed after=$start in=d => moved, recreated, gone deleted
        feed after=$start => moved, back, recreated, gone deleted
        ",
    );
}

#[test]
fn a_cursor_before_a_pruned_deletion_is_refused() {
    check(
        "
        put a {} as=before
        at 1000
        delete a
        feed after=$before take=1 as=deletion
        put b {} in=c as=b
        show next-due => 1209601000
        retention 60
        at 60999
        run-due
        feed after=$before => a deleted, b
        at 61000
        due
        feed after=$before => CHANGES_PRUNED
        feed after=$deletion => b
        put b {} in=d
        at 121000
        due
        feed after=$b in=c => CHANGES_PRUNED
        ",
    );
}

#[test]
fn a_full_read_needs_only_the_deletions_since_it_began() {
    check(
        "
        retention 60
        put a {}; put b {}; put c {}; put d {}
        delete d
        at 60000
        due
        feed from-start take=1 as=first => a
        feed after=$first take=1 as=second => b
        delete a
        feed after=$second => c, a deleted
        at 120000
        due
        feed after=$second => CHANGES_PRUNED
        ",
    );
}

#[test]
fn a_clock_that_went_back_does_not_hide_a_pruned_deletion() {
    check(
        "
        retention 60
        put a {}; put b {}
        at 2000
        delete a
        feed as=between
        at 1000
        delete b
        at 62000
        due
        feed after=$between => CHANGES_PRUNED
        ",
    );
}

#[test]
fn invalid_cursors_are_refused() {
    check(
        "
        put a {} as=a
        feed after=$a from-start => INVALID_ARGUMENT after
        feed after=8-1-0 => INVALID_ARGUMENT after
        feed after=7-1 => INVALID_ARGUMENT after
        feed after=7-1-0.x => INVALID_ARGUMENT after
        feed after=7-3-0 => INVALID_ARGUMENT after
        # A replica that is behind accepts the cursor and does not move it back.
        feed after=7-3-0 stale as=ahead => -
        put b {}
        put c {}; put d {}
        feed after=$ahead => d
        ",
    );
}
