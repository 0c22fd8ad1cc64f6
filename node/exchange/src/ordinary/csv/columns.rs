//! Infers the type of a column, and converts its cells.

use crate::{
    ordinary::text::{compact, is_number, quoted},
    shorten,
};

/// What R, spreadsheets and SQL databases write for a missing value. In a text column, these are ordinary words.
const MISSING_VALUES: [&str; 6] = ["NA", "N/A", "#N/A", "NaN", "NULL", "\\N"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Number,
    Boolean,
    Json,
}

impl Kind {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let all = [Self::Text, Self::Number, Self::Boolean, Self::Json];
        all.into_iter().find(|kind| kind.name() == name)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Number => "number",
            Self::Boolean => "boolean",
            Self::Json => "json",
        }
    }

    /// Infers the type of one cell. `1e-05` and `1.5E8` are numbers, but `0E8` is more likely a code.
    fn of(cell: &str) -> Self {
        let is_code =
            cell.contains(['e', 'E']) && cell.bytes().all(|it| it.is_ascii_alphanumeric());
        if boolean(cell).is_some() {
            Self::Boolean
        } else if !is_code && is_number(cell) {
            Self::Number
        } else {
            Self::Text
        }
    }
}

pub(super) struct Column {
    pub name: String,
    /// The name in JSON.
    pub key: String,
    /// `None` while all cells were empty or missing values.
    pub kind: Option<Kind>,
    /// Whether the user has set the type.
    pub is_declared: bool,
    /// The number of cells that were stored as text, because they contradict the inferred type.
    pub misfits: u64,
    /// The number of cells such as `NA` that were stored as null.
    pub missing_values: u64,
    /// Whether a declared number may be written as `1,5`. Spreadsheets then separate the cells with semicolons.
    allows_decimal_comma: bool,
}

impl Column {
    pub(super) fn new(name: String, allows_decimal_comma: bool) -> Self {
        Self {
            key: quoted(&name),
            name,
            kind: None,
            is_declared: false,
            misfits: 0,
            missing_values: 0,
            allows_decimal_comma,
        }
    }

    /// Returns whether further cells could change the type.
    pub(super) fn is_undecided(&self) -> bool {
        !self.is_declared && self.kind != Some(Kind::Text)
    }

    /// Widens the type so that it can hold this cell too.
    pub(super) fn observe(&mut self, cell: &str) {
        if self.is_undecided() && !cell.is_empty() && !is_missing_value(cell) {
            let kind = Kind::of(cell);
            self.kind = Some(if self.kind.is_none_or(|it| it == kind) { kind } else { Kind::Text });
        }
    }

    /// Returns the JSON of a cell. Fails only if the cell contradicts a declared type.
    pub(super) fn convert(&mut self, cell: Option<&str>) -> Result<String, String> {
        let Some(cell) = cell else { return Ok("null".to_owned()) };
        if cell.is_empty() {
            let is_text = self.kind.is_none_or(|kind| kind == Kind::Text);
            return Ok(if is_text { "\"\"" } else { "null" }.to_owned());
        }
        let kind = *self.kind.get_or_insert_with(|| Kind::of(cell));
        if matches!(kind, Kind::Number | Kind::Boolean) && is_missing_value(cell) {
            self.missing_values += 1;
            return Ok("null".to_owned());
        }
        if self.is_undecided() && Kind::of(cell) != kind {
            self.misfits += 1;
            return Ok(quoted(cell));
        }
        let json = match kind {
            Kind::Text => Some(quoted(cell)),
            Kind::Number if self.allows_decimal_comma => number(&cell.trim().replace(',', ".")),
            Kind::Number => number(cell.trim()),
            Kind::Boolean => boolean(cell.trim()).map(str::to_owned),
            Kind::Json => compact(cell.as_bytes()).ok(),
        };
        json.ok_or_else(|| {
            let (name, cell) = (shorten(&self.name), shorten(cell));
            format!("the column \"{name}\" has the type {}, but the value \"{cell}\"", kind.name())
        })
    }
}

fn is_missing_value(cell: &str) -> bool {
    MISSING_VALUES.iter().any(|word| word.eq_ignore_ascii_case(cell))
}

fn boolean(cell: &str) -> Option<&'static str> {
    ["true", "false"].into_iter().find(|word| word.eq_ignore_ascii_case(cell))
}

/// Also accepts the forms `+5`, `007` and `.5`, which JSON does not have.
fn number(cell: &str) -> Option<String> {
    let (sign, digits) = match cell.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", cell.strip_prefix('+').unwrap_or(cell)),
    };
    if !digits.starts_with(|c: char| c == '.' || c.is_ascii_digit()) {
        return None;
    }
    let digits = digits.trim_start_matches('0');
    let zero = if digits.starts_with(|c: char| c.is_ascii_digit()) { "" } else { "0" };
    let number = format!("{sign}{zero}{digits}");
    is_number(&number).then_some(number)
}
