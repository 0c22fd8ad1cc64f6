//! The settings for the export of metrics and traces.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{destination::Endpoint, limits};

/// Section `[telemetry]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Telemetry {
    /// The collector for OTLP over HTTP, as `https://HOST:PORT` or `http://HOST:PORT`. Nothing is exported without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub otlp: Option<String>,
    /// A file with the CAs of the collector. Default: the public CAs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    /// Interval between exports, from 100 to 3,600,000.
    pub interval_ms: u64,
    /// The share of calls that get a span, unless their client decides. 0 turns traces off.
    pub trace_percent: u8,
}

impl Default for Telemetry {
    fn default() -> Self {
        Self { otlp: None, ca: None, interval_ms: 10_000, trace_percent: 1 }
    }
}

impl Telemetry {
    /// Returns the address of the collector, or `None` if the export is off.
    #[must_use]
    pub fn collector(&self) -> Option<Endpoint> {
        let url = self.otlp.as_deref()?;
        let address = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"))?;
        address.strip_suffix('/').unwrap_or(address).parse().ok()
    }

    /// Returns whether the collector is reached without TLS.
    #[must_use]
    pub fn is_plaintext(&self) -> bool {
        self.otlp.as_deref().is_some_and(|url| url.starts_with("http://"))
    }

    pub(super) fn problems(&self, refuse: &mut dyn FnMut(&str, String, &str)) {
        if self.otlp.is_some() && self.collector().is_none() {
            let advice = "use scheme, host and port, such as \"https://otel.example.com:4318\"";
            refuse("telemetry.otlp", "is not the URL of a collector".into(), advice);
        }
        if self.ca.is_some() && self.is_plaintext() {
            let problem = "is set, but telemetry.otlp uses no TLS".into();
            refuse("telemetry.ca", problem, "use an https URL, or remove the CA");
        }
        if !limits::TELEMETRY_INTERVAL_MS.contains(&self.interval_ms) {
            let advice = "use a value from 100 to 3600000 (typically 10000)";
            refuse("telemetry.interval_ms", "is out of range".into(), advice);
        }
        if self.trace_percent > 100 {
            let advice = "use a value from 0 to 100";
            refuse("telemetry.trace_percent", "is out of range".into(), advice);
        }
    }
}
