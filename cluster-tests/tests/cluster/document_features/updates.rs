//! Transactions, locks, generated IDs and patches.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cluster_tests::{request, scaled, writes};
use futures::future::try_join_all;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rookery_client::Error;
use rookery_proto::document::v1::*;
use serde_json::json;

use super::fixture::{Database, refused};

const ACCOUNTS: usize = 10;
const OPENING_BALANCE: i64 = 1000;
/// Minimum number of different states in which the total is checked.
const STATES_MIN: usize = 20;
/// Maximum time to see that many states.
const TRANSFERS_LIMIT: Duration = Duration::from_secs(30);

pub(super) async fn transfers_preserve_the_total(db: &Database) -> Result<()> {
    let ids: Vec<_> = (0..ACCOUNTS).map(|n| format!("accounts/{n}")).collect();
    db.batch(ids.iter().map(|id| writes::put(id, &account(OPENING_BALANCE))).collect()).await?;
    let (began, duration_min) = (Instant::now(), scaled(Duration::from_secs(5), TRANSFERS_LIMIT));
    let stop = AtomicBool::new(false);
    let clients = (0..50).map(|client| transfer_until(db, client, &ids, &stop));
    let auditor = async {
        let mut snapshots = BTreeSet::new();
        for node in (0..).take_while(|_| began.elapsed() < TRANSFERS_LIMIT) {
            let request = request!(db.name, GetDocumentsRequest { ids: ids.clone() });
            let accounts = db.via(node).get_documents(request).await?.documents;
            let balances: Vec<_> = accounts.iter().map(balance).collect();
            let total: i64 = balances.iter().sum();
            ensure!(total == ACCOUNTS as i64 * OPENING_BALANCE, "the total changed: {balances:?}");
            snapshots.insert(balances);
            if snapshots.len() >= STATES_MIN && began.elapsed() >= duration_min {
                break;
            }
        }
        stop.store(true, Ordering::Relaxed);
        Ok(snapshots.len())
    };
    let (_, snapshots) = tokio::try_join!(try_join_all(clients), auditor)?;
    ensure!(snapshots >= STATES_MIN, "only {snapshots} different states were checked");
    Ok(())
}

async fn transfer_until(
    db: &Database,
    number: usize,
    ids: &[String],
    stop: &AtomicBool,
) -> Result<()> {
    let client = db.via(number);
    let mut rng = StdRng::seed_from_u64(number as u64);
    while !stop.load(Ordering::Relaxed) {
        let from = rng.random_range(0..ACCOUNTS);
        let to = (from + rng.random_range(1..ACCOUNTS)) % ACCOUNTS;
        let amount: i64 = rng.random_range(1..100);
        let outcome = client
            .transaction(&db.name, async |tx| {
                for (id, change) in [(&ids[from], -amount), (&ids[to], amount)] {
                    let before = balance(&tx.get(id).await?.unwrap());
                    tx.put(id, account(before + change).into_bytes());
                }
                Ok(())
            })
            .await;
        // With this much contention, some transactions use up their retries.
        ensure!(matches!(outcome, Ok(()) | Err(Error::Conflict(_))), "{outcome:?}");
    }
    Ok(())
}

fn account(balance: i64) -> String {
    json!({ "balance": balance }).to_string()
}

fn balance(account: &Document) -> i64 {
    let account: serde_json::Value = serde_json::from_slice(&account.json).unwrap();
    account["balance"].as_i64().unwrap()
}

pub(super) async fn failed_check_refuses_the_whole_batch(db: &Database) -> Result<()> {
    let stale = db.write(writes::put("a", "{}")).await?.etag;
    let current = db.write(writes::put("a", "{}")).await?.etag;
    let batch = |etag| {
        vec![
            writes::put("users/", "{}"),
            writes::if_new(writes::put_value("emails/ann", "1", 0)),
            writes::if_etag(etag, writes::check("a")),
        ]
    };
    let error =
        refused(db.batch(batch(&stale)).await, "Aborted CONCURRENCY writes[2].precondition")?;
    let reported = error.failure().and_then(|failure| failure.metadata.get("current_etag"));
    ensure!(reported == Some(&current), "{error:?}");
    // The refused batch has neither used a number nor stored the value.
    ensure!(db.batch(batch(&current)).await?[0].id == "users/1");
    ensure!(db.get("a").await?.etag == current);
    Ok(())
}

pub(super) async fn one_of_many_callers_gets_the_lock(db: &Database) -> Result<()> {
    let callers = (0..30).map(async |n| db.cli(n, &format!("value put DB lock {n} --new")).await);
    let outputs = try_join_all(callers).await?;
    let request = request!(db.name, GetValueRequest { key: "lock" });
    let lock = db.client.get_value(request).await?.value.unwrap_or_default();
    let winner: usize = serde_json::from_slice(&lock.json)?;
    for (caller, output) in outputs.iter().enumerate() {
        let expected = if caller == winner { 0 } else { 6 };
        ensure!(output.code == expected, "caller {caller}, winner {winner}: {output:?}");
    }
    Ok(())
}

pub(super) async fn parallel_puts_get_consecutive_ids(db: &Database) -> Result<()> {
    generate_ids(db, &AtomicUsize::new(0)).await
}

/// Sends 300 parallel puts of `orders/`, and checks that they create exactly `orders/1` to `orders/300`.
pub(super) async fn generate_ids(db: &Database, acknowledged: &AtomicUsize) -> Result<()> {
    let puts = (0..300).map(async |n| {
        let response = db.via(n).put(&db.name, "orders/", "Orders", "{}".into()).await?;
        acknowledged.fetch_add(1, Ordering::Relaxed);
        anyhow::Ok(response.id)
    });
    let returned = BTreeSet::from_iter(try_join_all(puts).await?);
    let expected: BTreeSet<_> = (1..=300).map(|n| format!("orders/{n}")).collect();
    ensure!(returned == expected, "differences: {:?}", &returned ^ &expected);
    let request = request!(db.name, ListDocumentsRequest { page_size: 1000_u32 });
    let stored = db.client.list_documents(request).await?.documents;
    ensure!(stored.iter().map(|document| &document.id).eq(&expected), "{} stored", stored.len());
    Ok(())
}

pub(super) async fn generated_ids_skip_imported_and_reserved_numbers(db: &Database) -> Result<()> {
    db.batch((1..=5).map(|n| writes::put(&format!("orders/{n}"), "{}")).collect()).await?;
    db.write(writes::delete("orders/4")).await?;
    ensure!(db.write(writes::put("orders/", "{}")).await?.id == "orders/8");
    let request =
        request!(db.name, ReserveIdentifiersRequest { prefix: "orders/", count: 100_u32 });
    let range = db.client.reserve_identifiers(request).await?;
    ensure!((range.first, range.last) == (9, 108));
    ensure!(db.write(writes::put("orders/", "{}")).await?.id == "orders/109");
    ensure!(db.write(writes::put("Orders/", "{}")).await?.id == "Orders/1");
    Ok(())
}

pub(super) async fn parallel_patches_all_take_effect(db: &Database) -> Result<()> {
    db.write(writes::put("a", r#"{"tags":[]}"#)).await?;
    let patches = (0..200).map(async |n| {
        let patch =
            writes::operations(&format!(r#"[{{"op":"add","path":"/tags/-","value":{n}}}]"#));
        db.via(n)
            .patch_document(request!(db.name, PatchDocumentRequest { id: "a", patch: patch }))
            .await
    });
    try_join_all(patches).await?;
    let mut document: serde_json::Value = serde_json::from_slice(&db.get("a").await?.json)?;
    let mut tags: Vec<usize> = serde_json::from_value(document["tags"].take())?;
    tags.sort_unstable();
    ensure!(tags.iter().copied().eq(0..200), "{tags:?}");
    Ok(())
}

pub(super) async fn patch_keeps_the_bytes_of_other_members(db: &Database) -> Result<()> {
    db.write(writes::put("a", r#"{"a":1.10,"b":1}"#)).await?;
    let first = db.patch("a", writes::merge(r#"{"b":2}"#)).await?;
    for caller in &db.callers {
        ensure!(caller.get(&db.name, "a").await? == br#"{"a":1.10,"b":2}"#);
    }
    let second = db.patch("a", writes::merge(r#"{"b":2}"#)).await?;
    ensure!(first.changed && !second.changed && second.etag == first.etag, "{first:?}, {second:?}");
    Ok(())
}
