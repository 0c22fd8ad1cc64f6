//! Finds the clauses of a query, so that a table can sort and count its rows.
//!
//! This does not validate anything. The result is another query of the same user, which the server parses as usual.

use super::columns::{self, Path};
use crate::limits;

/// The keywords of the clauses after the conditions, in their order in a query.
const CLAUSES: [&str; 5] = ["order", "select", "include", "limit", "offset"];

/// The sort button of a column.
#[derive(Default)]
pub(crate) struct Sort {
    /// The value of `aria-sort`; empty if the rows are not sorted by this column.
    pub direction: &'static str,
    /// What follows `order by` after a click; empty if the column cannot be sorted.
    pub next: String,
}

/// A query and its tokens.
pub(crate) struct Outline<'a> {
    text: &'a str,
    /// The tokens with their offsets, without comments.
    tokens: Vec<(usize, &'a str)>,
}

impl<'a> Outline<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        let mut tokens = Vec::new();
        // The server refuses a longer query.
        let mut rest = if text.len() <= limits::QUERY_BYTES_MAX { text } else { "" };
        while let Some((token, after)) = split_token(rest) {
            if !token.trim_ascii().is_empty()
                && !token.starts_with("//")
                && !token.starts_with("/*")
            {
                tokens.push((text.len() - rest.len(), token));
            }
            rest = after;
        }
        Self { text, tokens }
    }

    /// Returns the query with this `order by` clause instead of its own.
    pub(crate) fn sorted(&self, order: &str) -> String {
        let tail = &self.text[self.offset(self.find(0, &CLAUSES[1..]))..];
        let gap = if self.text.contains('\n') || self.text.contains("//") { '\n' } else { ' ' };
        format!("{}{gap}order by {order}{gap}{tail}", self.head()).trim_end().to_owned()
    }

    /// Returns a query that counts the rows. Returns `None` for groups and for a limited result.
    pub(super) fn counting(&self) -> Option<String> {
        (!self.has(&["group", "limit", "offset"]))
            .then(|| format!("{}\nselect count()", self.head()))
    }

    pub(super) fn has_condition(&self) -> bool {
        self.has(&["where"])
    }

    pub(super) fn sort_by_id(&self) -> Sort {
        self.sort("id()")
    }

    pub(super) fn sort_by(&self, column: &Path) -> Sort {
        if !self.has(&["select"]) {
            return self.sort(&column.quoted());
        }
        let (start, end) = (self.find(0, &["select"]) + 1, self.find(0, &CLAUSES[2..]));
        let tokens = self.texts(start, end);
        let mut items = tokens.split(|token| *token == ",").filter_map(selected_column);
        let found = items.find(|(name, _)| column.steps() == std::slice::from_ref(name));
        // A path with `[]` has several values in a row, unless the rows are groups.
        let found = found.filter(|(_, value)| !value.contains("[]") || self.has(&["group"]));
        found.map(|(_, value)| self.sort(&value)).unwrap_or_default()
    }

    fn sort(&self, value: &str) -> Sort {
        let start = self.find(0, &["order"]) + 2;
        let ends = [",", "asc", "ascending", "desc", "descending", "nulls"];
        let end = self.find(start, &ends).min(self.find(start, &CLAUSES));
        let current =
            if self.has(&["order"]) { self.texts(start, end).concat() } else { "id()".into() };
        if current != value {
            Sort { direction: "", next: value.to_owned() }
        } else if self.is_keyword(end, &["desc", "descending"]) {
            Sort { direction: "descending", next: value.to_owned() }
        } else {
            Sort { direction: "ascending", next: format!("{value} desc") }
        }
    }

    /// Returns the text before `order by` and the later clauses.
    fn head(&self) -> &'a str {
        self.text[..self.offset(self.find(0, &CLAUSES))].trim_end()
    }

    fn has(&self, keywords: &[&str]) -> bool {
        self.find(0, keywords) < self.tokens.len()
    }

    /// Returns the position of the first of these keywords from `start` on, or the number of tokens.
    fn find(&self, start: usize, keywords: &[&str]) -> usize {
        let end = self.tokens.len();
        (start..end).find(|index| self.is_keyword(*index, keywords)).unwrap_or(end)
    }

    /// The collection and a name after a dot are never keywords.
    fn is_keyword(&self, index: usize, keywords: &[&str]) -> bool {
        let Some((_, token)) = self.tokens.get(index) else { return false };
        index >= 2
            && self.tokens[index - 1].1 != "."
            && keywords.iter().any(|keyword| keyword.eq_ignore_ascii_case(token))
    }

    fn offset(&self, index: usize) -> usize {
        self.tokens.get(index).map_or(self.text.len(), |(offset, _)| *offset)
    }

    fn texts(&self, start: usize, end: usize) -> Vec<&'a str> {
        self.tokens.iter().take(end).skip(start).map(|(_, token)| *token).collect()
    }
}

/// Returns the name and the value of an item of `select`.
fn selected_column(tokens: &[&str]) -> Option<(String, String)> {
    if let [value @ .., keyword, name] = tokens
        && keyword.eq_ignore_ascii_case("as")
    {
        return Some((columns::unquote(name.trim_matches(['"', '\''])), value.concat()));
    }
    let value = tokens.concat();
    let is_name = |c: char| c == '`' || (is_word(c) && !c.is_ascii_digit());
    let name = match value.to_ascii_lowercase().as_str() {
        "id()" => "Id".to_owned(),
        "key()" => "Key".to_owned(),
        "count()" | "count(*)" => "Count".to_owned(),
        _ => columns::unquote(tokens.iter().rfind(|token| token.starts_with(is_name))?),
    };
    Some((name, value))
}

/// Splits off the first comment, string, name or other character. JSON text has the same strings.
pub(super) fn split_token(text: &str) -> Option<(&str, &str)> {
    let first = text.chars().next()?;
    let end = if text.starts_with("//") {
        text.find('\n')
    } else if let Some(comment) = text.strip_prefix("/*") {
        comment.find("*/").map(|end| end + 4)
    } else if matches!(first, '"' | '\'' | '`') {
        quoted_length(text, first)
    } else if is_word(first) {
        text.find(|c| !is_word(c))
    } else {
        Some(first.len_utf8())
    };
    text.split_at_checked(end.unwrap_or(text.len()))
}

fn quoted_length(text: &str, quote: char) -> Option<usize> {
    let mut characters = text.char_indices().skip(1).peekable();
    while let Some((offset, c)) = characters.next() {
        if c == '\\' && quote != '`' {
            characters.next();
        } else if c == quote && characters.next_if(|(_, next)| *next == quote).is_none() {
            return Some(offset + 1);
        }
    }
    None
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '@' | '$') || !c.is_ascii()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorting_replaces_only_the_order() {
        for (query, expected) in [
            ("from Order", "from Order order by x"),
            ("from A ORDER BY a desc, b limit 5", "from A order by x limit 5"),
            ("from A // select", "from A // select\norder by x"),
            ("from A\nselect a.order", "from A\norder by x\nselect a.order"),
            (
                r#"from A where `limit` = 'it''s order' /* select */ or $limit = "\" select""#,
                r#"from A where `limit` = 'it''s order' /* select */ or $limit = "\" select" order by x"#,
            ),
            ("from A where é = 'open", "from A where é = 'open order by x"),
        ] {
            assert_eq!(Outline::new(query).sorted("x"), expected);
        }
    }

    #[test]
    fn counting_keeps_only_the_condition() {
        for (query, expected) in [
            ("from A where a = 1 order by b select c", Some("from A where a = 1\nselect count()")),
            ("from A include b", Some("from A\nselect count()")),
            ("from A group by a select a", None),
            ("from A limit 30", None),
        ] {
            assert_eq!(Outline::new(query).counting().as_deref(), expected);
        }
    }

    #[test]
    fn a_column_is_sorted_by_the_value_that_it_shows() {
        for (query, column, direction, next) in [
            ("from A", "to.city", "", "to.city"),
            ("from A order by to . city, b desc", "to.city", "ascending", "to.city desc"),
            ("from A order by `a b` DESC limit 1", "a b", "descending", "`a b`"),
            ("from A select b, to.city", "city", "", "to.city"),
            ("from A order by a[0] select a[0] as First", "First", "ascending", "a[0] desc"),
            ("from A select a[].b", "b", "", ""),
            ("from A group by a select a, count() limit 3", "Count", "", "count()"),
            ("from A group by l[].p select l[].p, sum(l[].n)", "n", "", "sum(l[].n)"),
        ] {
            let sort = Outline::new(query).sort_by(&columns::chosen(column)[0]);
            assert_eq!((sort.direction, sort.next.as_str()), (direction, next), "{query}");
        }
        assert_eq!(Outline::new("from A").sort_by_id().next, "id() desc");
    }
}
