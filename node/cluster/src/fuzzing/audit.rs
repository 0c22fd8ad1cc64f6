//! Fuzzes the verification of audit log exports.

use std::collections::BTreeMap;

use rookery_audit::{chain::Start, checkpoint::Ending, lines};
use rookery_base::{fuzzing::mutate, names::Thumbprint};
use rookery_pki::tls::SchemeSignature;

use crate::fuzzing::audit_log;

/// Checks that a verified export contains the stated number of records, and that a modified export is refused. The
/// input is used twice: as an export, and as a mutation script for a valid export.
pub fn export(bytes: &[u8]) -> bool {
    let valid = valid();
    let expected = lines::verify(valid.as_slice(), &BTreeMap::new()).expect("a valid export");
    for text in [bytes.to_vec(), mutate(&valid, bytes)] {
        match lines::verify(text.as_slice(), &BTreeMap::new()) {
            Ok(found) => {
                assert_eq!(found.sequence, found.anchor_sequence + found.walked.records);
                assert!(!found.ending_checked, "a signature from an unknown signer was verified");
                if found.cluster_id == expected.cluster_id && found.anchor_sequence == 0 {
                    let known = (expected.sequence, expected.hash);
                    assert_eq!((found.sequence, found.hash), known, "a changed record passed");
                }
            }
            Err(error) => {
                let error = error.to_string();
                assert!(error.len() < 4_096 + 2 * text.len(), "{error}");
            }
        }
    }
    mutate(&valid, bytes) != valid
}

fn valid() -> Vec<u8> {
    let (cluster_id, records) = audit_log();
    let last = records.last().expect("a formed cluster has records");
    let mut export = Vec::new();
    lines::begin(&cluster_id, Start::first(&cluster_id), &mut export);
    for record in &records {
        lines::record(record, &mut export);
    }
    let ending = Ending {
        cluster_id,
        anchor_sequence: 0,
        older_anchor: 0,
        records: records.len() as u64,
        older: 0,
        checkpoints: 0,
        sequence: last.sequence,
        hash: last.hash.as_slice().try_into().expect("a hash"),
        at_unix_ms: 0,
        node_id: 1,
        thumbprint: Thumbprint::of(b"unknown"),
    };
    lines::end(&ending, SchemeSignature { scheme: 0, signature: Vec::new() }, &mut export);
    export
}

pub fn seeds() -> Vec<Vec<u8>> {
    rookery_base::fuzzing::script_seeds().into_iter().chain([valid()]).collect()
}
