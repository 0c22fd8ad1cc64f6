//! Tests for the outbound rules.

use rookery_proto::{log::v1::ChangeOutboundRules, security::v1::OutboundRule};

use super::{
    trust::{SAME_KEY, policy, set},
    *,
};

fn change(allow: &[&str], internal: bool, remove: &[&str]) -> cluster_command::Command {
    let rule =
        |text: &&str| OutboundRule { destination: (*text).to_owned(), internal, plaintext: false };
    cluster_command::Command::ChangeOutboundRules(ChangeOutboundRules {
        allow: allow.iter().map(rule).collect(),
        remove: remove.iter().map(|text| (*text).to_owned()).collect(),
    })
}

fn rules(replica: &Replica) -> Vec<String> {
    let rules = replica.registry().policy().outbound_rules.clone();
    rules.iter().map(|rule| format!("{} {}", rule.destination, rule.internal)).collect()
}

#[test]
fn outbound_rules_and_the_rest_of_the_policy_change_independently() {
    let mut replica = Replica::populated();
    assert!(rules(&replica).is_empty());
    replica.ok(Cert("root"), change(&["B.example:443", "a.example:443"], false, &[]));
    replica.ok(Cert("root"), set(policy(SAME_KEY, true)));
    assert_eq!(rules(&replica), ["a.example:443 false", "b.example:443 false"]);
    replica.ok(Cert("root"), change(&["b.example:443"], true, &["A.example:443"]));
    assert_eq!(rules(&replica), ["b.example:443 true"]);
    assert!(replica.registry().policy().renewal_for_cluster_admin);
}

#[test]
fn invalid_and_unauthorized_outbound_rules_are_refused() {
    let mut replica = Replica::populated();
    let full: Vec<String> = (1..=limits::OUTBOUND_RULES_MAX).map(|n| format!("h:{n}")).collect();
    let full: Vec<&str> = full.iter().map(String::as_str).collect();
    replica.ok(Cert("root"), change(&full, false, &[]));
    for (author, command, reason, field) in [
        ("op", change(&["h:1"], true, &[]), "CLEARANCE_TOO_LOW", ""),
        ("root", change(&[], false, &[]), "INVALID_ARGUMENT", "allow"),
        ("root", change(&["h:1", "h"], false, &[]), "INVALID_ARGUMENT", "allow[1].destination"),
        ("root", change(&[], false, &["h:1", "other:1"]), "NOT_FOUND", "remove[1]"),
        ("root", change(&["other:1"], false, &[]), "LIMIT_EXCEEDED", "allow"),
    ] {
        replica.no(Cert(author), command, reason, field);
    }
}
