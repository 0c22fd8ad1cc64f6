//! Rules for managing certificates.
//!
//! The operation table determines whether a caller may manage certificates at all, and these rules determine which
//! ones. They are checked at the edge and again in `apply`, with the registry at that log position. If two
//! administrators delete each other's certificates at the same time, the first command in the log wins. The rules are
//! pure functions.
//!
//! | action \ target | User, Operator | Cluster Admin | Cluster Node | own certificate | node certificate of a member |
//! | --- | --- | --- | --- | --- | --- |
//! | Cluster Admin or Node: generate | yes | yes | never | | |
//! | ... upload | yes | yes | yes | | no |
//! | ... edit | yes | not the last one's clearance | yes | not the last one's clearance | no |
//! | ... delete | yes | not the last | yes | no | no |
//! | ... disable | yes | not the last | no | no | no |
//! | ... enable | yes | yes | yes | no | no |
//! | ... close the connections | yes | yes | no | no | no |
//! | Operator: generate, upload, edit, delete, disable, enable, close | yes | no | no | edit the name | no |
//! | User: any | no | no | no | no | no |
//!
//! `certificates_rules/matrix.golden.txt` contains the whole table. An upload that overwrites a registered certificate
//! follows the rules for editing. Purging follows the rules for deleting, and cloning follows the rules for generating.
//! Closing connections follows the rules for disabling, but the connections of the last Cluster Admin may be closed,
//! because this removes no permissions.

use crate::{Clearance, Denied, DeniedReason, ServerOperation};

/// An action on a certificate record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Generate a key pair and register its certificate.
    Generate,
    /// Register an existing certificate.
    Upload,
    /// Change the name, clearance or grants.
    Edit,
    /// Delete the record.
    Delete,
    /// Disable the record.
    Disable,
    /// Enable the record.
    Enable,
    /// Close the certificate's open connections without changing the record.
    Cut,
}

impl Action {
    /// All actions.
    pub const ALL: [Self; 7] = [
        Self::Generate,
        Self::Upload,
        Self::Edit,
        Self::Delete,
        Self::Disable,
        Self::Enable,
        Self::Cut,
    ];

    /// Returns the verb for messages.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Generate => "generate",
            Self::Upload => "upload",
            Self::Edit => "edit",
            Self::Delete => "delete",
            Self::Disable => "disable",
            Self::Enable => "enable",
            Self::Cut => "cut",
        }
    }
}

/// The certificate record that an action applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Target {
    /// The target's current clearance, or `None` if it is not registered yet.
    pub clearance: Option<Clearance>,
    /// The requested clearance. `None` if the action does not set or change the clearance.
    pub requested: Option<Clearance>,
    /// Whether an edit sets the grants.
    pub sets_grants: bool,
    /// Whether an edit sets the note or the owner.
    pub sets_remarks: bool,
    /// Whether the target entry contains the caller's own certificate.
    pub is_self: bool,
    /// Whether the target is the last Cluster Admin, meaning that no other is enabled and valid for at least another
    /// day.
    pub is_last_cluster_admin: bool,
    /// Whether the target is a current member's node certificate.
    pub is_current_member: bool,
}

impl Target {
    /// Returns whether the current or the requested clearance is above Operator.
    #[must_use]
    pub fn is_above_operator(&self) -> bool {
        [self.clearance, self.requested]
            .into_iter()
            .flatten()
            .any(|clearance| !Clearance::Operator.covers(clearance))
    }

    /// Returns whether the change lowers the caller's own clearance. The caller would be unable to undo this.
    #[must_use]
    pub fn weakens_the_caller(&self) -> bool {
        let (Some(current), Some(requested)) = (self.clearance, self.requested) else {
            return false;
        };
        self.is_self && !requested.covers(current)
    }

    /// Returns whether the clearance would change.
    fn changes_clearance(&self) -> bool {
        self.requested.is_some() && self.requested != self.clearance
    }
}

/// Returns the operation whose access rule applies to this action and target.
#[must_use]
pub fn operation(action: Action, target: &Target) -> ServerOperation {
    match (action, target.is_above_operator()) {
        (Action::Cut, _) => ServerOperation::CloseConnections,
        (Action::Generate, true) => ServerOperation::GenerateAdminCertificate,
        (Action::Generate, false) => ServerOperation::GenerateCertificate,
        (Action::Upload, true) => ServerOperation::UploadAdminCertificate,
        (Action::Upload, false) => ServerOperation::UploadCertificate,
        (Action::Edit, true) => ServerOperation::EditAdminCertificate,
        (Action::Edit, false) => ServerOperation::EditCertificate,
        (Action::Delete, true) => ServerOperation::DeleteAdminCertificate,
        (Action::Delete, false) => ServerOperation::DeleteCertificate,
        (Action::Disable | Action::Enable, true) => ServerOperation::DisableAdminCertificate,
        (Action::Disable | Action::Enable, false) => ServerOperation::DisableCertificate,
    }
}

/// Decides whether a caller with clearance `actor` may perform `action` on `target`.
///
/// # Errors
/// Returns a denial if a rule forbids the action. Rules are checked in this order: the actor's clearance, rules for all
/// callers, protection of the last Cluster Admin.
pub fn decide(actor: Clearance, action: Action, target: &Target) -> Result<(), Denied> {
    let attempt = Attempt { actor, action, target };
    match actor {
        Clearance::User => return Err(attempt.too_low()),
        Clearance::Operator => attempt.within_operators_reach()?,
        Clearance::ClusterAdmin | Clearance::ClusterNode => {}
    }
    match action {
        Action::Generate => attempt.generate(),
        Action::Upload => attempt.upload(),
        Action::Edit => attempt.edit(),
        Action::Delete => attempt.delete(),
        Action::Disable => attempt.disable(),
        Action::Enable => attempt.enable(),
        Action::Cut => attempt.cut(),
    }
}

struct Attempt<'a> {
    actor: Clearance,
    action: Action,
    target: &'a Target,
}

impl Attempt<'_> {
    fn within_operators_reach(&self) -> Result<(), Denied> {
        if self.target.is_above_operator() {
            return Err(self.forbidden(
                "B3.operator",
                "Cluster Admin clearance",
                "Operators can manage only registered Operator and User certificates, and cannot grant a higher \
                 clearance. Check the thumbprint, or ask a Cluster Admin.",
            ));
        }
        Ok(())
    }

    fn generate(&self) -> Result<(), Denied> {
        self.requested()?;
        if self.target.requested == Some(Clearance::ClusterNode) {
            return Err(self.forbidden(
                "B3.generate-node",
                "another clearance",
                "Cluster Node certificates cannot be generated. Create the key on the node and upload its \
                 certificate, or join the node with a join token.",
            ));
        }
        if self.target.clearance.is_some() {
            return Err(self.forbidden(
                "B3.generate-existing",
                "a new certificate",
                "A generated certificate cannot replace a registered one. Edit the registered certificate instead.",
            ));
        }
        Ok(())
    }

    fn upload(&self) -> Result<(), Denied> {
        self.requested()?;
        self.not_a_members("upload")?;
        self.overwrites()
    }

    /// Applies the rules for edits if the upload overwrites a record.
    fn overwrites(&self) -> Result<(), Denied> {
        if self.target.clearance.is_some() { self.edit() } else { Ok(()) }
    }

    fn edit(&self) -> Result<(), Denied> {
        self.not_a_members("edit")?;
        let target = self.target;
        let more_than_name =
            target.changes_clearance() || target.sets_grants || target.sets_remarks;
        if target.is_self && self.actor == Clearance::Operator && more_than_name {
            return Err(self.denied(
                DeniedReason::OwnCertificate,
                "B3.own",
                "another Operator or a Cluster Admin",
                "Operators can change only the name of their own certificate. Ask another administrator.",
            ));
        }
        let demotes =
            target.requested.is_some_and(|requested| !requested.covers(Clearance::ClusterAdmin));
        if demotes || target.requested == Some(Clearance::ClusterNode) {
            self.not_the_last("demote")?;
        }
        Ok(())
    }

    fn delete(&self) -> Result<(), Denied> {
        self.not_ones_own("delete")?;
        self.not_a_members("delete")?;
        self.not_the_last("delete")
    }

    fn disable(&self) -> Result<(), Denied> {
        self.not_ones_own("disable")?;
        self.not_a_members("disable")?;
        if self.target.clearance == Some(Clearance::ClusterNode) {
            return Err(self.forbidden(
                "B3.disable-node",
                "another clearance",
                "Cluster Node certificates cannot be disabled. Remove the node, or delete the certificate.",
            ));
        }
        self.not_the_last("disable")
    }

    fn enable(&self) -> Result<(), Denied> {
        self.not_ones_own("enable")?;
        self.not_a_members("enable")
    }

    fn cut(&self) -> Result<(), Denied> {
        if self.target.is_self {
            return Err(self.denied(
                DeniedReason::OwnCertificate,
                "B3.own",
                "another administrator",
                "You cannot close the connections of your own certificate. Disconnect your clients instead, or ask \
                 another administrator.",
            ));
        }
        if self.target.is_current_member {
            return Err(self.forbidden(
                "B3.member",
                "a certificate that does not belong to a member",
                "Cannot close the connections of a current cluster member. Remove the node from the cluster instead.",
            ));
        }
        if self.target.clearance == Some(Clearance::ClusterNode) {
            return Err(self.forbidden(
                "B3.cut-node",
                "another clearance",
                "Connections of Cluster Node certificates cannot be closed. Remove the node, or delete the \
                 certificate.",
            ));
        }
        Ok(())
    }

    fn requested(&self) -> Result<(), Denied> {
        if self.target.requested.is_none() {
            return Err(self.forbidden(
                "B3.clearance",
                "a clearance",
                "Specify a clearance level for the new certificate.",
            ));
        }
        Ok(())
    }

    fn not_ones_own(&self, word: &str) -> Result<(), Denied> {
        if self.target.is_self {
            return Err(self.denied(
                DeniedReason::OwnCertificate,
                "B3.own",
                "another administrator",
                &format!(
                    "You cannot {word} your own certificate. This prevents accidental lockouts. Ask another \
                     administrator, or use another certificate."
                ),
            ));
        }
        Ok(())
    }

    fn not_a_members(&self, word: &str) -> Result<(), Denied> {
        if self.target.is_current_member {
            return Err(self.forbidden(
                "B3.member",
                "a certificate that does not belong to a member",
                &format!(
                    "Cannot {word} the node certificate of a current member, because this would disconnect the node. \
                     Remove the node from the cluster instead, which revokes its certificate."
                ),
            ));
        }
        Ok(())
    }

    fn not_the_last(&self, word: &str) -> Result<(), Denied> {
        if self.target.is_last_cluster_admin {
            return Err(self.denied(
                DeniedReason::LastClusterAdmin,
                "B3.last",
                "another Cluster Admin certificate",
                &format!(
                    "Cannot {word} the last Cluster Admin: no other Cluster Admin certificate is valid for at least \
                     another day. Register another Cluster Admin first."
                ),
            ));
        }
        Ok(())
    }

    fn too_low(&self) -> Denied {
        self.denied(
            DeniedReason::ClearanceTooLow,
            "B3.user",
            "Operator clearance",
            "Only Operators and Cluster Admins can manage certificates. Ask an administrator.",
        )
    }

    fn forbidden(&self, rule: &'static str, required: &str, message: &str) -> Denied {
        self.denied(DeniedReason::ManageForbidden, rule, required, message)
    }

    fn denied(
        &self,
        reason: DeniedReason,
        rule: &'static str,
        required: &str,
        message: &str,
    ) -> Denied {
        Denied {
            reason,
            operation: operation(self.action, self.target).name(),
            required: required.to_owned(),
            have: format!("{} clearance", self.actor),
            rule,
            message: message.to_owned(),
            revision: 0,
        }
    }
}

#[cfg(test)]
mod tests;
