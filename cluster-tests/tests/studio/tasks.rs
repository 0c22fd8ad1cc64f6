//! A SQL import and each kind of task in a real browser, with PostgreSQL and other databases of the same cluster.

use std::fs;

use anyhow::{Result, ensure};
use cluster_tests::{
    browser::{self, Browser, Profile},
    cluster::{Cluster, START_LIMIT},
    sql::{PASSWORD, Server, USER},
    wait::eventually,
};

use crate::screens::Album;

const TABLES: &str = "
    CREATE TABLE orders (id int PRIMARY KEY, customer text);
    CREATE TABLE items (order_id int CONSTRAINT parent REFERENCES orders, product text);
    INSERT INTO orders VALUES (1, 'Ada'), (2, NULL);
    INSERT INTO items VALUES (1, 'tea'), (2, 'milk');
    CREATE TABLE buyers (document_id text, name text CONSTRAINT named CHECK (name IS NOT NULL))";

struct Session<'a> {
    cluster: &'a Cluster,
    postgres: Server,
    user: Browser,
    album: Album,
}

#[tokio::test]
async fn tables_are_imported_and_sent_on_by_each_kind_of_task() -> Result<()> {
    if !browser::prepare("the pages of tasks and of the SQL import") {
        return Ok(());
    }
    let (mut cluster, postgres) = tokio::try_join!(Cluster::start(1), Server::start(true))?;
    // The destination of a task stops together with its node.
    cluster.expect_in_logs("a task cannot send its changes");
    let profile = Profile::with(&cluster.package.with_file_name("ca.crt"), &cluster.administrator)?;
    let (user, album) = (Browser::open(profile).await?, Album::new("tasks")?);
    let mut session = Session { cluster: &cluster, postgres, user, album };
    session.prepare().await?;
    session.import().await?;
    session.sql_etl().await?;
    session.cluster_connection().await?;
    session.document_etl().await?;
    session.replication().await?;
    let Session { user, album, .. } = session;
    user.close().await?;
    album.judge()?;
    cluster.finish().await
}

impl Session<'_> {
    async fn prepare(&self) -> Result<()> {
        self.postgres.query(TABLES).await?;
        for database in ["shop", "copy"] {
            self.cluster.admin(0)?.create_database(database, 1).await?;
        }
        for address in [self.postgres.address, self.cluster.nodes[0].addresses.client] {
            self.run(&format!("cluster outbound allow {address} --internal --yes")).await?;
        }
        let password = self.cluster.folder().join("erp.password");
        fs::write(&password, PASSWORD)?;
        self.run(&format!(
            "connstr put shop erp {} --user {USER} --pin {} --secret-file {} --purpose sql-migration,etl",
            self.postgres.target(),
            self.postgres.thumbprint,
            password.display()
        ))
        .await
    }

    async fn import(&mut self) -> Result<()> {
        self.open("import-sql?db=shop").await?;
        self.press("List tables", "main", "Primary key: id").await?;
        self.user.fill("[name='collection:orders']", "Orders").await?;
        self.user.click("[name='mode:orders:items.parent'] [value=embed]").await?;
        self.user.fill("[name='field:orders:items.parent']", "lines").await?;
        self.user.click("[name=preview][value=orders]").await?;
        let preview = self.user.shows("#preview", "\"product\"").await?;
        ensure!(preview.contains("Orders/") && preview.contains("\"lines\""), "{preview}");
        self.album.shown(&self.user, "sql-import").await?;
        self.press("Start import", "h1", "SQL import").await?;
        self.wait_for("shop", "Orders/1", "tea").await?;
        self.wait_for("shop", "Orders/2", "milk").await
    }

    /// The server refuses the row of `Orders/2` until its constraint is dropped.
    async fn sql_etl(&mut self) -> Result<()> {
        self.open("tasks/new?db=shop&kind=sql-etl").await?;
        for (field, text) in [
            ("#name", "report"),
            ("[name=table0]", "buyers"),
            ("#collections0", "Orders"),
            ("#script0", "throw new Error('unfinished')"),
        ] {
            self.user.fill(field, text).await?;
        }
        self.press("Test script", "#test [role=alert]", "unfinished").await?;
        self.user.fill("#script0", "loadTo('buyers', { name: this.customer })").await?;
        self.press("Test script", "#test pre", "Ada").await?;
        self.user.console().await?; // Discards the error status of the failed test run.
        self.album.shown(&self.user, "test-run").await?;
        self.press("Save", "#failed", "Orders/2").await?;
        self.album.shown(&self.user, "failed-documents").await?;

        self.postgres.query("ALTER TABLE buyers DROP CONSTRAINT named").await?;
        self.press("Retry documents", "#notice", "retried").await?;
        self.wait_for_buyers(&["Orders/1", "Orders/2"]).await?;
        self.postgres.query("INSERT INTO buyers VALUES ('stale', 'Bob')").await?;
        self.press("Clean and reset", ".note.warn", "did not write: buyers").await?;
        self.album.shown(&self.user, "task-reset").await?;
        self.press("Clean and reset this task", "#notice", "reset").await?;
        self.wait_for_buyers(&["Orders/1", "Orders/2"]).await?;
        self.delete().await
    }

    async fn cluster_connection(&self) -> Result<()> {
        self.open("connection-string?db=shop&kind=cluster&purpose=etl").await?;
        let address = self.cluster.nodes[0].addresses.client.to_string();
        for (field, text) in
            [("#name", "west"), ("#address", address.as_str()), ("#cluster_database", "copy")]
        {
            self.user.fill(field, text).await?;
        }
        self.user.click("#replication").await?;
        self.user.click("#trust [value=ca]").await?;
        self.user.choose_file("#file", &self.cluster.package.with_file_name("ca.crt")).await?;
        self.press("Save", "#notice", "Download its certificate").await?;
        self.user.press("Certificate").await?;
        let file = self.user.downloaded("west.crt").await?;
        let grant = "--name west --clearance user --db copy:rw --yes";
        self.run(&format!("cert upload {} {grant}", file.display())).await
    }

    async fn document_etl(&mut self) -> Result<()> {
        self.open("tasks/new?db=shop&kind=etl").await?;
        self.user.fill("#name", "names").await?;
        self.user.fill("#collections0", "Orders").await?;
        self.user.fill("#script0", "loadTo(").await?;
        self.press("Save", "[role=alert]", "Nothing was changed").await?;
        self.user.fill("#script0", "loadTo('Names', { name: this.customer })").await?;
        self.press("Save", "#notice", "saved").await?;
        self.wait_for("copy", "Orders/1/Names/1", "Ada").await?;
        // Saving the editor unchanged keeps the definition.
        self.press("Edit", "h1", "Edit task").await?;
        self.user.console().await?; // Discards the error status of the refused form.
        self.album.shown(&self.user, "task-edit").await?;
        self.press("Save", "#task pre", "loadTo('Names'").await?;
        self.delete().await
    }

    async fn replication(&self) -> Result<()> {
        self.press("New task", "h1", "New task").await?;
        self.user.fill("#name", "mirror").await?;
        self.press("Save", "#notice", "saved").await?;
        self.wait_for("copy", "Orders/2", "milk").await?;
        self.delete().await
    }

    async fn delete(&self) -> Result<()> {
        self.press("Delete", ".note.warn", "keeps its data").await?;
        self.press("Delete this task", ".empty", "No tasks yet").await
    }

    async fn open(&self, page: &str) -> Result<()> {
        let address = self.cluster.nodes[0].addresses.client;
        self.user.goto(&format!("https://{address}/studio/database/{page}")).await
    }

    /// Presses a button, and waits until the element shows the text.
    async fn press(&self, button: &str, element: &str, text: &str) -> Result<()> {
        // A live update can replace the button just before the click.
        eventually(button, START_LIMIT, async || self.user.press(button).await).await?;
        self.user.shows(element, text).await.map(drop)
    }

    async fn run(&self, line: &str) -> Result<()> {
        let output = self.cluster.run(0, line).await?;
        ensure!(output.code == 0, "`{line}`: {output:?}");
        Ok(())
    }

    /// Waits until a document contains the text.
    async fn wait_for(&self, database: &str, id: &str, text: &str) -> Result<()> {
        let admin = self.cluster.admin(0)?;
        eventually(&format!("{database} has {id}"), START_LIMIT, async || {
            let json = String::from_utf8(admin.document(database, id).await?.json)?;
            ensure!(json.contains(text), "it is {json}");
            Ok(())
        })
        .await
    }

    async fn wait_for_buyers(&self, expected: &[&str]) -> Result<()> {
        eventually("the table has the expected rows", START_LIMIT, async || {
            let rows = self.postgres.query("SELECT document_id FROM buyers ORDER BY 1").await?;
            ensure!(rows == expected, "it has {rows:?}");
            Ok(())
        })
        .await
    }
}
