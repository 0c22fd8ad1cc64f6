//! Hints for syntax errors that users of RQL or SQL are likely to make.

use rookery_json::paths::is_reserved;

const NO_SPATIAL: &str =
    "spatial queries are not supported; compare the coordinates with `between`";

/// Returns advice for an unexpected token, given its neighbours.
pub(super) fn for_token(previous: &str, found: &str, next: &str) -> Option<&'static str> {
    let [previous, found, next] = [previous, found, next].map(str::to_ascii_lowercase);
    Some(match (previous.as_str(), found.as_str(), next.as_str()) {
        ("index", name, _) if name.starts_with(['\'', '"']) => {
            "name the collection after `from`; the planner chooses an index, unless the request names one"
        }
        ("distinct", ..) => "instead of `select distinct X`, write `group by X select X`",
        (_, "as", "double" | "long" | "string" | "alphanumeric") => {
            "values sort by their JSON type and numbers by value, so leave out `as` and the type"
        }
        ("as", word, _)
        | (_, word, "=" | "==" | "!=" | "<" | "<=" | ">" | ">=" | "." | "[" | ",")
            if is_reserved(word) =>
        {
            "put a reserved word in backticks to use it as a name"
        }
        (_, "as", _) => {
            "only columns can have an alias; write paths without one, such as `ShipTo.City`"
        }
        (_, "load" | "join", _) => "use `include` to get related documents",
        (_, "declare" | "{", _) => "JavaScript is not supported; list the fields after `select`",
        (_, "update", _) => "a query cannot change documents; patch them instead",
        ("within" | "contains" | "disjoint" | "intersects" | "distance", "(", _) => NO_SPATIAL,
        ("", "select", _) => "`select` comes later, as in `from Orders select Company`",
        ("select", "*", _) => "leave out `select` to get whole documents",
        ("(", "*", _) => "write `count()`",
        (_, "having" | "filter", _) => "write `where` instead",
        (_, "like", _) => "use `startsWith`, `endsWith` or `search`",
        (_, "is", _) => "write `= null` or `!= null`",
        (_, "not", "in" | "between") => "put `not` before the field",
        (_, "&&" | "||" | "!", _) => "write `and`, `or` and `not` as words",
        ("[", ..) => "write `[]` for all elements, or a position from 0 such as `[2]`",
        (".", name, _)
            if name.starts_with(|first: char| first == '$' || first.is_ascii_digit()) =>
        {
            "put this name in backticks, or write a position in an array as `[2]`"
        }
        _ => return None,
    })
}

/// Returns a hint for a function that is unknown or cannot be used as a value. `name` is in lower case.
pub(super) fn for_function(name: &str) -> &'static str {
    match name {
        "exists" | "startswith" | "endswith" | "search" | "any" => {
            "it is a condition and belongs after `where`"
        }
        "exact" => "strings always compare exactly, so leave it out; use `lower` to ignore case",
        "regex" | "lucene" | "fuzzy" | "proximity" => {
            "it is not supported; use `startsWith`, `endsWith` or `search`"
        }
        "size" | "len" | "array_length" => "use `length` to count the elements of an array",
        "boost" | "score" => "results are not ranked; sort them by a field",
        "facet" => "facets are not supported; use `group by` with `count()`",
        "spatial" => NO_SPATIAL,
        _ => {
            "the functions are id, lower, length, date, count, key, sum, avg, min, max, exists, startsWith, endsWith, search and any"
        }
    }
}
