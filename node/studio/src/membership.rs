//! Pages for membership changes. Each previews the effect on voters, quorum and database replicas. The RPC decides
//! whether a change is allowed; the page shows any error.

use axum::{extract::Query, http::StatusCode};
use rookery_proto::cluster::v1::{
    DemoteNodeRequest, NodeStatus, PromoteNodeRequest, RemoveNodeRequest, TransferLeaderRequest,
};
use serde::Deserialize;
use tonic::Status;

use super::{
    answer::{self, Answer, ErrorPage},
    cluster::members,
    confirm::Confirm,
    contract::Calls,
    form_body::FormBody,
    members::{CLUSTER, Members, Votes, is_voter},
    notice::{self, Notice},
    outcome::FormError,
    visit::{Frame, Visit},
};

const PATH: &str = "/studio/cluster";

/// A membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Action {
    /// Promote a learner to voter.
    Promote,
    /// Demote a voter to learner.
    Demote,
    /// Make a node the leader of the cluster group.
    Transfer,
    /// Remove a node from the cluster.
    Remove,
}

impl Action {
    /// All actions, in display order.
    pub(crate) const ALL: [Self; 4] = [Self::Promote, Self::Demote, Self::Transfer, Self::Remove];

    /// Returns the button label.
    #[must_use]
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Promote => "Promote",
            Self::Demote => "Demote",
            Self::Transfer => "Make leader",
            Self::Remove => "Remove",
        }
    }

    fn title(self, name: &str) -> String {
        match self {
            Self::Promote => format!("Promote {name} to voter"),
            Self::Demote => format!("Demote {name} to learner"),
            Self::Transfer => format!("Make {name} the leader"),
            Self::Remove => format!("Remove {name} from the cluster"),
        }
    }

    fn button(self, name: &str) -> String {
        match self {
            Self::Transfer => self.title(name),
            Self::Promote | Self::Demote | Self::Remove => format!("{} {name}", self.words()),
        }
    }

    fn notice(self) -> Notice {
        match self {
            Self::Promote => Notice::NodePromoted,
            Self::Demote => Notice::NodeDemoted,
            Self::Transfer => Notice::LeaderChanged,
            Self::Remove => Notice::NodeRemoved,
        }
    }

    /// Returns the name used in URLs and forms.
    #[must_use]
    pub(crate) fn field(self) -> &'static str {
        match self {
            Self::Promote => "promote",
            Self::Demote => "demote",
            Self::Transfer => "transfer",
            Self::Remove => "remove",
        }
    }

    /// Returns the permission (operation name) that this change requires.
    #[must_use]
    pub(crate) fn operation(self) -> &'static str {
        match self {
            Self::Promote => "promote-node",
            Self::Demote => "demote-node",
            Self::Transfer => "transfer-leader",
            Self::Remove => "remove-node",
        }
    }

    /// Returns whether the change applies to the node in its current state. For example, a voter cannot be promoted.
    #[must_use]
    pub(crate) fn fits(self, node: &NodeStatus, members: &Members) -> bool {
        match self {
            Self::Promote => !is_voter(node),
            Self::Demote => is_voter(node),
            Self::Transfer => is_voter(node) && !members.leads(node),
            Self::Remove => true,
        }
    }

    /// Returns why the change does not apply to the node in its current state; empty if it does apply.
    fn why_idle(self, node: &NodeStatus, members: &Members, name: &str) -> String {
        if self.fits(node, members) {
            return String::new();
        }
        let is = match self {
            Self::Promote => "is already a voter",
            Self::Demote => "is already a learner",
            Self::Transfer if members.leads(node) => "is already the leader",
            Self::Transfer => "is a learner, and only a voter can be the leader",
            Self::Remove => "has already been removed",
        };
        format!("This action is not available: {name} {is}.")
    }

    /// Returns the path of the confirmation page.
    #[must_use]
    pub(crate) fn path(self, node: &u64) -> String {
        format!("/studio/cluster/node?node={node}&action={}", self.field())
    }

    /// Returns the voter counts after the change.
    fn votes_then(self, node: &NodeStatus, votes: Votes) -> Votes {
        let (one, up) = (usize::from(is_voter(node)), usize::from(node.reachable));
        match self {
            Self::Promote => {
                Votes { all: votes.all + 1 - one, answering: votes.answering + (1 - one) * up }
            }
            Self::Demote | Self::Remove => Votes {
                all: votes.all.saturating_sub(one),
                answering: votes.answering.saturating_sub(one * up),
            },
            Self::Transfer => votes,
        }
    }

    /// Returns the consequences as sentences, warnings first.
    fn consequences(self, node: &NodeStatus, members: &Members) -> Vec<String> {
        let votes = members.votes();
        let then = self.votes_then(node, votes);
        let mut consequences = Vec::new();
        if votes.decides() && !then.decides() {
            consequences.push(format!(
                "Only {} of {} voters would be online: the cluster would lose its quorum.",
                then.answering, then.all
            ));
        }
        if members.leads(node) && self != Self::Transfer {
            consequences.push(
                "This node is the leader. Leadership is transferred to another voter first, which briefly delays calls."
                    .to_owned(),
            );
        }
        match self {
            Self::Promote => {
                consequences.push("The node becomes a voter when it has caught up.".to_owned());
                consequences.push(then.words("The cluster will have"));
                if then.all.is_multiple_of(2) && then.may_fail() == votes.may_fail() {
                    consequences.push(
                        "Growing to an even number of voters does not improve fault tolerance."
                            .to_owned(),
                    );
                }
            }
            Self::Demote => {
                consequences.push(
                    "The node keeps its replicas and serves calls, but no longer votes.".to_owned(),
                );
                consequences.push(then.remaining());
            }
            Self::Transfer => consequences.push(
                "Calls are delayed by a few tens of milliseconds during the transfer. No data is lost."
                    .to_owned(),
            ),
            Self::Remove => {
                consequences.push(
                    "Its certificate will be revoked and its connections closed. To join again, it needs an empty \
                     data folder and a new join token."
                        .to_owned(),
                );
                consequences.push(then.remaining());
                consequences.push(replicas(node, members));
            }
        }
        consequences
    }
}

/// Returns a sentence listing the databases that lose a replica if the node is removed.
fn replicas(node: &NodeStatus, members: &Members) -> String {
    let id = node.node.as_ref().map_or(0, |node| node.id);
    let mut lost: Vec<&str> = members
        .nodes
        .iter()
        .flat_map(|status| &status.groups)
        .filter(|group| group.group != CLUSTER)
        .filter(|group| group.voters.contains(&id) || group.learners.contains(&id))
        .map(|group| group.group.as_str())
        .collect();
    lost.sort_unstable();
    lost.dedup();
    match lost.as_slice() {
        [] if members.seen => "No database is known to have a replica on this node.".to_owned(),
        [] => "Databases with a replica on this node lose that replica, which is not replaced."
            .to_owned(),
        [one] => format!("The database {one} loses a replica, which is not replaced."),
        many => {
            format!("These databases lose a replica, which is not replaced: {}.", many.join(", "))
        }
    }
}

const NO_NODE: &str = "This node does not exist or was removed.";

/// The form fields.
#[derive(Debug, Deserialize)]
pub(crate) struct Change {
    node: u64,
    action: Action,
    /// The node name, for the notice.
    #[serde(default)]
    name: String,
    #[serde(default)]
    request_id: String,
}

/// `GET /studio/cluster/node?node=&action=`: shows the consequences.
pub(crate) async fn form(visit: Visit, Query(change): Query<Change>) -> Answer {
    let Visit { calls, frame } = visit;
    let (_, members) = members(&calls, &frame).await.map_err(ErrorPage::on(&frame))?;
    Ok(match shown(&frame, &members, &change, None) {
        Some(page) => answer::page(&page),
        None => answer::in_frame(&frame, StatusCode::NOT_FOUND, "Not found", NO_NODE),
    })
}

/// Returns the confirmation page for a membership change, or `None` if the node does not exist.
fn shown(
    frame: &Frame,
    members: &Members,
    change: &Change,
    error: Option<FormError>,
) -> Option<Confirm> {
    let (action, node) = (change.action, members.node(change.node)?);
    let name = members.name(change.node);
    let idle = action.why_idle(node, members, &name);
    let sent = |error: &FormError| error.request_id(frame, &change.request_id);
    let request_id = error.as_ref().map_or_else(|| frame.request_id(), sent);
    Some(Confirm {
        above: vec![(PATH.to_owned(), "Nodes".to_owned())],
        title: action.title(&name),
        consequences: match idle.as_str() {
            "" => action.consequences(node, members),
            _ => vec![idle.clone()],
        },
        why_not: match frame.why_not(action.operation()) {
            Some(rule) => Some(rule.to_owned()),
            None => (!idle.is_empty()).then_some(idle),
        },
        frame: frame.clone(),
        action: "/studio/cluster/node",
        button: action.button(&name),
        is_destructive: matches!(action, Action::Demote | Action::Remove),
        fields: vec![
            ("node", change.node.to_string()),
            ("action", action.field().to_owned()),
            ("name", name),
            ("request_id", request_id),
        ],
        error,
        back: PATH.to_owned(),
    })
}

/// `POST /studio/cluster/node`.
pub(crate) async fn submit(visit: Visit, FormBody(change): FormBody<Change>) -> Answer {
    let Visit { calls, frame } = visit;
    let Err(status) = done(&calls, &change).await else {
        return Ok(notice::done(PATH, change.action.notice(), &change.name));
    };
    // Only removals are deduplicated by request ID. Resubmitting any other change would reapply it, even if it has
    // since been reverted.
    let once = if change.action == Action::Remove { change.request_id.as_str() } else { "" };
    let error = FormError::of(&frame, &status, once);
    // Show the original error even if the page cannot be loaded.
    let page = match members(&calls, &frame).await {
        Ok((_, members)) => shown(&frame, &members, &change, Some(error.clone())),
        Err(_) => None,
    };
    match page {
        Some(page) => Ok(answer::page_with(answer::as_http(status.code()).0, &page)),
        None => Err(ErrorPage::with_error(&frame, &status, error)),
    }
}

async fn done(calls: &Calls, change: &Change) -> Result<(), Status> {
    let (node_id, request_id) = (change.node, change.request_id.clone());
    let mut cluster = calls.cluster();
    match change.action {
        Action::Promote => {
            cluster.promote_node(PromoteNodeRequest { node_id, request_id }).await.map(drop)
        }
        Action::Demote => {
            cluster.demote_node(DemoteNodeRequest { node_id, request_id }).await.map(drop)
        }
        Action::Remove => {
            cluster.remove_node(RemoveNodeRequest { node_id, request_id }).await.map(drop)
        }
        Action::Transfer => {
            let request = TransferLeaderRequest { group: CLUSTER.to_owned(), node_id };
            cluster.transfer_leader(request).await.map(drop)
        }
    }
}

#[cfg(test)]
mod tests {
    use rookery_proto::cluster::v1::{GroupStatus, Node};

    use super::*;

    fn cluster(roles: &[(&str, bool)]) -> Members {
        let nodes = (1..).zip(roles).map(|(id, (role, reachable))| NodeStatus {
            node: Some(Node {
                id,
                name: format!("n{id}"),
                role: (*role).into(),
                ..Node::default()
            }),
            reachable: *reachable,
            groups: vec![
                GroupStatus { group: CLUSTER.into(), leader_id: 1, term: 1, ..Default::default() },
                GroupStatus { group: "sales".into(), voters: vec![1, 2], ..Default::default() },
            ],
            ..NodeStatus::default()
        });
        Members { nodes: nodes.collect(), seen: true }
    }

    #[test]
    fn every_change_lists_its_consequences() {
        let three = [("voter", true), ("voter", true), ("voter", true), ("learner", true)];
        let one_down = [("voter", true), ("voter", true), ("voter", false)];
        let check = |roles: &[(&str, bool)], action: Action, node: usize, expected: &[&str]| {
            let members = cluster(roles);
            let consequences = action.consequences(&members.nodes[node], &members).join(" ");
            for part in expected {
                assert!(
                    consequences.contains(part),
                    "{action:?} of n{}: no {part:?} in {consequences}",
                    node + 1
                );
            }
            let loses_quorum = consequences.contains("lose its quorum");
            assert_eq!(loses_quorum, expected.contains(&"lose its quorum"), "{consequences}");
        };
        check(
            &three,
            Action::Promote,
            3,
            &[
                "The cluster will have 4 voters",
                "quorum: 3",
                "tolerate 1 voter failure",
                "even number",
            ],
        );
        check(
            &three,
            Action::Demote,
            1,
            &["will have 2 voters", "cannot tolerate a voter failure"],
        );
        check(&three, Action::Remove, 0, &["is the leader", "2 voters", "sales loses a replica"]);
        check(&three, Action::Remove, 3, &["3 voters", "No database"]);
        check(&three, Action::Transfer, 1, &["No data is lost"]);
        check(&one_down, Action::Remove, 2, &["will have 2 voters"]);
        check(&one_down, Action::Demote, 1, &["lose its quorum", "Only 1 of 2 voters"]);
        check(&[("voter", true)], Action::Remove, 0, &["No voters will remain", "lose its quorum"]);
    }

    #[test]
    fn inapplicable_action_is_disabled_with_a_reason() {
        let members = cluster(&[("voter", true), ("voter", true), ("learner", true)]);
        for (action, node, idle) in [
            (Action::Promote, 0, "n1 is already a voter"),
            (Action::Demote, 2, "n3 is already a learner"),
            (Action::Transfer, 0, "n1 is already the leader"),
            (Action::Transfer, 2, "n3 is a learner, and only a voter can be the leader"),
            (Action::Promote, 2, ""),
            (Action::Demote, 0, ""),
            (Action::Transfer, 1, ""),
            (Action::Remove, 0, ""),
        ] {
            let name = members.name(node as u64 + 1);
            let why = action.why_idle(&members.nodes[node], &members, &name);
            assert_eq!(why.is_empty(), idle.is_empty(), "{action:?} of {name}: {why}");
            assert!(why.contains(idle), "{action:?} of {name}: {why}");
        }
    }

    #[test]
    fn only_applicable_actions_are_offered() {
        let members = cluster(&[("voter", true), ("voter", true), ("learner", true)]);
        let offered = |node: usize| -> Vec<&str> {
            let fits = |action: &Action| action.fits(&members.nodes[node], &members);
            Action::ALL.into_iter().filter(fits).map(Action::field).collect()
        };
        assert_eq!(offered(0), ["demote", "remove"]);
        assert_eq!(offered(1), ["demote", "transfer", "remove"]);
        assert_eq!(offered(2), ["promote", "remove"]);
    }
}
