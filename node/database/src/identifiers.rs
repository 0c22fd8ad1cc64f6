//! Generated document IDs: one sequence of numbers for each prefix.

use prost::Message as _;
use rookery_authz::DatabaseOperation;
use rookery_proto::log::v1::{DatabaseOutcome, Refusal, ReserveIdentifiers};
use rookery_state::results::{Error, Stop};

use super::{
    Size,
    check::{self, invalid, over_limit},
    commands::Command,
    context::Context,
    records::{Prefix, Records as _},
};
use crate::limits;

/// Allocates `count` consecutive numbers and returns the first one. `count` must be at least 1.
///
/// Clients may have used numbers of the sequence as explicit IDs. The search for a free number doubles its step each
/// time, so it skips past a large import in a few lookups.
pub(super) fn allocate(
    context: &mut Context<'_, '_>,
    prefix: &str,
    count: u32,
) -> Result<u64, Stop> {
    let key = Prefix::LastNumber.key(prefix);
    let previous: u64 = context.state.record(&key)?.unwrap_or_default();
    if previous == 0 {
        context.sizes.others.add(Size::with_id(prefix, 0))?;
    }
    for first in (0..u64::BITS).map_while(|exponent| previous.checked_add(1 << exponent)) {
        let Some(last) = first.checked_add(u64::from(count) - 1) else { break };
        if !is_taken(context, &format!("{prefix}{first}"))? {
            context.state.put(&key, last.encode_to_vec())?;
            return Ok(first);
        }
        context.check_cost()?;
    }
    Err(over_limit("", "no more IDs can be generated for this prefix; use a different prefix")
        .into())
}

/// Continues a sequence from a backup after `last`, which must not be 0.
pub(super) fn restore(context: &mut Context<'_, '_>, prefix: &str, last: u64) -> Result<(), Error> {
    let key = Prefix::LastNumber.key(prefix);
    if context.state.get(&key)?.is_none() {
        context.sizes.others.add(Size::with_id(prefix, 0))?;
    }
    Ok(context.state.put(&key, last.encode_to_vec())?)
}

/// Advances a sequence to `last`, which must not be 0, unless it is already further.
pub(super) fn advance(context: &mut Context<'_, '_>, prefix: &str, last: u64) -> Result<(), Error> {
    let previous: u64 = context.state.record(&Prefix::LastNumber.key(prefix))?.unwrap_or_default();
    if previous < last { restore(context, prefix, last) } else { Ok(()) }
}

fn is_taken(context: &Context<'_, '_>, id: &str) -> Result<bool, Error> {
    if context.batch_ids.contains(id) {
        return Ok(true);
    }
    let may_have_histories = context.settings.may_have_histories();
    let exists = |prefix: Prefix| context.state.get(&prefix.key(id)).map(|record| record.is_some());
    Ok(exists(Prefix::Document)?
        || exists(Prefix::Tombstone)?
        // A history can outlive its tombstone, and an unrelated document must not continue it.
        || (may_have_histories && exists(Prefix::History)?))
}

impl Command for ReserveIdentifiers {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::TakeIdentity)
    }

    fn check(&self) -> Result<(), Refusal> {
        check::name("prefix", "ID prefix", &self.prefix, limits::ID_PREFIX_BYTES_MAX)?;
        if !self.prefix.ends_with('/') {
            return Err(invalid("prefix", "the prefix must end in `/`, as in `orders/`"));
        }
        let why = || format!("the count must be between 1 and {}", limits::RESERVED_IDS_MAX);
        match self.count {
            0 => Err(invalid("count", why())),
            1..=limits::RESERVED_IDS_MAX => Ok(()),
            _ => Err(over_limit("count", why())),
        }
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        let first_number = allocate(context, &self.prefix, self.count)?;
        Ok(DatabaseOutcome { first_number, ..DatabaseOutcome::default() })
    }
}
