//! The command that changes the outbound rules of the security policy.

use rookery_authz::ServerOperation;
use rookery_base::destination::Pattern;
use rookery_proto::{
    Reason,
    log::v1::{
        ChangeOutboundRules, Refusal, SecurityPolicyRecord, TrustRecord, cluster_outcome,
        trust_record,
    },
    refusal::refusal_at,
    security::v1::OutboundRule,
};

use super::{Renewal, policy::store_trust};
use crate::{ApplyContext, Outcome, check, command::Command, limits, records};

impl Command for ChangeOutboundRules {
    fn operation(&self) -> ServerOperation {
        ServerOperation::SetSecurityPolicy
    }

    fn check(&self) -> Result<(), Refusal> {
        match self.allow.len() + self.remove.len() {
            0 => return Err(check::invalid("allow", "name a rule to allow or to remove")),
            1..=limits::OUTBOUND_RULES_MAX => {}
            _ => return Err(check::too_many("allow", limits::OUTBOUND_RULES_MAX)),
        }
        allowed(self)?;
        removed(self).map(drop)
    }

    fn apply(&self, state: &mut ApplyContext<'_, '_>) -> Outcome {
        let mut rules = state.registry.policy().outbound_rules.clone();
        for (place, destination) in removed(self)?.iter().enumerate() {
            let Some(found) = rules.iter().position(|it| it.destination == *destination) else {
                let message = format!("there is no outbound rule for {destination}");
                return Err(
                    refusal_at(Reason::NotFound, format!("remove[{place}]"), message).into()
                );
            };
            rules.remove(found);
        }
        for rule in allowed(self)? {
            rules.retain(|it| it.destination != rule.destination);
            rules.push(rule);
        }
        if rules.len() > limits::OUTBOUND_RULES_MAX {
            return Err(check::too_many("allow", limits::OUTBOUND_RULES_MAX).into());
        }
        rules.sort_by(|a, b| a.destination.cmp(&b.destination));
        let stored = records::get::<TrustRecord>(state.overlay, &[0])?.and_then(|it| it.record);
        let old = match stored {
            Some(trust_record::Record::Policy(policy)) => policy,
            Some(trust_record::Record::WellKnownAdmins(_)) | None => SecurityPolicyRecord {
                renewal: Renewal::default().number(),
                ..SecurityPolicyRecord::default()
            },
        };
        let new =
            SecurityPolicyRecord { outbound_rules: rules, revision: state.entry.index, ..old };
        store_trust(
            state,
            TrustRecord { record: Some(trust_record::Record::Policy(new.clone())) },
        )?;
        Ok(cluster_outcome::Outcome::SecurityPolicy(new))
    }
}

fn allowed(command: &ChangeOutboundRules) -> Result<Vec<OutboundRule>, Refusal> {
    let rules = command.allow.iter().enumerate().map(|(place, rule)| {
        canonical(&rule.destination, &format!("allow[{place}].destination"))
            .map(|destination| OutboundRule { destination, ..rule.clone() })
    });
    rules.collect()
}

fn removed(command: &ChangeOutboundRules) -> Result<Vec<String>, Refusal> {
    let destinations = command.remove.iter().enumerate();
    destinations.map(|(place, text)| canonical(text, &format!("remove[{place}]"))).collect()
}

fn canonical(destination: &str, field: &str) -> Result<String, Refusal> {
    let pattern = destination.parse::<Pattern>().map_err(|why| check::invalid(field, why))?;
    Ok(pattern.to_string())
}
