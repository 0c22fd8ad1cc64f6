//! The life of a database in a real browser: files, operations, subscriptions, node changes, deletion and restoring.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};
use cluster_tests::{
    browser::{self, Browser, Profile, Site},
    caller::Caller,
    cluster::{Cluster, START_LIMIT},
    scaled,
    wait::eventually,
};
use http::Method;
use rookery_proto::{
    database::v1::CreateSampleDataRequest,
    document::v1::{
        ConflictRule, ConflictStrategy, ForeignVersion, MergeDocumentsRequest,
        SetConflictRulesRequest, VectorPart, conflict_service_client::ConflictServiceClient,
    },
};
use serde_json::json;

use crate::screens::Album;

const ATTACHMENTS: &str = "/studio/document/attachments?db=shop&id=a";

struct Session {
    cluster: Cluster,
    admin: Caller,
    site: Site,
    user: Browser,
    album: Album,
}

#[tokio::test]
async fn a_database_is_filled_copied_moved_and_restored() -> Result<()> {
    if !browser::prepare("the database pages") {
        return Ok(());
    }
    let cluster = Cluster::start(2).await?;
    let admin = cluster.admin(0)?;
    for (name, replicas) in [("shop", 1), ("copy", 1), ("sample", 0), ("large", 1)] {
        admin.create_database(name, replicas).await?;
    }
    admin.put("shop", "a", r#"{"n":1}"#).await?;
    let profile = Profile::with(&cluster.package.with_file_name("ca.crt"), &cluster.administrator)?;
    let user = Browser::open(profile).await?;
    let site = Site::new(&cluster.nodes[0], Some(&cluster.administrator))?;
    let mut session = Session { cluster, admin, site, user, album: Album::new("databases")? };
    session.bad_uploads().await.context("bad uploads")?;
    session.attachments().await.context("attachments")?;
    session.export_and_import().await.context("export and import")?;
    session.conflict().await.context("conflict")?;
    session.subscriptions().await.context("subscriptions")?;
    session.operations().await.context("operations")?;
    session.nodes().await.context("nodes")?;
    session.deletion().await.context("deletion")?;
    session.user.close().await?;
    session.album.judge()?;
    session.cluster.finish().await
}

impl Session {
    async fn open(&self, path: &str) -> Result<()> {
        self.user.goto(&format!("{}{path}", self.site.origin())).await
    }

    /// Presses each button, and waits until the element shows the text.
    async fn steps(&self, steps: &[(&str, &str, &str)]) -> Result<()> {
        for (button, element, text) in steps {
            // A live update can replace the button just before the click.
            eventually(button, START_LIMIT, async || self.user.press(button).await).await?;
            self.user.shows(element, text).await?;
        }
        Ok(())
    }

    fn file(&self, name: &str, content: &[u8]) -> Result<PathBuf> {
        let path = self.cluster.folder().join(name);
        fs::write(&path, content)?;
        Ok(path)
    }

    async fn allow_scripts(&self, allow: bool) -> Result<()> {
        let parameters = json!({ "value": !allow });
        self.user.tools("Emulation.setScriptExecutionDisabled", parameters).await.map(drop)
    }

    /// Uploads from other sites and truncated uploads store nothing.
    async fn bad_uploads(&mut self) -> Result<()> {
        let part = "--b\r\ncontent-disposition: form-data; name=\"file\"; filename=\"x\"\r\n\r\n\
                    {\"id\":\"forged\",\"document\":{}}\n";
        for path in [ATTACHMENTS, "/studio/database/import?db=shop"] {
            for (from, end) in [("cross-site", "\r\n--b--\r\n"), ("same-origin", "")] {
                let headers =
                    [("sec-fetch-site", from), ("content-type", "multipart/form-data; boundary=b")];
                let body = format!("{part}{end}").into();
                let status = self.site.send(Method::POST, path, &headers, body).await?.status;
                assert!(status >= 400 && (status == 403) == (from == "cross-site"), "{status}");
            }
        }
        assert!(self.admin.document("shop", "a").await?.attachments.is_empty());
        assert!(self.admin.document("shop", "forged").await.is_err());
        Ok(())
    }

    async fn attachments(&mut self) -> Result<()> {
        let size: u32 = scaled(3, 200) << 20;
        let content: Vec<u8> = (0..size / 4).flat_map(u32::to_le_bytes).collect();
        self.open(ATTACHMENTS).await?;
        self.user.choose_file("#file", &self.file("Åbo.html", b"<script></script>")?).await?;
        self.steps(&[("Upload", "#notice", "“Åbo.html” saved")]).await?;
        let link = "/studio/document/attachments/download?db=shop&id=a&name=%C3%85bo.html";
        assert_eq!(self.site.get(link).await?.header("content-type"), "application/octet-stream");

        let file = self.file("Åbo.html", &content)?;
        self.user.choose_file("#file", &file).await?;
        self.steps(&[("Upload", "[role=alert]", "is already attached")]).await?;
        self.allow_scripts(false).await?;
        self.open(ATTACHMENTS).await?;
        self.user.click("#replace").await?;
        self.user.choose_file("#file", &file).await?;
        self.steps(&[("Upload", "tbody", "MiB"), ("Content", "aside", "Åbo.html")]).await?;
        self.user.press("Åbo.html").await?;
        assert!(fs::read(self.user.downloaded("bo.html").await?)? == content);
        self.allow_scripts(true).await
    }

    async fn export_and_import(&mut self) -> Result<()> {
        self.open("/studio/database/import?db=shop").await?;
        self.user.press("Export").await?;
        let file = self.user.downloaded("shop.rookery").await?;
        self.open("/studio/database/import?db=copy").await?;
        self.user.choose_file("#file", &file).await?;
        self.steps(&[("Import", "#import-result", "Imported 1 document, 1 attachment.")]).await?;
        self.album.shoot(&self.user, "imported").await?;
        let original = self.admin.document("shop", "a").await?;
        let copy = self.admin.document("copy", "a").await?;
        assert_eq!((copy.json, copy.attachments), (original.json, original.attachments));

        self.user.click("#jsonl").await?;
        self.user.press("Export").await?;
        let file = self.user.downloaded("copy.jsonl").await?;
        self.user.choose_file("#file", &file).await?;
        self.steps(&[("Import", "#import-result", "did not finish")]).await?;
        self.album.shoot(&self.user, "import-failed").await?;
        self.user.click("option[value=skip]").await?;
        self.user.choose_file("#file", &file).await?;
        self.steps(&[("Import", "#import-result", "Skipped: existing (1)")]).await?;

        self.user.choose_file("#file", &self.file("codes.csv", b"code,n\n0E8,1.10\n")?).await?;
        self.user.fill("#id_field", "code").await?;
        self.steps(&[("Preview", "#import-result", "code=text, n=number")]).await?;
        self.album.shoot(&self.user, "import-preview").await?;
        // The page keeps the file and the options. The import would fail if the preview had stored the document.
        self.steps(&[("Import", "#import-result", "Imported 1 document.")]).await?;
        assert_eq!(self.admin.document("copy", "0E8").await?.collection, "codes");

        self.open(ATTACHMENTS).await?;
        self.steps(&[
            ("Delete", "h1", "Delete the attachment"),
            ("Delete this attachment", "main", "No attachments yet"),
        ])
        .await
    }

    async fn conflict(&mut self) -> Result<()> {
        let (page, database) = ("/studio/document?db=shop&id=a", "shop".to_owned());
        assert!(!self.site.get(page).await?.text().contains("open conflict"));
        let mut conflicts = ConflictServiceClient::new(self.admin.channel.clone());
        let strategy = ConflictStrategy::Manual.into();
        let rules = vec![ConflictRule { collection: String::new(), strategy }];
        let request =
            SetConflictRulesRequest { database: database.clone(), rules, ..Default::default() };
        conflicts.set_conflict_rules(request).await?;
        let versions = vec![ForeignVersion {
            id: "a".to_owned(),
            json: br#"{"n":2}"#.to_vec(),
            modified_unix_ms: 1,
            vector: vec![VectorPart { source: "1".repeat(32), index: 1 }],
            ..Default::default()
        }];
        conflicts
            .merge_documents(MergeDocumentsRequest { database, versions, ..Default::default() })
            .await?;
        self.open(page).await?;
        self.user.shows("#conflicted", "open conflict").await?;
        self.album.shoot(&self.user, "conflict").await?;
        self.user.press("Compare the versions").await?;
        self.user.shows("#version-1 pre", "\"n\": 2").await?;
        self.user.console().await?; // Discards the error statuses of refused forms.
        self.album.shown(&self.user, "conflict-versions").await?;
        self.user.click("#version-1 button").await?;
        self.user.shows("#conflicts", "No conflicts").await?;
        assert_eq!(self.admin.document("shop", "a").await?.json, br#"{"n":2}"#);
        Ok(())
    }

    async fn subscriptions(&self) -> Result<()> {
        self.open("/studio/database/subscription?db=shop").await?;
        self.user.fill("#name", "billing").await?;
        self.user.fill("#query", "from A limit 1").await?;
        self.user.click("#from-start").await?;
        self.steps(&[("Save", "[role=alert]", "Nothing was changed")]).await?;
        self.user.fill("#query", "from A").await?;
        self.steps(&[("Save", "tbody", "billing"), ("Edit", ".cm-content", "from A")]).await?;
        self.user.fill("#query", "from B").await?;
        self.steps(&[
            ("Save", "tbody", "from B"),
            ("Disable", "h1", "Disable billing?"),
            ("Disable this subscription", "tbody", "disabled"),
            ("Enable", "h1", "Enable billing?"),
            ("Enable this subscription", "tbody", "no worker"),
            ("Delete", "h1", "Delete billing?"),
            ("Delete this subscription", "main", "No subscriptions yet"),
        ])
        .await
    }

    async fn operations(&mut self) -> Result<()> {
        self.open("/studio/database?db=sample").await?;
        self.user.console().await?; // Clears the error statuses of the refused forms.
        self.album.shown(&self.user, "empty").await?;
        self.steps(&[("Create sample data", "#state", "done"), ("Documents", ".chips", "Orders")])
            .await?;
        self.open("/studio/database/storage?db=sample").await?;
        self.steps(&[("Compact", "#state", "done")]).await?;
        self.album.shoot(&self.user, "compacted").await?;

        // The operation starts after the page has loaded, so only a live update can show it.
        self.open("/studio/database/operations?db=large").await?;
        let database = "large".to_owned();
        let request = CreateSampleDataRequest { database, scale: 1000, ..Default::default() };
        self.admin.databases().create_sample_data(request).await?;
        self.user.shows("tbody", "running").await?;
        self.album.shoot(&self.user, "running").await?;
        self.steps(&[
            ("Cancel", "h1", "Cancel “Create sample data”?"),
            ("Cancel this operation", "#state", "cancelled"),
        ])
        .await
    }

    async fn nodes(&mut self) -> Result<()> {
        for path in ["/studio", "/studio/databases", "/studio/database/nodes?db=sample"] {
            assert!(self.site.get(path).await?.text().contains("under-replicated"), "{path}");
        }
        self.open("/studio/database/nodes?db=shop").await?;
        self.album.shoot(&self.user, "one-node").await?;
        for (button, voters, confirmation, result) in [
            ("Add", "2 voters", "Add this node", "Demote"),
            ("Demote", "1 voter", "Demote", "learner"),
            ("Promote", "2 voters", "Promote", "voter"),
            ("Remove", "1 voter", "Remove this node", "no replica"),
        ] {
            self.steps(&[
                (button, ".note", voters),
                (confirmation, "#state", "done"),
                ("Nodes", "#members", result),
            ])
            .await?;
        }
        self.user.click("#leader option:last-child").await?;
        self.steps(&[("Save preference", "#members", "preferred")]).await?;
        self.user.fill("#replicas", "2").await?;
        self.steps(&[
            ("Save replicas", ".note", "copied to 1 node"),
            ("Save", "#members", "following"),
        ])
        .await
    }

    async fn deletion(&self) -> Result<()> {
        let delete = async |name: &str| {
            self.open(&format!("/studio/database/delete?db={name}")).await?;
            self.user.click("#keep option[value='7']").await?;
            self.user.fill("#typed", name).await?;
            self.steps(&[("Delete this database", "tbody", name)]).await
        };
        delete("copy").await?;
        self.user.fill("[name=name]", "shop").await?;
        self.steps(&[("Restore", "[role=alert]", "Another database has this name")]).await?;
        self.user.fill("[name=name]", "restored").await?;
        self.steps(&[("Restore", "#notice", "“restored” restored")]).await?;
        assert_eq!(self.admin.get("restored", "a").await?, br#"{"n":1}"#);
        delete("large").await?;
        self.steps(&[
            ("Destroy", "h1", "Destroy large?"),
            ("Destroy this database", "main", "No deleted databases"),
        ])
        .await
    }
}
