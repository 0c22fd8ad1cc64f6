//! The JSON of settings and index definitions in the format `rookery`.

use std::collections::BTreeMap;

use rookery_proto::{
    database::v1::{CollectionLife, ExpirationSettings},
    document::v1::{ConflictRule, ConflictStrategy, RevisionRule},
    index::v1::{IndexDefinition, IndexField},
    log::v1::{
        BackupIndex, SetConflictRules, SetExpiration, SetRevisionRules, SetTombstoneRetention,
        SettingsRecord, import_item::Kind,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::parse;
use crate::limits;

const STRATEGY_PREFIX: &str = "CONFLICT_STRATEGY_";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Expiration {
    disabled: bool,
    /// Seconds, by collection.
    lifetimes: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "RevisionRule", deny_unknown_fields)]
struct RuleFields {
    collection: String,
    disabled: bool,
    versions_max: u32,
    age_max_seconds: u64,
    purge_on_delete: bool,
}

#[derive(Serialize, Deserialize)]
struct Rule(#[serde(with = "RuleFields")] RevisionRule);

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Tombstones {
    seconds: u64,
    prune_early: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Index {
    collection: String,
    fields: Vec<Field>,
    group_by: Vec<String>,
    sum: Vec<String>,
    unique: bool,
    disabled: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Field {
    path: String,
    text: bool,
}

/// Returns the settings that precede the documents, by name. Defaults are left out.
pub(super) fn early_settings(settings: &SettingsRecord) -> Vec<(&'static str, Value)> {
    let mut all = Vec::new();
    if let Some(ExpirationSettings { disabled, .. }) = &settings.expiration {
        let expiration = Expiration { disabled: *disabled, lifetimes: BTreeMap::new() };
        all.push(("expiration", json!(expiration)));
    }
    if !settings.revision_rules.is_empty() {
        let rules = Vec::from_iter(settings.revision_rules.iter().cloned().map(Rule));
        all.push(("revisions", json!(rules)));
    }
    if settings.tombstones_kept_seconds != 0 {
        let (seconds, prune_early) = (settings.tombstones_kept_seconds, settings.prune_early);
        let tombstones = Tombstones { seconds, prune_early };
        all.push(("tombstones", json!(tombstones)));
    }
    if !settings.conflict_rules.is_empty() {
        let rules = settings.conflict_rules.iter().map(|rule| {
            let strategy = rule.strategy().as_str_name().trim_start_matches(STRATEGY_PREFIX);
            (rule.collection.clone(), Value::from(strategy.to_ascii_lowercase()))
        });
        all.push(("conflicts", json!(BTreeMap::from_iter(rules))));
    }
    all
}

/// Returns the expiration setting with its lifetimes, if it has any. It follows the documents, because an import would
/// otherwise give an expiry time to those that have none.
pub(super) fn lifetimes(settings: &SettingsRecord) -> Option<Value> {
    let settings = settings.expiration.as_ref().filter(|it| !it.lives.is_empty())?;
    let lifetimes = settings.lives.iter().map(|it| (it.collection.clone(), it.seconds)).collect();
    let expiration = Expiration { disabled: settings.disabled, lifetimes };
    Some(json!(expiration))
}

pub(super) fn parse_setting(name: &str, json: &[u8]) -> Result<Kind, String> {
    Ok(match name {
        "expiration" => {
            let Expiration { disabled, lifetimes } = parse_small(json)?;
            let lives = lifetimes
                .into_iter()
                .map(|(collection, seconds)| CollectionLife { collection, seconds });
            let settings = Some(ExpirationSettings { disabled, lives: lives.collect() });
            Kind::Expiration(SetExpiration { settings, ..Default::default() })
        }
        "revisions" => {
            let rules = parse_small::<Vec<Rule>>(json)?.into_iter().map(|rule| rule.0).collect();
            Kind::RevisionRules(SetRevisionRules { rules, ..Default::default() })
        }
        "tombstones" => {
            let Tombstones { seconds, prune_early } = parse_small(json)?;
            Kind::TombstoneRetention(SetTombstoneRetention {
                seconds,
                prune_early: Some(prune_early),
                ..Default::default()
            })
        }
        "conflicts" => {
            let rule = |(collection, strategy): (String, String)| {
                let name = format!("{STRATEGY_PREFIX}{}", strategy.to_ascii_uppercase());
                let strategy = ConflictStrategy::from_str_name(&name).unwrap_or_default();
                ConflictRule { collection, strategy: strategy.into() }
            };
            let rules = parse_small::<BTreeMap<String, String>>(json)?;
            let rules = rules.into_iter().map(rule).collect();
            Kind::ConflictRules(SetConflictRules { rules, ..Default::default() })
        }
        _ => return Err("this release does not know the setting; upgrade the cluster".to_owned()),
    })
}

/// Returns the name and the JSON of an index.
pub(super) fn describe_index(index: BackupIndex) -> (String, Value) {
    let IndexDefinition { name, collection, fields, group_by, sum, unique } =
        index.definition.unwrap_or_default();
    let fields = fields.into_iter().map(|IndexField { path, text }| Field { path, text }).collect();
    let index = Index { collection, fields, group_by, sum, unique, disabled: index.disabled };
    (name, json!(index))
}

pub(super) fn parse_index(name: &str, json: &[u8]) -> Result<Kind, String> {
    let Index { collection, fields, group_by, sum, unique, disabled } = parse_small(json)?;
    let fields = fields.into_iter().map(|Field { path, text }| IndexField { path, text }).collect();
    let name = name.to_owned();
    let definition = Some(IndexDefinition { name, collection, fields, group_by, sum, unique });
    Ok(Kind::Index(BackupIndex { definition, disabled }))
}

/// Limits the size first, because decoded lists and maps are larger than their JSON.
pub(super) fn parse_small<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T, String> {
    if json.len() > limits::IMPORT_METADATA_BYTES_MAX {
        return Err(format!("it is larger than {} bytes", limits::IMPORT_METADATA_BYTES_MAX));
    }
    parse(json)
}
