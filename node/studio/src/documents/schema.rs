//! The Schema page: the fields of a collection, from a sample of its documents.

use std::collections::BTreeSet;

use askama::Template;
use axum::extract::Query;
use rookery_proto::document::v1::QueryDocumentsRequest;
use tonic::Status;

use super::{
    fields::{Field, Sample},
    list::Totals,
    pages::PageRequest,
};
use crate::{
    answer::{self, Answer, ErrorPage},
    contract::Calls,
    limits, query,
    rights::Rights,
    visit::{Frame, Visit},
    words,
};

/// The path of the page.
pub(super) const PATH: &str = "/studio/documents/schema";

#[derive(Template)]
#[template(path = "documents/schema.html")]
struct Page {
    frame: Frame,
    request: PageRequest,
    counted: Option<Totals>,
    /// The sentences that describe the sample.
    description: String,
    cards: Vec<Card>,
}

/// A field as the page shows it.
struct Card {
    path: String,
    frequency: String,
    types: Vec<String>,
    caption: String,
    bars: Vec<Link>,
    count_max: u64,
}

/// A bar of a chart, with the path of its query.
struct Link {
    label: String,
    count: u64,
    path: String,
}

/// Reads the sample from both ends of a collection, which needs no scan and includes old and new documents.
#[derive(Default)]
struct Sampler {
    sample: Sample,
    ids: BTreeSet<String>,
    /// The number of documents that were too large.
    skipped: u64,
}

/// `GET /studio/documents/schema?db=&collection=`.
pub(super) async fn page(visit: Visit, Query(request): Query<PageRequest>) -> Answer {
    let Visit { calls, frame } = visit;
    let mut sampler = Sampler::default();
    let mut is_complete = false;
    for order in ["id()", "id() desc"] {
        if !is_complete {
            is_complete =
                sampler.read(&calls, &request, order).await.map_err(ErrorPage::on(&frame))?;
        }
    }
    let rights = Rights::on(&calls, &frame, &request.db).await?;
    let counted = Totals::load(&calls, &rights, &request, PATH).await;
    let Sample { fields, documents, .. } = &sampler.sample;
    let cards = fields.iter().map(|field| Card::new(field, *documents, &request)).collect();
    let description = sampler.describe(is_complete);
    Ok(answer::page(&Page { frame, request, counted, description, cards }))
}

impl Sampler {
    /// Adds the first documents in this order, up to half of each limit. Returns whether the whole collection has now been read.
    async fn read(
        &mut self,
        calls: &Calls,
        page: &PageRequest,
        order: &str,
    ) -> Result<bool, Status> {
        let documents_max = limits::STUDIO_SCHEMA_DOCUMENTS_MAX / 2;
        let request = QueryDocumentsRequest {
            database: page.db.clone(),
            query: format!("{} order by {order} limit {}", page.source(), documents_max + 1),
            ..QueryDocumentsRequest::default()
        };
        let mut stream = calls.documents().query_documents(request).await?.into_inner();
        let values_max = self.sample.values + limits::STUDIO_SCHEMA_VALUES_MAX / 2;
        let (mut documents, mut bytes) = (0, 0);
        while let Some(message) = stream.message().await? {
            for document in message.rows {
                if self.ids.contains(&document.id) {
                    return Ok(true);
                }
                if documents == documents_max
                    || bytes >= limits::STUDIO_SCHEMA_BYTES_MAX / 2
                    || self.sample.values >= values_max
                {
                    return Ok(false);
                }
                documents += 1;
                bytes += document.json.len();
                if document.json.len() > limits::STUDIO_EDITED_BYTES_MAX {
                    self.skipped += 1;
                } else {
                    self.sample.add(&String::from_utf8_lossy(&document.json));
                }
                self.ids.insert(document.id);
            }
        }
        Ok(true)
    }

    fn describe(&self, is_complete: bool) -> String {
        let documents = words::several(self.sample.documents, "document");
        let mut text = match is_complete {
            true => format!("Based on {documents}."),
            false => format!("Based on a sample of {documents} with the first and the last IDs."),
        };
        if self.skipped > 0 {
            let skipped = words::several(self.skipped, "document");
            let size = words::bytes(limits::STUDIO_EDITED_BYTES_MAX as u64);
            text = format!("{text} Skipped {skipped} larger than {size}.");
        }
        if self.sample.is_partial {
            text.push_str(
                " Some fields or array elements are left out, because there are too many.",
            );
        }
        text
    }
}

impl Card {
    fn new(field: &Field, documents: u64, request: &PageRequest) -> Self {
        let chart = field.chart();
        let values: u64 = field.types.values().sum();
        let mut types: Vec<(&str, u64)> =
            field.types.iter().map(|(name, count)| (*name, *count)).collect();
        types.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        let describe = |(name, count): (&str, u64)| match count == values {
            true => name.to_owned(),
            false => format!("{name} {}", percent(count, values)),
        };
        let mut bars = Vec::new();
        for bar in chart.bars {
            let text = format!("{} where {}", request.source(), bar.condition);
            bars.push(Link {
                label: bar.label,
                count: bar.count,
                path: query::path(&request.db, &text),
            });
        }
        Self {
            path: field.path.clone(),
            frequency: percent(field.documents, documents),
            types: types.into_iter().map(describe).collect(),
            caption: chart.caption,
            count_max: bars.iter().map(|bar| bar.count).max().unwrap_or(0),
            bars,
        }
    }
}

/// Formats a share. It is 100% only if it is complete, and never 0%.
fn percent(part: u64, whole: u64) -> String {
    match part * 100 / whole.max(1) {
        0 => "<1%".to_owned(),
        percent => format!("{percent}%"),
    }
}
