//! The document editor in a real browser: errors, formatting, expiry, changes by others, and restoring.

use std::time::Duration;

use anyhow::{Context as _, Result};
use cluster_tests::{
    browser::{self, Browser},
    wait::eventually,
};
use rookery_proto::document::v1::DeleteDocumentRequest;
use serde_json::json;

use crate::{screens::Album, world::World};

/// The first ID that is generated for `notes/`.
const ID: &str = "notes/1";
/// `JSON.parse` followed by `JSON.stringify` would change the order, both numbers and the escape.
const COMPACT: &str = r#"{"b":1.10,"1":[18014398509481985,{}],"a":"\u0041, {"}"#;
const FORMATTED: &str = "{\n  \"b\": 1.10,\n  \"1\": [\n    18014398509481985,\n    {}\n  ],\n  \"a\": \"\\u0041, {\"\n}";
const TEXT: &str = "return document.querySelector('#json').value";

#[tokio::test]
async fn a_document_is_edited_watched_and_restored() -> Result<()> {
    if !browser::prepare("the document editor") {
        return Ok(());
    }
    let world = World::start().await?.with_history().await?;
    let mut album = Album::new("editor")?;
    let user = world.browser("read-write").await?;
    user.goto(&world.url(0, "/studio/documents/create?db=sales&collection=orders")).await?;
    an_error_is_scrolled_into_view(&user).await.context("scroll")?;
    errors_are_marked(&user, &mut album).await.context("errors")?;
    saving_keeps_tokens_and_times(&world, &user).await.context("save")?;
    changes_by_others_are_announced(&world, &user, &mut album).await.context("notice")?;
    restoring_works_without_javascript(&world, &user, &mut album).await.context("restore")?;
    user.close().await?;
    album.judge()?;
    world.cluster.finish().await
}

async fn an_error_is_scrolled_into_view(user: &Browser) -> Result<()> {
    let text = format!("{}{}?}}", "\n".repeat(100), " ".repeat(500));
    user.fill("#json", "{").await?;
    user.tools("Input.insertText", json!({ "text": text })).await?;
    user.press("Format").await?;
    let is_visible = "const box = (css) => document.querySelector(css).getBoundingClientRect();\
                      const [mark, area, numbers] = ['mark', '#json', '#line-numbers'].map(box);\
                      return mark.top > area.top && mark.bottom < area.bottom && mark.left > area.left\
                          && mark.right < area.right && Math.abs(numbers.bottom - mark.bottom) < 1";
    eventually(
        "the mark is visible beside the last line number",
        Duration::from_secs(10),
        async || {
            anyhow::ensure!(user.script(is_visible).await? == true);
            Ok(())
        },
    )
    .await
}

async fn errors_are_marked(user: &Browser, album: &mut Album) -> Result<()> {
    for (text, message) in [
        ("[]", "Line 1, column 1: a document must be a JSON object"),
        (r#"{"a":1,"a":2}"#, "Line 1, column 8: duplicate field name"),
        (r#"{"a":"\x"}"#, "Line 1, column 7: invalid escape sequence"),
        ("{\n  \"ü\": 1,\n  \"b\": oops\n}", "Line 3, column 8: expected a value"),
    ] {
        user.fill("#json", text).await?;
        user.shows("#json-status", message).await?;
        user.press("Format").await?;
        assert_eq!(user.script(TEXT).await?, text);
    }
    user.fill("#id", "notes/").await?;
    user.press("Save").await?;
    user.shows("[role=alert]", "Line 3, column 8").await?;
    user.shows("#json-status", "Line 3, column 8").await?;
    assert_eq!(user.script("return document.activeElement.selectionStart").await?, 19);
    let marked_line = "const line = document.querySelector('#error-line');\
                       return Math.ceil(line.offsetTop / line.offsetHeight)";
    assert_eq!(user.script(marked_line).await?, 3);
    user.console().await?; // Discards the browser's report of the error status.
    album.shown(user, "editor-error").await
}

async fn saving_keeps_tokens_and_times(world: &World, user: &Browser) -> Result<()> {
    user.fill("#json", COMPACT).await?;
    user.press("Format").await?;
    assert_eq!(user.text("#line-numbers").await?, "1\n2\n3\n4\n5\n6\n7\n8");
    user.fill("#expires", "2100-01-01 00:00:00.123").await?;
    user.fill("#refresh", "2099-12-31 01:00+01:00").await?;
    user.press("Save").await?;
    user.shows("h1", ID).await?;
    let admin = world.cluster.admin(0)?;
    assert_eq!(admin.get("sales", ID).await?, FORMATTED.as_bytes());
    user.fill("#json", r#"{"b":2}"#).await?;
    user.press("Save").await?;
    user.shows("aside dd:last-child", "7 B").await?;
    let saved = admin.document("sales", ID).await?;
    assert_eq!(saved.json, br#"{"b":2}"#);
    assert_eq!(saved.expires_unix_ms, 4_102_444_800_123);
    assert_eq!(saved.refresh_unix_ms, 4_102_358_400_000);
    Ok(())
}

async fn changes_by_others_are_announced(
    world: &World,
    user: &Browser,
    album: &mut Album,
) -> Result<()> {
    let other = world.cluster.admin(1)?;
    let draft = r#"{"draft":true}"#;
    user.fill("#json", draft).await?;
    assert_eq!(user.text("#changes").await?, "");
    other.put("sales", ID, r#"{"b":3}"#).await?;
    user.shows("#changes", "has changed since you opened it").await?;
    assert_eq!(user.script("return document.activeElement.id").await?, "json");
    album.shown(user, "editor-changed").await?;
    user.press("Dismiss").await?;
    assert_eq!(user.text("#changes").await?, "");
    // A document with a longer ID must not be mistaken for the deleted one.
    other.put("sales", "notes/10", "{}").await?;
    let request =
        DeleteDocumentRequest { database: "sales".into(), id: ID.into(), ..Default::default() };
    other.documents().delete_document(request).await?;
    user.shows("#changes", "was deleted").await?;
    assert_eq!(user.script(TEXT).await?, draft);
    user.press("Save").await?;
    user.shows("main", "Create again").await.map(drop)
}

async fn restoring_works_without_javascript(
    world: &World,
    user: &Browser,
    album: &mut Album,
) -> Result<()> {
    let admin = world.cluster.admin(0)?;
    let confirm = async || {
        user.shows("h1", "Restore notes/1?").await?;
        user.press("Restore").await?;
        user.shows("#notice", "restored").await
    };
    user.tools("Emulation.setScriptExecutionDisabled", json!({ "value": true })).await?;
    user.goto(&world.url(0, "/studio/documents/deleted?db=sales")).await?;
    user.press("Restore").await?;
    confirm().await?;
    assert_eq!(admin.get("sales", ID).await?, br#"{"b":3}"#);
    assert_eq!(user.text("#format").await?, "", "the button needs JavaScript");
    album.shoot(user, "editor-without-javascript").await?;
    user.press("History").await?;
    user.shows(".versions", "deleted").await?;
    user.click(".versions li:nth-child(3) a").await?;
    user.shows(".diff .removed", "\"b\": 2").await?;
    user.shows(".diff .added", "\"b\": 3").await?;
    user.click(".versions li:last-child a").await?;
    user.shows("pre", "18014398509481985").await?;
    user.press("Restore this version").await?;
    confirm().await?;
    assert_eq!(admin.get("sales", ID).await?, FORMATTED.as_bytes());
    Ok(())
}
