//! Converts the counters of a dump. Each node of RavenDB has its own part of a counter, and the value is their sum.

use std::{collections::BTreeMap, mem};

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    Dump,
    text::{find_string, lower_case},
};
use crate::{Error, batches::extras::check_operation, limits, parse, parse_metadata};

const OVERFLOW: &str = "the counter overflows a signed 64-bit integer";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Group<'a> {
    doc_id: String,
    #[serde(borrow)]
    values: &'a RawValue,
}

#[derive(Deserialize, Default)]
struct Values {
    /// For each counter, an array with a value and an etag per node. A deleted counter has a string instead.
    #[serde(rename = "@vals")]
    values: BTreeMap<String, Box<RawValue>>,
    /// The original spelling of each lower-case name.
    #[serde(default, rename = "@names")]
    names: BTreeMap<String, String>,
}

/// One node's part of a counter, as RavenDB 4.1 writes it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Part<'a> {
    doc_id: String,
    name: String,
    #[serde(borrow)]
    value: &'a RawValue,
}

/// A name, and a value or the reason why it is invalid.
type Counter = (String, Result<i64, String>);

/// The sums of the parts so far, which arrive in any order.
#[derive(Default)]
pub(super) struct Totals {
    /// By document ID and lower-case name.
    counters: BTreeMap<(String, String), Counter>,
    bytes: usize,
}

impl Dump<'_, '_> {
    pub(super) fn add_counter_group(&mut self, position: u64, json: &[u8]) -> Result<(), Error> {
        match parse_group(json) {
            Ok((id, counters)) => self.add_counters(position, &id, counters),
            Err(why) => {
                self.batcher.omit("counters", &find_string(json, "DocId"), &why);
                Ok(())
            }
        }
    }

    pub(super) fn add_counter_part(&mut self, json: &[u8]) {
        if let Err(why) = self.counter_totals.add(json) {
            self.batcher.omit("counters", &find_string(json, "DocId"), &why);
        }
    }

    pub(super) fn add_counter_totals(&mut self) -> Result<(), Error> {
        let mut counters = mem::take(&mut self.counter_totals).counters.into_iter().peekable();
        while let Some(((id, _), first)) = counters.next() {
            let mut of_document = vec![first];
            while let Some((_, counter)) = counters.next_if(|((other, _), _)| *other == id) {
                of_document.push(counter);
            }
            self.add_counters(0, &id, of_document)?;
        }
        Ok(())
    }

    /// Adds the counters that the document can have, and lists the others.
    fn add_counters(
        &mut self,
        position: u64,
        id: &str,
        counters: Vec<Counter>,
    ) -> Result<(), Error> {
        let (id, mut operations) = (self.ids.restore(id), Vec::new());
        for (name, value) in counters {
            let operation = value.and_then(|value| {
                if operations.len() == limits::COUNTERS_MAX {
                    let max = limits::COUNTERS_MAX;
                    return Err(format!("a document can have at most {max} counters"));
                }
                let operation = self.batcher.set_counter(name.clone(), value);
                check_operation(id, operation.clone()).map(|()| operation)
            });
            match operation {
                Ok(operation) => operations.push(operation),
                Err(why) => self.batcher.omit("counters", id, &format!("\"{name:.100}\": {why}")),
            }
        }
        if operations.is_empty() { Ok(()) } else { self.batcher.add(position, id, Ok(operations)) }
    }
}

impl Totals {
    const ENTRY_OVERHEAD_BYTES: usize = 192;

    fn add(&mut self, json: &[u8]) -> Result<(), String> {
        let Part { doc_id, name, value } = parse(json)?;
        let value: i64 = parse(value.get().trim_end_matches(".0").as_bytes())?;
        let key = (doc_id, lower_case(&name));
        if let Some((_, total)) = self.counters.get_mut(&key) {
            let sum = total.as_ref().ok().and_then(|total| total.checked_add(value));
            *total = sum.ok_or_else(|| OVERFLOW.to_owned());
            return Ok(());
        }
        let bytes = self.bytes + key.0.len() + 2 * name.len() + Self::ENTRY_OVERHEAD_BYTES;
        if bytes > limits::IMPORT_ORIGINAL_IDS_BYTES_MAX {
            return Err(
                "the dump has too many counters; export it with RavenDB 4.2 or later".into()
            );
        }
        self.bytes = bytes;
        self.counters.insert(key, (name, Ok(value)));
        Ok(())
    }
}

fn parse_group(json: &[u8]) -> Result<(String, Vec<Counter>), String> {
    let Group { doc_id, values } = parse(json)?;
    // Each omitted counter would copy the ID.
    if doc_id.len() > limits::DOCUMENT_ID_BYTES_MAX {
        return Err(format!("the ID is longer than {} bytes", limits::DOCUMENT_ID_BYTES_MAX));
    }
    let Values { values, mut names } = parse_metadata(Some(values))?;
    let existing = values.into_iter().filter(|(_, parts)| !parts.get().starts_with('"'));
    let counters =
        existing.map(|(name, parts)| (names.remove(&name).unwrap_or(name), total(&parts)));
    Ok((doc_id, counters.collect()))
}

fn total(parts: &RawValue) -> Result<i64, String> {
    let parts: Vec<i64> = parse_metadata(Some(parts))?;
    parts.into_iter().step_by(2).try_fold(0, i64::checked_add).ok_or_else(|| OVERFLOW.to_owned())
}
