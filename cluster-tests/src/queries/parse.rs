//! Parses the worked examples into syntax trees, so that the reference evaluator and PostgreSQL can run them too.
//! It supports only the syntax that they use.

use std::collections::VecDeque;

use anyhow::{Context as _, Result, ensure};

use super::{json::Json, tree::*};

pub(super) fn query(text: &str, parameters: &str) -> Result<Query> {
    let parameters = if parameters.is_empty() { Json::null() } else { Json::parse(parameters)? };
    let mut parser = Parser { tokens: tokens(text), parameters };
    let query = parser.query().with_context(|| text.to_owned())?;
    ensure!(parser.tokens.is_empty(), "cannot parse the end of `{text}`");
    Ok(query)
}

/// Splits a query into words, parentheses, commas and JSON strings.
fn tokens(text: &str) -> VecDeque<String> {
    let mut tokens = VecDeque::new();
    for (number, part) in text.split('\'').enumerate() {
        if number % 2 == 1 {
            tokens.push_back(Json::string(part).text().to_owned());
        } else {
            let spaced = part.replace('(', "( ").replace(')', " )").replace(',', " ,");
            tokens.extend(spaced.split_whitespace().map(String::from));
        }
    }
    tokens
}

struct Parser {
    tokens: VecDeque<String>,
    parameters: Json,
}

impl Parser {
    fn next(&mut self) -> Result<String> {
        self.tokens.pop_front().context("unexpected end")
    }

    /// Consumes these space-separated tokens if they come next.
    fn accept(&mut self, expected: &str) -> bool {
        let count = expected.split(' ').count();
        let is_next = self.tokens.iter().take(count).eq(expected.split(' '));
        if is_next {
            self.tokens.drain(..count);
        }
        is_next
    }

    fn followed_by<T>(&mut self, item: fn(&mut Self) -> Result<T>, token: &str) -> Result<T> {
        let item = item(self)?;
        ensure!(self.accept(token), "expected `{token}`");
        Ok(item)
    }

    /// Parses `start item separator item …`. Returns an empty list if `start` is missing.
    fn list<T>(
        &mut self,
        start: &str,
        separator: &str,
        item: fn(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut items = Vec::new();
        while self.accept(if items.is_empty() { start } else { separator }) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn query(&mut self) -> Result<Query> {
        ensure!(self.accept("from"), "expected `from`");
        let (collection, filter) = (self.next()?, self.conditions("where")?);
        let keys = self.list("group by", ",", Self::field)?;
        let group_filter = self.conditions("where")?;
        let order = self.list("order by", ",", Self::sort)?;
        let columns = self.list("select", ",", Self::column)?;
        let include = self.list("include", ",", Self::path)?;
        let limit = if self.accept("limit") { Some(self.next()?.parse()?) } else { None };
        let aggregates = columns.iter().any(|it| matches!(it, Field::Count | Field::Aggregate(..)));
        let keys = (aggregates || !keys.is_empty()).then_some(keys);
        Ok(Query {
            collection,
            filter,
            keys,
            group_filter,
            order,
            columns,
            include,
            limit,
            offset: 0,
        })
    }

    fn sort(&mut self) -> Result<Sort> {
        let (field, descending) = (self.field()?, self.accept("desc"));
        Ok(Sort { field, descending, nulls_last: self.accept("nulls last").then_some(true) })
    }

    fn column(&mut self) -> Result<Field> {
        let field = self.field()?;
        if self.accept("as") {
            self.next()?;
        }
        Ok(field)
    }

    fn path(&mut self) -> Result<Path> {
        let step =
            |name: &str| if name == "[]" { Step::Elements } else { Step::Member(name.into()) };
        Ok(self.next()?.replace("[]", ".[]").split('.').map(step).collect())
    }

    fn field(&mut self) -> Result<Field> {
        for function in [Function::Sum, Function::Avg, Function::Min, Function::Max] {
            if self.accept(&format!("{function:?}(").to_lowercase()) {
                return Ok(Field::Aggregate(function, self.followed_by(Self::path, ")")?));
            }
        }
        Ok(if self.accept("id( )") {
            Field::Id
        } else if self.accept("count( )") {
            Field::Count
        } else if self.accept("lower(") {
            Field::Lower(self.followed_by(Self::path, ")")?)
        } else {
            Field::Plain(self.path()?)
        })
    }

    fn constant(&mut self) -> Result<Json> {
        let token = self.next()?;
        match token.strip_prefix('$') {
            Some(name) => self.parameters.member(name).cloned().context("unknown parameter"),
            None => Json::parse(&token),
        }
    }

    fn string(&mut self) -> Result<String> {
        Ok(self.constant()?.as_str().context("expected a string")?.to_owned())
    }

    fn constants(&mut self) -> Result<Vec<Json>> {
        let list = self.list("(", ",", Self::constant)?;
        Ok(if self.accept(")") { list } else { self.constant()?.elements().to_vec() })
    }

    fn conditions(&mut self, start: &str) -> Result<Option<Condition>> {
        let parts = self.list(start, "and", Self::condition)?;
        Ok((!parts.is_empty()).then_some(Condition::And(parts)))
    }

    fn condition(&mut self) -> Result<Condition> {
        let call = if self.accept("exists(") {
            Condition::Exists(self.path()?)
        } else if self.accept("startsWith(") {
            Condition::StartsWith(self.followed_by(Self::field, ",")?, self.string()?)
        } else if self.accept("any(") {
            Condition::Any(self.path()?, self.conditions(",")?.context("expected `,`")?.into())
        } else if self.accept("search(") {
            let path = self.followed_by(Self::path, ",")?;
            let words = self.string()?.split(' ').map(String::from).collect();
            Condition::Search { path, words, all: self.accept(", and") }
        } else {
            return self.comparison();
        };
        ensure!(self.accept(")"), "expected `)`");
        Ok(call)
    }

    fn comparison(&mut self) -> Result<Condition> {
        use Operator::*;
        let field = self.field()?;
        Ok(if self.accept("between") {
            Condition::Between(field, self.followed_by(Self::constant, "and")?, self.constant()?)
        } else if self.accept("in") {
            Condition::In(field, self.constants()?)
        } else if self.accept("all in") {
            Condition::AllIn(field, self.constants()?)
        } else if self.accept("!=") {
            Condition::Not(Condition::Compare(field, Equal, self.constant()?).into())
        } else {
            let mut operators = [Equal, Less, AtMost, Greater, AtLeast].into_iter();
            let operator =
                operators.find(|it| self.accept(it.symbol())).context("expected an operator")?;
            if self.tokens.front().is_some_and(|token| token.starts_with(char::is_uppercase)) {
                Condition::CompareFields(field, operator, self.field()?)
            } else {
                Condition::Compare(field, operator, self.constant()?)
            }
        })
    }
}
