//! The registration of a certificate, and the caller of a request.

use std::{collections::BTreeMap, fmt, sync::Arc};

use rookery_base::names::{DatabaseId, NodeId, Thumbprint, Timestamp};

use crate::{Access, Clearance, Gap, SecondFactor};

/// A registered certificate, with all the data needed to authorize its calls.
#[derive(Clone, PartialEq, Eq)]
pub struct Registration {
    /// SHA-256 of the DER.
    pub thumbprint: Thumbprint,
    /// Display name. Never used to identify the holder.
    pub name: String,
    /// Clearance level.
    pub clearance: Clearance,
    /// A User's access level per database. Grants are bound to database IDs, so they do not carry over to a new
    /// database that reuses a deleted database's name.
    pub grants: BTreeMap<DatabaseId, Access>,
    /// Start of validity, from the certificate.
    pub not_before: Timestamp,
    /// End of validity, from the certificate.
    pub not_after: Timestamp,
    /// Disabled by an administrator.
    pub disabled: bool,
    /// Log index of the last change to this record.
    pub revision: u64,
    /// The member that this node certificate belongs to.
    pub node: Option<NodeId>,
    /// The confirmed second factor. `None`: the certificate alone is sufficient.
    pub second_factor: Option<SecondFactor>,
    /// The certificate, for a byte-for-byte comparison with the presented one.
    pub der: Arc<[u8]>,
}

impl Registration {
    /// Returns this certificate's access level for a database. Operators and above have Admin access to every database.
    #[must_use]
    pub fn access(&self, database: DatabaseId) -> Option<Access> {
        if self.clearance.covers(Clearance::Operator) {
            return Some(Access::Admin);
        }
        self.grants.get(&database).copied()
    }

    /// Returns whether this is the node certificate of a member. Members have no second factor.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.clearance == Clearance::ClusterNode && self.node.is_some()
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registration")
            .field("thumbprint", &self.thumbprint)
            .field("name", &self.name)
            .field("clearance", &self.clearance)
            .field("grants", &self.grants)
            .field("not_before", &self.not_before)
            .field("not_after", &self.not_after)
            .field("disabled", &self.disabled)
            .field("revision", &self.revision)
            .field("node", &self.node)
            .field("second_factor", &self.second_factor)
            .finish_non_exhaustive()
    }
}

/// The caller of a request. Code that constructs a `Caller` must first compare the presented certificate with the
/// registered one.
#[derive(Debug, Clone, Copy)]
pub enum Caller<'a> {
    /// No certificate was presented.
    Anonymous,
    /// A certificate that is not registered.
    Unknown(Thumbprint),
    /// A registered certificate. If its session has a token, either the call included the token or another member has
    /// verified it.
    Registered(&'a Registration),
    /// A registered certificate whose holder has not met the second-factor requirement.
    Unproven(&'a Registration, Gap),
}

impl Caller<'_> {
    /// Returns the thumbprint of the presented certificate.
    #[must_use]
    pub fn thumbprint(&self) -> Option<Thumbprint> {
        match self {
            Self::Anonymous => None,
            Self::Unknown(thumbprint) => Some(*thumbprint),
            Self::Registered(registration) | Self::Unproven(registration, _) => {
                Some(registration.thumbprint)
            }
        }
    }
}

impl<'a> Caller<'a> {
    /// Returns the registration of the presented certificate, even if the second-factor requirement is not met.
    #[must_use]
    pub fn registration(&self) -> Option<&'a Registration> {
        match self {
            Self::Anonymous | Self::Unknown(_) => None,
            Self::Registered(registration) | Self::Unproven(registration, _) => Some(registration),
        }
    }
}
