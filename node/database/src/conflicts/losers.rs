//! Keeps the losing versions of conflicts until they expire or the conflict is resolved.

use prost::Message as _;
use rookery_proto::{
    Reason,
    log::v1::{BackupLoser, ConflictRecord, LosingVersionRecord, Refusal},
    refusal::{refusal, refusal_at},
};
use rookery_state::results::{Error, Stop};

use crate::{
    Size, attachments,
    check::over_limit,
    context::Context,
    due::{self, ItemBudget},
    limits,
    records::{self, Prefix, Records},
};

/// The losing versions of one document while they are being changed.
pub(super) struct Losers<'a> {
    id: &'a str,
    pub head: ConflictRecord,
    /// The time of the document's item in the due list.
    scheduled: Option<i64>,
}

impl<'a> Losers<'a> {
    pub(super) fn new(id: &'a str, head: ConflictRecord) -> Self {
        Self { id, scheduled: expiry(&head, 0), head }
    }

    /// Adds a version, and discards the oldest one if there is no room. An open conflict never discards a version.
    pub(super) fn push(
        &mut self,
        context: &mut Context<'_, '_>,
        record: &LosingVersionRecord,
    ) -> Result<(), Stop> {
        let max = limits::LOSING_VERSIONS_MAX;
        if self.head.lost_unix_ms.len() >= max {
            if self.head.open {
                let why = format!(
                    "the open conflict of this document cannot keep more than {max} losing versions; ask an Admin of \
                     the database to resolve it, then send this version again"
                );
                return Err(over_limit("id", why).into());
            }
            self.discard_oldest(context)?;
        }
        self.head.lost_unix_ms.push(context.now);
        let number = self.head.discarded + self.head.lost_unix_ms.len() as u64;
        let bytes = record.encode_to_vec();
        context.sizes.others.add(Size::with_id(self.id, bytes.len() as u64))?;
        context.state.replace(&key(self.id, number), None, Some(bytes));
        Ok(attachments::retain(context, &record.attachments)?)
    }

    pub(super) fn discard_all(mut self, context: &mut Context<'_, '_>) -> Result<(), Error> {
        while !self.head.lost_unix_ms.is_empty() {
            self.discard_oldest(context)?;
        }
        self.save(context)
    }

    /// Discards the oldest version, which must exist. Returns the amount of work in bytes.
    fn discard_oldest(&mut self, context: &mut Context<'_, '_>) -> Result<usize, Error> {
        self.head.lost_unix_ms.remove(0);
        self.head.discarded += 1;
        let key = key(self.id, self.head.discarded);
        let bytes = context.state.get(&key)?.ok_or_else(|| records::missing("losing version"))?;
        let record: LosingVersionRecord = records::parse(&bytes)?;
        context.sizes.others.remove(Size::with_id(self.id, bytes.len() as u64))?;
        context.state.replace(&key, Some(&bytes), None);
        attachments::release(context, &record.attachments)?;
        Ok(bytes.len() + attachments::work_bytes(&record.attachments))
    }

    pub(super) fn save(self, context: &mut Context<'_, '_>) -> Result<(), Error> {
        let Self { id, head, scheduled } = self;
        due::Kind::Conflict.reschedule(context.state, id, scheduled, expiry(&head, 0))?;
        if head.lost_unix_ms.is_empty() {
            context.state.delete(&Prefix::Conflict.key(id))?;
        } else {
            context.state.put(&Prefix::Conflict.key(id), head.encode_to_vec())?;
        }
        Ok(())
    }
}

/// Appends a losing version from a backup.
pub(crate) fn restore(context: &mut Context<'_, '_>, loser: &BackupLoser) -> Result<(), Stop> {
    let record = loser.record.clone().unwrap_or_default();
    let id = record.version.as_ref().map_or("", |version| &version.id);
    attachments::require(context, &record.attachments)?;
    let mut losers = Losers::new(id, head(context.state, id)?);
    losers.push(context, &record)?;
    losers.head.lost_unix_ms.pop();
    losers.head.lost_unix_ms.push(loser.lost_unix_ms);
    losers.head.open = loser.open;
    Ok(losers.save(context)?)
}

/// Discards the expired losing versions of a document, as far as the budget allows.
pub(crate) fn expire(
    context: &mut Context<'_, '_>,
    id: &str,
    budget: &mut ItemBudget,
) -> Result<(), Error> {
    let mut losers = Losers::new(id, head(context.state, id)?);
    while expiry(&losers.head, 0).is_some_and(|time| time <= context.now) && !budget.is_exhausted()
    {
        budget.spend(losers.discard_oldest(context)?);
    }
    losers.save(context)
}

/// Returns when the remaining version at this index expires. The versions of an open conflict do not expire.
pub(crate) fn expiry(head: &ConflictRecord, index: usize) -> Option<i64> {
    let lost = head.lost_unix_ms.get(index).filter(|_| !head.open)?;
    Some(lost.saturating_add(limits::LOSING_VERSION_KEPT_MS))
}

/// Returns the conflict record of a document, or an empty record if it has no losing versions.
pub(super) fn head(state: &impl Records, id: &str) -> Result<ConflictRecord, Error> {
    Ok(state.record(&Prefix::Conflict.key(id))?.unwrap_or_default())
}

/// Like [`head`], but refuses a document without losing versions.
pub(crate) fn require_head(state: &impl Records, id: &str) -> Result<ConflictRecord, Stop> {
    let why = "the document has no conflict; it may have been resolved already";
    state.record(&Prefix::Conflict.key(id))?.ok_or_else(|| refusal(Reason::NotFound, why).into())
}

pub(crate) fn find(
    state: &impl Records,
    id: &str,
    number: u64,
) -> Result<Option<LosingVersionRecord>, Error> {
    state.record(&key(id, number))
}

pub(crate) fn unknown_number(field: &str) -> Refusal {
    let why = "the conflict has no version with this number; read the conflict again to list its versions";
    refusal_at(Reason::NotFound, field, why)
}

fn key(id: &str, number: u64) -> Vec<u8> {
    let length = u16::try_from(id.len()).unwrap_or(u16::MAX).to_be_bytes();
    Prefix::LosingVersion.key([length.as_slice(), id.as_bytes(), &number.to_be_bytes()].concat())
}
