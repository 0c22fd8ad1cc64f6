//! The rules of the client configuration that nodes and clients share.

use crate::config::v1::ClientConfiguration;

impl ClientConfiguration {
    /// The response header that carries the revision of a database's effective configuration.
    pub const HEADER: &'static str = "rookery-client-configuration";

    /// Fills the fields that are not set from `fallback`. The revision changes whenever either part changes.
    #[must_use]
    pub fn or(mut self, fallback: Self) -> Self {
        if self.requests_per_unit_max == 0 {
            self.requests_per_unit_max = fallback.requests_per_unit_max;
        }
        if self.read_balance == 0 {
            self.read_balance = fallback.read_balance;
        }
        Self { revision: self.revision.max(fallback.revision), ..self }
    }
}
