//! Test cases that check a node's response to a query against the expected result.

use anyhow::{Context as _, Result, bail, ensure};
use rookery_proto::{document::v1::QueryDocumentsRequest, index::v1::IndexDefinition};
use serde::Deserialize;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use super::{json::Json, parse, reference::Answer, tree::Query};
use crate::{
    caller::Caller,
    indexes::{aggregate, definition, full_text},
};

pub(super) struct Case {
    pub text: String,
    pub parameters: String,
    pub collection: String,
    pub expected: Expected,
}

pub(super) enum Expected {
    /// The rows are copied from documents, and must match byte for byte.
    Bytes(Answer),
    /// The rows contain computed values, which may be formatted differently.
    Values(Answer),
    Example(Example),
}

/// An entry of `examples.toml`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Example {
    query: String,
    parameters: String,
    count: Option<usize>,
    rows: Vec<String>,
    included: Vec<String>,
    error: Option<(usize, String)>,
}

/// Returns the worked examples, and indexes that fit them.
pub(super) fn examples() -> Result<(Vec<Case>, Vec<IndexDefinition>)> {
    #[derive(Deserialize)]
    struct File {
        example: Vec<Example>,
    }
    let file: File = toml::from_str(include_str!("examples.toml"))?;
    let cases = file.example.into_iter().map(|example| Case {
        text: example.query.clone(),
        parameters: example.parameters.clone(),
        collection: example.query.split(' ').nth(1).unwrap_or_default().into(),
        expected: Expected::Example(example),
    });
    let indexes = vec![
        definition("Orders/ByCountry", "Orders", &["ShipTo.Country", "OrderedAt"]),
        definition("Orders/ByProduct", "Orders", &["Lines[].Product"]),
        definition("Products/ByPrice", "Products", &["PricePerUnit", "Name"]),
        definition("Suppliers/ByRegion", "Suppliers", &["Address.Region", "Name"]),
        aggregate("Orders/Totals", "Orders", "Company", "Freight"),
        aggregate("Orders/Quantities", "Orders", "Lines[].Product", "Lines[].Quantity"),
        full_text("Employees/Notes", "Employees", "Notes"),
        full_text("Products/Names", "Products", "Name"),
    ];
    Ok((cases.collect(), indexes))
}

impl Case {
    /// Returns the syntax tree of a worked example, unless the example shows a syntax error.
    pub(super) fn example_tree(&self) -> Option<Result<Query>> {
        matches!(self.expected, Expected::Example(Example { error: None, .. }))
            .then(|| parse::query(&self.text, &self.parameters))
    }

    pub(super) fn row_count(&self) -> usize {
        match &self.expected {
            Expected::Bytes(answer) | Expected::Values(answer) => answer.rows.len(),
            Expected::Example(example) => example.count.unwrap_or(example.rows.len()),
        }
    }

    /// Runs the query and compares its result. `route` returns the node and the request for each page number. Returns
    /// the index that the first page used.
    pub(super) async fn check<'a>(
        &self,
        route: impl Fn(usize) -> (&'a Caller, QueryDocumentsRequest),
    ) -> Result<String> {
        let (mut actual, mut plans, mut page_token) =
            (Answer::default(), Vec::new(), String::new());
        for number in 0..=self.row_count() + 1 {
            let (caller, request) = route(number);
            let page_size = request.page_size as usize;
            let (query, parameters) = (self.text.clone(), self.parameters.clone().into_bytes());
            let request = QueryDocumentsRequest { query, parameters, page_token, ..request };
            let page = match caller.query(request).await {
                Ok(page) => page,
                Err(status) => return self.compare_error(&status).map(|()| String::new()),
            };
            ensure!(page_size == 0 || page.rows.len() <= page_size, "the page is too long");
            ensure!(page.summary.rows == page.rows.len() as u64, "wrong count: {:?}", page.summary);
            for row in page.rows {
                actual.rows.push((row.id, String::from_utf8(row.json)?));
            }
            for document in page.included {
                ensure!(
                    actual.included.insert(document.id) || number > 0,
                    "a document is included twice"
                );
            }
            plans.push((page.summary.index, page.summary.plan));
            page_token = page.summary.next_page_token;
            if page_token.is_empty() {
                self.compare(&actual)
                    .with_context(|| format!("page size {page_size}, plans {plans:?}"))?;
                return Ok(plans.remove(0).0);
            }
            ensure!(page_size > 0, "a request for all rows returned a page token");
        }
        bail!("there are more pages than expected rows: {plans:?}")
    }

    fn compare(&self, actual: &Answer) -> Result<()> {
        match &self.expected {
            Expected::Bytes(answer) | Expected::Values(answer) => {
                let by_value = matches!(self.expected, Expected::Values(_));
                for (number, (row, expected)) in actual.rows.iter().zip(&answer.rows).enumerate() {
                    let same_json = row.1 == expected.1
                        || (by_value && Json::parse(&row.1)? == Json::parse(&expected.1)?);
                    ensure!(
                        row.0 == expected.0 && same_json,
                        "row {number} is {row:?}, expected {expected:?}"
                    );
                }
                ensure!(
                    actual.included == answer.included,
                    "included {:?}, expected {:?}",
                    actual.included,
                    answer.included
                );
            }
            Expected::Example(example) => {
                ensure!(example.error.is_none(), "the query was accepted");
                for ((id, json), expected) in actual.rows.iter().zip(&example.rows) {
                    ensure!(
                        id == expected || json == expected,
                        "got {id} {json}, expected {expected}"
                    );
                }
                ensure!(
                    actual.included.iter().eq(&example.included),
                    "included {:?}",
                    actual.included
                );
            }
        }
        let (count, expected) = (actual.rows.len(), self.row_count());
        ensure!(count == expected, "{count} rows, expected {expected}");
        Ok(())
    }

    fn compare_error(&self, status: &Status) -> Result<()> {
        let Expected::Example(Example { error: Some((offset, message)), .. }) = &self.expected
        else {
            bail!("{:?}: {}", status.code(), status.message());
        };
        ensure!(
            status.code() == Code::InvalidArgument && status.message().contains(message),
            "{status}"
        );
        let metadata = status.get_details_error_info().context("no ErrorInfo")?.metadata;
        ensure!(metadata.get("offset") == Some(&offset.to_string()), "{metadata:?}");
        Ok(())
    }
}
