//! The verifiable parts of the audit log: canonical bytes, the hash chain, signed checkpoints, the export.
//!
//! ```text
//! genesis ──► record 1 ──► record 2 ──► … ──► record n = head
//!              hash₁        hash₂ = SHA-256(hash₁ ‖ record 2)
//!                            ▲
//!                       checkpoint: "at 2 the hash was hash₂", signed with a node's TLS key
//! ```
//!
//! Anyone who knows a later hash of the chain can detect a change to any earlier record. The signed checkpoints provide
//! such hashes to anyone who has the nodes' certificates. This crate only verifies and formats; `rookery-cluster`
//! writes the records.
//!
//! | module | contents |
//! | --- | --- |
//! | [`record`] | canonical bytes and hash of a record |
//! | [`checkpoint`] | the signed messages for checkpoints and for the end of an export |
//! | [`chain`] | verification of a chain, which stops at the first error |
//! | [`lines`] | the export as JSON lines, and its offline verification |
//! | [`text`] | escaping and truncation of untrusted text |
//!
//! **Invariant:** canonical bytes and signed messages never change; a new format gets a new first line.

#![forbid(unsafe_code)]

pub mod chain;
pub mod checkpoint;
pub mod limits;
pub mod lines;
pub mod record;
pub mod text;

#[cfg(test)]
mod tests;

/// A SHA-256 hash in the chain.
pub type Hash = [u8; 32];

/// The canonical encoding. Numbers are 8 bytes, big-endian. Bytes and text have a 4-byte length prefix, and lists a
/// 4-byte element count.
#[derive(Default)]
struct Canonical(Vec<u8>);

impl Canonical {
    /// Starts a message. `first_line` is the domain separator, which distinguishes the kinds of messages that are
    /// hashed or signed. It ends with a newline and has no length prefix.
    fn new(first_line: &str) -> Self {
        Self(first_line.as_bytes().to_vec())
    }

    fn number(&mut self, number: u64) -> &mut Self {
        self.0.extend_from_slice(&number.to_be_bytes());
        self
    }

    /// Appends a time as a two's complement number.
    fn time(&mut self, unix_ms: i64) -> &mut Self {
        self.number(unix_ms.cast_unsigned())
    }

    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.count(bytes.len());
        self.0.extend_from_slice(bytes);
        self
    }

    fn text(&mut self, text: &str) -> &mut Self {
        self.bytes(text.as_bytes())
    }

    fn count(&mut self, count: usize) -> &mut Self {
        // The count always fits in a `u32`, because all hashed values are far smaller than 4 GiB.
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.0.extend_from_slice(&count.to_be_bytes());
        self
    }
}
