//! Certificates and TLS handshakes.
//!
//! [`certificates`] parses, checks and issues certificates, without files or network. [`tls`] proves that the other side
//! of a connection holds the key of its certificate. Neither decides what a certificate may do.

#![forbid(unsafe_code)]
pub mod certificates;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
pub mod limits;
pub mod tls;
