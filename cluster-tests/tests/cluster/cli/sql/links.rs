//! A proxy between each pair of nodes. Clients and SQL servers are reached directly.

use std::{net::TcpListener, thread};

use anyhow::Result;
use cluster_tests::{
    cluster::Cluster,
    fault_proxy::{Attributes, Kind, Proxies, Stream, Toxic, Toxiproxy, serve},
};

pub(super) struct Links {
    api: Toxiproxy,
    /// The name of each proxy, and the indexes of its two nodes.
    proxies: Vec<(String, [usize; 2])>,
}

impl Links {
    /// Makes the nodes dial each other through proxies from their next start.
    pub(super) async fn insert(cluster: &mut Cluster) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let api = Toxiproxy::at(listener.local_addr()?);
        // On the thread of the test, each blocking step would also stop the heartbeats.
        thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async {
                serve(tokio::net::TcpListener::from_std(listener)?, Proxies::new(0)).await
            })
        });
        let (count, mut proxies) = (cluster.nodes.len(), Vec::new());
        for from in 0..count {
            for to in (0..count).filter(|to| *to != from) {
                let (name, peer) = (format!("{from}-{to}"), &cluster.nodes[to]);
                let key = format!("peers.{}.dial", peer.name);
                let proxy =
                    api.create(&name, "127.0.0.1:0", &peer.addresses.peer.to_string()).await?;
                cluster.nodes[from].set(&key, &proxy.listen);
                proxies.push((name, [from, to]));
            }
        }
        Ok(Self { api, proxies })
    }

    /// Ends all open and new connections between a node and its peers, as soon as they carry a request.
    pub(super) async fn cut_off(&self, node: usize) -> Result<()> {
        let reset = Toxic::new(Kind::ResetPeer, Stream::Upstream, Attributes::default());
        for (name, _) in self.proxies.iter().filter(|(_, ends)| ends.contains(&node)) {
            self.api.add(name, &reset).await?;
        }
        Ok(())
    }

    pub(super) async fn heal(&self) -> Result<()> {
        self.api.reset().await
    }
}
