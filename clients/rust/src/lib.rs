//! The Rust client for Rookery: mutual TLS, topology, retries with request IDs, typed errors.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use serde_json::{Value, json};
//!
//! let shop = rookery_client::Client::connect("alice.zip")?.database("shop");
//! shop.put("orders/", "Orders", &json!({"total": 12.5})).await?;
//! let query = shop.query("from Orders where total > $min").parameter("min", 10)?;
//! let orders: Vec<Value> = query.all().await?;
//! # Ok(()) }
//! ```
//!
//! | module | content |
//! | --- | --- |
//! | [`context`] | a client's addresses, certificate and trusted CA; packages |
//! | [`error`] | errors, with one variant for each case that callers handle differently |
//! | [`retry`] | the retry policy: attempts, timeouts and backoff |
//! | [`session`] | the second-factor session of a context |
//! | [`Client`] | the calls |
//! | [`Database`] | the most common calls to one database, with documents as Rust values |
//! | [`Query`] | queries with typed parameters and results, and automatic paging |
//! | [`Transaction`] | serializable transactions |
//! | [`ChangeFeed`], [`Changes`] | the changes of a database, resumed after failures |
//! | [`Worker`] | the documents of a subscription, with progress stored on the server |
//! | [`BulkInsert`] | a stream of batches, resumed after failures |
//! | [`admin`] | the admin socket of a node on this machine |
//!
//! **A write is never applied twice**: every write has a request ID, and retries reuse it. If the outcome is still
//! unknown at the deadline, the error is [`Error::Unknown`], which contains the request ID for a later retry.

#![forbid(unsafe_code)]

pub mod admin;
mod api;
mod attachments;
mod bulk;
mod changes;
mod client;
mod connect;
mod console;
pub mod context;
mod database;
mod diagnostics;
mod documents;
mod duplex;
pub mod error;
mod exchange;
mod operations;
mod query;
pub mod retry;
pub mod session;
mod subscriptions;
mod tls;
mod transaction;

pub use attachments::AttachmentError;
pub use bulk::BulkInsert;
pub use changes::{ChangeFeed, Changes};
pub use client::{Client, Options};
pub use context::Context;
pub use database::Database;
pub use duplex::{Duplex, DuplexReceiver, DuplexSender};
pub use error::{Error, Failure};
pub use exchange::Export;
pub use query::{Query, QueryPage};
pub use rookery_proto::{self as proto, Reason, Request};
pub use session::Session;
pub use subscriptions::Worker;
pub use transaction::Transaction;
