//! Decides what two versions of a document become. The result does not depend on which of them is the local one.

use rookery_json::{
    cost::{measure, of_tree, of_validation},
    patch,
};
use rookery_proto::document::v1::{ConflictRule, ConflictStrategy, ForeignVersion};
use sha2::{Digest as _, Sha256};

use super::vector;
use crate::limits;

/// The combination of two versions.
pub(super) struct Decision {
    pub version: ForeignVersion,
    /// The strategy that decided, if the versions were in conflict.
    pub strategy: Option<ConflictStrategy>,
}

/// Combines two versions whose vectors are sorted. Returns `None` if `foreign` adds nothing to `local`.
pub(super) fn decide(
    rules: &[ConflictRule],
    local: &ForeignVersion,
    foreign: &ForeignVersion,
) -> Option<Decision> {
    let vector = vector::join(&local.vector, &foreign.vector);
    let modified_unix_ms = local.modified_unix_ms.max(foreign.modified_unix_ms);
    let (winner, strategy) = match (vector == local.vector, vector == foreign.vector) {
        (true, false) => return None,
        (false, true) => (foreign.clone(), None),
        // Two databases combined the same changes differently, for example because their rules differ.
        (true, true) if !has_same_content(local, foreign) && rank(foreign) > rank(local) => {
            (foreign.clone(), None)
        }
        (true, true) if modified_unix_ms == local.modified_unix_ms => return None,
        (false, false) if !has_same_content(local, foreign) => {
            let (winner, strategy) = resolve(rules, local, foreign);
            (winner, Some(strategy))
        }
        (true, true) | (false, false) => (local.clone(), None),
    };
    Some(Decision { version: ForeignVersion { modified_unix_ms, vector, ..winner }, strategy })
}

/// Returns the most that [`decide`] can cost.
pub(super) fn cost(
    rules: &[ConflictRule],
    local: &ForeignVersion,
    foreign: &ForeignVersion,
) -> usize {
    let vector = vector::join(&local.vector, &foreign.vector);
    let may_unite = vector != local.vector
        && vector != foreign.vector
        && [local, foreign].iter().any(|it| strategy(rules, it) == ConflictStrategy::Merge);
    let cost = |version: &ForeignVersion| {
        // Besides its tree, each version is searched for names, and the union is written and validated.
        let unite = |json| of_tree(measure(json)) + 3 * of_validation(json);
        let union = if may_unite { unite(&version.json) } else { 0 };
        union
            + version.json.len() * limits::COST_MERGED_BYTE
            + version.vector.len() * limits::COST_VECTOR_PART
    };
    cost(local) + cost(foreign)
}

fn strategy(rules: &[ConflictRule], version: &ForeignVersion) -> ConflictStrategy {
    let find = |name: &str| rules.iter().find(|rule| rule.collection == name);
    let rule = find(&version.collection).or_else(|| find(""));
    rule.map_or(ConflictStrategy::Latest, ConflictRule::strategy)
}

/// Compares the JSON and the collection. All deletions are equal.
pub(super) fn has_same_content(a: &ForeignVersion, b: &ForeignVersion) -> bool {
    (a.deleted && b.deleted) || (a.json == b.json && a.collection == b.collection)
}

fn resolve(
    rules: &[ConflictRule],
    a: &ForeignVersion,
    b: &ForeignVersion,
) -> (ForeignVersion, ConflictStrategy) {
    let order = a.modified_unix_ms.cmp(&b.modified_unix_ms).then_with(|| rank(a).cmp(&rank(b)));
    let (earlier, later) = if order.is_lt() { (a, b) } else { (b, a) };
    let strategy = strategy(rules, if later.deleted { earlier } else { later });
    let mut winner = later.clone();
    // The later version wins as a whole if one side is a deletion, or if the union would be too large.
    if strategy == ConflictStrategy::Merge
        && let Some(json) = patch::union(&later.json, &earlier.json)
    {
        winner.json = json;
    }
    (winner, strategy)
}

/// Returns the key that breaks ties: a document wins over a deletion, and then the greater hash wins.
fn rank(version: &ForeignVersion) -> (bool, [u8; 32], &str) {
    (!version.deleted, Sha256::digest(&version.json).into(), &version.collection)
}
