//! The nodes of a database: their state, their roles, the replica count and the preferred leader.

use askama::Template;
use axum::{extract::Query, response::Response};
use rookery_proto::{
    cluster::v1::GetTopologyRequest,
    database::v1::{
        AddDatabaseNodeRequest, DatabaseMember, DatabaseRecord, GetDatabaseRecordRequest,
        MemberRole, OrderDatabaseNodesRequest, RemoveDatabaseNodeRequest,
        SetDatabaseNodeRoleRequest, SetDatabaseReplicasRequest,
    },
};
use serde::Deserialize;
use tonic::Status;

use super::{breadcrumbs, show::DatabaseQuery, subpage, subpage_with};
use crate::{
    answer::{self, Answer, ErrorPage},
    confirm::Confirm,
    contract::Calls,
    form_body::FormBody,
    notice::{self, Notice},
    time_fields,
    visit::{Frame, Visit},
    words,
};

#[derive(Template)]
#[template(path = "databases/nodes.html")]
struct Page {
    frame: Frame,
    record: DatabaseRecord,
    /// The nodes of the cluster that have no replica.
    others: Vec<String>,
    replace_after: String,
}

impl Page {
    fn action_path(&self, action: &str, node: &str) -> String {
        subpage_with(&self.record.name, "nodes/change", &[("action", action), ("node", node)])
    }

    fn is_preferred(&self, node: &str) -> bool {
        self.record.preferred_nodes.first().is_some_and(|first| first == node)
    }

    fn lag(&self, member: &DatabaseMember) -> String {
        member.lag.map_or_else(|| words::NONE.to_owned(), words::count)
    }

    fn class(&self, member: &DatabaseMember) -> &'static str {
        match member.state.as_str() {
            "leader" | "following" => "good",
            "unreachable" => "bad",
            _ => "warn",
        }
    }
}

/// `GET /studio/database/nodes?db=`.
pub(super) async fn page(visit: Visit, Query(document): Query<DatabaseQuery>) -> Answer {
    let Visit { calls, frame } = visit;
    let record = load(&calls, &document.db).await.map_err(ErrorPage::on(&frame))?;
    let topology = calls.cluster().get_topology(GetTopologyRequest {}).await;
    let nodes = topology.map_err(ErrorPage::on(&frame))?.into_inner().nodes.into_iter();
    let others = nodes.map(|node| node.name).filter(|name| !is_member(&record, name)).collect();
    let replace_after = time_fields::format_duration(record.replace_after_seconds);
    Ok(answer::page(&Page { frame, record, others, replace_after }))
}

async fn load(calls: &Calls, database: &str) -> Result<DatabaseRecord, Status> {
    let request = GetDatabaseRecordRequest { name: database.to_owned() };
    let response = calls.databases().get_database_record(request).await?;
    Ok(response.into_inner().record.unwrap_or_default())
}

fn is_member(record: &DatabaseRecord, node: &str) -> bool {
    record.members.iter().any(|member| member.node == node)
}

/// A change to the group. Forms submit the name of the variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
enum Action {
    Add,
    Remove,
    Promote,
    Demote,
    Replicas,
}

#[derive(Clone, Deserialize)]
pub(super) struct Change {
    db: String,
    action: Action,
    #[serde(default)]
    node: String,
    #[serde(default)]
    replicas: u32,
    #[serde(default)]
    replace_after: String,
    #[serde(default)]
    request_id: String,
}

impl Change {
    fn replace_after_seconds(&self) -> Result<u64, Status> {
        if self.replace_after.trim().is_empty() {
            return Ok(0);
        }
        time_fields::parse_duration(&self.replace_after).ok_or_else(|| {
            Status::invalid_argument("Enter a duration such as “15 minutes”, or leave it empty.")
        })
    }

    /// Returns the question, the button label and the required permission.
    fn describe(&self) -> (String, &'static str, &'static str) {
        let Self { db, node, .. } = self;
        match self.action {
            Action::Add => (format!("Add {node} to {db}"), "Add this node", "add-database-node"),
            Action::Remove => {
                (format!("Remove {node} from {db}"), "Remove this node", "remove-database-node")
            }
            Action::Promote => {
                (format!("Make {node} a voter of {db}"), "Promote", "reorder-database-nodes")
            }
            Action::Demote => {
                (format!("Make {node} a learner of {db}"), "Demote", "reorder-database-nodes")
            }
            Action::Replicas => {
                let replicas = words::several(self.replicas.into(), "replica");
                (format!("Keep {replicas} of {db}"), "Save", "set-database-distribution")
            }
        }
    }

    fn consequences(&self, record: &DatabaseRecord) -> Result<Vec<String>, Status> {
        let (effect, will_vote) = match self.action {
            Action::Add => ("The node receives a copy, and votes once it has caught up.", true),
            Action::Remove => ("The node leaves the group, then destroys its copy.", false),
            Action::Promote => ("The node counts towards the quorum and can become leader.", true),
            Action::Demote => ("The node keeps its copy, but only serves reads.", false),
            Action::Replicas => return self.replica_consequences(record),
        };
        let others = record.members.iter().filter(|member| member.node != self.node);
        let voters = others.filter(|member| member.role() == MemberRole::Voter).count() as u64;
        let voters = voters + u64::from(will_vote);
        let tolerance = match voters {
            0 => {
                let why = "A database needs a voter. Add or promote another node first.";
                return Err(Status::failed_precondition(why));
            }
            1 | 2 => "becomes unavailable if a voter fails".to_owned(),
            _ => format!("tolerates {}", words::several((voters - 1) / 2, "failed voter")),
        };
        let voters = words::several(voters, "voter");
        Ok(vec![effect.to_owned(), format!("With {voters}, the database {tolerance}.")])
    }

    fn replica_consequences(&self, record: &DatabaseRecord) -> Result<Vec<String>, Status> {
        let (current, target) = (record.members.len() as u64, u64::from(self.replicas));
        let nodes = words::several(current.abs_diff(target), "node");
        let count = match target.cmp(&current) {
            std::cmp::Ordering::Less => format!("The database is deleted from {nodes}."),
            std::cmp::Ordering::Equal => "The database stays on its current nodes.".to_owned(),
            std::cmp::Ordering::Greater => format!("The database is copied to {nodes}."),
        };
        let replacement = match time_fields::format_duration(self.replace_after_seconds()?) {
            time if time.is_empty() => "Unreachable nodes are never replaced.".to_owned(),
            time => format!("A node that is unreachable for {time} is replaced."),
        };
        Ok(vec![count, replacement])
    }

    /// Makes the change, and redirects to the page that shows its progress.
    async fn apply(&self, calls: &Calls) -> Result<Response, Status> {
        let Self { db: name, action, node, replicas, request_id, .. } = self.clone();
        let mut databases = calls.databases();
        let id = match action {
            Action::Add => {
                let request = AddDatabaseNodeRequest { name, node, request_id };
                databases.add_database_node(request).await?.into_inner().operation_id
            }
            Action::Remove => {
                let request = RemoveDatabaseNodeRequest { name, node, request_id };
                databases.remove_database_node(request).await?.into_inner().operation_id
            }
            Action::Promote | Action::Demote => {
                let is_voter = action == Action::Promote;
                let role = if is_voter { MemberRole::Voter } else { MemberRole::Learner }.into();
                let request = SetDatabaseNodeRoleRequest { name, node, role, request_id };
                databases.set_database_node_role(request).await?.into_inner().operation_id
            }
            Action::Replicas => {
                let replace_after_seconds = Some(self.replace_after_seconds()?);
                let request = SetDatabaseReplicasRequest {
                    name,
                    replicas,
                    replace_after_seconds,
                    request_id,
                };
                databases.set_database_replicas(request).await?;
                return Ok(saved(&self.db));
            }
        };
        Ok(answer::see(&super::operations::path(&self.db, &id)))
    }
}

fn saved(database: &str) -> Response {
    notice::done(&subpage(database, "nodes"), Notice::SettingsSaved, database)
}

/// `GET /studio/database/nodes/change`.
pub(super) async fn confirm(visit: Visit, Query(change): Query<Change>) -> Answer {
    let Visit { calls, frame } = visit;
    let record = load(&calls, &change.db).await.map_err(ErrorPage::on(&frame))?;
    let consequences = change.consequences(&record).map_err(ErrorPage::on(&frame))?;
    let (title, button, operation) = change.describe();
    Ok(answer::page(&Confirm {
        above: breadcrumbs(&change.db, "nodes", "Nodes"),
        title,
        consequences,
        error: None,
        action: "/studio/database/nodes/change",
        button: button.to_owned(),
        is_destructive: change.action == Action::Remove
            || (change.action == Action::Replicas && change.replicas < record.replicas),
        why_not: frame.why_not(operation).map(str::to_owned),
        back: subpage(&change.db, "nodes"),
        fields: vec![
            ("db", change.db),
            ("action", format!("{:?}", change.action)),
            ("node", change.node),
            ("replicas", change.replicas.to_string()),
            ("replace_after", change.replace_after),
            ("request_id", frame.request_id()),
        ],
        frame,
    }))
}

/// `POST /studio/database/nodes/change`.
pub(super) async fn submit(visit: Visit, FormBody(change): FormBody<Change>) -> Answer {
    let result = change.apply(&visit.calls).await;
    result.map_err(ErrorPage::of_form(&visit.frame, &change.request_id))
}

#[derive(Deserialize)]
pub(super) struct Preference {
    db: String,
    /// Empty for no preference.
    node: String,
}

/// `POST /studio/database/nodes/leader`. Moves the node to the front of the order.
pub(super) async fn prefer(visit: Visit, FormBody(form): FormBody<Preference>) -> Answer {
    let (Visit { calls, frame }, Preference { db, node }) = (visit, form);
    let mut nodes = Vec::new();
    if !node.is_empty() {
        let record = load(&calls, &db).await.map_err(ErrorPage::before_change(&frame))?;
        nodes.clone_from(&record.preferred_nodes);
        nodes.retain(|other: &String| *other != node && is_member(&record, other));
        nodes.insert(0, node);
    }
    let request_id = frame.request_id();
    let request = OrderDatabaseNodesRequest { name: db.clone(), nodes, request_id };
    let result = calls.databases().order_database_nodes(request).await;
    result.map_err(ErrorPage::on(&frame))?;
    Ok(saved(&db))
}
