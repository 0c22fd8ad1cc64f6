//! Every page in a real browser: screenshots for human review, and automatic checks.
//!
//! A full run shows each page in three widths, light and dark. The default run shows two of these six variants, which
//! differ from page to page. A script in the page looks for usability problems
//! (`cluster_tests::browser`, `look.js`). The screenshots are in `studio-screenshots` in the target folder.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use cluster_tests::{
    browser::{self, Browser, MEDIUM, NARROW, Theme, WIDE},
    identity::Identity,
    scaled,
};
use serde_json::json;

use crate::{
    pages::{self, PAGES},
    world::{World, put},
};

/// The screenshots of one test, and the problems that were found.
pub(crate) struct Album {
    folder: PathBuf,
    problems: Vec<String>,
    contrast_lowest: f64,
    texts: u64,
    pictures: usize,
    pages: usize,
}

impl Album {
    /// Creates an empty album. Deletes the screenshots from an earlier run.
    pub(crate) fn new(name: &str) -> Result<Self> {
        let folder = browser::screenshots().join(name);
        if folder.exists() {
            std::fs::remove_dir_all(&folder)?;
        }
        std::fs::create_dir_all(&folder)?;
        Ok(Self {
            folder,
            problems: Vec::new(),
            contrast_lowest: 21.0,
            texts: 0,
            pictures: 0,
            pages: 0,
        })
    }

    /// Returns the screenshot folder.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Takes a screenshot of the current page. A full run takes one in each theme.
    pub(crate) async fn shoot(&mut self, browser: &Browser, name: &str) -> Result<()> {
        if scaled(false, true) {
            browser.prefer(Theme::Dark).await?;
            self.save(browser, &format!("{name}-dark")).await?;
            browser.prefer(Theme::Light).await?;
        }
        self.save(browser, name).await
    }

    async fn save(&mut self, browser: &Browser, name: &str) -> Result<()> {
        self.pictures += 1;
        browser.shoot(&self.folder.join(format!("{name}.png"))).await
    }

    /// Returns the sizes and themes for the next page. The first size is always the wide one.
    fn variants(&mut self) -> Vec<(browser::Size, Theme)> {
        let mut themes = [Theme::Light, Theme::Dark];
        themes.rotate_left(self.pages % 2);
        let small = [NARROW, NARROW, MEDIUM][self.pages % 3];
        self.pages += 1;
        let all = [WIDE, MEDIUM, NARROW].map(|size| themes.map(|theme| (size, theme)));
        scaled(vec![(WIDE, themes[0]), (small, themes[1])], all.concat())
    }

    /// Opens a page and checks it in several sizes and themes.
    async fn page(&mut self, browser: &Browser, name: &str, url: &str) -> Result<()> {
        let mut loaded = None;
        for (size, theme) in self.variants().into_iter().rev() {
            if loaded.replace(size) != Some(size) {
                browser.resize(size).await?;
                browser.goto(url).await?;
            }
            let problems = self.inspect(browser, name, size, theme).await?;
            self.note(name, problems);
        }
        self.keyboard(browser, name).await
    }

    /// Checks the current page without reloading it. Use this for pages that are shown only once.
    pub(crate) async fn shown(&mut self, browser: &Browser, name: &str) -> Result<()> {
        for (size, theme) in self.variants() {
            browser.resize(size).await?;
            let mut problems = self.inspect(browser, name, size, theme).await?;
            // The page was loaded in the wide window. Later layout shifts are caused by resizing it.
            problems.retain(|problem| size == WIDE || !problem.contains("moved while"));
            self.note(name, problems);
        }
        browser.resize(WIDE).await?;
        self.keyboard(browser, name).await
    }

    /// Takes a screenshot and returns the problems of the page.
    async fn inspect(
        &mut self,
        browser: &Browser,
        name: &str,
        size: browser::Size,
        theme: Theme,
    ) -> Result<Vec<String>> {
        browser.prefer(theme).await?;
        let found = browser.inspect(size, theme).await.with_context(|| name.to_owned())?;
        self.contrast_lowest = self.contrast_lowest.min(found.contrast_lowest);
        self.texts += found.texts;
        self.save(browser, &format!("{name}-{}-{}", theme.name(), size.name)).await?;
        Ok(found.problems)
    }

    async fn keyboard(&mut self, browser: &Browser, name: &str) -> Result<()> {
        let left = browser.not_reached_by_keyboard().await.with_context(|| name.to_owned())?;
        self.note(name, left.into_iter().map(|it| format!("not reached with Tab: {it}")));
        Ok(())
    }

    fn note(&mut self, name: &str, problems: impl IntoIterator<Item = String>) {
        self.problems.extend(problems.into_iter().map(|it| format!("{name}: {it}")));
    }

    /// Prints a summary, and fails if there are problems.
    pub(crate) fn judge(self) -> Result<()> {
        let Self { folder, problems, contrast_lowest, texts, pictures, .. } = self;
        println!(
            "{pictures} screenshots in {}; {texts} texts measured, lowest contrast {contrast_lowest:.2}",
            folder.display()
        );
        let count = problems.len();
        anyhow::ensure!(count == 0, "{count} problems:\n{}", problems.join("\n"));
        Ok(())
    }
}

/// Checks one third of the pages. On a busy machine, one test for all pages would run into its timeout.
async fn check_pages(part: usize) -> Result<()> {
    if !browser::prepare("the pages in a browser") {
        return Ok(());
    }
    let world = World::start().await?.with_history().await?;
    let mut album = Album::new(&format!("pages-{part}"))?;
    let place = pages::paths(&world).await?;
    let admin = world.browser("cluster-admin").await?;
    for page in &PAGES[PAGES.len() * (part - 1) / 3..PAGES.len() * part / 3] {
        let url = world.url(0, &place(page.path));
        album.page(&admin, page.name, &url).await.with_context(|| page.name)?;
    }
    admin.close().await?;
    album.judge()?;
    world.cluster.finish().await
}

#[tokio::test]
async fn every_page_is_legible_labelled_and_stable_part_1() -> Result<()> {
    check_pages(1).await
}

#[tokio::test]
async fn every_page_is_legible_labelled_and_stable_part_2() -> Result<()> {
    check_pages(2).await
}

#[tokio::test]
async fn every_page_is_legible_labelled_and_stable_part_3() -> Result<()> {
    check_pages(3).await
}

#[tokio::test]
async fn form_responses_and_pages_of_other_users_are_legible_labelled_and_stable() -> Result<()> {
    if !browser::prepare("form responses in a browser") {
        return Ok(());
    }
    let world = World::start().await?.with_history().await?;
    let mut album = Album::new("responses")?;
    let place = pages::paths(&world).await?;
    let admin = world.browser("cluster-admin").await?;
    slow_page_appears_at_once(&world, &admin).await?;
    let reader = world.browser("read").await?;
    for page in PAGES.iter().filter(|page| SEEN_BY_A_READER.contains(&page.name)) {
        let url = world.url(0, &place(page.path));
        let name = format!("reader-{}", page.name);
        album.page(&reader, &name, &url).await.with_context(|| name.clone())?;
    }
    reader.close().await?;
    for name in ["none", "unknown", "expired", "disabled"] {
        let visitor = world.browser(name).await?;
        let name = format!("not-let-in-{name}");
        album
            .page(&visitor, &name, &world.url(0, "/studio"))
            .await
            .with_context(|| name.clone())?;
        visitor.close().await?;
    }
    // Metrics are sampled every 15 seconds, so the charts contain lines by now.
    album.page(&admin, "overview-with-charts", &world.url(0, "/studio")).await?;
    // Must be last, because a purge deletes the expired certificate.
    answers_of_forms(&world, &admin, &mut album).await.context("form responses")?;
    admin.close().await?;
    album.judge()?;
    world.cluster.finish().await
}

/// Checks that the first frame shows the whole page, even if the page arrives in many pieces.
async fn slow_page_appears_at_once(world: &World, admin: &Browser) -> Result<()> {
    const COUNT: &str = "document.querySelectorAll('*').length";
    let limit = async |bytes_per_second: i32| {
        let conditions = json!({
            "offline": false, "latency": 0, "downloadThroughput": bytes_per_second, "uploadThroughput": -1,
        });
        admin.tools("Network.emulateNetworkConditions", conditions).await
    };
    admin.goto(&world.url(0, "/studio")).await?; // Caches the stylesheet, which would also delay the first frame.
    let source =
        format!("window.firstFrame = new Promise(requestAnimationFrame).then(() => {COUNT})");
    admin.tools("Page.addScriptToEvaluateOnNewDocument", json!({ "source": source })).await?;
    admin.tools("Network.enable", json!({})).await?;
    limit(5_000).await?;
    admin.goto(&world.url(0, "/studio/certificates")).await?;
    let missing =
        admin.script(&format!("return firstFrame.then((shown) => {COUNT} - shown)")).await?;
    anyhow::ensure!(missing == 0, "the first frame lacks {missing} elements");
    limit(-1).await.map(drop)
}

/// Pages that look different to a User than to an administrator.
const SEEN_BY_A_READER: [&str; 6] =
    ["overview", "certificates", "databases", "document", "document-deleted", "cluster"];

/// Checks the pages that only appear after a form was submitted.
async fn answers_of_forms(world: &World, admin: &Browser, album: &mut Album) -> Result<()> {
    let file = world.cluster.folder().join("upload.pem");
    std::fs::write(&file, Identity::new("uploaded")?.certificate_pem())?;
    admin.goto(&world.url(0, "/studio/certificates/upload")).await?;
    admin.choose_file("#file", &file).await?;
    admin.press("Next").await?;
    admin.shows("h1", "Register this certificate").await?;
    album.shown(admin, "certificates-uploading").await?;
    admin.fill("#name", "uploaded here").await?;
    admin.click("#operator").await?;
    admin.press("Register").await?;
    admin.shows("h1", "“uploaded here” registered").await?;
    album.shown(admin, "certificates-uploaded").await?;

    admin.goto(&world.url(0, "/studio/certificates/generate")).await?;
    admin.fill("#name", "generated in this cluster").await?;
    admin.click("#user").await?;
    admin.press("Generate").await?;
    admin.shows("h1", "created").await?;
    album.shown(admin, "certificates-generated").await?;

    let user = world.certificate("target-user").await?.thumbprint;
    admin.goto(&world.url(0, &format!("/studio/certificate/edit?t={user}"))).await?;
    admin.click("input[name='grant:sales'][value='admin']").await?;
    admin.press("Save").await?;
    admin.shows("main", "This grants the holder more permissions").await?;
    album.shown(admin, "certificate-edit-to-be-confirmed").await?;

    admin.goto(&world.url(0, "/studio/documents/create?db=sales")).await?;
    admin.fill("#id", "orders/1").await?;
    admin.fill("#json", "{\"mine\": true}").await?;
    admin.press("Save").await?;
    admin.shows("main", "A document with this ID already exists").await?;
    album.shown(admin, "document-conflict").await?;

    admin.goto(&world.url(0, "/studio/database/revisions?db=sales")).await?;
    admin.fill("#versions", "5").await?;
    admin.click("#purge").await?;
    admin.press("Save rule").await?;
    admin.shows("main", "up to 5 old versions").await?;
    album.shown(admin, "database-settings-to-be-confirmed").await?;
    admin.press("Save settings").await?;
    admin.shows("table", "5 versions, until the document is deleted").await?;

    admin.goto(&world.url(0, "/studio/cluster")).await?;
    admin.press("Create join token").await?;
    admin.shows("h1", "Join token").await?;
    album.shown(admin, "cluster-token").await?;

    admin.goto(&world.url(0, "/studio/audit")).await?;
    admin.press("Verify").await?;
    admin.shows("main", "The audit log is intact").await?;
    album.shown(admin, "audit-verified").await?;

    admin.goto(&world.url(0, "/studio/certificates/purge")).await?;
    admin.press("Delete expired").await?;
    admin.shows("main", "deleted").await?;
    album.shown(admin, "certificates-purged").await?;

    // An error page with the normal layout. Clear the console messages first, because the browser reports the error
    // status there.
    admin.goto(&world.url(0, "/studio/database?db=missing")).await?;
    admin.console().await?;
    album.shown(admin, "refused").await?;
    new_records_come_by_themselves(world, admin).await
}

/// Checks that the audit log table shows new records automatically until it is paused.
async fn new_records_come_by_themselves(world: &World, admin: &Browser) -> Result<()> {
    admin.goto(&world.url(0, "/studio/audit?operation=create-join-token")).await?;
    admin.press("Follow").await?;
    admin.shows("#live", "Pause").await?;
    let rows = "return document.querySelectorAll('#records tr').length";
    let before = admin.script(rows).await?;
    let mut other = world.site("cluster-admin")?;
    cluster_tests::wait::eventually(
        "a new record is shown",
        std::time::Duration::from_secs(15),
        async || {
            // Create a token in each attempt, because the page may not have opened its stream yet when the first record
            // is written.
            other.post("/studio/cluster/token", &[("minutes", "60")]).await?;
            tokio::time::sleep(std::time::Duration::from_millis(500)).await;
            let now = admin.script(rows).await?;
            anyhow::ensure!(now.as_u64() > before.as_u64(), "{now} rows after {before}");
            Ok(())
        },
    )
    .await?;
    admin.click("#live").await?;
    admin.shows("#live", "Follow").await.map(drop)?;
    put(&world.cluster.admin(0)?, "sales", "orders/1", "orders", "{}").await.map(drop)
}
