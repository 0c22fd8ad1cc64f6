//! The actions that a user may perform on a certificate, so that pages can disable buttons and give the reason. This
//! module checks the `authz` permissions and the rules that depend only on the target certificate. The RPCs check all
//! rules again.
//!
//! Not checked here: whether this is the last Cluster Admin certificate, because that depends on all other certificates.

use std::collections::BTreeSet;

use rookery_proto::security::v1::{Clearance, ListServerCertificatesRequest};
use tonic::Status;

use super::CertificateView;
use crate::{contract::Calls, visit::Frame};

/// An action on a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Act {
    /// Change name, clearance, grants, note or owner.
    Edit,
    /// Generate another certificate with the same permissions.
    Clone,
    /// Disable the certificate.
    Disable,
    /// Re-enable the certificate.
    Enable,
    /// Delete the certificate's registry entry.
    Delete,
    /// Close the certificate's open connections.
    Cut,
}

/// A pair of operations: one for User and Operator certificates, the other for Cluster Admin and Cluster Node
/// certificates.
type Operations = (&'static str, &'static str);

const DISABLE: Operations = ("disable-certificate", "disable-admin-certificate");

impl Act {
    /// Returns the permissions (operation names) that this action requires.
    fn operations(self) -> &'static [Operations] {
        match self {
            Self::Edit => &[("edit-certificate", "edit-admin-certificate")],
            Self::Clone => &[("generate-certificate", "generate-admin-certificate")],
            Self::Disable | Self::Enable => &[DISABLE],
            Self::Delete => &[("delete-certificate", "delete-admin-certificate")],
            Self::Cut => &[("close-connections", "close-connections"), DISABLE],
        }
    }

    /// Returns why users cannot perform this action on their own certificate; empty if they can.
    fn to_oneself(self) -> &'static str {
        match self {
            Self::Disable => "You cannot disable your own certificate.",
            Self::Enable => "You cannot enable your own certificate.",
            Self::Delete => "You cannot delete your own certificate.",
            Self::Cut => "You cannot close the connections of your own certificate.",
            Self::Edit | Self::Clone => "",
        }
    }

    /// Returns why this action is forbidden on a cluster member's certificate; empty if it is allowed.
    fn to_a_member(self) -> &'static str {
        match self {
            Self::Edit | Self::Disable | Self::Enable | Self::Delete => {
                "This certificate is in use by a node. Remove the node from the cluster first."
            }
            Self::Cut => "These connections belong to a cluster node. Remove the node instead.",
            Self::Clone => "",
        }
    }

    /// Returns why this action is forbidden on a Cluster Node certificate; empty if it is allowed.
    fn to_a_node(self) -> &'static str {
        match self {
            Self::Clone => "Cluster Node certificates cannot be generated.",
            Self::Disable => {
                "Cluster Node certificates cannot be disabled. Remove the node, or delete the certificate."
            }
            Self::Cut => "Connections of Cluster Node certificates cannot be closed.",
            Self::Edit | Self::Enable | Self::Delete => "",
        }
    }
}

/// Returns whether only a Cluster Admin may manage certificates with this clearance.
#[must_use]
pub(super) fn is_high(clearance: i32) -> bool {
    [Clearance::ClusterAdmin, Clearance::ClusterNode].map(i32::from).contains(&clearance)
}

/// Selects the operation in the pair that applies to certificates with this clearance.
fn named(operations: Operations, clearance: i32) -> &'static str {
    if is_high(clearance) { operations.1 } else { operations.0 }
}

/// Returns why the user may not perform the action on certificates with this clearance; `None` if they may.
#[must_use]
pub(super) fn forbids(frame: &Frame, act: Act, clearance: i32) -> Option<String> {
    let needed = act.operations().iter().map(|it| named(*it, clearance));
    let missing = needed.into_iter().find(|it| !frame.may(it));
    missing.and_then(|it| frame.why_not(it)).map(str::to_owned)
}

impl CertificateView {
    /// Returns why the user may not perform the action on this certificate; `None` if no rule checked here
    /// forbids it.
    #[must_use]
    pub(crate) fn why_not(&self, act: Act) -> Option<String> {
        let of_table = forbids(&self.frame, act, self.it.clearance);
        if of_table.is_some() {
            return of_table;
        }
        let is_node = self.it.clearance == i32::from(Clearance::ClusterNode);
        let rules = [
            (self.is_own(), act.to_oneself()),
            (self.is_a_members, act.to_a_member()),
            (is_node, act.to_a_node()),
        ];
        let forbidding = rules.iter().find(|(holds, why)| *holds && !why.is_empty());
        forbidding.map(|(_, why)| (*why).to_owned())
    }

    /// Returns whether the user's own certificate is in this registration.
    #[must_use]
    pub(crate) fn is_own(&self) -> bool {
        let own = self.frame.who().thumbprint.as_str();
        self.thumbprints().any(|it| it == own)
    }

    /// Returns whether the user is an Operator viewing their own certificate, and so may change only its name.
    #[must_use]
    pub(crate) fn is_own_of_an_operator(&self) -> bool {
        self.is_own() && self.frame.who().clearance == i32::from(Clearance::Operator)
    }

    /// Records whether a node uses a certificate in this registration. `members` contains the thumbprints of the nodes'
    /// certificates.
    #[must_use]
    pub(crate) fn among(mut self, members: &BTreeSet<String>) -> Self {
        let is_a_members = self.thumbprints().any(|it| members.contains(it));
        self.is_a_members = is_a_members;
        self
    }

    /// Asks the cluster whether a node uses the certificate, and records the result.
    pub(crate) async fn asked_of_nodes(self, calls: &Calls) -> Result<Self, Status> {
        // Nodes use only Cluster Node certificates. Also skip the lookup if the user may not view node certificates,
        // because such a user cannot manage them anyway.
        let concerns = self.it.clearance == i32::from(Clearance::ClusterNode);
        if !concerns || !self.frame.may("view-server-certificate-replacement") {
            return Ok(self);
        }
        let request = ListServerCertificatesRequest {};
        let response = calls.server_certificates().list_server_certificates(request).await?;
        let members =
            response.into_inner().certificates.into_iter().map(|it| it.thumbprint).collect();
        Ok(self.among(&members))
    }
}

#[cfg(test)]
mod tests {
    use rookery_proto::security::v1::{Certificate, SecondaryCertificate, WhoAmIResponse};

    use super::*;

    const ALL: [Act; 6] = [Act::Edit, Act::Clone, Act::Disable, Act::Enable, Act::Delete, Act::Cut];

    /// Returns a keyword of the reason that forbids each action, in the order of `ALL`; a dot if it is allowed.
    fn rules(c: &CertificateView) -> String {
        let keywords = ["own", "generated", "disabled", "closed", "use", "belong"];
        let rule = |act: Act| {
            let Some(why) = c.why_not(act) else { return "." };
            keywords.into_iter().find(|it| why.contains(*it)).unwrap_or("?")
        };
        ALL.map(rule).join(" ")
    }

    #[test]
    fn denied_actions_give_their_reason_for_each_target() {
        let operations: Vec<&str> =
            ALL.iter().flat_map(|act| act.operations()).flat_map(|it| [it.0, it.1]).collect();
        let own = WhoAmIResponse { thumbprint: "own".to_owned(), ..Default::default() };
        let frame = Frame::for_visitor(own.clone(), &operations);
        let check =
            |frame: &Frame, thumbprints: [&str; 2], clearance: Clearance, expected: &str| {
                let [primary, secondary] = thumbprints.map(str::to_owned);
                let secondary =
                    SecondaryCertificate { thumbprint: secondary, ..Default::default() };
                let it = Certificate {
                    thumbprint: primary,
                    clearance: clearance.into(),
                    secondaries: vec![secondary],
                    ..Certificate::default()
                };
                let c = CertificateView::new(it, frame).among(&BTreeSet::from(["n1".to_owned()]));
                assert_eq!(rules(&c), expected, "{thumbprints:?} {clearance:?}");
            };
        // The columns are edit, clone, disable, enable, delete, cut.
        check(&frame, ["a", "b"], Clearance::User, ". . . . . .");
        check(&frame, ["a", "b"], Clearance::ClusterAdmin, ". . . . . .");
        check(&frame, ["own", "b"], Clearance::ClusterAdmin, ". . own own own own");
        check(&frame, ["a", "own"], Clearance::Operator, ". . own own own own");
        check(&frame, ["a", "b"], Clearance::ClusterNode, ". generated disabled . . closed");
        check(&frame, ["n1", "b"], Clearance::ClusterNode, "use generated use use use belong");
        // Permissions are checked first. The required permission depends on the target's clearance.
        let ordinary: Vec<&str> =
            operations.iter().copied().filter(|it| !it.contains("admin")).collect();
        let operator = Frame::for_visitor(own, &ordinary);
        check(&operator, ["a", "b"], Clearance::Operator, ". . . . . .");
        let unknown = "This node does not support the operation.";
        let it = Certificate { clearance: Clearance::ClusterAdmin.into(), ..Default::default() };
        let c = CertificateView::new(it, &operator);
        assert!(ALL.iter().all(|act| c.why_not(*act).as_deref() == Some(unknown)));
    }
}
