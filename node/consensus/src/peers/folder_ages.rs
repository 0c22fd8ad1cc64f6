//! Background jobs for rollback detection. They report the age of this node's data folder to its peers, and persist the
//! ages that the peers report.

use rookery_base::names::NodeId;
use rookery_proto::peer::v1::{FolderAgeRequest, channel_request};

use crate::{Peers, limits};

impl Peers {
    /// Advances this node's folder age (see `folder_age`) once a second while its Raft logs grow, and reports it to the
    /// peers.
    pub(crate) async fn advance_folder_age(&self) {
        loop {
            tokio::time::sleep(limits::FOLDER_TICK_INTERVAL).await;
            let sentinel = self.local.sentinel.clone();
            let ticked = tokio::task::spawn_blocking(move || sentinel.tick()).await;
            // The sentinel reports its own failures.
            let Ok(Ok(Some(age))) = ticked else { continue };
            self.local.ages.grow(age.clone());
            let tell = |node: NodeId| {
                let age = Some(age.clone());
                let body = channel_request::Body::FolderAge(FolderAgeRequest { age });
                self.ask_peer(node, body, limits::PEER_ANSWER_TIMEOUT)
            };
            let peers = self.channels().map(|channels| channels.members()).unwrap_or_default();
            // Unreachable members get the new folder age in the next Hello.
            drop(futures::future::join_all(peers.into_iter().map(tell)).await);
        }
    }

    /// Persists the peers' folder ages when they change. Runs until the node stops.
    pub(crate) async fn remember_ages(&self) {
        loop {
            self.local.ages.wanted.notified().await;
            let (ages, store) = (self.local.ages.clone(), self.local.store.clone());
            let written = tokio::task::spawn_blocking(move || ages.write(store.as_ref())).await;
            if let Ok(Err(error)) = written {
                (self.local.on_fatal)(error.to_string());
            }
        }
    }
}
