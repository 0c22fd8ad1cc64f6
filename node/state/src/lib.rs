//! What the state machines build on: the interface of the store ([`storage`]), and the kept results of requests
//! ([`results`]).
//!
//! This crate contains no storage engine and no cipher, so state machines compile and are tested without them.

#![forbid(unsafe_code)]
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
pub mod limits;
pub mod recovery;
pub mod results;
pub mod storage;
