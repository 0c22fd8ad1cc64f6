//! Prints a syntax tree as query text, with a random choice among equivalent spellings.

use rand::{RngExt as _, rngs::StdRng};

use super::{data::pick, json::Json, tree::*};

/// Returns the text of a query and its parameters as JSON.
pub(super) fn print(query: &Query, rng: &mut StdRng) -> (String, String) {
    let mut printer = Printer { rng, parameters: Vec::new() };
    let text = printer.query(query);
    (text, format!("{{{}}}", printer.parameters.join(",")))
}

pub(super) fn path(steps: &[Step]) -> String {
    let text = join(steps, "", |step| match step {
        Step::Elements => "[]".into(),
        Step::Position(position) => format!("[{position}]"),
        Step::Member(name) if name == "order" || name.contains(' ') => format!(".`{name}`"),
        Step::Member(name) => format!(".{name}"),
    });
    text.trim_start_matches('.').to_owned()
}

pub(super) fn field(field: &Field) -> String {
    match field {
        Field::Plain(steps) => path(steps),
        Field::Lower(steps) => format!("lower({})", path(steps)),
        Field::Length(steps) => format!("length({})", path(steps)),
        Field::Date(steps) => format!("date({})", path(steps)),
        Field::Id => "id()".into(),
        Field::Count => "count()".into(),
        Field::Aggregate(function, steps) => format!("{function:?}({})", path(steps)),
    }
}

struct Printer<'a> {
    rng: &'a mut StdRng,
    parameters: Vec<String>,
}

impl Printer<'_> {
    fn query(&mut self, query: &Query) -> String {
        let keys = query.keys.as_deref().unwrap_or_default();
        let columns = join(query.columns.iter().enumerate(), ", ", |(number, column)| {
            let as_key = matches!(keys, [key] if key == column) && self.rng.random();
            format!("{} as c{number}", if as_key { "key()".into() } else { field(column) })
        });
        let mut clauses = vec![
            ("from", query.collection.clone()),
            ("where", join(&query.filter, "", |filter| self.condition(filter))),
            ("group by", join(keys, ", ", field)),
            ("WHERE", join(&query.group_filter, "", |filter| self.condition(filter))),
            ("order by", join(&query.order, ", ", |sort| self.sort(sort))),
            ("select", columns),
            ("include", join(&query.include, ", ", |steps| path(steps))),
        ];
        clauses.push(match (query.limit, query.offset) {
            (limit, 0) => ("limit", join(limit, "", |limit| self.constant(&Json::count(limit)))),
            (None, offset) => ("offset", offset.to_string()),
            (Some(limit), offset) if self.rng.random() => ("limit", format!("{offset}, {limit}")),
            (Some(limit), offset) => ("limit", format!("{limit} offset {offset}")),
        });
        clauses.retain(|(_, body)| !body.is_empty());
        let separator = pick(self.rng, &[" ", " ", " ", " ", " /* or */ ", " // or\n"]);
        join(clauses, separator, |(keyword, body)| format!("{keyword} {body}"))
    }

    fn sort(&mut self, sort: &Sort) -> String {
        let directions: &[&str] =
            if sort.descending { &[" desc", " descending"] } else { &["", " asc", " ascending"] };
        let nulls =
            sort.nulls_last.map_or("", |last| if last { " nulls last" } else { " nulls first" });
        format!("{}{}{nulls}", field(&sort.field), pick(self.rng, directions))
    }

    /// Omits parentheses wherever the precedence of the operators allows it.
    fn condition(&mut self, condition: &Condition) -> String {
        use Condition::*;
        match condition {
            Literal(value) => value.to_string(),
            Not(inner) => self.negation(inner),
            Or(parts) => join(parts, " or ", |part| self.condition(part)),
            And(parts) => join(parts, " and ", |part| {
                let text = self.condition(part);
                if matches!(part, Or(_)) { format!("({text})") } else { text }
            }),
            Compare(x, operator, value) => {
                format!("{} {} {}", field(x), operator.symbol(), self.constant(value))
            }
            CompareFields(x, operator, y) => {
                format!("{} {} {}", field(x), operator.symbol(), field(y))
            }
            Between(x, low, high) => {
                format!("{} between {} and {}", field(x), self.constant(low), self.constant(high))
            }
            In(x, list) => format!("{} in {}", field(x), self.list(list)),
            AllIn(x, list) => format!("{} all in {}", field(x), self.list(list)),
            Exists(steps) => format!("exists({})", path(steps)),
            StartsWith(x, text) => format!("startsWith({}, {})", field(x), self.string(text)),
            EndsWith(x, text) => format!("endsWith({}, {})", field(x), self.string(text)),
            Search { path: steps, words, all } => {
                let mode = if *all { ", and" } else { pick(self.rng, &["", ", or"]) };
                format!("search({}, {}{mode})", path(steps), self.string(&words.join(" ")))
            }
            Any(steps, inner) => format!("any({}, {})", path(steps), self.condition(inner)),
        }
    }

    fn negation(&mut self, inner: &Condition) -> String {
        if let Condition::Compare(x, Operator::Equal, value) = inner {
            format!("{} {} {}", field(x), pick(self.rng, &["!=", "<>"]), self.constant(value))
        } else if matches!(inner, Condition::Not(_) | Condition::And(_) | Condition::Or(_)) {
            format!("not ({})", self.condition(inner))
        } else {
            format!("not {}", self.condition(inner))
        }
    }

    fn list(&mut self, list: &[Json]) -> String {
        if list.is_empty() || self.rng.random_bool(0.3) {
            return self.parameter(&format!("[{}]", join(list, ",", |it| it.text().to_owned())));
        }
        format!("({})", join(list, ", ", |value| self.constant(value)))
    }

    fn string(&mut self, text: &str) -> String {
        self.constant(&Json::string(text))
    }

    fn constant(&mut self, value: &Json) -> String {
        let text = value.text();
        if self.rng.random_bool(0.2) {
            self.parameter(text)
        } else if value.as_str().is_some() && self.rng.random() {
            format!("'{}'", text[1..text.len() - 1].replace('\'', pick(self.rng, &["''", "\\'"])))
        } else {
            text.to_owned()
        }
    }

    fn parameter(&mut self, json: &str) -> String {
        let name = format!("p{}", self.parameters.len());
        self.parameters.push(format!("\"{name}\":{json}"));
        format!("${name}")
    }
}
