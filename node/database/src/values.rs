//! Compare-exchange values: small JSON values with an etag and an optional expiry time.

use prost::Message as _;
use rookery_authz::DatabaseOperation;
use rookery_proto::{
    document::v1::{DeleteValue, PutValue},
    log::v1::{DocumentResult, DocumentWrite, Refusal, ValueRecord},
};
use rookery_state::results::{Error, Stop};

use super::{
    Size, check,
    context::Context,
    due,
    position::Position,
    records::{self, Prefix},
    writes::{self, Target, Write},
};
use crate::limits;

impl Write for PutValue {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::WriteCompareExchange
    }

    fn target(&self, _: &str) -> Target<'_> {
        Target::Value
    }

    fn payload_bytes(&self) -> usize {
        self.json.len()
    }

    fn input_cost(&self) -> usize {
        rookery_json::cost::of_validation(&self.json)
    }

    fn check(&self, _: &DocumentWrite) -> Result<(), Refusal> {
        if self.json.len() > limits::VALUE_BYTES_MAX {
            let why = format!(
                "the value is larger than {} bytes; store it as a document",
                limits::VALUE_BYTES_MAX
            );
            return Err(check::over_limit("json", why));
        }
        check::time("expires_unix_ms", self.expires_unix_ms)?;
        rookery_json::validate_value(&self.json)
            .map_err(|error| check::invalid_json("json", &error))
    }

    fn apply(
        &self,
        write: &DocumentWrite,
        context: &mut Context<'_, '_>,
    ) -> Result<DocumentResult, Stop> {
        test_and_remove(context, write)?;
        let position = context.next_position();
        let record = ValueRecord {
            json: self.json.clone(),
            revision: position.index,
            ordinal: position.ordinal,
            expires_unix_ms: self.expires_unix_ms,
        };
        context.state.replace(&Prefix::Value.key(&write.id), None, Some(record.encode_to_vec()));
        context.sizes.others.add(Size::with_id(&write.id, self.json.len() as u64))?;
        due::Kind::Value.reschedule(
            context.state,
            &write.id,
            None,
            due::time(self.expires_unix_ms),
        )?;
        Ok(writes::stored(context, &write.id, position))
    }
}

impl Write for DeleteValue {
    fn operation(&self) -> DatabaseOperation {
        DatabaseOperation::WriteCompareExchange
    }

    fn target(&self, _: &str) -> Target<'_> {
        Target::Value
    }

    fn apply(
        &self,
        write: &DocumentWrite,
        context: &mut Context<'_, '_>,
    ) -> Result<DocumentResult, Stop> {
        Ok(writes::deleted(&write.id, test_and_remove(context, write)?))
    }
}

/// Deletes an expired value. Returns the size of its JSON.
pub(super) fn expire(context: &mut Context<'_, '_>, key: &str) -> Result<usize, Error> {
    Ok(remove(context, key)?.ok_or_else(|| records::missing("value"))?.json.len())
}

/// Returns the position of a value unless it has expired. Changes nothing.
pub(super) fn peek_position(
    context: &mut Context<'_, '_>,
    key: &str,
) -> Result<Option<Position>, Error> {
    let Some(bytes) = context.state.get(&Prefix::Value.key(key))? else { return Ok(None) };
    let value: ValueRecord = records::parse(&bytes)?;
    Ok((!context.has_passed(value.expires_unix_ms)).then(|| Position::from(&value)))
}

/// Removes the old value of a write and tests the precondition. Returns whether the value existed and had not expired.
fn test_and_remove(context: &mut Context<'_, '_>, write: &DocumentWrite) -> Result<bool, Stop> {
    let old = remove(context, &write.id)?.filter(|old| !context.has_passed(old.expires_unix_ms));
    writes::test_precondition(context, write, Target::Value, old.as_ref().map(Position::from))?;
    Ok(old.is_some())
}

fn remove(context: &mut Context<'_, '_>, key: &str) -> Result<Option<ValueRecord>, Error> {
    let record_key = Prefix::Value.key(key);
    let Some(bytes) = context.state.get(&record_key)? else { return Ok(None) };
    let old: ValueRecord = records::parse(&bytes)?;
    context.state.replace(&record_key, Some(&bytes), None);
    context.sizes.others.remove(Size::with_id(key, old.json.len() as u64))?;
    due::Kind::Value.reschedule(context.state, key, due::time(old.expires_unix_ms), None)?;
    Ok(Some(old))
}
