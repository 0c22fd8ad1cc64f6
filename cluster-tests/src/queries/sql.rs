//! Translates syntax trees to SQL, and compares the rows of PostgreSQL with those of the reference evaluator.
//!
//! `jsonb` refuses U+0000, so it is stored as U+0001. The test data has no U+0001, so the order stays the same.

use anyhow::{Context as _, Result, ensure};

use super::{
    data::Document,
    json::Json,
    postgres::{Connection, quote},
    reference::{Answer, lower, walk},
    tree::*,
};

const SCHEMA: &str = "
    set jit = off;
    drop table if exists docs;
    create table docs (id text primary key, collection text, doc jsonb);
    create or replace function as_array(v jsonb) returns jsonb
        return case jsonb_typeof(v) when 'array' then v else '[]' end;
    create or replace function as_number(v jsonb) returns numeric
        return case jsonb_typeof(v) when 'number' then (v #>> '{}')::numeric end;
    create or replace function as_text(v jsonb) returns text
        return case jsonb_typeof(v) when 'string' then v #>> '{}' end;
    create or replace function lower_json(v jsonb) returns jsonb
        return coalesce(to_jsonb(lower(as_text(v))), v);
    create or replace function length_json(v jsonb) returns jsonb
        return case jsonb_typeof(v) when 'array' then to_jsonb(jsonb_array_length(as_array(v))) end;
    create or replace function date_json(v jsonb) returns jsonb
        return to_jsonb(substring(as_text(v), '^([0-9]{4}-[0-9]{2}-[0-9]{2})(?:[T ]|$)'));";

/// Replaces the documents in PostgreSQL.
pub(super) async fn load(postgres: &mut Connection, documents: &[Document]) -> Result<()> {
    let rows = join(documents, ",", |it| {
        format!("({}, {}, {})", quote(&it.id), quote(&it.collection), constant(&it.json))
    });
    postgres.query(&format!("{SCHEMA} insert into docs values {rows}")).await.map(drop)
}

/// Returns the SQL for a query, or `None` if PostgreSQL has different semantics for it.
pub(super) fn translate(query: &Query, documents: &[Document]) -> Option<String> {
    let mut translator = Translator {
        query,
        documents,
        root: "doc".into(),
        scope: Vec::new(),
        array: None,
        aliases: 0,
    };
    translator.statement()
}

/// Runs the translated query in PostgreSQL and compares the rows with the expected ones.
pub(super) async fn check(
    postgres: &mut Connection,
    sql: &str,
    query: &Query,
    expected: &Answer,
) -> Result<()> {
    let rows = postgres.query(sql).await?;
    ensure!(
        rows.len() == expected.rows.len(),
        "{} rows, expected {}",
        rows.len(),
        expected.rows.len()
    );
    for (row, (id, json)) in rows.iter().zip(&expected.rows) {
        let (actual_id, cells) = row.split_first().context("empty row")?;
        ensure!(actual_id.as_ref() == Some(id), "got {row:?}, expected {id}");
        if query.columns.is_empty() {
            continue;
        }
        let columns = Json::parse(json)?;
        for (number, (cell, field)) in cells.iter().zip(&query.columns).enumerate() {
            let actual = cell.as_ref().map(|it| Json::parse(&it.replace(r"\u0001", r"\u0000")));
            let equal =
                same(field, actual.transpose()?.as_ref(), columns.member(&format!("c{number}")));
            ensure!(equal, "got {row:?}, expected {json}");
        }
    }
    Ok(())
}

/// Compares averages to 15 digits, and everything else exactly.
fn same(field: &Field, a: Option<&Json>, b: Option<&Json>) -> bool {
    match (field, a.and_then(Json::as_number), b.and_then(Json::as_number)) {
        (Field::Aggregate(Function::Avg, _), Some(a), Some(b)) => {
            (a - b).magnitude() * 10_u64.pow(15) <= *b.magnitude()
        }
        _ => a == b,
    }
}

fn constant(value: &Json) -> String {
    format!("{}::jsonb", quote(&value.text().replace(r"\u0000", r"\u0001")))
}

fn compare(a: &str, operator: Operator, b: &str) -> String {
    if operator == Operator::Equal {
        return format!("{a} = {b}");
    }
    let types = format!(
        "jsonb_typeof({a}) = jsonb_typeof({b}) and jsonb_typeof({a}) in ('number', 'string')"
    );
    format!("{types} and {a} {} {b}", operator.symbol())
}

/// An SQL expression for a field's values, and the arrays that must be unnested to evaluate it. Missing values are
/// NULL.
#[derive(Default)]
struct Values {
    expression: String,
    /// The alias and SQL expression of each array to unnest.
    arrays: Vec<(String, String)>,
}

impl Values {
    fn or_null(&self) -> String {
        format!("coalesce({}, 'null')", self.expression)
    }

    fn tables(&self) -> String {
        if self.arrays.is_empty() {
            return "(select) as one".into();
        }
        join(&self.arrays, ", ", |(alias, array)| {
            format!("jsonb_array_elements(as_array({array})) with ordinality {alias}(v, n)")
        })
    }

    fn exists(&self, test: &str) -> String {
        if self.arrays.is_empty() {
            return format!("coalesce({test}, false)");
        }
        format!("exists (select from {} where {test})", self.tables())
    }

    /// Returns an array if the path has `[]`, otherwise the single value.
    fn column(&self) -> String {
        let Self { expression: v, arrays } = self;
        if arrays.is_empty() {
            return v.clone();
        }
        let (tables, order) =
            (self.tables(), join(arrays, ", ", |(alias, _)| format!("{alias}.n")));
        format!("to_jsonb(array(select {v} from {tables} where {v} is not null order by {order}))")
    }
}

struct Translator<'a> {
    query: &'a Query,
    documents: &'a [Document],
    /// The SQL expression that paths are relative to. `scope` is its path in the document. Both change inside `any`.
    root: String,
    scope: Path,
    /// If the query groups array elements: the path to the array, and the SQL expression for one element.
    array: Option<(&'a [Step], String)>,
    aliases: usize,
}

impl Translator<'_> {
    fn statement(&mut self) -> Option<String> {
        let query = self.query;
        let filter = query.filter.as_ref().map_or(Some("true".into()), |it| self.condition(it))?;
        let mut sql = "from docs".to_owned();
        if let Some(array) = query.grouped_array() {
            let elements = self.path(array);
            sql += &format!(", {}", elements.tables());
            self.array = Some((array, elements.expression));
        }
        sql += &format!(
            " where {} in (collection, '{ALL_DOCUMENTS}') and {filter}",
            quote(&query.collection)
        );
        let mut ties = vec!["id".to_owned()];
        if let Some(keys) = &query.keys {
            ties = keys.iter().map(|key| self.sort_key(key)).collect::<Option<_>>()?;
            sql += &format!(" group by ({})", ties.join(", "));
        }
        if let Some(filter) = &query.group_filter {
            sql += &format!(" having {}", self.condition(filter)?);
        }
        sql += &self.order(&ties)?;
        let mut columns = vec![if query.keys.is_some() { "''" } else { "id" }.to_owned()];
        for field in &query.columns {
            let values = self.field(field)?;
            columns.push(if query.keys.is_some() { values.or_null() } else { values.column() });
        }
        let limit = query.limit.map_or("all".into(), |limit| limit.to_string());
        Some(format!("select {} {sql} limit {limit} offset {}", columns.join(", "), query.offset))
    }

    fn order(&mut self, ties: &[String]) -> Option<String> {
        let direction = |descending| if descending { "desc" } else { "asc" };
        let (query, mut order) = (self.query, Vec::new());
        for sort in &query.order {
            let key = self.sort_key(&sort.field)?;
            order
                .extend(sort.nulls_last.map(|last| format!("{key} = 'null' {}", direction(!last))));
            order.push(format!("{key} {}", direction(sort.descending)));
        }
        order.extend(
            ties.iter().map(|key| format!("{key} {}", direction(query.breaks_ties_descending()))),
        );
        Some(if order.is_empty() {
            String::new()
        } else {
            format!(" order by {}", order.join(", "))
        })
    }

    /// PostgreSQL sorts arrays and objects by their length first.
    fn sort_key(&mut self, field: &Field) -> Option<String> {
        if let Field::Plain(path) | Field::Lower(path) = field {
            self.require(path, Json::is_scalar)?;
        }
        Some(self.operand(field)?.or_null())
    }

    /// PostgreSQL rounds averages differently, which can change the result of a comparison.
    fn operand(&mut self, field: &Field) -> Option<Values> {
        self.field(field).filter(|_| !matches!(field, Field::Aggregate(Function::Avg, _)))
    }

    /// Returns `None` unless all values at the path pass the test.
    fn require(&self, path: &[Step], test: impl Fn(&Json) -> bool) -> Option<()> {
        let (path, source) = ([self.scope.as_slice(), path].concat(), &self.query.collection);
        let documents =
            self.documents.iter().filter(|it| source == ALL_DOCUMENTS || it.collection == *source);
        documents.flat_map(|it| walk(&it.json, &path)).flatten().all(test).then_some(())
    }

    fn path(&mut self, path: &[Step]) -> Values {
        let (mut expression, steps) = match &self.array {
            Some((array, element)) if path.starts_with(array) => {
                (element.clone(), &path[array.len()..])
            }
            _ => (self.root.clone(), path),
        };
        let mut arrays = Vec::new();
        for step in steps {
            expression = match step {
                Step::Member(name) => format!("({expression} -> {})", quote(name)),
                Step::Position(position) => format!("(as_array({expression}) -> {position})"),
                Step::Elements => {
                    self.aliases += 1;
                    arrays.push((format!("e{}", self.aliases), expression));
                    format!("e{}.v", self.aliases)
                }
            };
        }
        Values { expression, arrays }
    }

    fn field(&mut self, field: &Field) -> Option<Values> {
        let expression = match field {
            Field::Plain(path) => return Some(self.path(path)),
            Field::Lower(path) => {
                // In the C locale, `lower` changes only ASCII letters.
                self.require(path, |it| {
                    it.as_str().map(str::to_ascii_lowercase).as_deref() == lower(it).as_str()
                })?;
                return Some(self.call("lower_json", path));
            }
            Field::Length(path) => return Some(self.call("length_json", path)),
            Field::Date(path) => return Some(self.call("date_json", path)),
            Field::Id => "to_jsonb(id)".into(),
            Field::Count => "to_jsonb(count(*))".into(),
            Field::Aggregate(function, path) => self.aggregate(*function, path)?,
        };
        Some(Values { expression, ..Values::default() })
    }

    fn call(&mut self, function: &str, path: &[Step]) -> Values {
        let values = self.path(path);
        Values { expression: format!("{function}({})", values.expression), ..values }
    }

    /// Aggregates the values of each row in a subquery, then aggregates across rows.
    fn aggregate(&mut self, function: Function, path: &[Step]) -> Option<String> {
        let values = self.path(path);
        let rows = format!("(select {} as v from {}) as items", values.expression, values.tables());
        let total = |inner: &str| format!("sum((select {inner}(as_number(v)) from {rows}))");
        let direction = match function {
            Function::Sum => return Some(format!("to_jsonb(coalesce({}, 0))", total("sum"))),
            Function::Avg => {
                return Some(format!("to_jsonb({} / nullif({}, 0))", total("sum"), total("count")));
            }
            Function::Min => "asc",
            Function::Max => "desc",
        };
        self.require(path, Json::is_scalar)?;
        let best =
            format!("(select v from {rows} where v <> 'null' order by v {direction} limit 1)");
        Some(format!("(array_agg({best} order by {best} {direction} nulls last))[1]"))
    }

    fn some(&mut self, field: &Field, test: impl Fn(&str) -> String) -> Option<String> {
        let values = self.operand(field)?;
        Some(values.exists(&test(&values.or_null())))
    }

    fn condition(&mut self, condition: &Condition) -> Option<String> {
        use Condition::*;
        let text = |text: &str| format!("as_text({})", constant(&Json::string(text)));
        match condition {
            Literal(value) => Some(value.to_string()),
            Not(inner) => Some(format!("(not {})", self.condition(inner)?)),
            And(parts) => combine(true, parts.iter().map(|part| self.condition(part))),
            Or(parts) => combine(false, parts.iter().map(|part| self.condition(part))),
            Compare(x, operator, value) => {
                self.some(x, |v| compare(v, *operator, &constant(value)))
            }
            CompareFields(x, operator, y) => {
                let y = self.operand(y)?;
                self.some(x, |v| y.exists(&compare(v, *operator, &y.or_null())))
            }
            Between(x, low, high) => self.some(x, |v| {
                format!(
                    "{} and {v} <= {}",
                    compare(v, Operator::AtLeast, &constant(low)),
                    constant(high)
                )
            }),
            In(x, list) | AllIn(x, list) => {
                let tests =
                    list.iter().map(|it| self.some(x, |v| format!("{v} = {}", constant(it))));
                combine(matches!(condition, AllIn(..)), tests)
            }
            Exists(path) => {
                let values = self.path(path);
                Some(values.exists(&format!("{} is not null", values.expression)))
            }
            StartsWith(x, start) => {
                self.some(x, |v| format!("starts_with(as_text({v}), {})", text(start)))
            }
            EndsWith(x, end) => {
                self.some(x, |v| format!("right(as_text({v}), length({0})) = {0}", text(end)))
            }
            Search { .. } => None,
            Any(path, inner) => {
                let elements = self.path(path);
                let outer = (self.root.clone(), self.scope.clone());
                self.root.clone_from(&elements.expression);
                self.scope.extend_from_slice(path);
                let test = self.condition(inner)?;
                (self.root, self.scope) = outer;
                Some(elements.exists(&test))
            }
        }
    }
}

/// Joins predicates with `and` if `all` is set, otherwise with `or`.
fn combine(all: bool, tests: impl Iterator<Item = Option<String>>) -> Option<String> {
    let tests: Vec<String> = tests.chain([Some(all.to_string())]).collect::<Option<_>>()?;
    Some(format!("({})", tests.join(if all { " and " } else { " or " })))
}
