//! The query and index pages in a real browser: from typing a query to creating and managing its index.

use anyhow::{Context as _, Result};
use cluster_tests::{
    browser::{self, Browser, Profile},
    cluster::Cluster,
};
use serde_json::json;

use crate::{editor::EDITOR_HAS_FOCUS, screens::Album, world::put};

const QUERY: &str = "from Orders\nwhere ShipTo.City = $city\norder by Freight include Company";
const TEXT: &str = "return document.querySelector('#query').value";
/// The WebDriver codes of Ctrl and Enter.
const RUN_KEYS: &str = "\u{e009}\u{e007}";

#[tokio::test]
async fn a_query_is_written_exported_and_indexed() -> Result<()> {
    if !browser::prepare("the query page") {
        return Ok(());
    }
    let cluster = Cluster::start(1).await?;
    let admin = cluster.admin(0)?;
    admin.create_database("shop", 1).await?;
    put(&admin, "shop", "companies/1", "Companies", "{}").await?;
    for number in 1..=30 {
        let order = json!({ "Company": "companies/1", "Freight": number, "Note": "=<b>1</b>", "ShipTo": { "City": "Åbo" } });
        put(&admin, "shop", &format!("orders/{number}"), "Orders", &order.to_string()).await?;
    }
    let profile = Profile::with(&cluster.package.with_file_name("ca.crt"), &cluster.administrator)?;
    let user = Browser::open(profile).await?;
    let url = format!("https://{}/studio/query", cluster.nodes[0].addresses.client);
    let mut album = Album::new("queries")?;
    user.goto(&url).await?;
    editor_suggests_and_marks_errors(&user, &mut album).await.context("editor")?;
    suggested_index_is_created_and_edited(&user, &mut album).await.context("index")?;
    links_from_other_sites_do_not_run(&user, &url).await.context("link")?;
    user.tools("Emulation.setScriptExecutionDisabled", json!({ "value": true })).await?;
    user.goto(&url).await?;
    rows_are_paged_and_exported(&user, &mut album).await.context("rows without JavaScript")?;
    index_actions_take_effect(&user).await.context("actions without JavaScript")?;
    user.close().await?;
    album.judge()?;
    cluster.finish().await
}

async fn editor_suggests_and_marks_errors(user: &Browser, album: &mut Album) -> Result<()> {
    user.fill("#query", "from Orders where c").await?;
    user.type_keys("i").await?;
    user.shows("[role=option]", "ShipTo.City").await?;
    album.shoot(user, "query-suggestions").await?;
    user.type_keys("\t").await?;
    assert_eq!(user.script(TEXT).await?, "from Orders where ShipTo.City");
    user.fill("#query", &format!("from Companies{RUN_KEYS}")).await?;
    user.shows("#results h2", "1 row").await?;
    user.shows(".cm-content .keyword", "from").await?;
    assert_eq!(user.script(EDITOR_HAS_FOCUS).await?, true);
    assert_eq!(user.script("return document.querySelector('#query').selectionStart").await?, 14);
    user.fill("#query", &format!("{QUERY}{RUN_KEYS}")).await?;
    user.shows("#query-error", "Line 2, column 21").await?;
    user.shows(".cm-content .invalid", "$city").await?;
    album.shown(user, "query-error").await?;
    user.fill("#parameters", r#"{"city": "Åbo"}"#).await?;
    user.press("Run").await?;
    user.shows("#results td:nth-child(4)", "=<b>1</b>").await?;
    user.shows("#included", "companies/1").await?;
    album.shown(user, "query-rows").await?;
    user.click("#recent summary").await?;
    album.shoot(user, "query-recent").await?;
    user.press("from Companies").await?;
    assert_eq!(user.script(TEXT).await?, "from Companies");
    user.click("#recent summary").await?;
    user.press("Clear recent queries").await?;
    assert_eq!(user.script("return localStorage.length").await?, 0);
    Ok(())
}

async fn suggested_index_is_created_and_edited(user: &Browser, album: &mut Album) -> Result<()> {
    user.press("Create it").await?;
    user.fill("#name", "ByCity").await?;
    user.fill("[name=fields2]", "a..b").await?;
    user.press("Create index").await?;
    user.shows("[role=alert]", "Nothing was changed").await?;
    album.shown(user, "index-error").await?;
    user.fill("[aria-invalid]", " ").await?;
    user.press("Create index").await?;
    user.shows("#entries", "30").await?;
    user.shows("#indexes", "ShipTo.City, Freight").await?;
    user.press("Edit").await?;
    user.fill("[name=fields1]", "Company").await?;
    user.click("#unique").await?;
    user.press("Save").await?;
    user.shows("#indexes .note", "orders/1 and orders/10").await?;
    // Reloads the page, because layout shifts are only checked until the first live update.
    user.driver.refresh().await?;
    album.shown(user, "index-failed").await?;
    user.press("Indexes").await?;
    album.shown(user, "indexes").await
}

async fn links_from_other_sites_do_not_run(user: &Browser, url: &str) -> Result<()> {
    user.goto(&format!("data:text/html,<a href='{url}?db=shop&query=from+Orders'>link</a>"))
        .await?;
    user.click("a").await?;
    user.shows("main", "Examples").await?;
    assert_eq!(user.script(TEXT).await?, "from Orders");
    let documents = url.replace("/query", "/documents");
    user.goto(&format!("data:text/html,<a href='{documents}?db=shop&filter=a=1'>link</a>")).await?;
    user.click("a").await?;
    user.shows("main", "This link came from another site").await?;
    Ok(())
}

async fn rows_are_paged_and_exported(user: &Browser, album: &mut Album) -> Result<()> {
    user.fill("#query", QUERY).await?;
    user.fill("#parameters", r#"{"city": "Åbo"}"#).await?;
    for (button, place, expected) in [
        ("Explain", "#summary a", "ByCity"),
        ("Run", "#results h2", "Rows 1–25"),
        ("Next page", "#results h2", "Rows 26–30"),
        ("JSON", "#results pre", "\"Freight\": 26,"),
        ("Previous page", "#results pre", "\"Freight\": 1,"),
    ] {
        user.press(button).await?;
        user.shows(place, expected).await?;
    }
    user.click("#export summary").await?;
    album.shoot(user, "query-without-javascript").await?;
    for (button, ending, lines, last) in [
        ("CSV", ".csv", 31, r#""orders/30","companies/1",30,"'=<b>1</b>","#),
        ("JSON lines", ".jsonl", 30, r#"{"id":"orders/30","row":{"Company""#),
    ] {
        user.press(button).await?;
        let file = std::fs::read_to_string(user.downloaded(ending).await?)?;
        assert_eq!(file.lines().count(), lines);
        assert!(file.lines().last().unwrap().starts_with(last), "{file}");
    }
    Ok(())
}

async fn index_actions_take_effect(user: &Browser) -> Result<()> {
    user.click(".rail a[href='/studio/indexes?db=shop']").await?;
    user.shows("#indexes", "Show duplicates").await?;
    for (button, place, expected) in [
        ("Disable", ".note", "no longer prevents duplicate values"),
        ("Disable this index", "#indexes", "disabled"),
        ("Enable", "#notice", "enabled"),
        ("Delete", "h1", "Delete ByCity?"),
        ("Delete this index", "#notice", "deleted"),
    ] {
        user.press(button).await?;
        user.shows(place, expected).await?;
    }
    assert!(!user.text("#indexes").await?.contains("Edit"));
    Ok(())
}
