//! The settings that `apply` needs: revision rules, expiration and tombstone retention.

use std::collections::BTreeSet;

use prost::Message as _;
use rookery_authz::DatabaseOperation;
use rookery_base::names::DatabaseId;
use rookery_proto::{
    Reason,
    database::v1::CollectionLife,
    document::v1::RevisionRule,
    log::v1::{
        DatabaseOutcome, Refusal, SetExpiration, SetRevisionRules, SetTombstoneRetention,
        SettingsRecord,
    },
    refusal::{refusal_at, with},
};
use rookery_state::{
    results::{Error, Stop},
    storage::Overlay,
};

use super::{
    check::{self, invalid, over_limit},
    commands::Command,
    context::Context,
    operations,
    position::Position,
    records::{self, Prefix, Records},
};
use crate::limits;

const KEY: &[u8] = &[Prefix::Settings as u8];

/// All settings of a database. They share one record, so that a write needs only one lookup.
pub(super) struct Settings(pub SettingsRecord);

impl Settings {
    pub(super) fn load(state: &impl Records) -> Result<Self, Error> {
        Ok(Self(state.record(KEY)?.unwrap_or_default()))
    }

    /// Like [`Settings::load`], but reads the store only once for all entries that are applied together.
    pub(super) fn load_cached(state: &mut Overlay<'_>) -> Result<Self, Error> {
        records::parse(&state.get_cached(KEY)?.unwrap_or_default()).map(Self)
    }

    pub(super) fn save(&self, state: &mut Overlay<'_>) -> Result<(), Error> {
        Ok(state.put(KEY, self.0.encode_to_vec())?)
    }

    pub(super) fn etag(&self, database: DatabaseId) -> String {
        Position { index: self.0.revision, ordinal: 0 }.etag(database)
    }

    /// Returns the rule for a collection, or `None` if revisions are off for it.
    pub(super) fn revision_rule(&self, collection: &str) -> Option<&RevisionRule> {
        let find = |name: &str| self.0.revision_rules.iter().find(|rule| rule.collection == name);
        find(collection).or_else(|| find("")).filter(|rule| !rule.disabled)
    }

    pub(super) fn keeps_revisions(&self) -> bool {
        self.0.revision_rules.iter().any(|rule| !rule.disabled)
    }

    pub(super) fn may_have_histories(&self) -> bool {
        self.0.may_have_histories
    }

    /// Returns whether the database has merged versions from another one, or has conflict rules.
    pub(super) fn merges(&self) -> bool {
        !self.0.source.is_empty()
    }

    /// Returns whether tombstones may be pruned before their retention is over.
    pub(super) fn may_prune_early(&self) -> bool {
        self.0.prune_early || !self.merges()
    }

    pub(super) fn documents_expire(&self) -> bool {
        self.0.expiration.as_ref().is_none_or(|expiration| !expiration.disabled)
    }

    pub(super) fn lifetime_ms(&self, collection: &str) -> Option<i64> {
        let lives = &self.0.expiration.as_ref()?.lives;
        lives.iter().find(|life| life.collection == collection).map(|life| millis(life.seconds))
    }

    pub(super) fn tombstones_kept_seconds(&self) -> u64 {
        match self.0.tombstones_kept_seconds {
            0 => limits::TOMBSTONES_KEPT_SECONDS_DEFAULT,
            seconds => seconds,
        }
    }

    pub(super) fn tombstones_kept_ms(&self) -> i64 {
        millis(self.tombstones_kept_seconds())
    }
}

/// Returns whether a put also writes a revision or index entries, whose size depends on the document that it replaces.
///
/// # Errors
/// Fails if the settings cannot be read.
pub fn amplifies_puts(state: &mut Overlay<'_>) -> Result<bool, Error> {
    let settings = Settings::load_cached(state)?;
    Ok(settings.0.has_indexes || settings.keeps_revisions())
}

/// Converts seconds to milliseconds, saturating at `i64::MAX`.
pub(super) fn millis(seconds: u64) -> i64 {
    i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1000)
}

impl Command for SetRevisionRules {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::ConfigureRevisions)
    }

    fn check(&self) -> Result<(), Refusal> {
        check::etag("expected_etag", &self.expected_etag)?;
        check_per_collection("rules", &self.rules, |rule: &RevisionRule| {
            if rule.versions_max > limits::VERSIONS_MAX
                || (rule.versions_max == 0 && !rule.disabled)
            {
                let why = format!(
                    "the number of versions must be between 1 and {}",
                    limits::VERSIONS_MAX
                );
                return Err(invalid("versions_max", why));
            }
            Ok(&rule.collection)
        })
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        let operation_id = operations::start_trim(context)?;
        let index = context.index;
        update(context, &self.expected_etag, |settings| {
            if settings.may_have_histories {
                settings.revisions_erased_index = index;
            }
            settings.revision_rules.clone_from(&self.rules);
            settings.may_have_histories |= !self.rules.is_empty();
        })
        .map(|outcome| DatabaseOutcome { operation_id, ..outcome })
    }
}

impl Command for SetExpiration {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::ConfigureExpiration)
    }

    fn check(&self) -> Result<(), Refusal> {
        check::etag("expected_etag", &self.expected_etag)?;
        let settings = self
            .settings
            .as_ref()
            .ok_or_else(|| invalid("settings", "the settings are missing"))?;
        check_per_collection("lives", &settings.lives, |life: &CollectionLife| {
            if life.collection.is_empty() {
                return Err(invalid("collection", "a lifetime requires a collection name"));
            }
            if life.seconds == 0 {
                return Err(invalid("seconds", "the lifetime must be at least 1 second"));
            }
            Ok(&life.collection)
        })
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        update(context, &self.expected_etag, |settings| {
            settings.expiration.clone_from(&self.settings)
        })
    }
}

impl Command for SetTombstoneRetention {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::ConfigureDatabase)
    }

    fn check(&self) -> Result<(), Refusal> {
        if !limits::TOMBSTONES_KEPT_SECONDS.contains(&self.seconds) {
            let why = "the tombstone retention must be between 60 seconds and 365 days";
            return Err(invalid("tombstones_kept_seconds", why));
        }
        check::etag("expected_etag", &self.expected_etag)
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        update(context, &self.expected_etag, |settings| {
            settings.tombstones_kept_seconds = self.seconds;
            settings.prune_early = self.prune_early.unwrap_or(settings.prune_early);
        })
    }
}

/// Validates a list with one element per collection. `check_element` returns the name of the element's collection.
pub(super) fn check_per_collection<T>(
    field: &str,
    list: &[T],
    check_element: impl Fn(&T) -> Result<&String, Refusal>,
) -> Result<(), Refusal> {
    if list.len() > limits::COLLECTION_RULES_MAX {
        let why = format!("at most {} collections can be configured", limits::COLLECTION_RULES_MAX);
        return Err(over_limit(field, why));
    }
    let mut collections = BTreeSet::new();
    for (index, element) in list.iter().enumerate() {
        let in_list = |refusal| check::within(field, index, refusal);
        let collection = check_element(element).map_err(in_list)?;
        check::collection(collection).map_err(in_list)?;
        if !collections.insert(collection) {
            return Err(in_list(invalid("collection", "the collection is listed more than once")));
        }
    }
    Ok(())
}

pub(super) fn update(
    context: &mut Context<'_, '_>,
    expected_etag: &str,
    change: impl FnOnce(&mut SettingsRecord),
) -> Result<DatabaseOutcome, Stop> {
    let Context { settings, state, index, .. } = context;
    let current_etag = settings.etag(state.database());
    if !expected_etag.is_empty() && expected_etag != current_etag {
        let why = "the settings have changed since you read them; read them again and retry";
        return Err(with(
            refusal_at(Reason::Concurrency, "expected_etag", why),
            "current_etag",
            current_etag,
        )
        .into());
    }
    change(&mut settings.0);
    settings.0.revision = *index;
    settings.save(state)?;
    Ok(DatabaseOutcome {
        settings_etag: settings.etag(state.database()),
        ..DatabaseOutcome::default()
    })
}
