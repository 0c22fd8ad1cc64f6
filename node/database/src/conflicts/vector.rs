//! Validates, compares and joins version vectors.

use std::collections::{BTreeMap, BTreeSet};

use rookery_proto::{document::v1::VectorPart, log::v1::Refusal};

use super::sources;
use crate::{
    check::{invalid, over_limit, within},
    limits,
};

pub(crate) fn check(vector: &[VectorPart]) -> Result<(), Refusal> {
    if vector.is_empty() {
        return Err(invalid("vector", "the vector is empty; read the feed with `with_versions`"));
    }
    if vector.len() > limits::VECTOR_PARTS_MAX {
        return Err(too_long());
    }
    let mut seen = BTreeSet::new();
    for (index, part) in vector.iter().enumerate() {
        let in_vector = |refusal| within("vector", index, refusal);
        sources::check_id("source", &part.source).map_err(in_vector)?;
        if part.index == 0 {
            return Err(in_vector(invalid("index", "the log index must be at least 1")));
        }
        if !seen.insert(&part.source) {
            return Err(in_vector(invalid("source", "the source is listed more than once")));
        }
    }
    Ok(())
}

/// Refuses a vector that leaves no room for this database's part. Local writes therefore never reach the limit.
pub(super) fn check_room(vector: &[VectorPart], local_source: &str) -> Result<(), Refusal> {
    let others = vector.iter().filter(|part| part.source != local_source).count();
    if others < limits::VECTOR_PARTS_MAX { Ok(()) } else { Err(too_long()) }
}

fn too_long() -> Refusal {
    let max = limits::VECTOR_PARTS_MAX;
    over_limit(
        "vector",
        format!("at most {max} databases can change a document, including this one"),
    )
}

/// Returns the highest index of each source, sorted by source.
pub(super) fn join(a: &[VectorPart], b: &[VectorPart]) -> Vec<VectorPart> {
    let mut indexes = BTreeMap::<&str, u64>::new();
    for part in a.iter().chain(b) {
        let index = indexes.entry(&part.source).or_default();
        *index = part.index.max(*index);
    }
    indexes
        .into_iter()
        .map(|(source, index)| VectorPart { source: source.to_owned(), index })
        .collect()
}

/// Returns the stored vector, or derives the vector of a record that never took part in a merge.
pub(crate) fn or_derived(stored: &[VectorPart], source: &str, revision: u64) -> Vec<VectorPart> {
    if stored.is_empty() {
        return vec![VectorPart { source: source.to_owned(), index: revision }];
    }
    stored.to_vec()
}
