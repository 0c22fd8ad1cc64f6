//! Revisions, and the audit records of database settings.

use anyhow::{Result, ensure};
use cluster_tests::{cluster::HEAL_LIMIT, request, wait::eventually, writes};
use rookery_proto::{
    audit::v1::{Filter, ListRecordsRequest},
    document::v1::*,
    security::v1::Access,
};

use super::fixture::Database;

pub(super) async fn revert_restores_the_original_bytes(db: &Database) -> Result<()> {
    let json = r#"{ "price": 1.10 }"#;
    let first = db.write(writes::put_in("a", "Orders", json)).await?.etag;
    db.keep_versions(10).await?;
    for write in [writes::put_in("a", "Drafts", "{}"), writes::delete("a")] {
        db.write(write).await?;
        let reverted = db.revert("a", &first).await?;
        ensure!(reverted.changed && reverted.etag != first, "{reverted:?}");
        for caller in &db.callers {
            let document = caller.document(&db.name, "a").await?;
            ensure!(document.json == json.as_bytes() && document.collection == "Orders");
        }
        let repeated = db.revert("a", &reverted.etag).await?;
        ensure!(!repeated.changed && repeated.etag == reverted.etag, "{repeated:?}");
    }
    db.write(writes::put("a", "{}")).await?;
    db.expect_exit(0, &format!("doc revert DB a {first}")).await?;
    ensure!(db.get("a").await?.json == json.as_bytes());
    Ok(())
}

pub(super) async fn histories_are_trimmed_to_their_limits(db: &Database) -> Result<()> {
    db.expect_exit(0, "revisions set DB --versions 3 --yes").await?;
    let mut newest_first = Vec::new();
    for n in 0..=10 {
        newest_first.insert(0, db.write(writes::put("a", &format!(r#"{{"n":{n}}}"#))).await?.etag);
    }
    ensure!(db.history("a").await?.len() == 4);
    expect_history(db, &newest_first[..4]).await?;
    // New limits take effect without another write.
    db.keep_versions(1).await?;
    expect_history(db, &newest_first[..2]).await?;
    db.set_rule(RevisionRule { versions_max: 1, age_max_seconds: 1, ..Default::default() }).await?;
    expect_history(db, &newest_first[..1]).await
}

/// Waits until every replica has exactly these versions of the document `a`.
async fn expect_history(db: &Database, etags: &[String]) -> Result<()> {
    eventually(&format!("the history is {etags:?}"), HEAL_LIMIT, async || {
        for caller in &db.callers {
            let request = request!(db.name, ListRevisionsRequest { id: "a", stale_ok: true });
            let history = caller.revisions().list_revisions(request).await?.into_inner().revisions;
            ensure!(history.iter().map(|revision| &revision.etag).eq(etags), "{history:?}");
        }
        Ok(())
    })
    .await
}

pub(super) async fn writer_can_revert_but_not_delete_revisions(db: &Database) -> Result<()> {
    db.keep_versions(10).await?;
    let first = db.write(writes::put("a", r#"{"n":1}"#)).await?.etag;
    db.write(writes::put("a", "{}")).await?;
    let writer = db.as_user(Access::ReadWrite).await?;
    writer.expect_exit(0, &format!("doc revert DB a {first}")).await?;
    writer.expect_exit(4, "revisions delete DB a --yes").await?;
    let authors: Vec<_> =
        db.history("a").await?.into_iter().map(|revision| revision.author).collect();
    ensure!(authors == [&writer, db, db].map(|user| user.identity.thumbprint()), "{authors:?}");
    Ok(())
}

pub(super) async fn settings_and_deleted_histories_are_audited(db: &Database) -> Result<()> {
    let admin = db.as_user(Access::Admin).await?;
    admin.keep_versions(5).await?;
    admin.set_lifetime("Sessions", 60).await?;
    admin.keep_tombstones(3600).await?;
    // Ordinary writes and reads of settings are not audited.
    let first = admin.write(writes::put("a", "{}")).await?.etag;
    admin.patch("a", writes::merge(r#"{"n":1}"#)).await?;
    admin.revert("a", &first).await?;
    admin.client.get_revision_settings(request!(db.name, GetRevisionSettingsRequest {})).await?;
    let request = request!(db.name, DeleteRevisionsRequest { id: "a" });
    ensure!(admin.client.delete_revisions(request).await?.deleted == 2);

    let filter = Filter {
        actor: admin.identity.thumbprint(),
        target: db.name.clone(),
        ..Default::default()
    };
    let request =
        ListRecordsRequest { filter: Some(filter), oldest_first: true, ..Default::default() };
    let expected =
        ["configure-revisions", "configure-expiration", "configure-database", "delete-revisions"];
    eventually("the audit records", HEAL_LIMIT, async || {
        let records = db.client.list_records(request.clone()).await?.records;
        let accepted = records.iter().filter(|record| record.reason.is_empty());
        let operations: Vec<_> = accepted.map(|record| record.operation.as_str()).collect();
        ensure!(operations == expected, "{operations:?}");
        Ok(())
    })
    .await
}
