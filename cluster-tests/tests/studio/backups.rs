//! A backup in a real browser: create a schedule, run it, verify the backup and restore it.

use std::fs;

use anyhow::Result;
use cluster_tests::{
    browser::{self, Browser, Profile},
    cluster::{Cluster, HEAL_LIMIT},
    wait::eventually,
};

use crate::screens::Album;

#[tokio::test]
async fn a_schedule_is_created_run_and_restored() -> Result<()> {
    if !browser::prepare("the backup pages") {
        return Ok(());
    }
    let (cluster, _) = Cluster::start_with_folder(1, "nas").await?;
    let admin = cluster.admin(0)?;
    admin.create_database("shop", 1).await?;
    admin.put("shop", "a", r#"{"n":1}"#).await?;
    let key: [u8; 32] = rand::random();
    let (key_file, key_text) = (cluster.folder().join("backup.key"), hex::encode(key));
    fs::write(&key_file, key)?;
    let profile = Profile::with(&cluster.package.with_file_name("ca.crt"), &cluster.administrator)?;
    let user = Browser::open(profile).await?;
    let home = format!("https://{}/studio", cluster.nodes[0].addresses.client);
    let mut album = Album::new("backups")?;

    user.goto(&format!("{home}/database/backups?db=shop")).await?;
    user.shows("#newest", "No schedule has backed up").await?;
    press(&user, "New schedule", "h1", "New backup schedule").await?;
    for (field, text) in
        [("#name", "nightly"), ("#destination", "typo"), ("#key", key_text.as_str())]
    {
        user.fill(field, text).await?;
    }
    press(&user, "Save", "[role=alert]", "FOLDER_UNKNOWN").await?;
    let page = user.script("return document.documentElement.outerHTML").await?.to_string();
    assert!(page.contains("nightly") && !page.contains(&key_text), "{page}");
    user.fill("#destination", "nas").await?;
    user.choose_file("#file", &key_file).await?;
    press(&user, "Save", "#notice", "saved").await?;
    // The restore below shows that an edit without a key keeps the stored one.
    press(&user, "Edit", "h1", "Edit backup schedule").await?;
    user.fill("#keep_days", "7").await?;
    press(&user, "Save", "#notice", "saved").await?;
    press(&user, "Back up now", "h1", "Run nightly for shop").await?;
    press(&user, "Run this task", "#newest", "Newest scheduled backup").await?;

    let restores = format!("{home}/backups/restore");
    for (action, submit, row) in
        [("Verify", "Start verification", "Verification"), ("Restore", "Start restore", "copy")]
    {
        user.goto(&restores).await?;
        press(&user, "nas", "h2", "shop").await?;
        if action == "Verify" {
            user.console().await?; // Discards the error status of the refused form.
            album.shown(&user, "restore-points").await?;
        }
        press(&user, action, "h1", "a backup").await?;
        user.fill("#key", &key_text).await?;
        if action == "Restore" {
            user.fill("#new_name", "copy").await?;
            user.fill("#replicas", "1").await?;
        }
        press(&user, submit, "#restores tbody th", row).await?;
        user.shows("#restores tbody td", "done").await?;
    }
    let restored = eventually("the copy is readable", HEAL_LIMIT, async || {
        Ok(admin.document("copy", "a").await?)
    });
    assert_eq!(restored.await?.json, br#"{"n":1}"#);

    // The copy has the schedule too, but without an author.
    user.goto(&format!("{home}/database/tasks?db=copy")).await?;
    press(&user, "Take over", "h1", "Edit backup schedule").await?;
    user.close().await?;
    album.judge()?;
    cluster.finish().await
}

/// Presses a button, and waits until the element shows the text.
async fn press(user: &Browser, button: &str, element: &str, text: &str) -> Result<()> {
    // A live update can replace the button just before the click.
    eventually(button, HEAL_LIMIT, async || user.press(button).await).await?;
    user.shows(element, text).await.map(drop)
}
