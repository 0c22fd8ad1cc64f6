//! Toxics (link faults) and their names in the HTTP API.

use serde::{Deserialize, Serialize};

/// The direction of a link, seen from the client of the proxy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stream {
    /// From the client to the server.
    Upstream,
    /// From the server to the client.
    #[default]
    Downstream,
}

/// The type of a toxic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Delays data by `latency` ± `jitter` milliseconds.
    Latency,
    /// Limits the bandwidth to `rate` KB per second.
    Bandwidth,
    /// Delays closing the connection by `delay` milliseconds.
    SlowClose,
    /// Drops all data, and closes the connection after `timeout` milliseconds (0: never), or when it is removed.
    Timeout,
    /// Resets the connection `timeout` milliseconds after data arrives. Connections that are older than the toxic are
    /// closed normally.
    ResetPeer,
    /// Splits data into pieces of `average_size` ± `size_variation` bytes, `delay` microseconds apart.
    Slicer,
    /// Closes the connection once `bytes` more bytes have passed.
    LimitData,
}

/// The parameters of a toxic. Parameters that its type does not use are 0.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Attributes {
    /// Added latency in milliseconds.
    #[serde(skip_serializing_if = "is_zero")]
    pub latency: u64,
    /// Maximum random deviation from `latency`, in milliseconds.
    #[serde(skip_serializing_if = "is_zero")]
    pub jitter: u64,
    /// Bandwidth limit in KB per second.
    #[serde(skip_serializing_if = "is_zero")]
    pub rate: u64,
    /// Delay in milliseconds for `slow_close`, or in microseconds for `slicer`.
    #[serde(skip_serializing_if = "is_zero")]
    pub delay: u64,
    /// Time until the connection is closed or reset, in milliseconds.
    #[serde(skip_serializing_if = "is_zero")]
    pub timeout: u64,
    /// Average slice size in bytes.
    #[serde(skip_serializing_if = "is_zero")]
    pub average_size: u64,
    /// Maximum random deviation from `average_size`, in bytes.
    #[serde(skip_serializing_if = "is_zero")]
    pub size_variation: u64,
    /// Number of bytes to forward before closing the connection.
    #[serde(skip_serializing_if = "is_zero")]
    pub bytes: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde requires a reference.
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A toxic on one direction of a proxy's connections.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Toxic {
    /// Name, unique within the proxy. Defaults to `<type>_<stream>`.
    #[serde(default)]
    pub name: String,
    /// Type of the toxic.
    #[serde(rename = "type")]
    pub kind: Kind,
    /// Direction of the traffic that the toxic affects.
    #[serde(default)]
    pub stream: Stream,
    /// Probability that the toxic affects a link, from 0 to 1.
    #[serde(default = "certain")]
    pub toxicity: f32,
    /// Parameters.
    #[serde(default)]
    pub attributes: Attributes,
}

fn certain() -> f32 {
    1.0
}

impl Toxic {
    /// Creates a toxic that affects every link.
    #[must_use]
    pub fn new(kind: Kind, stream: Stream, attributes: Attributes) -> Self {
        Self { name: String::new(), kind, stream, toxicity: certain(), attributes }.named()
    }

    /// Sets the default name if the toxic has no name.
    #[must_use]
    pub(super) fn named(mut self) -> Self {
        if self.name.is_empty() {
            self.name = format!("{}_{}", word(&self.kind), word(&self.stream));
        }
        self
    }
}

/// Returns the name of a value in the API.
fn word(value: &impl Serialize) -> String {
    let value = serde_json::to_value(value).unwrap_or_default();
    value.as_str().unwrap_or_default().to_owned()
}
