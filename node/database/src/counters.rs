//! Counters: named integers that belong to a document and change without rewriting it.

use std::collections::BTreeMap;

use prost::Message as _;
use rookery_authz::DatabaseOperation;
use rookery_proto::{
    document::v1::AddToCounter,
    log::v1::{CountersRecord, DocumentResult, DocumentWrite, Refusal, SetCounter},
};
use rookery_state::results::{Error, Stop};

use super::{
    Size,
    check::{self, invalid, over_limit},
    context::Context,
    documents,
    records::{Prefix, Records},
    writes::{self, Target, Write},
};
use crate::limits;

type Counters = BTreeMap<String, i64>;

impl Write for AddToCounter {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::WriteSeries
    }

    fn target(&self, _: &str) -> Target<'_> {
        Target::Counter(&self.name)
    }

    fn check(&self, _: &DocumentWrite) -> Result<(), Refusal> {
        if self.delete && self.add != 0 {
            return Err(invalid("add", "a write cannot both add to a counter and delete it"));
        }
        check::name("name", "counter name", &self.name, limits::COUNTER_NAME_BYTES_MAX)
    }

    /// Changes the counter. The batch has already tested the precondition.
    fn apply(
        &self,
        write: &DocumentWrite,
        context: &mut Context<'_, '_>,
    ) -> Result<DocumentResult, Stop> {
        let id = &write.id;
        let position =
            documents::current_position(context, id)?.ok_or_else(check::document_not_found)?;
        let mut counters = load_for_write(context, id)?;
        let old_count = counters.len();
        let result = if self.delete {
            writes::deleted(id, counters.remove(&self.name).is_some())
        } else {
            let counter = add(&mut counters, &self.name, self.add)?;
            DocumentResult { counter, ..writes::stored(context, id, position) }
        };
        save(context, id, old_count, counters)?;
        Ok(result)
    }
}

impl Write for SetCounter {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::WriteSeries
    }

    fn target(&self, _: &str) -> Target<'_> {
        Target::Counter(&self.name)
    }

    fn check(&self, _: &DocumentWrite) -> Result<(), Refusal> {
        check::name("name", "counter name", &self.name, limits::COUNTER_NAME_BYTES_MAX)
    }

    fn apply(
        &self,
        write: &DocumentWrite,
        context: &mut Context<'_, '_>,
    ) -> Result<DocumentResult, Stop> {
        let id = &write.id;
        let unchanged =
            DocumentResult { id: id.clone(), unchanged: true, ..DocumentResult::default() };
        // The document may have expired, or the import may have left it out.
        let Some(position) = documents::current_position(context, id)? else {
            return Ok(unchanged);
        };
        let mut counters = load_for_write(context, id)?;
        let old_count = counters.len();
        let existed = counters.insert(self.name.clone(), self.value).is_some();
        if (existed && self.keep_existing) || counters.len() > limits::COUNTERS_MAX {
            return Ok(unchanged);
        }
        save(context, id, old_count, counters)?;
        Ok(DocumentResult { counter: self.value, ..writes::stored(context, id, position) })
    }
}

fn add(counters: &mut Counters, name: &str, amount: i64) -> Result<i64, Refusal> {
    if counters.len() >= limits::COUNTERS_MAX && !counters.contains_key(name) {
        let why = format!(
            "a document can have at most {} counters; delete one first",
            limits::COUNTERS_MAX
        );
        return Err(over_limit("name", why));
    }
    let counter = counters.entry(name.to_owned()).or_default();
    let overflow = || over_limit("add", "the counter would overflow a signed 64-bit integer");
    *counter = counter.checked_add(amount).ok_or_else(overflow)?;
    Ok(*counter)
}

pub(super) fn load(state: &impl Records, id: &str) -> Result<Counters, Error> {
    Ok(state.record::<CountersRecord>(&Prefix::Counters.key(id))?.unwrap_or_default().counters)
}

fn load_for_write(context: &mut Context<'_, '_>, id: &str) -> Result<Counters, Error> {
    let counters = load(context.state, id)?;
    context.count(counters.len() * limits::COST_COUNTER);
    Ok(counters)
}

pub(super) fn delete_all(context: &mut Context<'_, '_>, id: &str) -> Result<(), Error> {
    match load_for_write(context, id)?.len() {
        0 => Ok(()),
        old_count => save(context, id, old_count, Counters::new()),
    }
}

fn save(
    context: &mut Context<'_, '_>,
    id: &str,
    old_count: usize,
    counters: Counters,
) -> Result<(), Error> {
    context.sizes.others.remove(Size { documents: old_count as u64, bytes: 0 })?;
    context.sizes.others.add(Size { documents: counters.len() as u64, bytes: 0 })?;
    let key = Prefix::Counters.key(id);
    if counters.is_empty() {
        context.state.delete(&key)?;
    } else {
        context.state.put(&key, CountersRecord { counters }.encode_to_vec())?;
    }
    Ok(())
}
