//! Parses the conditions after `where`.

use rookery_database::indexes::terms;
use rookery_json::paths::{Kind, Step};

use super::{Parser, Result};
use crate::{
    limits,
    syntax::{Comparison, Condition, Endpoint, Operand, Search, Test},
};

/// The types for which `<` and `>` are defined.
const ORDERED: &[Kind] = &[Kind::Number, Kind::String];

impl Parser<'_> {
    pub(super) fn filter(&mut self) -> Result<Option<Condition>> {
        if self.accept("where") { self.condition().map(Some) } else { Ok(None) }
    }

    fn condition(&mut self) -> Result<Condition> {
        self.joined("or", Condition::Or, |parser| {
            parser.joined("and", Condition::And, Self::negation)
        })
    }

    fn joined(
        &mut self,
        keyword: &str,
        join: fn(Vec<Condition>) -> Condition,
        part: fn(&mut Self) -> Result<Condition>,
    ) -> Result<Condition> {
        let first = part(self)?;
        if !self.is_at(keyword) {
            return Ok(first);
        }
        let mut parts = vec![first];
        while self.accept(keyword) {
            parts.push(part(self)?);
        }
        Ok(join(parts))
    }

    fn negation(&mut self) -> Result<Condition> {
        let is_negated = self.accept("not");
        let offset = self.offset();
        let condition = if self.accept("(") {
            let inner = self.nested(offset)?;
            self.expect(")")?;
            inner
        } else if self.accept("true") {
            Condition::And(Vec::new())
        } else if self.accept("false") {
            Condition::Or(Vec::new())
        } else {
            self.test()?
        };
        Ok(negate_if(is_negated, condition))
    }

    /// Parses an inner condition. All recursion passes through here, so the depth limit bounds the stack.
    fn nested(&mut self, offset: usize) -> Result<Condition> {
        self.usage.depth += 1;
        self.check_limit(
            offset,
            self.usage.depth,
            limits::QUERY_DEPTH_MAX,
            "levels of parentheses and `any`",
        )?;
        let condition = self.condition();
        self.usage.depth -= 1;
        condition
    }

    fn test(&mut self) -> Result<Condition> {
        let offset = self.offset();
        self.usage.tests += 1;
        self.check_limit(offset, self.usage.tests, limits::QUERY_TESTS_MAX, "tests")?;
        let arguments: fn(&mut Self) -> Result<Condition> = match self.function().as_deref() {
            Some(name @ ("exists" | "search" | "any")) if self.query.grouping.is_some() => {
                let why = format!(
                    "`{name}` tests documents, not groups; move it to a `where` before `group by`"
                );
                return Err(self.error(offset, why));
            }
            Some("exists") => |parser| Ok(Condition::Test(parser.path()?.into(), Test::Exists)),
            Some("startswith") => |parser| parser.affix(Test::StartsWith),
            Some("endswith") => |parser| parser.affix(Test::EndsWith),
            Some("search") => Self::search,
            Some("any") => Self::any,
            _ => return self.infix_test(),
        };
        self.next += 2;
        let condition = arguments(self)?;
        self.expect(")")?;
        Ok(condition)
    }

    fn infix_test(&mut self) -> Result<Condition> {
        let operand = self.operand()?;
        if self.accept("between") {
            let low = self.endpoint(ORDERED, true)?;
            self.expect("and")?;
            let high = self.endpoint(&[low.constant.kind], true)?;
            return Ok(Condition::Test(operand, Test::Range { low: Some(low), high: Some(high) }));
        }
        if self.accept("in") {
            return Ok(Condition::Test(operand, Test::In(self.list()?)));
        }
        if self.accept("all") {
            self.expect("in")?;
            return Ok(Condition::AllIn(operand, self.list()?));
        }
        self.comparison(operand)
    }

    fn comparison(&mut self, left: Operand) -> Result<Condition> {
        let symbol = self.peek(0).text;
        let comparison = match symbol {
            "=" | "==" | "!=" | "<>" => Comparison::Equal,
            "<" | "<=" => Comparison::Less { inclusive: symbol == "<=" },
            ">" | ">=" => Comparison::Greater { inclusive: symbol == ">=" },
            _ => return Err(self.unexpected("a comparison such as `=`, `<`, `in` or `between`")),
        };
        self.next += 1;
        let condition = if self.is_at_constant() {
            let test = match comparison {
                Comparison::Equal => Test::In(vec![self.constant()?]),
                Comparison::Less { inclusive } => {
                    Test::Range { low: None, high: Some(self.endpoint(ORDERED, inclusive)?) }
                }
                Comparison::Greater { inclusive } => {
                    Test::Range { low: Some(self.endpoint(ORDERED, inclusive)?), high: None }
                }
            };
            Condition::Test(left, test)
        } else if self.is_at_value() {
            Condition::Pair(left, comparison, self.operand()?)
        } else {
            return Err(self.unexpected("a constant or a field"));
        };
        Ok(negate_if(matches!(symbol, "!=" | "<>"), condition))
    }

    fn endpoint(&mut self, kinds: &[Kind], inclusive: bool) -> Result<Endpoint> {
        Ok(Endpoint { constant: self.constant_of(kinds)?, inclusive })
    }

    fn affix(&mut self, test: fn(Vec<u8>) -> Test) -> Result<Condition> {
        let operand = self.operand()?;
        self.expect(",")?;
        Ok(Condition::Test(operand, test(self.constant_of(&[Kind::String])?.bytes.into_owned())))
    }

    fn search(&mut self) -> Result<Condition> {
        let path = self.path()?;
        self.expect(",")?;
        let offset = self.offset();
        let text = self.constant_of(&[Kind::String])?.bytes;
        self.usage.search_bytes += text.len();
        self.check_limit(
            offset,
            self.usage.search_bytes,
            limits::QUERY_BYTES_MAX,
            "bytes of search text",
        )?;
        let mut words = terms::search_words(&String::from_utf8_lossy(&text));
        if words.is_empty() {
            return Err(self.error(
                offset,
                "the search text has no words; it needs at least one letter or digit",
            ));
        }
        words.sort();
        words.dedup();
        self.usage.words += words.iter().map(Vec::len).sum::<usize>();
        self.check_limit(offset, self.usage.words, limits::QUERY_WORDS_MAX, "search words")?;
        let needs_all = self.accept(",") && self.either("and", "or")? == "and";
        Ok(Condition::Search(Search { path, words, needs_all }))
    }

    fn any(&mut self) -> Result<Condition> {
        let offset = self.offset();
        let path = self.path()?;
        if path.steps.last() != Some(&Step::Elements) {
            return Err(self.error(
                offset,
                "`any` tests the elements of an array, so its path must end in `[]`",
            ));
        }
        self.expect(",")?;
        let was_in_any = std::mem::replace(&mut self.is_in_any, true);
        let condition = self.nested(offset)?;
        self.is_in_any = was_in_any;
        Ok(Condition::Any(path, Box::new(condition)))
    }
}

fn negate_if(is_negated: bool, condition: Condition) -> Condition {
    if is_negated { Condition::Not(Box::new(condition)) } else { condition }
}
