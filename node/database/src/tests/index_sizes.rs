//! Tests that index entries count towards the size limit.

use super::script::check;

#[test]
fn only_indexes_built_since_version_3_count() {
    check(
        r#"
        index old in=c fields=t[]
        put a {"t":[1,2,3]} in=c
        version 3
        put a {"t":[4,5,6]}
        show size => 269
        limit 600
        index-reset old
        due
        show indexes old => old Ready entries=3
        put a {"t":[1,2,3,4,5,6,7,8,9]} => DATABASE_FULL
        put a {"t":[6,7,8]}
        index-delete old
        due
        show size => 269
        "#,
    );
}

#[test]
fn build_stops_at_the_size_limit_and_expiry_continues() {
    check(
        r#"
        version 3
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
