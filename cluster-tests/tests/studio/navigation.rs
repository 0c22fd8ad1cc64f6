//! The menu in a real browser: the switcher, the collapsed menu, and the keyboard, without JavaScript.

use anyhow::{Context as _, Result};
use cluster_tests::{
    browser::{self, Browser, NARROW, Profile, Theme},
    cluster::Cluster,
};
use serde_json::json;
use thirtyfour::By;

use crate::screens::Album;

/// The WebDriver code of Enter.
const ENTER: &str = "\u{e007}";

#[tokio::test]
async fn a_database_is_selected_and_stays_selected_on_a_phone() -> Result<()> {
    if !browser::prepare("the menu") {
        return Ok(());
    }
    let cluster = Cluster::start(1).await?;
    let admin = cluster.admin(0)?;
    for name in ["analytics", "northwind"] {
        admin.create_database(name, 1).await?;
    }
    let profile = Profile::with(&cluster.package.with_file_name("ca.crt"), &cluster.administrator)?;
    let user = Browser::open(profile).await?;
    let home = format!("https://{}/studio", cluster.nodes[0].addresses.client);
    let mut album = Album::new("navigation")?;
    user.goto(&format!("{home}/documents")).await?;
    user.script("document.querySelector('.toggle').open = true").await?;
    enter(&user, ".switcher summary").await?;
    album.shown(&user, "open-menu").await?;

    switches_the_theme(&user).await.context("theme")?;
    user.fill(".finder [name=find]", "north").await?;
    user.shows(".finder .found", "northwind").await?;
    user.fill(".finder [name=find]", &format!("audit{ENTER}")).await?;
    user.shows("h1", "Audit").await?;

    user.tools("Emulation.setScriptExecutionDisabled", json!({ "value": true })).await?;
    user.resize(NARROW).await?;
    user.goto(&format!("{home}/documents")).await?;
    assert_eq!(user.text(".sections").await?, "", "the menu is collapsed");
    enter(&user, ".toggle summary").await?;
    enter(&user, ".switcher summary").await?;
    enter(&user, ".switcher a[href$=northwind]").await?;
    user.shows(".toggle", "northwind · Documents").await?;
    for (page, location) in [
        ("query", "northwind · Query"),
        ("certificates", "Cluster · Certificates"),
        ("indexes", "northwind · Indexes"),
    ] {
        enter(&user, ".toggle summary").await?;
        enter(&user, &format!(".rail a[href^='/studio/{page}']")).await?;
        user.shows(".toggle", location).await?;
    }
    user.close().await?;
    album.judge()?;
    cluster.finish().await
}

async fn switches_the_theme(user: &Browser) -> Result<()> {
    let background = "return getComputedStyle(document.body).backgroundColor";
    user.prefer(Theme::Dark).await?;
    let dark = user.script(background).await?;
    user.prefer(Theme::Light).await?;
    enter(user, "#theme").await?;
    user.driver.refresh().await?;
    assert_eq!(user.script(background).await?, dark, "the next page keeps the choice");
    enter(user, "#theme[aria-pressed=true]").await?;
    assert_ne!(user.script(background).await?, dark);
    Ok(())
}

/// Focuses an element and presses Enter.
async fn enter(user: &Browser, css: &str) -> Result<()> {
    let element =
        user.driver.find(By::Css(css.to_owned())).await.with_context(|| css.to_owned())?;
    element.send_keys(ENTER).await.with_context(|| css.to_owned())
}
