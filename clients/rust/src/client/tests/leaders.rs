//! Tests how the client finds and forgets the leader of a database.

use super::*;

fn puts(node: &Node) -> usize {
    node.script.request_ids.lock().unwrap().len()
}

#[tokio::test]
async fn writes_move_to_the_leader_until_one_needs_a_retry() {
    let certificate = made("localhost");
    let (follower, leader) = (node(&certificate, &[]).await, node(&certificate, &[]).await);
    *follower.script.leader.lock().unwrap() = Some(leader.address.clone());
    let client = client(&[&follower.address], &certificate.cert.pem(), 30_000)
        .with_policy(Policy::default());
    let deadline = Instant::now() + Duration::from_secs(30);
    while puts(&leader) == 0 {
        assert!(Instant::now() < deadline, "the leader received no write");
        put(&client).await.unwrap();
    }
    let before = puts(&follower);
    put(&client).await.unwrap();
    assert_eq!((puts(&follower), puts(&leader)), (before, 2));

    put(&client.preferring(&follower.address)).await.unwrap();
    put(&client.pinned(&follower.address)).await.unwrap();
    assert_eq!((puts(&follower), puts(&leader)), (before + 2, 2), "the program's choice counts");

    // The follower has taken over, so it names no leader.
    *follower.script.leader.lock().unwrap() = None;
    leader.script.answers.lock().unwrap().push_back("busy");
    put(&client).await.unwrap();
    put(&client).await.unwrap();
    assert_eq!((puts(&follower), puts(&leader)), (before + 4, 3));
}

#[tokio::test]
async fn unreachable_leader_is_not_used() {
    let certificate = made("localhost");
    let follower = node(&certificate, &[]).await;
    *follower.script.leader.lock().unwrap() = Some("localhost:1".to_owned());
    let client =
        client(&[&follower.address], &certificate.cert.pem(), 30_000).with_policy(Policy::once());
    for _ in 0..20 {
        put(&client).await.unwrap();
    }
    assert!(client.at_leader("db").is_none());
}
