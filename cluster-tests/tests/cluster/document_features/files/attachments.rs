//! Uploads and downloads, through the command line, the Rust client and plain gRPC.

use std::io::Cursor;

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    cluster::{Cluster, HEAL_LIMIT},
    request, scaled,
    wait::eventually,
    writes,
};
use futures::TryStreamExt as _;
use rookery_client::{Duplex, Error};
use rookery_proto::document::v1::*;
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncWriteExt as _;

use super::{command, statistics};
use crate::document_features::fixture::{Database, refused};

const MIB: usize = 1024 * 1024;

pub(super) async fn revert_restores_the_old_file(db: &Database) -> Result<()> {
    db.keep_versions(5).await?;
    db.write(writes::put("a", "{}")).await?;
    std::fs::write(db.folder.join("old.txt"), "old")?;
    std::fs::write(db.folder.join("empty.txt"), "")?;
    db.expect_exit(0, "attachment put DB a old.txt --name ../../x").await?;
    let etag = db.get("a").await?.etag;
    db.expect_exit(0, "attachment put DB a empty.txt --name ../../x").await?;
    db.expect_exit(0, "attachment get DB a ../../x --out new.txt").await?;
    ensure!(std::fs::read(db.folder.join("new.txt"))?.is_empty());
    db.expect_exit(6, "attachment get DB a ../../x --out old.txt").await?;
    db.expect_exit(0, "attachment delete DB a ../../x").await?;
    db.expect_exit(5, "attachment get DB a ../../x --out none.txt").await?;
    ensure!(!db.folder.join("none.txt").exists());
    db.expect_exit(0, &format!("doc revert DB a {etag}")).await?;
    ensure!(db.cli(1, "attachment get DB a ../../x --out -").await?.stdout == "old");
    let shown: serde_json::Value =
        serde_json::from_str(&db.cli(2, "doc get DB a -o json").await?.stdout)?;
    ensure!(shown["attachments"][0]["sha256"] == hex::encode(Sha256::digest("old")), "{shown}");
    Ok(())
}

pub(super) async fn bad_uploads_change_nothing(db: &Database) -> Result<()> {
    let before = (db.get("a").await?, statistics(db).await?.size_bytes);
    let header = request!(db.name, PutAttachmentRequest { id: "a", name: "../../x" });
    macro_rules! with {
        ($($field:ident: $value:expr),*) => {
            PutAttachmentRequest { $($field: $value.into(),)* ..header.clone() }
        };
    }
    for (header, expected) in [
        (with!(id: "missing"), "NotFound"),
        (with!(name: ""), "InvalidArgument name"),
        (with!(name: "a\nb"), "InvalidArgument name"),
        (with!(name: "n".repeat(257)), "LIMIT_EXCEEDED name"),
        (with!(content_type: "a\r\nb"), "InvalidArgument content_type"),
        (with!(bytes: 256 * MIB as u64 + 1), "LIMIT_EXCEEDED bytes"),
        (with!(sha256: "00"), "InvalidArgument sha256"),
    ] {
        refused(db.client.open_stream(header).await, expected)?;
    }
    let stale = writes::if_etag("1-1-1", writes::check("a")).precondition;
    for (message, expected) in [
        (with!(bytes: 2_u64, chunk: "abc"), "InvalidArgument ATTACHMENT_MISMATCH bytes"),
        (with!(bytes: 4_u64, chunk: "abc"), "ATTACHMENT_MISMATCH bytes"),
        (
            with!(sha256: "0".repeat(64), chunk: content(MIB), last: true),
            "ATTACHMENT_MISMATCH sha256",
        ),
        (with!(chunk: "abc"), "ATTACHMENT_MISMATCH last"),
        (with!(chunk: "abc", last: true, precondition: stale), "CONCURRENCY"),
    ] {
        let outcome = db.callers[1].upload(message).await;
        refused(outcome.map_err(|status| Error::from(&status)), expected)?;
    }
    ensure!((db.get("a").await?, statistics(db).await?.size_bytes) == before);
    Ok(())
}

pub(super) async fn ranges_and_retries(db: &Database) -> Result<()> {
    let (file, request_id) = (content(MIB), uuid::Uuid::now_v7().to_string());
    let header =
        request!(db.name, PutAttachmentRequest { id: "a", name: "f", request_id: request_id });
    let first = db.via(0).put_attachment(header.clone(), Cursor::new(&file)).await?;
    let size = statistics(db).await?.size_bytes;
    ensure!(db.via(1).put_attachment(header, Cursor::new(&file)).await? == first);
    ensure!(statistics(db).await?.size_bytes == size, "the retry was stored again");
    let get = async |offset: usize, length: u64, sha256: &str| {
        let request = request!(
            db.name,
            GetAttachmentRequest {
                id: "a",
                name: "f",
                offset: offset as u64,
                length: length,
                sha256: sha256
            }
        );
        let response = db.callers[2].attachments().get_attachment(request).await;
        let messages = response.map_err(|status| Error::from(&status))?.into_inner();
        messages.map_ok(|it| it.chunk).try_concat().await.map_err(|status| Error::from(&status))
    };
    ensure!(get(0, 0, "").await? == file);
    ensure!(get(MIB / 2 - 3, 7, "").await? == file[MIB / 2 - 3..][..7]);
    ensure!(get(MIB, u64::MAX, "").await?.is_empty());
    refused(get(MIB + 1, 0, "").await, "InvalidArgument offset")?;
    refused(get(5, 0, &"0".repeat(64)).await, "CONCURRENCY").map(drop)
}

pub(super) async fn abandoned_attempt_keeps_the_chunks_of_its_retry(db: &Database) -> Result<()> {
    let (size, request_id) = (statistics(db).await?.size_bytes, uuid::Uuid::now_v7().to_string());
    let start = request!(
        db.name,
        PutAttachmentRequest { id: "a", name: "g", request_id: request_id, chunk: content(MIB) }
    );
    let Duplex { sender, mut receiver } = db.client.open_stream(start.clone()).await?;
    receiver.next().await?;
    wait_for_a_chunk(db, size).await?;
    let abandoned = db.callers[1].upload(start).await;
    refused(abandoned.map_err(|status| Error::from(&status)), "ATTACHMENT_MISMATCH last")?;
    ensure!(statistics(db).await?.size_bytes > size, "the chunks were discarded");
    sender.send(PutAttachmentRequest { last: true, ..Default::default() }).await;
    let attachment = receiver.next().await?.and_then(|response| response.attachment);
    ensure!(attachment.is_some_and(|it| it.bytes == MIB as u64));
    Ok(())
}

pub(super) async fn killed_upload_is_invisible(cluster: &mut Cluster, db: &Database) -> Result<()> {
    let file = content(scaled(3, 100) * MIB + 1);
    db.write(writes::put("b", "{}")).await?;
    let size = statistics(db).await?.size_bytes;
    let address = cluster.nodes[2].addresses.client;
    let line = format!("attachment put files b - --name large --address {address}");
    let mut upload = command(cluster, &line)?.spawn()?;
    upload.stdin.as_mut().context("no pipe")?.write_all(&file[..file.len() / 2]).await?;
    wait_for_a_chunk(db, size).await?;
    cluster.nodes[2].kill()?;
    ensure!(!upload.wait().await?.success());
    cluster.nodes[2].start()?;
    ensure!(db.get("b").await?.attachments.is_empty());
    std::fs::write(db.folder.join("large"), &file)?;
    db.expect_exit(0, "attachment put DB b large").await?;
    cluster.ready().await?;
    let output = db.cli(2, "attachment get DB b large --out copy").await?;
    ensure!(output.code == 0 && std::fs::read(db.folder.join("copy"))? == file, "{output:?}");
    ensure!(db.get("b").await?.attachments[0].sha256 == hex::encode(Sha256::digest(&file)));
    Ok(())
}

async fn wait_for_a_chunk(db: &Database, size_before: u64) -> Result<()> {
    eventually("a chunk is stored", HEAL_LIMIT, async || {
        ensure!(statistics(db).await?.size_bytes > size_before);
        Ok(())
    })
    .await
}

/// Returns a file whose chunks all differ.
fn content(bytes: usize) -> Vec<u8> {
    let mut content = Vec::from_iter(0..251).repeat(bytes / 251 + 1);
    content.truncate(bytes);
    content
}
