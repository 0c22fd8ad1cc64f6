//! The commands that resolve a conflict manually and set the conflict rules.

use rookery_authz::DatabaseOperation;
use rookery_proto::{
    Reason,
    document::v1::{ConflictRule, ConflictStrategy, ForeignVersion, conflict_resolution::Choice},
    log::v1::{DatabaseOutcome, Refusal, ResolveConflict, SetConflictRules},
    refusal::{refusal_at, with},
};
use rookery_state::results::Stop;

use super::{
    Stamp, current_or_deleted, delete,
    losers::{self, Losers},
    sources,
};
use crate::{
    check::{self, invalid},
    commands::Command,
    context::Context,
    documents::{self, Content, StoredDocument},
    indexes, settings,
};

impl Command for ResolveConflict {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::ConfigureConflicts)
    }

    fn check(&self) -> Result<(), Refusal> {
        check::document_id("id", &self.id)?;
        check::etag("expected_etag", &self.expected_etag)?;
        match choice(self)? {
            Choice::Json(json) => check::document("resolution.json", json),
            Choice::Keep(_) | Choice::Delete(_) => Ok(()),
        }
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        let id = &self.id;
        let losers = Losers::new(id, losers::require_head(context.state, id)?);
        let old = documents::load_unexpired(context, id)?;
        let (current, etag) = current_or_deleted(context.state, &context.settings.0.source, id)?;
        if !self.expected_etag.is_empty() && self.expected_etag != etag {
            let why = "the conflict has changed since you read it; read it again and retry";
            let refusal = refusal_at(Reason::Concurrency, "expected_etag", why);
            return Err(with(refusal, "current_etag", etag).into());
        }
        let stamp = Stamp::local(context, id, old.as_ref().map(|old| &old.record))?;
        let stamp = Stamp { conflicted: false, ..stamp };
        let mut outcome = DatabaseOutcome::default();
        let chosen = chosen_content(context, choice(self)?, current.clone(), old.as_ref())?;
        // This comes first, so that the indexes cannot spend the whole budget before it.
        losers.discard_all(context)?;
        match chosen {
            Some(content) => {
                let position = documents::store_with_stamp(context, id, old, content, stamp)?;
                outcome.resolved_etag = context.etag(position);
            }
            None => delete(context, &current, old, stamp)?,
        }
        indexes::check_unique(context)?;
        Ok(outcome)
    }
}

fn choice(command: &ResolveConflict) -> Result<&Choice, Refusal> {
    let choice = command.resolution.as_ref().and_then(|resolution| resolution.choice.as_ref());
    choice
        .filter(|choice| !matches!(choice, Choice::Delete(false)))
        .ok_or_else(|| invalid("resolution", "the resolution is missing; set keep, json or delete"))
}

/// Returns the content that resolves a conflict, or `None` for a deletion. The document keeps its expiry and refresh
/// times.
fn chosen_content(
    context: &Context<'_, '_>,
    choice: &Choice,
    current: ForeignVersion,
    old: Option<&StoredDocument>,
) -> Result<Option<Content>, Stop> {
    let (version, attachments) = match choice {
        Choice::Delete(_) => return Ok(None),
        Choice::Json(json) => {
            (ForeignVersion { json: json.clone(), deleted: false, ..current }, Vec::new())
        }
        Choice::Keep(0) => (current, Vec::new()),
        Choice::Keep(number) => {
            let loser = losers::find(context.state, &current.id, *number)?;
            let loser = loser.ok_or_else(|| losers::unknown_number("resolution.keep"))?;
            (loser.version.unwrap_or_default(), loser.attachments)
        }
    };
    if version.deleted {
        return Ok(None);
    }
    let mut content = Content::new(context, version.collection, version.json);
    content.attachments = (!attachments.is_empty()).then_some(attachments);
    if let Some(old) = old {
        content.expires_unix_ms = old.record.expires_unix_ms;
        content.refresh_unix_ms = old.record.refresh_unix_ms;
    }
    Ok(Some(content))
}

impl Command for SetConflictRules {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::ConfigureConflicts)
    }

    fn check(&self) -> Result<(), Refusal> {
        sources::check_id("local_source", &self.local_source)?;
        check::etag("expected_etag", &self.expected_etag)?;
        settings::check_per_collection("rules", &self.rules, |rule: &ConflictRule| {
            if rule.strategy() == ConflictStrategy::Unspecified {
                return Err(invalid("strategy", "the strategy must be latest, merge or manual"));
            }
            Ok(&rule.collection)
        })
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        settings::update(context, &self.expected_etag, |settings| {
            settings.conflict_rules.clone_from(&self.rules);
            settings.source.clone_from(&self.local_source);
        })
    }
}
