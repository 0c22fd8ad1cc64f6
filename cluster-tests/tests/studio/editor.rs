//! The document editor in a real browser: errors, formatting, its tools, changes by others, and restoring.

use anyhow::{Context as _, Result};
use cluster_tests::browser::{self, Browser};
use rookery_proto::document::v1::DeleteDocumentRequest;
use serde_json::json;

use crate::{screens::Album, world::World};

/// The first ID that is generated for `notes/`.
const ID: &str = "notes/1";
/// `JSON.parse` followed by `JSON.stringify` would change the order, both numbers and the escape.
const COMPACT: &str = r#"{"b":1.10,"1":[18014398509481985,{}],"a":"\u0041, {"}"#;
const FORMATTED: &str = "{\n  \"b\": 1.10,\n  \"1\": [\n    18014398509481985,\n    {}\n  ],\n  \"a\": \"\\u0041, {\"\n}";
const TEXT: &str = "return document.querySelector('#json').value";
pub(crate) const EDITOR_HAS_FOCUS: &str = "return document.activeElement.matches('.cm-content')";
/// The WebDriver codes of Ctrl and Enter.
const CONTROL: char = '\u{e009}';
const ENTER: char = '\u{e007}';

#[tokio::test]
async fn a_document_is_edited_watched_and_restored() -> Result<()> {
    if !browser::prepare("the document editor") {
        return Ok(());
    }
    let world = World::start().await?.with_history().await?;
    let mut album = Album::new("editor")?;
    let user = world.browser("read-write").await?;
    tools_fold_find_clone_and_link(&world, &user).await.context("tools")?;
    user.goto(&world.url(0, "/studio/documents/create?db=sales&collection=orders")).await?;
    errors_are_marked(&user, &mut album).await.context("errors")?;
    saving_keeps_tokens_and_times(&world, &user).await.context("save")?;
    changes_by_others_are_announced(&world, &user, &mut album).await.context("notice")?;
    restoring_works_without_javascript(&world, &user, &mut album).await.context("restore")?;
    user.close().await?;
    album.judge()?;
    world.cluster.finish().await
}

async fn tools_fold_find_clone_and_link(world: &World, user: &Browser) -> Result<()> {
    let admin = world.cluster.admin(0)?;
    let json = r#"{"order":"orders/1","lines":[{"price":1.10}],"unit":"km/h"}"#;
    admin.put("sales", "invoices/first", json).await?;
    user.goto(&world.url(0, "/studio/document?db=sales&id=invoices/first")).await?;
    user.press("Fold").await?;
    user.shows(".cm-content", "\"lines\": […]").await?;
    user.press("Find").await?;
    user.type_keys(&format!("price{ENTER}")).await?;
    user.shows(".cm-searchMatch-selected", "price").await?;
    user.press("Clone").await?;
    user.shows("h1", "New document").await?;
    user.press("Save").await?;
    user.shows("h1", "invoices/1").await?;
    assert_eq!(admin.get("sales", "invoices/1").await?, json.as_bytes());
    assert_eq!(user.shows("#related", "orders/1").await?, "orders/1");
    user.shows(".cm-link", "orders/1").await?;
    let control_click = "const click = new MouseEvent('click', { ctrlKey: true, bubbles: true });\
                         document.querySelector('.cm-link').dispatchEvent(click)";
    user.script(control_click).await?;
    user.shows("h1", "orders/1").await.map(drop)
}

async fn errors_are_marked(user: &Browser, album: &mut Album) -> Result<()> {
    for (text, message) in [
        ("[]", "Line 1, column 1: a document must be a JSON object"),
        (r#"{"a":1,"a":2}"#, "Line 1, column 8: duplicate field name"),
        (r#"{"a":"\x"}"#, "Line 1, column 6: invalid string"),
        ("{\n  \"ü\": 1,\n  \"b\": oops\n}", "Line 3, column 8: unexpected “o”"),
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
    assert_eq!(user.script("return document.querySelector('#json').selectionStart").await?, 19);
    assert_eq!(user.script(EDITOR_HAS_FOCUS).await?, true);
    user.shows(".cm-lintRange-error", "o").await?;
    user.console().await?; // Discards the browser's report of the error status.
    album.shown(user, "editor-error").await
}

async fn saving_keeps_tokens_and_times(world: &World, user: &Browser) -> Result<()> {
    user.fill("#json", COMPACT).await?;
    user.press("Format").await?;
    user.shows(".cm-content .numeral", "1.10").await?;
    user.fill("#expires", "2100-01-01 00:00:00.123").await?;
    user.fill("#refresh", "2099-12-31 01:00+01:00").await?;
    user.press("Save").await?;
    user.shows("h1", ID).await?;
    let admin = world.cluster.admin(0)?;
    assert_eq!(admin.get("sales", ID).await?, FORMATTED.as_bytes());
    user.fill("#json", r#"{"b":2}"#).await?;
    user.type_keys(&format!("{CONTROL}s")).await?;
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
    assert_eq!(user.script(EDITOR_HAS_FOCUS).await?, true);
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
