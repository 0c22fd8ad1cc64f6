//! Nodes that join, leave, and return with missing data.

use std::time::Duration;

use anyhow::{Context as _, Result};
use cluster_tests::{
    caller::{Caller, Decision, reason, request_id},
    cluster::{Cluster, HEAL_LIMIT},
    connection, contract,
    identity::Identity,
    wait::eventually,
};
use rookery_proto::{
    admin::v1::{
        GetNodeStateRequest, GetNodeStateResponse, admin_service_client::AdminServiceClient,
    },
    cluster::v1 as cluster,
    security::v1::{Access, Clearance, WhoAmIRequest},
};
use tonic::Code;

/// Number of entries to write, so that the start of the log is purged with the settings below. Logs are purged in units
/// of 256 entries.
const ENTRIES: usize = 350;
/// Frequent snapshots, and short log retention for absent nodes.
const SNAPSHOT_SOON: &[(&str, &str)] =
    &[("raft.snapshot_after_entries", "40"), ("raft.hold_entries_ms", "500")];

/// Returns the state that a node reports on its admin socket.
async fn node_state(cluster: &Cluster, node: usize) -> Result<GetNodeStateResponse> {
    let channel = connection::unix_channel(&cluster.nodes[node].admin_socket())?;
    let mut admin = AdminServiceClient::new(channel);
    Ok(admin.get_node_state(GetNodeStateRequest {}).await?.into_inner())
}

/// Starts a passive node and waits until it responds on its admin socket.
pub(super) async fn start_passive(cluster: &mut Cluster, name: &str) -> Result<usize> {
    let node = cluster.add_passive(name)?;
    cluster.nodes[node].start()?;
    let this = &*cluster;
    eventually("the passive node answers", HEAL_LIMIT, async || {
        let state = node_state(this, node).await?;
        anyhow::ensure!(state.state == "passive", "it is {}", state.state);
        Ok(())
    })
    .await?;
    Ok(node)
}

#[tokio::test]
async fn join_and_removal_can_be_retried() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let node = start_passive(&mut cluster, "n4").await?;
    let token = cluster.join_token(600).await?;
    let interrupted = cluster.nodes[node].run(&["join", "127.0.0.1:1", &token]).await?;
    anyhow::ensure!(interrupted.code == 8, "{interrupted:?}");
    let joined = cluster.join(node, 0, &token).await?;
    anyhow::ensure!(joined.code == 0, "{joined:?}");
    cluster.status(node).await.context("the first call after the join")?;

    let mut admin = cluster.admin(0)?.cluster();
    let request = cluster::RemoveNodeRequest { node_id: 4, request_id: request_id() };
    cluster.nodes[node].kill()?;
    admin.remove_node(request.clone()).await?;
    admin.remove_node(request.clone()).await.context("the retry")?;
    let other = cluster::RemoveNodeRequest { request_id: request_id(), ..request };
    anyhow::ensure!(admin.remove_node(other).await.is_err_and(|it| it.code() == Code::NotFound));
    cluster.finish().await
}

#[tokio::test]
async fn node_that_joins_by_snapshot_has_the_same_decisions_and_state() -> Result<()> {
    let mut cluster = Cluster::start_with(3, SNAPSHOT_SOON).await?;
    let admin = cluster.admin(0)?;
    admin.create_database("sales", 3).await?;
    admin.put("sales", "a", "{}").await?;
    // The registration and the revocation happen long before the join, so the new node can learn of them only from the
    // snapshot.
    let reader = cluster.register("reader", Clearance::User, &[("sales", Access::Read)]).await?;
    let revoked = cluster.register("revoked", Clearance::Operator, &[]).await?;
    admin.revoke(&revoked.thumbprint()).await?;
    for number in 0..ENTRIES {
        let filler = Identity::new(&format!("filler-{number}"))?;
        admin.register(&filler, Clearance::User, &[]).await?;
    }
    let leader = cluster.leader("cluster").await?;
    let snapshot = cluster.group(leader, "cluster").await?.snapshot_index;
    anyhow::ensure!(snapshot > 0, "no snapshot was built");

    let fourth = start_passive(&mut cluster, "n4").await?;
    // With the default settings, the new node will not create a snapshot during this test. Any snapshot that it has
    // must therefore have come from another node.
    let token = cluster.join_token(60).await?;
    let output = cluster.join(fourth, 0, &token).await?;
    anyhow::ensure!(output.code == 0, "{output:?}");
    cluster.ready().await?;
    let group = cluster.group(fourth, "cluster").await?;
    anyhow::ensure!(group.snapshot_index > 0, "it joined by replaying the log: {group:?}");
    let states = cluster.same_state().await?;
    anyhow::ensure!(states.contains_key("sales") && states.contains_key("cluster"));

    let reader = cluster.nodes[fourth].caller(Some(&reader))?;
    anyhow::ensure!(reader.get("sales", "a").await? == b"{}");
    let refused = reader.put("sales", "b", "{}").await.err().context("a reader wrote")?;
    anyhow::ensure!(reason(&refused) == "DATABASE_ACCESS_DENIED", "{refused:?}");
    let revoked = cluster.nodes[fourth].caller(Some(&revoked))?;
    let refused = revoked.get("sales", "a").await.err().context("a revoked one read")?;
    anyhow::ensure!(reason(&refused) == "CERTIFICATE_UNKNOWN", "{refused:?}");

    // The new node must hold databases like the other nodes, and keep working after a restart.
    let request = rookery_proto::database::v1::CreateDatabaseRequest {
        name: "wide".into(),
        nodes: vec!["n2".into(), "n3".into(), "n4".into()],
        request_id: request_id(),
        ..Default::default()
    };
    admin.databases().create_database(request).await?;
    cluster.admin(fourth)?.put("wide", "a", r#"{"b":1}"#).await?;
    cluster.nodes[fourth].kill()?;
    cluster.nodes[fourth].start()?;
    cluster.ready_within(HEAL_LIMIT).await?;
    anyhow::ensure!(admin.get("wide", "a").await? == br#"{"b":1}"#);
    cluster.same_state().await?;
    cluster.finish().await
}

#[tokio::test]
async fn database_starts_even_if_one_of_its_nodes_was_just_removed() -> Result<()> {
    let mut cluster = Cluster::start(4).await?;
    // Make one node the only voter, so that the other nodes can be stopped.
    let leader = cluster.leader("cluster").await?;
    let followers: Vec<usize> = (0..4).filter(|node| *node != leader).collect();
    let admin = cluster.admin(leader)?;
    let mut ids = Vec::new();
    for node in &followers {
        let id = cluster.status(*node).await?.node.context("it knows itself")?.id;
        eventually("the follower has no vote", HEAL_LIMIT, async || {
            let demote = cluster::DemoteNodeRequest { node_id: id, request_id: request_id() };
            Ok(admin.cluster().demote_node(demote).await.map(drop)?)
        })
        .await?;
        ids.push(id);
    }
    for node in &followers {
        cluster.nodes[*node].kill()?;
    }
    let create = rookery_proto::database::v1::CreateDatabaseRequest {
        name: "sales".into(),
        nodes: followers.iter().map(|node| cluster.nodes[*node].name.clone()).collect(),
        request_id: request_id(),
        ..Default::default()
    };
    let mut create = tonic::Request::new(create);
    create.set_timeout(Duration::from_secs(2)); // The call waits for a leader, but two of three nodes are down.
    drop(admin.databases().create_database(create).await);
    let remove = cluster::RemoveNodeRequest { node_id: ids[0], request_id: request_id() };
    admin.cluster().remove_node(remove).await?;

    for node in &followers[1..] {
        cluster.nodes[*node].start()?;
    }
    eventually("the database takes writes", HEAL_LIMIT, async || {
        Ok(admin.put("sales", "a", "{}").await.map(drop)?)
    })
    .await?;
    for node in &followers[1..] {
        let voters = async || {
            let voters = cluster.group(*node, "sales").await?.voters;
            anyhow::ensure!(voters.len() == 3 && !voters.contains(&ids[0]), "{voters:?}");
            Ok(())
        };
        eventually("the removed node is replaced", HEAL_LIMIT, voters).await?;
    }
    cluster.finish().await
}

#[tokio::test]
async fn concurrent_removals_leave_every_group_a_quorum() -> Result<()> {
    let mut cluster = Cluster::start(4).await?;
    let leader = cluster.leader("cluster").await?;
    let admin = cluster.admin(leader)?;
    admin.create_database("sales", 4).await?;
    cluster.leader("sales").await?;
    let followers = [1, 2].map(|step| (leader + step) % 4);
    let mut removals = Vec::new();
    for node in followers {
        let node_id = cluster.status(node).await?.node.context("it knows itself")?.id;
        let (mut client, request_id) = (admin.cluster(), request_id());
        removals.push(async move {
            client.remove_node(cluster::RemoveNodeRequest { node_id, request_id }).await
        });
    }
    let outcomes = futures::future::join_all(removals).await;
    anyhow::ensure!(outcomes.iter().any(Result::is_ok), "{outcomes:?}");
    for (node, outcome) in followers.into_iter().zip(outcomes) {
        match outcome {
            Ok(_) => cluster.nodes[node].kill()?,
            Err(status) => anyhow::ensure!(reason(&status) == "NODE_IN_USE", "{status:?}"),
        }
    }
    eventually("the database takes writes", HEAL_LIMIT, async || {
        Ok(admin.put("sales", "a", "{}").await.map(drop)?)
    })
    .await?;
    cluster.finish().await
}

#[tokio::test]
async fn returning_node_follows_a_leader_that_joined_in_its_absence() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let away = (cluster.leader("cluster").await? + 1) % 3;
    let via = usize::from(away == 0); // A running node, through which the new node joins.
    cluster.nodes[away].kill()?;
    let fourth = start_passive(&mut cluster, "n4").await?;
    let token = cluster.join_token(60).await?;
    let output = cluster.join(fourth, via, &token).await?;
    anyhow::ensure!(output.code == 0, "{output:?}");
    cluster.ready().await?;
    let id = cluster.status(fourth).await?.node.context("it knows itself")?.id;
    eventually("the new node leads", HEAL_LIMIT, async || {
        let leader = cluster.leader("cluster").await?;
        if leader != fourth {
            let transfer = cluster::TransferLeaderRequest { group: "cluster".into(), node_id: id };
            cluster.admin(leader)?.cluster().transfer_leader(transfer).await?;
        }
        anyhow::ensure!(cluster.leader("cluster").await? == fourth, "not yet");
        Ok(())
    })
    .await?;
    // The restarted node's registry is outdated: it contains three nodes, and the new leader is not one of them.
    cluster.nodes[away].start()?;
    cluster.ready_within(HEAL_LIMIT).await?;
    cluster.same_state().await?;
    anyhow::ensure!(cluster.nodes[away].logged("vouched for a node"), "no member had to vouch");
    cluster.finish().await
}

#[tokio::test]
async fn lagging_follower_catches_up_by_snapshot() -> Result<()> {
    let mut cluster = Cluster::start_with(3, SNAPSHOT_SOON).await?;
    let admin = cluster.admin(0)?;
    admin.create_database("sales", 3).await?;
    let behind = (cluster.leader("sales").await? + 1) % 3;
    let writer = cluster.admin((behind + 1) % 3)?;
    writer.put("sales", "deleted-meanwhile", "{}").await?;
    cluster.nodes[behind].kill()?;
    eventually("a write without the follower", HEAL_LIMIT, async || {
        Ok(writer.put("sales", "first", "{}").await.map(drop)?)
    })
    .await?;
    for number in 0..ENTRIES {
        let json = format!(r#"{{"number":{number},"text":"{}"}}"#, "x".repeat(2000));
        writer.put("sales", &format!("id/{number:04}"), &json).await?;
    }
    let delete = rookery_proto::document::v1::DeleteDocumentRequest {
        database: "sales".into(),
        id: "deleted-meanwhile".into(),
        request_id: request_id(),
        ..Default::default()
    };
    writer.documents().delete_document(delete).await?;
    // Prevent the stopped node from creating its own snapshots, so that any new snapshot must have come from another
    // node.
    cluster.nodes[behind].set("raft.snapshot_after_entries", "10000");
    cluster.nodes[behind].start()?;
    cluster.ready_within(HEAL_LIMIT).await?;
    cluster.same_state().await?;
    let group = cluster.group(behind, "sales").await?;
    anyhow::ensure!(group.snapshot_index > 0, "no snapshot reached it: {group:?}");
    let reader = cluster.admin(behind)?;
    let stale = |id: &str| rookery_proto::document::v1::GetDocumentRequest {
        database: "sales".into(),
        id: id.into(),
        stale_ok: true,
    };
    let last = format!("id/{:04}", ENTRIES - 1);
    reader.documents().get_document(stale(&last)).await.context("its own copy has the last")?;
    let gone = reader.documents().get_document(stale("deleted-meanwhile")).await;
    anyhow::ensure!(gone.is_err_and(|status| status.code() == Code::NotFound));
    cluster.finish().await
}

#[tokio::test]
async fn a_passive_node_serves_nothing_until_it_is_bootstrapped_from_its_own_file_system()
-> Result<()> {
    // This cluster is never started: only its temporary folder and ports are used.
    let mut cluster = Cluster::prepare(1, &[]).await?;
    let node = start_passive(&mut cluster, "lonely").await?;
    let stranger = Identity::new("first-admin")?;
    for identity in [None, Some(&stranger), Some(&cluster.nodes[node].identity)] {
        let caller = cluster.nodes[node].caller(identity)?;
        refuses_everything(&caller).await?;
        caller.security().who_am_i(WhoAmIRequest {}).await.context("whoami answers everybody")?;
    }
    let certificate = cluster.folder().join("first-admin.crt");
    std::fs::write(&certificate, stranger.certificate_pem())?;
    let path = certificate.display().to_string();
    let bootstrap = ["bootstrap", "--admin-certificate", &path, "--admin-name", "first-admin"];
    let output = cluster.nodes[node].run(&bootstrap).await?;
    anyhow::ensure!(output.code == 0, "{output:?}");
    let admin = cluster.nodes[node].caller(Some(&stranger))?;
    eventually("it serves its first administrator", HEAL_LIMIT, async || {
        Ok(admin.create_database("first", 1).await?)
    })
    .await?;
    let again = cluster.nodes[node].run(&bootstrap).await?;
    anyhow::ensure!(again.code != 0, "it was bootstrapped twice: {again:?}");
    cluster.finish().await
}

/// The first administrator must get a working package even if the certificate files in the configuration do not exist.
/// This happens when the node gets its certificate from a command.
#[tokio::test]
async fn first_admin_gets_a_package_with_any_source_of_server_certificate() -> Result<()> {
    let mut cluster = Cluster::prepare(1, &[]).await?;
    cluster.expect_in_logs("a certificate was registered over the admin socket");
    let at = cluster.add_passive("lonely")?;
    let folder = cluster.nodes[at].folder.clone();
    for kind in ["crt", "key"] {
        let given = folder.join(format!("given.{kind}"));
        std::fs::rename(folder.join(format!("node.{kind}")), given)?;
    }
    cluster.nodes[at].set("tls.certificate_exec", r#"["/bin/cat", "given.crt", "given.key"]"#);
    cluster.nodes[at].start()?;
    let node = &cluster.nodes[at];
    eventually("the passive node answers", HEAL_LIMIT, async || {
        let output = node.run(&["admin", "status"]).await?;
        anyhow::ensure!(output.code == 0, "{output:?}");
        Ok(())
    })
    .await?;
    let health = node.run(&["health"]).await?;
    anyhow::ensure!(health.code == 8, "a node without a cluster serves: {health:?}");
    let root = ["bootstrap", "--generate-admin", "root", "--out", "root.zip"];
    let second = ["admin", "generate", "second", "--clearance", "operator", "--out", "second.zip"];
    for (arguments, file) in [(&root[..], "root.zip"), (&second[..], "second.zip")] {
        let output = node.run(arguments).await?;
        anyhow::ensure!(output.code == 0, "{output:?}");
        let package = std::fs::read(folder.join(file))?;
        let caller = node.caller(Some(&Identity::from_package(file, &package)?))?;
        eventually("its holder is served", HEAL_LIMIT, async || {
            Ok(caller.cluster().get_topology(cluster::GetTopologyRequest {}).await?)
        })
        .await?;
        // The package must contain everything that a client needs to verify the node.
        let whoami = node.run(&["--context-file", file, "whoami"]).await?;
        anyhow::ensure!(whoami.code == 0, "{whoami:?}");
    }
    let health = node.run(&["health"]).await?;
    anyhow::ensure!(health.code == 0, "{health:?}");
    cluster.finish().await
}

/// Checks that each RPC on the client listener, except `WhoAmI`, is refused for `caller`.
async fn refuses_everything(caller: &Caller) -> Result<()> {
    for rpc in contract::rpcs()? {
        if rpc.method == "WhoAmI" {
            continue;
        }
        let outcome = contract::call(&caller.channel, &rpc.path(), vec![Vec::new()]).await;
        anyhow::ensure!(outcome.is_err(), "{} was served by a passive node", rpc.path());
        let decision = Decision::of(&outcome);
        let why = format!("{}: {decision}", rpc.path());
        anyhow::ensure!(!matches!(decision, Decision::None(Code::Internal | Code::Unknown)), why);
    }
    Ok(())
}

#[tokio::test]
async fn a_wiped_node_neither_elects_itself_nor_forms_a_cluster_and_says_why() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.expect_in_logs("different data folder");
    let admin = cluster.admin(0)?;
    admin.create_database("sales", 3).await?;
    admin.put("sales", "a", "{}").await?;
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    // Start only the wiped node, with an empty folder and the formation file that created the cluster. The other nodes
    // are down, so they cannot tell it that the cluster already exists.
    cluster.nodes[0].wipe()?;
    cluster.nodes[0].start()?;
    never_leads(&cluster, 0).await?;

    // When the other nodes are back, the wiped node learns that its data folder is not the one that the cluster has on
    // record.
    cluster.nodes[1].start()?;
    cluster.nodes[2].start()?;
    let survivor = cluster.admin(1)?;
    eventually("the other two serve", HEAL_LIMIT, async || {
        Ok(survivor.put("sales", "b", "{}").await.map(drop)?)
    })
    .await?;
    let this = &cluster;
    eventually("the wiped node says why it does not serve", HEAL_LIMIT, async || {
        let state = node_state(this, 0).await?;
        anyhow::ensure!(state.state != "member", "it is a member again");
        let is_explained =
            state.reason.contains("empty") && state.reason.contains("different data folder");
        anyhow::ensure!(is_explained, "its reason is {:?}", state.reason);
        Ok(())
    })
    .await?;
    never_leads(&cluster, 0).await?;
    let wiped = cluster.admin(0)?;
    anyhow::ensure!(wiped.get("sales", "a").await.is_err(), "the wiped node served a read");
    for id in ["a", "b"] {
        anyhow::ensure!(survivor.get("sales", id).await? == b"{}");
    }
    // The wiped node must not vote: with n2 down, n3 alone has no quorum.
    cluster.nodes[1].kill()?;
    let last = cluster.admin(2)?;
    for _ in 0..4 {
        let mut put = tonic::Request::new(cluster_tests::caller::put_request("sales", "c", "{}"));
        put.set_timeout(Duration::from_secs(1));
        let outcome = last.documents().put_document(put).await;
        anyhow::ensure!(outcome.is_err(), "a write was acknowledged with a wiped node's help");
    }
    cluster.nodes[1].start()?;
    eventually("two of three serve again", HEAL_LIMIT, async || {
        Ok(last.put("sales", "d", "{}").await.map(drop)?)
    })
    .await?;
    cluster.finish().await
}

/// Checks that the node does not lead any group for three times the longest election timeout.
async fn never_leads(cluster: &Cluster, node: usize) -> Result<()> {
    for _ in 0..12 {
        tokio::time::sleep(Duration::from_millis(300)).await;
        let Ok(state) = node_state(cluster, node).await else { continue };
        let groups = state.status.map(|status| status.groups).unwrap_or_default();
        let leads = groups.iter().any(|group| group.role == "leader");
        anyhow::ensure!(!leads, "the wiped node leads: {groups:?}");
        anyhow::ensure!(state.state != "member", "the wiped node is a member: {}", state.reason);
    }
    Ok(())
}

#[tokio::test]
async fn join_token_is_single_use_expires_and_is_bound_to_its_cluster() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let node = start_passive(&mut cluster, "n4").await?;
    let token = cluster.join_token(60).await?;

    let [version, id, secret, _] = token.split('.').collect::<Vec<_>>()[..] else {
        anyhow::bail!("the token has another form");
    };
    let pins = token.rsplit('.').next().unwrap_or_default();
    let other_secret = if secret.starts_with('a') { "b" } else { "a" }.to_owned() + &secret[1..];
    let other_pin = "A".repeat(43); // 32 zero bytes, which match no member's certificate.
    for (secret, pins) in [(other_secret.as_str(), pins), (secret, &other_pin)] {
        let bad_token = format!("{version}.{id}.{secret}.{pins}");
        let output = cluster.join(node, 0, &bad_token).await?;
        anyhow::ensure!(output.code != 0, "joined with a changed token");
        anyhow::ensure!(node_state(&cluster, node).await?.state == "passive");
    }
    let short = cluster.join_token(1).await?;
    tokio::time::sleep(Duration::from_millis(1500)).await; // Wait for the token to expire.
    let output = cluster.join(node, 0, &short).await?;
    anyhow::ensure!(output.code != 0, "joined with an expired token: {output:?}");

    let revoked = cluster.join_token(60).await?;
    let list = cluster::ListJoinTokensRequest {};
    let listed = cluster.admin(0)?.cluster().list_join_tokens(list).await?.into_inner().tokens;
    let id = listed
        .iter()
        .map(|listed| listed.id.clone())
        .find(|id| revoked.contains(id.as_str()))
        .context("a token holds its id")?;
    let revoke = cluster::RevokeJoinTokenRequest { id, request_id: request_id() };
    cluster.admin(2)?.cluster().revoke_join_token(revoke).await?;
    let output = cluster.join(node, 0, &revoked).await?;
    anyhow::ensure!(output.code != 0, "joined with a revoked token: {output:?}");

    // The token contains the certificate hashes of all members, so it also works through a node that did not create it.
    let output = cluster.join(node, 2, &token).await?;
    anyhow::ensure!(output.code == 0, "{output:?}");
    cluster.ready().await?;
    let fifth = start_passive(&mut cluster, "n5").await?;
    let output = cluster.join(fifth, 0, &token).await?;
    anyhow::ensure!(output.code != 0, "one token admitted two nodes");
    anyhow::ensure!(node_state(&cluster, fifth).await?.state == "passive");
    let members = cluster.admin(0)?.cluster().get_topology(cluster::GetTopologyRequest {}).await?;
    let names: Vec<_> = members.into_inner().nodes.into_iter().map(|node| node.name).collect();
    anyhow::ensure!(names == ["n1", "n2", "n3", "n4"], "{names:?}");

    // A removed node can return with a new folder, but not with the certificate that was revoked when it was removed.
    let id = cluster.status(node).await?.node.context("it knows itself")?.id;
    let remove = cluster::RemoveNodeRequest { node_id: id, request_id: request_id() };
    cluster.admin(0)?.cluster().remove_node(remove).await?;
    let revoked = cluster.nodes[node].folder.clone();
    cluster.nodes[node].kill()?;
    for kind in ["crt", "key"] {
        let file = format!("node.{kind}");
        std::fs::copy(revoked.join(&file), cluster.nodes[fifth].folder.join(&file))?;
    }
    cluster.nodes[fifth].identity = cluster.nodes[node].identity.clone();
    cluster.nodes[fifth].kill()?;
    cluster.nodes[fifth].start()?;
    let this = &cluster;
    eventually("the passive node presents the revoked certificate", HEAL_LIMIT, async || {
        let state = node_state(this, fifth).await?;
        anyhow::ensure!(state.thumbprint == this.nodes[fifth].identity.thumbprint());
        Ok(())
    })
    .await?;
    let token = cluster.join_token(60).await?;
    let output = cluster.join(fifth, 0, &token).await?;
    anyhow::ensure!(output.stderr.contains("CERTIFICATE_REVOKED"), "{output:?}");
    cluster.finish().await
}
