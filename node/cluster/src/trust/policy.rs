//! Commands: set the security policy, and declare the well-known admins from a node's configuration.

use rookery_authz::{Clearance, Registration, ServerOperation};
use rookery_base::names::{NodeId, Thumbprint};
use rookery_proto::{
    Reason,
    log::v1::{
        DeclareWellKnownAdmins, Refusal, SecurityPolicyRecord, SetSecurityPolicy, TrustRecord,
        WellKnownAdmins, cluster_outcome, trust_record,
    },
    refusal::{refusal, refusal_at, with},
};

use crate::{
    ApplyContext, Error, Outcome, Registry, check, command::Command, done, limits, records,
    trust::Renewal,
};

impl Command for SetSecurityPolicy {
    fn operation(&self) -> ServerOperation {
        ServerOperation::SetSecurityPolicy
    }

    fn check(&self) -> Result<(), Refusal> {
        let Some(policy) = &self.policy else { return Err(check::invalid("policy", "is missing")) };
        if Renewal::of(policy.renewal).is_none() {
            return Err(check::invalid(
                "policy.renewal",
                "must be explicit or same-key-same-issuer",
            ));
        }
        let mut last = 0;
        for (place, number) in policy.second_factor_required_for.iter().enumerate() {
            let field = format!("policy.second_factor_required_for[{place}]");
            if check::clearance(&field, *number)? == Clearance::ClusterNode {
                return Err(check::invalid(
                    field,
                    "a second factor cannot be required for Cluster Nodes",
                ));
            }
            if *number <= last {
                return Err(check::invalid(field, "is duplicated or out of order"));
            }
            last = *number;
        }
        Ok(())
    }

    /// Replaces the policy, but keeps its outbound rules.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let policy = self.policy.as_ref().ok_or_else(|| check::invalid("policy", "is missing"))?;
        let current = state.registry.trust.policy.revision;
        if self.expected_revision != 0 && self.expected_revision != current {
            let message = "the policy has been modified since it was read; reload it and try again";
            let refused = refusal_at(Reason::Concurrency, "expected_revision", message);
            return Err(with(refused, "current_revision", current).into());
        }
        let outbound_rules = state.registry.policy().outbound_rules.clone();
        let record =
            SecurityPolicyRecord { revision: state.entry.index, outbound_rules, ..policy.clone() };
        let stored = trust_record::Record::Policy(record.clone());
        store_trust(state, TrustRecord { record: Some(stored) })?;
        Ok(cluster_outcome::Outcome::SecurityPolicy(record))
    }
}

impl Command for DeclareWellKnownAdmins {
    fn operation(&self) -> ServerOperation {
        ServerOperation::PeerCall
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.thumbprints.len() > limits::WELL_KNOWN_ADMINS_MAX {
            return Err(check::too_many("thumbprints", limits::WELL_KNOWN_ADMINS_MAX));
        }
        let mut last: Option<&[u8]> = None;
        for bytes in &self.thumbprints {
            check::thumbprint(bytes)?;
            if last.is_some_and(|last| last >= bytes.as_slice()) {
                return Err(check::invalid("thumbprints", "must be sorted, without duplicates"));
            }
            last = Some(bytes);
        }
        Ok(())
    }

    fn revokes(&self, _: &Registry) -> bool {
        true // An admin missing from the new list loses its permissions.
    }

    /// Replaces the well-known admins that a member declares with those in its current configuration.
    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let author = &*state.actor()?;
        let node = own_node(author, self.node_id)?;
        let thumbprints = self.thumbprints.iter().map(|bytes| check::thumbprint(bytes));
        let thumbprints: Vec<Thumbprint> = thumbprints.collect::<Result<_, _>>()?;
        if state.registry.declared_by(node) == thumbprints {
            return Ok(done());
        }
        if thumbprints.is_empty() {
            state.forget_declaration(node)?;
            return Ok(done());
        }
        let record = WellKnownAdmins { node_id: node.0, thumbprints: self.thumbprints.clone() };
        let stored = trust_record::Record::WellKnownAdmins(record);
        store_trust(state, TrustRecord { record: Some(stored) })?;
        Ok(done())
    }
}

impl ApplyContext<'_, '_> {
    pub(crate) fn forget_declaration(&mut self, node: NodeId) -> Result<(), Error> {
        if self.registry.declared_by(node).is_empty() {
            return Ok(());
        }
        self.changed = true;
        records::delete::<TrustRecord>(self.overlay, &records::declaration_id(node.0))?;
        self.registry.trust.declare(node, &[]);
        Ok(())
    }

    /// Refuses to change a well-known admin through the API: only the nodes' configuration defines them.
    pub(crate) fn not_well_known(&self, thumbprint: &Thumbprint) -> Result<(), Refusal> {
        if !self.registry.is_well_known(thumbprint) {
            return Ok(());
        }
        Err(well_known(thumbprint))
    }
}

pub(super) fn store_trust(
    state: &mut ApplyContext<'_, '_>,
    record: TrustRecord,
) -> Result<(), Error> {
    state.changed = true;
    records::put(state.overlay, &record)?;
    state.registry.trust.set(record)
}

fn well_known(thumbprint: &Thumbprint) -> Refusal {
    let message = "this thumbprint is configured as a well-known admin; remove it from \
        authorization.well_known_admins on the nodes that list it, then restart them";
    with(refusal_at(Reason::WellKnown, "thumbprint", message), "thumbprint", thumbprint)
}

/// Returns the node that the author's certificate belongs to. Refuses if the command is about another node.
pub(super) fn own_node(author: &Registration, node_id: u64) -> Result<NodeId, Refusal> {
    match author.node {
        Some(node) if node.0 == node_id => Ok(node),
        Some(_) | None => {
            Err(refusal(Reason::NotAMember, "a node cannot act on behalf of another node"))
        }
    }
}
