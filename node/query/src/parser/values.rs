//! Parses paths, functions, constants and parameters.

use std::cmp::Ordering;

use rookery_json::paths::{Conversion, Field, Kind, Number, Path, Step, Value, is_reserved};

use super::{Parser, Result, describe, hints, index_of, quote};
use crate::{
    lexer::{Token, TokenKind},
    limits,
    syntax::{Constant, GroupValue, Operand, Scalar, last_name},
};

/// An unresolved expression. Its meaning depends on whether it refers to a document or to a group.
pub(super) enum Expression {
    Plain(Operand),
    Count,
    Key,
    Sum(Path),
    Average(Path),
    Extreme(Path, Ordering),
}

impl Expression {
    /// Returns the default column name.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Plain(operand) => operand.name(),
            Self::Count => "Count",
            Self::Key => "Key",
            Self::Sum(path) | Self::Average(path) | Self::Extreme(path, _) => last_name(path),
        }
    }
}

pub(super) struct Located {
    pub offset: usize,
    pub expression: Expression,
}

impl<'a> Parser<'a> {
    pub(super) fn operand(&mut self) -> Result<Operand> {
        let value = self.value()?;
        self.resolve(value)
    }

    pub(super) fn value(&mut self) -> Result<Located> {
        let (offset, written) = (self.offset(), self.peek(0).text);
        let Some(function) = self.function() else {
            return Ok(Located { offset, expression: Expression::Plain(self.path()?.into()) });
        };
        self.next += 2;
        if let Some(conversion) = Conversion::named(&function) {
            let field = Field { path: self.path()?, conversion: Some(conversion) };
            self.expect(")")?;
            return Ok(Located { offset, expression: Expression::Plain(Operand::Field(field)) });
        }
        let expression = match function.as_str() {
            "id" => Expression::Plain(Operand::Id),
            "count" => Expression::Count,
            "key" => Expression::Key,
            "sum" => Expression::Sum(self.path()?),
            "avg" => Expression::Average(self.path()?),
            "min" => Expression::Extreme(self.path()?, Ordering::Less),
            "max" => Expression::Extreme(self.path()?, Ordering::Greater),
            other => {
                let (name, hint) = (quote(written), hints::for_function(other));
                return Err(self.error(
                    offset,
                    format!("expected a field, found the function {name}; {hint}"),
                ));
            }
        };
        if self.is_in_any {
            let why = format!(
                "`{function}` cannot be used inside `any`, which tests one element; move it outside"
            );
            return Err(self.error(offset, why));
        }
        self.expect(")")?;
        Ok(Located { offset, expression })
    }

    /// Returns the function name in lower case, if a call starts at the next token.
    pub(super) fn function(&self) -> Option<String> {
        let name = self.peek(0);
        let is_call =
            name.kind == TokenKind::Word && self.peek(1).text == "(" && !is_reserved(name.text);
        is_call.then(|| name.text.to_ascii_lowercase())
    }

    /// Binds a value to the group if the query has groups at this point, and otherwise to the document.
    pub(super) fn resolve(&mut self, Located { offset, expression }: Located) -> Result<Operand> {
        let Some(grouping) = &mut self.query.grouping else {
            if let Expression::Plain(operand) = expression {
                return Ok(operand);
            }
            let why = "expected a field, found an aggregate; use aggregates in `select`, or after `group by`";
            return Err(self.error(offset, why));
        };
        let output = match expression {
            Expression::Plain(operand) => {
                match grouping.keys.iter().position(|key| *key == operand) {
                    Some(index) => GroupValue::Key(index),
                    None => {
                        let why = "this value is neither a group key nor an aggregate; add it to `group by`, or use \
                               an aggregate such as `min`";
                        return Err(self.error(offset, why));
                    }
                }
            }
            Expression::Key => match grouping.keys.len() {
                0 => return Err(self.error(offset, "`key()` requires `group by`")),
                1 => GroupValue::Key(0),
                _ => GroupValue::AllKeys,
            },
            Expression::Count => GroupValue::Count,
            Expression::Sum(path) => GroupValue::Sum(index_of(&mut grouping.sums, path)),
            Expression::Average(path) => GroupValue::Average(index_of(&mut grouping.sums, path)),
            Expression::Extreme(path, side) => {
                GroupValue::Extreme(index_of(&mut grouping.extremes, (path, side)))
            }
        };
        Ok(Operand::Group(index_of(&mut grouping.outputs, output)))
    }

    pub(super) fn path(&mut self) -> Result<Path> {
        self.refuse_reserved("a field")?;
        let offset = self.offset();
        let mut path = Path::default();
        loop {
            path.steps.push(Step::Member(self.name("a field")?));
            while self.accept("[") {
                let position = self.peek(0).text.parse::<u32>().ok();
                self.next += usize::from(position.is_some());
                self.expect("]")?;
                path.steps.push(position.map_or(Step::Elements, Step::Position));
            }
            self.check_limit(
                offset,
                path.steps.len(),
                limits::QUERY_PATH_STEPS_MAX,
                "steps in a path",
            )?;
            if !self.accept(".") {
                return Ok(path);
            }
            if !self.is_in_any && self.query.objects.len() < limits::QUERY_HINT_SAMPLES_MAX {
                let is_length = self.is_at("count") || self.is_at("length");
                *self.query.objects.entry(path.clone()).or_default() |= is_length;
            }
        }
    }

    pub(super) fn is_at_value(&self) -> bool {
        let token = self.peek(0);
        matches!(token.kind, TokenKind::Word | TokenKind::QuotedName(_)) && !is_reserved(token.text)
    }

    pub(super) fn is_at_constant(&self) -> bool {
        matches!(
            self.peek(0).kind,
            TokenKind::String(_) | TokenKind::Number | TokenKind::Parameter(_)
        ) || ["true", "false", "null"].iter().any(|word| self.is_at(word))
    }

    pub(super) fn constant(&mut self) -> Result<Constant> {
        self.count_constant(self.offset())?;
        self.literal_or_parameter("a constant")
    }

    /// Parses a constant that must have one of these types.
    pub(super) fn constant_of(&mut self, kinds: &[Kind]) -> Result<Constant> {
        let offset = self.offset();
        let constant = self.constant()?;
        if kinds.contains(&constant.kind) {
            return Ok(constant);
        }
        let expected = kinds.iter().copied().map(describe).collect::<Vec<_>>().join(" or ");
        Err(self.error(offset, format!("expected {expected}, found {}", describe(constant.kind))))
    }

    /// Parses the number after `limit` or `offset`.
    pub(super) fn count(&mut self) -> Result<usize> {
        const EXPECTED: &str = "a non-negative integer";
        let (offset, written) = (self.offset(), self.peek(0).text);
        let constant = self.literal_or_parameter(EXPECTED)?;
        let number = Number::new(&constant.bytes);
        if constant.kind != Kind::Number || number.sign().is_lt() || number.decimals() > 0 {
            return Err(
                self.error(offset, format!("expected {EXPECTED}, found {}", quote(written)))
            );
        }
        Ok(number.to_u64().and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX))
    }

    /// Parses what follows `in`, and returns the distinct constants in ascending order.
    pub(super) fn list(&mut self) -> Result<Vec<Constant>> {
        let mut constants = Vec::new();
        let has_parentheses = self.accept("(");
        loop {
            let offset = self.offset();
            match self.parameter()? {
                Some(array) if array.kind() == Kind::Array => {
                    for element in array.elements() {
                        self.count_constant(offset)?;
                        constants.push(self.scalar(offset, element)?);
                    }
                }
                Some(value) if has_parentheses => {
                    self.count_constant(offset)?;
                    constants.push(self.scalar(offset, value)?);
                }
                Some(value) => {
                    let why =
                        format!("expected an array parameter, found {}", describe(value.kind()));
                    return Err(self.error(offset, why));
                }
                None if has_parentheses => constants.push(self.constant()?),
                None => return Err(self.unexpected("`(` or a parameter")),
            }
            if !has_parentheses || self.either(",", ")")? == ")" {
                constants.sort_by(|a, b| a.compare(b));
                constants.dedup_by(|a, b| a.compare(b).is_eq());
                return Ok(constants);
            }
        }
    }

    fn literal_or_parameter(&mut self, expected: &str) -> Result<Constant> {
        let offset = self.offset();
        if let Some(value) = self.parameter()? {
            return self.scalar(offset, value);
        }
        let constant = match self.peek(0) {
            Token { kind: TokenKind::String(text), .. } => {
                Scalar { kind: Kind::String, bytes: text.clone().into_bytes().into() }
            }
            token if self.is_at_constant() => {
                Scalar::of(Value::new(token.text.to_ascii_lowercase().as_bytes())).into_constant()
            }
            _ => return Err(self.unexpected(expected)),
        };
        self.next += 1;
        Ok(constant)
    }

    /// Consumes the next token if it is a parameter, and returns its value.
    fn parameter(&mut self) -> Result<Option<Value<'a>>> {
        let offset = self.offset();
        let TokenKind::Parameter(name) = &self.peek(0).kind else { return Ok(None) };
        let Some(&value) = self.parameters.get(name.as_bytes()) else {
            let why =
                format!("the parameter {} has no value; send one with the query", quote(name));
            return Err(self.error(offset, why));
        };
        self.next += 1;
        self.usage.parameter_bytes += value.raw().len();
        let what = "bytes of parameters, counting each use";
        self.check_limit(
            offset,
            self.usage.parameter_bytes,
            limits::QUERY_EXPANDED_BYTES_MAX,
            what,
        )?;
        Ok(Some(value))
    }

    fn scalar(&self, offset: usize, value: Value<'_>) -> Result<Constant> {
        if matches!(value.kind(), Kind::Array | Kind::Object) {
            let why = format!(
                "found {} in this parameter; use a string, a number, a boolean or null, or a list of these after `in`",
                describe(value.kind())
            );
            return Err(self.error(offset, why));
        }
        Ok(Scalar::of(value).into_constant())
    }

    fn count_constant(&mut self, offset: usize) -> Result<()> {
        self.usage.constants += 1;
        self.check_limit(offset, self.usage.constants, limits::QUERY_CONSTANTS_MAX, "constants")
    }
}
