//! A cluster whose nodes have only IPv6 addresses.

use std::net::{Ipv6Addr, SocketAddr, TcpListener};

use anyhow::Result;
use cluster_tests::{
    binary, cluster::Cluster, machine::not_run, node::Addresses, ports::Ports, wait::eventually,
};

#[tokio::test]
async fn nodes_clients_and_the_studio_work_over_ipv6() -> Result<()> {
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        not_run("a cluster with IPv6 addresses", "this machine has no IPv6");
        return Ok(());
    }
    let mut ports = Ports::claim()?;
    let mut members = Vec::new();
    for name in ["n1", "n2"] {
        let Addresses { client, peer, ops } = Addresses::take(&mut ports)?;
        let [client, peer] =
            [client, peer].map(|it| SocketAddr::from((Ipv6Addr::LOCALHOST, it.port())));
        members.push((name.to_owned(), Addresses { client, peer, ops }));
    }
    let mut cluster = Cluster::prepare_at(&members, &[]).await?;
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.ready().await?;
    let folder = cluster.package.with_file_name("");
    for line in [
        "context update --context-file .",
        "db create sales --context-file .",
        "cert generate ann --clearance user --db sales:rw --context-file .",
        "health --config ../n2/rookery.toml",
    ] {
        binary::succeed(&folder, &[], &line.split(' ').collect::<Vec<_>>()).await?;
    }
    eventually(
        "a write with a generated package",
        cluster_tests::cluster::HEAL_LIMIT,
        async || {
            binary::succeed(
                &folder,
                &[],
                &["doc", "put", "sales", "a/1", "{}", "--context-file", "ann.zip"],
            )
            .await
        },
    )
    .await?;
    let mut curl = tokio::process::Command::new("curl");
    curl.args("-gsSfL --noproxy * --cert admin.crt --key admin.key --cacert ca.crt".split(' '));
    let page = curl.arg(format!("https://{}/studio", members[0].1.client)).current_dir(&folder);
    let page = page.output().await?;
    anyhow::ensure!(page.status.success(), "{page:?}");
    cluster.finish().await
}
