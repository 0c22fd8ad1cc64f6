//! Reads CSV and TSV. The first row names the columns, and each column has one type.
//!
//! A type depends on all cells of its column, but the file may not fit into memory. The reader therefore holds back a
//! sample of rows. If the file is longer and its sender can send it again, the reader only infers the types and asks for
//! that. Otherwise the sample decides, and a later cell of another type is stored as text and reported.

mod columns;
mod rows;

use std::collections::BTreeSet;

use rookery_proto::exchange::v1::{ImportColumn, ImportFormat};

use self::{
    columns::{Column, Kind},
    rows::{Cell, Dialect, Row},
};
use super::{Mapper, text, unsuitable};
use crate::{
    DETECTION_BYTES, Error,
    batches::Batcher,
    encodings,
    input::{Input, RECORD_SEPARATOR},
    limits, shorten,
};

/// The column with the IDs in a query result that the Studio has exported.
const ID_COLUMN: &str = "id()";
const UNKNOWN_FORMAT: &str = "expected JSON, or CSV with a header row, in UTF-8 and optionally in gzip or zstd; \
    if this is an encrypted RavenDB dump, export it again without encryption";
/// Files that people often have, by the offset of their magic number, with advice.
const OTHER_FORMATS: [(usize, &[u8], &str); 6] = [
    (0, b"PK\x03\x04", "a zip archive or a spreadsheet; unpack it, or save it as CSV"),
    (0, b"\xd0\xcf\x11\xe0", "an Office document; save it as CSV"),
    (0, b"\xfd7zXZ\0", "compressed with xz; decompress it, or use gzip or zstd"),
    (4, b"1AY&SY", "compressed with bzip2; decompress it, or use gzip or zstd"),
    (0, b"PAR1\x15", "in the format Parquet; convert it to JSON lines"),
    (256, b"\0ustar", "a tar archive; unpack it, and import each of its files"),
];

/// Returns whether the file must be read as a table. Consumes nothing, because a row may start with a tab.
pub(crate) fn is_table(input: &mut Input<'_>, mapper: &Mapper<'_>) -> Result<bool, Error> {
    Ok(match mapper.mapping.format() {
        ImportFormat::Json => false,
        ImportFormat::Csv | ImportFormat::PlainTsv => true,
        ImportFormat::Unspecified => {
            let start = input.peek(DETECTION_BYTES)?.trim_ascii_start();
            !matches!(start.first(), None | Some(b'{' | b'[' | &RECORD_SEPARATOR))
        }
    })
}

pub(crate) fn read(
    input: &mut Input<'_>,
    batcher: &mut Batcher<'_>,
    mapper: &mut Mapper<'_>,
) -> Result<(), Error> {
    refuse_other_formats(input.look_ahead()?)?;
    let mut table = Table::read_header(input, mapper)?;
    table.declare_types(&mapper.mapping.types)?;
    // A truncated file may be accepted, so its columns are reported too.
    let result = table.read_rows(input, batcher, mapper);
    let format = if table.dialect.delimiter == b'\t' { "TSV" } else { "CSV" };
    format.clone_into(&mut mapper.layout.format);
    if table.is_windows_1252 == Some(true) {
        let warning = "the file is not UTF-8, so it was read as Windows-1252; if letters are wrong, save it as \
                       UTF-8";
        batcher.warn(warning.to_owned());
    }
    for Column { name, kind, misfits, missing_values, .. } in table.columns {
        let kind = kind.unwrap_or(Kind::Text).name();
        let warning = format!(
            "the column \"{}\" has the type {kind}, but later values do not fit and are stored as text; declare \
             it as text with --types",
            shorten(&name)
        );
        mapper.warn(&warning, misfits);
        let warning =
            "cells such as NA or NULL are stored as null in columns of numbers or booleans";
        mapper.warn(warning, missing_values);
        mapper.layout.columns.push(ImportColumn { name, kind: kind.to_owned() });
    }
    result
}

fn refuse_other_formats(start: &[u8]) -> Result<(), Error> {
    for (offset, magic, advice) in OTHER_FORMATS {
        if start.get(offset..).is_some_and(|bytes| bytes.starts_with(magic)) {
            return Err(Error::Unsuitable(format!("the file is {advice}")));
        }
    }
    Ok(())
}

struct Table {
    dialect: Dialect,
    columns: Vec<Column>,
    /// `None` until the first row that is not ASCII has decided the encoding.
    is_windows_1252: Option<bool>,
}

impl Table {
    fn read_header(input: &mut Input<'_>, mapper: &mut Mapper<'_>) -> Result<Self, Error> {
        let unknown = || Error::Malformed(0, UNKNOWN_FORMAT.to_owned());
        let format = mapper.mapping.format();
        let dialect = if format == ImportFormat::PlainTsv {
            Dialect { delimiter: b'\t', has_quotes: false }
        } else if let Some(dialect) = Dialect::read_declaration(input)? {
            dialect
        } else {
            Dialect::detect(input.look_ahead()?).ok_or_else(unknown)?
        };
        let mut table = Self { dialect, columns: Vec::new(), is_windows_1252: None };
        let row = table.next_row(input)?.ok_or_else(unknown)?;
        // Any text is a table with one column.
        let name = mapper.mapping.file_name.to_ascii_lowercase();
        let is_expected =
            format != ImportFormat::Unspecified || name.contains(".csv") || name.contains(".tsv");
        if str::from_utf8(&row.bytes).is_err() || (row.cell_count == 1 && !is_expected) {
            return Err(unknown());
        }
        if row.bytes.len() > limits::IMPORT_HEADER_BYTES_MAX {
            let why =
                format!("the header is larger than {} bytes", limits::IMPORT_HEADER_BYTES_MAX);
            return Err(Error::Malformed(row.position, why));
        }
        let cells = dialect.cells(&row).map_err(|why| Error::Malformed(row.position, why))?;
        let (mut names, mut columns) = (BTreeSet::new(), Vec::new());
        for (number, cell) in (1_usize..).zip(&cells) {
            let mut name = cell.as_deref().unwrap_or_default().trim().to_owned();
            if name.is_empty() {
                name = format!("column_{number}");
            }
            while !names.insert(name.clone()) {
                name = format!("{name}_{number}");
            }
            columns.push(Column::new(name, dialect.delimiter == b';'));
        }
        let numbers = columns.iter().filter(|column| text::is_number(&column.name)).count();
        let warning = "columns are named by a number; if the first row is data, add a header row";
        mapper.warn(warning, numbers as u64);
        Ok(Self { columns, ..table })
    }

    fn declare_types(&mut self, types: &[ImportColumn]) -> Result<(), Error> {
        if types.len() > self.columns.len() {
            return Err(unsuitable("there are more types than columns; correct --types"));
        }
        for ImportColumn { name, kind } in types {
            let Some(column) = self.columns.iter_mut().find(|column| column.name == *name) else {
                let why = format!("the file has no column \"{}\"; correct --types", shorten(name));
                return Err(Error::Unsuitable(why));
            };
            let unknown = || {
                let kind = shorten(kind);
                Error::Unsuitable(format!(
                    "\"{kind}\" is not a type; use text, number, boolean or json"
                ))
            };
            column.kind = Some(Kind::parse(kind).ok_or_else(unknown)?);
            column.is_declared = true;
        }
        Ok(())
    }

    fn read_rows(
        &mut self,
        input: &mut Input<'_>,
        batcher: &mut Batcher<'_>,
        mapper: &mut Mapper<'_>,
    ) -> Result<(), Error> {
        let mut sample = Vec::new();
        let has_more = self.read_sample(input, &mut sample);
        if has_more == Ok(true) && mapper.mapping.can_resend && self.is_undecided() {
            mapper.layout.resend = true;
            while let Some(row) = self.next_row(input)? {
                self.observe(&row);
            }
            return Ok(());
        }
        for row in sample {
            self.add(batcher, mapper, &row)?;
        }
        if has_more? {
            while let Some(row) = self.next_row(input)? {
                self.add(batcher, mapper, &row)?;
            }
        }
        Ok(())
    }

    /// Infers the types from the first rows. Returns false if the file ends within them.
    fn read_sample(&mut self, input: &mut Input<'_>, sample: &mut Vec<Row>) -> Result<bool, Error> {
        let mut bytes = 0;
        while bytes < limits::IMPORT_SAMPLE_BYTES_MAX {
            let Some(row) = self.next_row(input)? else { return Ok(false) };
            self.observe(&row);
            bytes += size_of::<Row>() + row.bytes.len();
            sample.push(row);
        }
        Ok(true)
    }

    fn is_undecided(&self) -> bool {
        self.columns.iter().any(Column::is_undecided)
    }

    fn next_row(&mut self, input: &mut Input<'_>) -> Result<Option<Row>, Error> {
        let Some(mut row) = self.dialect.read_row(input)? else { return Ok(None) };
        if !row.has_line_break && row.cell_count < self.columns.len() {
            return Err(input.truncated());
        }
        if row.bytes.len() <= limits::DOCUMENT_BYTES_MAX
            && !row.bytes.is_ascii()
            && *self.is_windows_1252.get_or_insert_with(|| encodings::is_windows_1252(&row.bytes))
            && str::from_utf8(&row.bytes).is_err()
        {
            row.bytes = encodings::from_windows_1252(&row.bytes).into_bytes();
        }
        Ok(Some(row))
    }

    fn cells<'a>(&self, row: &'a Row) -> Result<Vec<Cell<'a>>, String> {
        let (cells, columns) = (self.dialect.cells(row)?, self.columns.len());
        if cells.iter().skip(columns).any(Option::is_some) {
            return Err(format!("the row has {} cells, but the header has {columns}", cells.len()));
        }
        Ok(cells)
    }

    fn observe(&mut self, row: &Row) {
        let cells = self.cells(row).unwrap_or_default();
        for (column, cell) in self.columns.iter_mut().zip(&cells) {
            column.observe(cell.as_deref().unwrap_or_default());
        }
    }

    fn add(
        &mut self,
        batcher: &mut Batcher<'_>,
        mapper: &mut Mapper<'_>,
        row: &Row,
    ) -> Result<(), Error> {
        // Spreadsheets also write the empty rows that have a format.
        if row.bytes.iter().all(|byte| *byte == self.dialect.delimiter) {
            batcher.skip("empty");
            return Ok(());
        }
        if row.cell_count < self.columns.len() {
            mapper.warn("rows have fewer cells than the header, and lack the last fields", 1);
        }
        match self.document(row, mapper.mapping.id_field.is_empty()) {
            Ok((Some(id), json)) => mapper.add_as(batcher, row.position, Ok(id), json),
            Ok((None, json)) => mapper.add(batcher, row.position, json),
            Err(why) => batcher.add(row.position, "", Err(why)),
        }
    }

    /// Returns the value of [`ID_COLUMN`], if it may be used, and the other cells as a document.
    fn document(
        &mut self,
        row: &Row,
        uses_id_column: bool,
    ) -> Result<(Option<String>, String), String> {
        let (cells, mut id, mut json) = (self.cells(row)?, None, String::from("{"));
        for (column, cell) in self.columns.iter_mut().zip(&cells) {
            if uses_id_column && column.name == ID_COLUMN {
                id = cell.as_deref().filter(|id| !id.is_empty()).map(str::to_owned);
                continue;
            }
            let value = column.convert(cell.as_deref())?;
            let comma = if json.len() > 1 { "," } else { "" };
            json.extend([comma, column.key.as_str(), ":", value.as_str()]);
        }
        Ok((id, json + "}"))
    }
}
