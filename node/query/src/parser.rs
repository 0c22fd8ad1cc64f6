//! A recursive-descent parser for queries. This file parses the clauses; docs/queries.md describes the language.
//!
//! Every error has the offset, line and column of its cause.

mod conditions;
mod hints;
mod values;

use std::{borrow::Cow, collections::BTreeMap};

use rookery_base::names::CollectionName;
use rookery_json::paths::{Kind, Value, is_name_part, is_reserved};
use rookery_proto::{
    Reason,
    log::v1::Refusal,
    refusal::{refusal_at, with},
};

use self::values::{Expression, Located};
use super::{
    lexer::{Token, TokenKind, tokenize},
    syntax::{Column, Grouping, Operand, Query, Sort},
};
use crate::limits;

type Result<T> = std::result::Result<T, Refusal>;

/// Parses a query. `parameters` is a valid JSON object, or missing.
pub(super) fn parse<'a>(text: &'a str, parameters: Value<'a>) -> Result<Query> {
    parser(text, parameters).clauses()
}

/// Like [`parse`], but allows only `from` and `where`.
pub(super) fn parse_filter<'a>(text: &'a str, parameters: Value<'a>) -> Result<Query> {
    let mut parser = parser(text, parameters);
    parser.selection()?;
    if parser.peek(0).kind != TokenKind::End {
        return Err(
            parser.unexpected("the end of the query (only `from` and `where` are allowed here)")
        );
    }
    Ok(parser.query)
}

fn parser<'a>(text: &'a str, parameters: Value<'a>) -> Parser<'a> {
    Parser {
        text,
        tokens: tokenize(text),
        next: 0,
        parameters: parameters.members().collect(),
        usage: Usage::default(),
        is_in_any: false,
        query: Query::default(),
    }
}

/// Quotes a part of a query for a message, shortened and without control characters.
pub(super) fn quote(text: &str) -> String {
    let mut characters =
        text.chars().map(|it| if it.is_control() { char::REPLACEMENT_CHARACTER } else { it });
    let start: String = characters.by_ref().take(limits::QUERY_QUOTE_CHARS_MAX).collect();
    format!("`{start}{}`", if characters.next().is_some() { "…" } else { "" })
}

/// Names a type for a message.
pub(super) fn describe(kind: Kind) -> &'static str {
    match kind {
        Kind::Null => "null",
        Kind::String => "a string",
        Kind::Number => "a number",
        Kind::False | Kind::True => "a boolean",
        Kind::Array => "an array",
        Kind::Object => "an object",
    }
}

struct Parser<'a> {
    text: &'a str,
    /// Never empty.
    tokens: Vec<Token<'a>>,
    next: usize,
    parameters: BTreeMap<Cow<'a, [u8]>, Value<'a>>,
    usage: Usage,
    is_in_any: bool,
    /// The clauses that have been parsed so far.
    query: Query,
}

/// How much of each limit the query has used.
#[derive(Default)]
struct Usage {
    depth: usize,
    tests: usize,
    constants: usize,
    parameter_bytes: usize,
    search_bytes: usize,
    words: usize,
}

/// A field of `order by`. It is resolved after `select`, which decides whether the query has groups.
struct UnresolvedSort {
    value: Located,
    descending: bool,
    nulls_last: bool,
}

impl<'a> Parser<'a> {
    fn selection(&mut self) -> Result<()> {
        self.expect("from")?;
        self.query.collection = self.source()?;
        self.query.filter = self.filter()?;
        Ok(())
    }

    fn clauses(mut self) -> Result<Query> {
        self.selection()?;
        let first_key = self.peek(2).offset;
        self.group_by()?;
        let sorts = self.clause("order by", limits::QUERY_KEYS_MAX, Self::sort)?;
        let columns = self.clause("select", limits::QUERY_COLUMNS_MAX, Self::column)?;
        let first_include = self.peek(1).offset;
        self.query.includes = self.clause("include", limits::QUERY_INCLUDES_MAX, Self::path)?;
        self.limit_and_offset()?;
        if self.peek(0).kind != TokenKind::End {
            return Err(self.unexpected("the next clause or the end of the query"));
        }

        if self.query.grouping.is_some() && columns.is_empty() {
            return Err(self.error(
                first_key,
                "`group by` requires `select`; list the keys and aggregates to return",
            ));
        }
        if columns.iter().any(|(value, _)| !matches!(value.expression, Expression::Plain(_))) {
            self.query.grouping.get_or_insert_default();
        }
        self.resolve_order(sorts)?;
        self.resolve_columns(columns)?;
        if self.query.grouping.is_some() && !self.query.includes.is_empty() {
            let why = "`include` cannot be combined with groups or aggregates; read the documents in a second query";
            return Err(self.error(first_include, why));
        }
        Ok(self.query)
    }

    fn source(&mut self) -> Result<Option<String>> {
        let offset = self.offset();
        let name = self.name_or_string("a collection")?;
        if name == "@all_docs" {
            return Ok(None);
        }
        match CollectionName::parse(&name) {
            Ok(_) => Ok(Some(name)),
            Err(why) => Err(self.error(offset, why.to_string())),
        }
    }

    fn group_by(&mut self) -> Result<()> {
        let keys = self.clause("group by", limits::QUERY_KEYS_MAX, Self::value)?;
        if keys.is_empty() {
            return Ok(());
        }
        let mut grouping = Grouping::default();
        for Located { offset, expression } in keys {
            let Expression::Plain(key) = expression else {
                return Err(self.error(offset, "expected a field to group by, found an aggregate"));
            };
            if let Some(array) = key.field().and_then(|field| field.path.array())
                && *grouping.array.get_or_insert_with(|| array.clone()) != array
            {
                return Err(self.error(offset, "all keys with `[]` must belong to the same array"));
            }
            index_of(&mut grouping.keys, key);
        }
        self.query.grouping = Some(grouping);
        let filter = self.filter()?;
        self.query.grouping.get_or_insert_default().filter = filter;
        Ok(())
    }

    fn sort(&mut self) -> Result<UnresolvedSort> {
        let value = self.value()?;
        let ascending = self.accept("asc") || self.accept("ascending");
        let descending = !ascending && (self.accept("desc") || self.accept("descending"));
        let nulls_last =
            if self.accept("nulls") { self.either("first", "last")? == "last" } else { descending };
        Ok(UnresolvedSort { value, descending, nulls_last })
    }

    fn resolve_order(&mut self, sorts: Vec<UnresolvedSort>) -> Result<()> {
        let mut has_id = false;
        for UnresolvedSort { value, descending, nulls_last } in sorts {
            let offset = value.offset;
            let operand = self.resolve(value)?;
            if operand.has_array() {
                return Err(self.error(
                    offset,
                    "`order by` needs one value per row, so its path cannot contain `[]`",
                ));
            }
            if has_id {
                continue;
            }
            has_id = operand == Operand::Id;
            self.query.order.ties_descending = descending;
            if !has_id {
                self.query.order.fields.push(Sort { operand, descending, nulls_last });
            }
        }
        Ok(())
    }

    fn column(&mut self) -> Result<(Located, String)> {
        let value = self.value()?;
        let name = if self.accept("as") {
            self.refuse_reserved("a column name")?;
            self.name_or_string("a column name")?
        } else {
            value.expression.name().to_owned()
        };
        Ok((value, name))
    }

    fn resolve_columns(&mut self, columns: Vec<(Located, String)>) -> Result<()> {
        for (value, name) in columns {
            if self.query.columns.iter().any(|column| column.name == name) {
                let why = format!("two columns are named {}; rename one with `as`", quote(&name));
                return Err(self.error(value.offset, why));
            }
            let operand = self.resolve(value)?;
            self.query.columns.push(Column { name, operand });
        }
        Ok(())
    }

    fn limit_and_offset(&mut self) -> Result<()> {
        let mut position = self.peek(1).offset;
        if self.accept("limit") {
            self.query.limit = Some(self.count()?);
        }
        if let Some(first) = self.query.limit
            && self.accept(",")
        {
            self.query.offset = first;
            self.query.limit = Some(self.count()?);
        } else if self.accept("offset") {
            position = self.offset();
            self.query.offset = self.count()?;
        }
        if self.query.offset > limits::QUERY_OFFSET_MAX {
            let max = limits::QUERY_OFFSET_MAX;
            let why = format!(
                "the offset must not be greater than {max}; use page tokens to read further"
            );
            return Err(self.refusal(Reason::LimitExceeded, position, why));
        }
        Ok(())
    }

    /// Parses a clause with comma-separated items. Returns no items if the clause is absent.
    fn clause<T>(
        &mut self,
        keywords: &str,
        items_max: usize,
        item: fn(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut items = Vec::new();
        let mut words = keywords.split(' ');
        if !words.next().is_some_and(|first| self.accept(first)) {
            return Ok(items);
        }
        words.try_for_each(|word| self.expect(word))?;
        loop {
            let offset = self.offset();
            items.push(item(self)?);
            self.check_limit(
                offset,
                items.len(),
                items_max,
                format_args!("fields in `{keywords}`"),
            )?;
            if !self.accept(",") {
                return Ok(items);
            }
        }
    }

    fn name_or_string(&mut self, expected: &str) -> Result<String> {
        let TokenKind::String(text) = &self.peek(0).kind else { return self.name(expected) };
        let text = text.clone();
        self.next += 1;
        Ok(text)
    }

    fn name(&mut self, expected: &str) -> Result<String> {
        let name = match self.peek(0) {
            Token { kind: TokenKind::Word, text, .. } => (*text).to_owned(),
            Token { kind: TokenKind::QuotedName(name), .. } => name.clone(),
            _ => return Err(self.unexpected(expected)),
        };
        self.next += 1;
        Ok(name)
    }

    fn refuse_reserved(&self, expected: &str) -> Result<()> {
        if is_reserved(self.peek(0).text) { Err(self.unexpected(expected)) } else { Ok(()) }
    }

    fn peek(&self, ahead: usize) -> &Token<'a> {
        &self.tokens[(self.next + ahead).min(self.tokens.len() - 1)]
    }

    fn offset(&self) -> usize {
        self.peek(0).offset
    }

    /// Returns whether the next token is this keyword or symbol.
    fn is_at(&self, text: &str) -> bool {
        self.peek(0).text.eq_ignore_ascii_case(text)
    }

    fn accept(&mut self, text: &str) -> bool {
        let is_found = self.is_at(text);
        self.next += usize::from(is_found);
        is_found
    }

    fn expect(&mut self, text: &str) -> Result<()> {
        if self.accept(text) { Ok(()) } else { Err(self.unexpected(&quote(text))) }
    }

    fn either(&mut self, one: &'static str, other: &'static str) -> Result<&'static str> {
        let found = [one, other].into_iter().find(|text| self.accept(text));
        found.ok_or_else(|| self.unexpected(&format!("`{one}` or `{other}`")))
    }

    fn check_limit(
        &self,
        offset: usize,
        count: usize,
        max: usize,
        what: impl std::fmt::Display,
    ) -> Result<()> {
        if count <= max {
            return Ok(());
        }
        let why = format!("a query can have at most {max} {what}; simplify it or split it up");
        Err(self.refusal(Reason::LimitExceeded, offset, why))
    }

    /// Returns the error for a next token that the grammar does not allow.
    fn unexpected(&self, expected: &str) -> Refusal {
        let token = self.peek(0);
        let previous = self.tokens.iter().take(self.next).next_back();
        // The lexer reads the hyphen as the start of a number.
        if let Some(word) = previous.filter(|it| it.kind == TokenKind::Word)
            && word.offset + word.text.len() == token.offset
            && self.text[token.offset..].starts_with('-')
        {
            let rest = self.text[token.offset..]
                .trim_start_matches(|it: char| it == '-' || is_name_part(it));
            let name = quote(&self.text[word.offset..self.text.len() - rest.len()]);
            let why = format!("a name with a hyphen needs backticks; write {name}");
            return self.error(word.offset, why);
        }
        if let TokenKind::Invalid(why) = token.kind {
            return self.error(token.offset, why);
        }
        let found = if token.kind == TokenKind::End {
            "the end of the query".to_owned()
        } else {
            quote(token.text)
        };
        let previous = previous.map_or("", |token| token.text);
        let hint = hints::for_token(previous, token.text, self.peek(1).text);
        let hint = hint.map_or_else(String::new, |hint| format!("; {hint}"));
        self.error(token.offset, format!("expected {expected}, found {found}{hint}"))
    }

    fn error(&self, offset: usize, message: impl Into<String>) -> Refusal {
        self.refusal(Reason::InvalidArgument, offset, message.into())
    }

    fn refusal(&self, reason: Reason, offset: usize, message: String) -> Refusal {
        let before = &self.text[..offset];
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
        let refusal = with(refusal_at(reason, "query", message), "offset", offset);
        with(with(refusal, "line", line), "column", column)
    }
}

/// Returns the index of an item, appending the item first if it is not in the list.
fn index_of<T: PartialEq>(items: &mut Vec<T>, item: T) -> usize {
    items.iter().position(|existing| *existing == item).unwrap_or_else(|| {
        items.push(item);
        items.len() - 1
    })
}
