//! Tests that index entries count towards the size limit.

use super::script::check;

#[test]
fn index_entries_count_until_the_index_is_removed() {
    check(
        r#"
        put a {"t":[4,5,6]} in=c
        show size => 269
        limit 600
        index i in=c fields=t[]
        due
        show indexes i => i Ready entries=3
        put a {"t":[1,2,3,4,5,6,7,8,9]} => DATABASE_FULL
        put a {"t":[6,7,8]}
        index-delete i
        due
        show size => 269
        "#,
    );
}

#[test]
fn build_stops_at_the_size_limit_and_expiry_continues() {
    check(
        r#"
        put a {"t":[1,2,3],"n":0.5} in=c expires=9; put b {"t":[1],"n":0.5} in=c
        limit 600
        index first in=c group=t[] sum=n
        index second in=c fields=t[]
        due
        show indexes second => second Stopped left=2
        at 10
        due
        index-state start second
        due
        show indexes second => second Ready entries=1
        delete b
        show size => 0
        "#,
    );
}
