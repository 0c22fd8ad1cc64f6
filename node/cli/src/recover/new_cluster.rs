//! `rookery recover new-cluster`: turns one surviving node into a cluster of its own.

use std::path::PathBuf;

use clap::Args;
use rookery_state::recovery::{DatabaseFate, Recovery};

use super::{CurrentKeyArgs, check};
use crate::{Action, Node, Result, Row, Session, message, output::time};

/// Arguments for `rookery recover new-cluster`.
#[derive(Debug, Args)]
pub(crate) struct NewCluster {
    /// Data folder of the stopped node
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    with: CurrentKeyArgs,
}

impl NewCluster {
    pub(super) fn run(self, session: &mut Session, node: Node) -> Result<()> {
        let keyring = self.with.open(&self.data)?;
        let mut recovery = (node.plan_new_cluster)(&self.data, &keyring).map_err(|e| check(&e))?;
        let row = Row::new()
            .with("cluster_id", recovery.cluster_id.clone())
            .with("former_cluster_id", recovery.former_cluster_id.clone())
            .with("node", recovery.node.clone());
        let Some(commit) = recovery.commit.take() else {
            message(
                "Nothing to do: this node already is the only member of its cluster. Start it.",
            );
            return session.out.one("cluster_id", &row);
        };
        message(&consequences(&recovery).join("\n"));
        session
            .confirm(Action::Recover, &format!("the cluster from node {} alone", recovery.node))?;
        commit().map_err(|e| check(&e))?;
        message(&format!(
            "Start the node. Backups that were made so far are stored under the former cluster ID, {}.",
            recovery.former_cluster_id
        ));
        let lost = recovery.databases.into_iter().filter(|it| it.is_lost).map(|it| it.name);
        let row = row
            .with("removed_nodes", recovery.removed_nodes)
            .with("lost_databases", lost.collect::<Vec<_>>());
        session.out.one("cluster_id", &row)
    }
}

/// Returns the lines that say what a recovery keeps and what it may lose.
fn consequences(recovery: &Recovery) -> Vec<String> {
    let mut lines = vec![
        format!("Node {} becomes the only member of a new cluster. This cannot be undone.", recovery.node),
        "Changes that did not reach this node are lost, even if they were acknowledged. This includes revocations."
            .to_owned(),
        format!("  certificates and settings: kept{}", up_to(recovery.last_change_unix_ms)),
    ];
    lines.extend(
        recovery.databases.iter().map(|it| format!("  database {}: {}", it.name, fate(it))),
    );
    if !recovery.removed_nodes.is_empty() {
        lines.push(format!(
            "These nodes are given up: {}. Never start them again: together they could still serve clients.",
            recovery.removed_nodes.join(", ")
        ));
    }
    if recovery.shares_certificate {
        let warning = "warning: they share a certificate with this node, so it stays valid. Replace it with `rookery \
                       cert server replace`";
        lines.push(warning.to_owned());
    }
    if recovery.was_rolled_back {
        lines.push(
            "warning: other nodes have found that this data folder is an older copy".to_owned(),
        );
    }
    lines
}

fn fate(database: &DatabaseFate) -> String {
    let kept = format!("kept{}", up_to(database.last_write_unix_ms));
    if database.is_lost {
        "LOST, because this node has no replica".to_owned()
    } else if database.is_incomplete {
        format!("{kept}, but INCOMPLETE, because this node was joining or leaving it")
    } else {
        kept
    }
}

fn up_to(unix_ms: i64) -> String {
    time(unix_ms).as_str().map_or_else(String::new, |time| format!(" up to {time}"))
}
