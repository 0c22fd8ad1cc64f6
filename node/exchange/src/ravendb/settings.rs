//! Converts the settings for expiration and revisions in the `DatabaseRecord` of a dump.

use std::{collections::BTreeMap, mem};

use rookery_database::limits::VERSIONS_MAX;
use rookery_proto::{
    database::v1::ExpirationSettings,
    document::v1::RevisionRule,
    log::v1::{SetExpiration, SetRevisionRules, import_item::Kind},
};
use serde::Deserialize;

use super::Dump;
use crate::{Error, definitions::parse_small, shorten};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Expiration {
    #[serde(default)]
    disabled: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Revisions {
    default: Option<Rule>,
    collections: Option<BTreeMap<String, Option<Rule>>>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct Rule {
    disabled: bool,
    purge_on_delete: bool,
    minimum_revisions_to_keep: Option<u64>,
    minimum_revision_age_to_keep: Option<String>,
}

impl Dump<'_, '_> {
    /// Handles one member of the record.
    pub(super) fn add_setting(&mut self, name: &str, json: &[u8]) -> Result<(), Error> {
        match name {
            "Expiration" => match parse_small::<Option<Expiration>>(json) {
                Ok(expiration) => {
                    // In RavenDB, documents expire only if that is configured.
                    let disabled = expiration.is_none_or(|it| it.disabled);
                    let settings = Some(ExpirationSettings { disabled, lives: Vec::new() });
                    let command = SetExpiration { settings, ..Default::default() };
                    self.batcher.begin_settings()?;
                    self.batcher.add_extra(Kind::Expiration(command))?;
                }
                Err(why) => self.batcher.omit("settings", "expiration", &why),
            },
            "Revisions" => match parse_small::<Option<Revisions>>(json) {
                Ok(None) => {}
                Ok(Some(Revisions { default, collections })) => {
                    self.batcher.begin_settings()?;
                    let all = [(String::new(), default)]
                        .into_iter()
                        .chain(collections.unwrap_or_default());
                    let rules =
                        all.filter_map(|(name, rule)| Some(self.convert(name, &rule?))).collect();
                    self.revision_rules = rules;
                }
                Err(why) => self.batcher.omit("settings", "revisions", &why),
            },
            // Rookery always refreshes documents. The other two are bookkeeping.
            "Refresh" | "IndexesHistory" | "UnusedDatabaseIds" => {}
            _ if has_content(json) => {
                let reason = "an import takes only the settings for expiration and revisions";
                self.batcher.omit("DatabaseRecord", name, reason);
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn add_revision_rules(&mut self) -> Result<(), Error> {
        let mut rules = mem::take(&mut self.revision_rules);
        if rules.is_empty() {
            return Ok(());
        }
        for rule in &mut rules {
            rule.collection = self.collections.restore(&rule.collection).to_owned();
        }
        self.batcher
            .add_extra(Kind::RevisionRules(SetRevisionRules { rules, ..Default::default() }))
    }

    /// Returns a rule that deletes no version which RavenDB would keep.
    fn convert(&mut self, collection: String, rule: &Rule) -> RevisionRule {
        let age = rule.minimum_revision_age_to_keep.as_deref().and_then(seconds);
        let (count, age_max_seconds) = match (rule.minimum_revisions_to_keep, age) {
            // RavenDB deletes a version only if it exceeds both limits. Here, each limit would delete by itself.
            (Some(1..), Some(1..)) => {
                let name = if collection.is_empty() { "all collections" } else { &collection };
                self.batcher.warn(format!(
                    "the revision rule for {} has both a minimum number and a minimum age. It now keeps up to \
                     {VERSIONS_MAX} versions of any age; set the limits that you want",
                    shorten(name)
                ));
                (None, 0)
            }
            (_, Some(age @ 1..)) => (None, age),
            (count, Some(0) | None) => (count, 0),
        };
        let count = count.and_then(|count| u32::try_from(count).ok());
        RevisionRule {
            collection,
            disabled: rule.disabled,
            versions_max: count.unwrap_or(VERSIONS_MAX).clamp(1, VERSIONS_MAX),
            age_max_seconds,
            purge_on_delete: rule.purge_on_delete,
        }
    }
}

/// Returns whether a value is an array or an object that is not empty.
fn has_content(json: &[u8]) -> bool {
    matches!(json, [b'[' | b'{', inner @ .., _] if !inner.trim_ascii().is_empty())
}

/// Parses a `TimeSpan` of .NET, such as `14.00:00:00`. Ignores fractions of a second.
fn seconds(span: &str) -> Option<u64> {
    let (start, rest) = span.split_once(':')?;
    let (days, hours) = start.split_once('.').unwrap_or(("0", start));
    let (minutes, rest) = rest.split_once(':')?;
    let parts = [(days, 86_400_u64), (hours, 3_600), (minutes, 60), (rest.split('.').next()?, 1)];
    let part = |(number, unit): (&str, u64)| Some(u64::from(number.parse::<u32>().ok()?) * unit);
    parts.into_iter().map(part).sum()
}
