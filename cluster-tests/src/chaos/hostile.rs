//! A hostile tenant: a User who sends the most expensive requests that the cluster accepts, and those just beyond.

use std::time::Duration;

use anyhow::{Context as _, Result};
use rookery_proto::{
    document::v1::{BatchWriteRequest, ListDocumentsRequest, QueryDocumentsRequest, Write},
    index::v1::ListIndexesRequest,
    security::v1::{Access, Clearance},
};
use tokio::task::JoinSet;
use tonic::Code;

use crate::{
    caller::{Caller, reason},
    cluster::Cluster,
    identity::Identity,
    indexes::{definition, full_text},
    pages::Browser,
    writes::{merge_patch, put, put_in},
};

/// More databases than a small machine has cores.
const DATABASES: [&str; 3] = ["hostile-a", "hostile-b", "hostile-c"];
const DOCUMENT_BYTES: usize = 4_190_000;
const MEMBERS: usize = 99_000;
const WIDE_DOCUMENTS: usize = 12;
/// Concurrent copies of each kind of read on each node.
const READERS: usize = 6;
/// Connections to each node that send bursts of short queries, and the queries in one burst of a connection.
const BURST_CONNECTIONS: usize = 8;
const BURST_QUERIES: usize = 250;
const BURST_PAUSE: Duration = Duration::from_secs(5);
const TINY_DOCUMENTS: usize = 6_000;
/// Keeps a refused request from spinning.
const PAUSE: Duration = Duration::from_millis(20);
const PAGE: &str =
    "/studio/documents?db=hostile-a&collection=Pages&columns=g,h,i,j,k,l,m,n,o,p,q,r,s,t,u";

/// A User with Read/Write access to several databases with ordinary indexes.
pub struct Tenant {
    /// The User's certificate.
    pub identity: Identity,
    /// Batches that are rolled back at their last write, so that they can be sent again and again.
    batches: Vec<Vec<Write>>,
    burst_queries: usize,
    /// Describes the largest accepted request of each kind.
    pub accepted: Vec<String>,
}

impl Tenant {
    /// Creates the databases, and finds the largest accepted size of each expensive write. All sizes are divided by
    /// `scale`.
    ///
    /// # Errors
    /// A call fails for another reason than its cost.
    pub async fn prepare(cluster: &mut Cluster, scale: usize) -> Result<Self> {
        let admin = cluster.admin(0)?;
        for database in DATABASES {
            admin.create_database(database, 3).await?;
            admin.put_index(database, &full_text("Text", "Products", "Name")).await?;
            admin.put_index(database, &definition("Nested", "Products", &["a"])).await?;
            for number in 0..WIDE_DOCUMENTS {
                admin
                    .batch(database, vec![put(&format!("wide/{number}"), &wide(MEMBERS / scale))])
                    .await?;
            }
        }
        for number in 0..32 / scale {
            let page = put_in(&format!("pages/{number}"), "Pages", &wide(20_000));
            admin.batch(DATABASES[0], vec![page]).await?;
        }
        let tiny = (0..TINY_DOCUMENTS / scale).map(|n| put_in(&format!("tiny/{n}"), "Tiny", "{}"));
        admin.batch(DATABASES[0], tiny.collect()).await?;
        let grants = DATABASES.map(|database| (database, Access::ReadWrite));
        let identity = cluster.register("hostile", Clearance::User, &grants).await?;
        let caller = cluster.nodes[0].caller(Some(&identity))?;
        let burst_queries = BURST_QUERIES / scale;
        let mut tenant =
            Self { identity, batches: Vec::new(), burst_queries, accepted: Vec::new() };
        tenant
            .add(
                &caller,
                "bytes of text that normalises to 11 times its size",
                DOCUMENT_BYTES / scale,
                text,
            )
            .await?;
        tenant
            .add(&caller, "bytes inside 62 nested objects", DOCUMENT_BYTES / scale, nested)
            .await?;
        tenant.add(&caller, "patches of wide documents", WIDE_DOCUMENTS, patches).await?;
        Ok(tenant)
    }

    /// Adds the batch of the given size. If that costs too much, also adds the largest one that does not.
    async fn add(
        &mut self,
        caller: &Caller,
        unit: &str,
        mut size: usize,
        writes: fn(usize) -> Vec<Write>,
    ) -> Result<()> {
        let batch = |size| [writes(size), vec![merge_patch("missing", "{}")]].concat();
        let size_max = size;
        self.batches.push(batch(size));
        loop {
            let status = caller.batch(DATABASES[0], batch(size)).await.err();
            let status = status.context("the patch of a missing document succeeded")?;
            if status.code() == Code::NotFound {
                break;
            }
            anyhow::ensure!(size > 1 && reason(&status) == "LIMIT_EXCEEDED", "{unit}: {status}");
            size = size * 3 / 4;
        }
        if size < size_max {
            self.batches.push(batch(size));
        }
        self.accepted.push(format!("{size} {unit}"));
        Ok(())
    }

    /// Sends all requests to all nodes without pause, until the result is dropped.
    ///
    /// # Errors
    /// The key cannot be loaded.
    pub fn attack(&self, cluster: &Cluster) -> Result<JoinSet<()>> {
        let mut tasks = JoinSet::new();
        let callers = cluster.everywhere(Some(&self.identity))?;
        for (caller, database) in callers.iter().zip(DATABASES) {
            for writes in &self.batches {
                let (database, writes) = (database.to_owned(), writes.clone());
                let request = BatchWriteRequest { database, writes, ..Default::default() };
                repeat(&mut tasks, caller, move |caller| {
                    let request = request.clone();
                    async move { drop(caller.documents().batch_write(request).await) }
                });
            }
        }
        for (node, caller) in cluster.nodes.iter().zip(&callers) {
            for _ in 0..READERS {
                let mut browser = Browser::new(node, Some(&self.identity))?;
                tasks.spawn(async move {
                    loop {
                        drop(browser.get(PAGE).await);
                        tokio::time::sleep(PAUSE).await;
                    }
                });
                repeat(&mut tasks, caller, read);
            }
            for _ in 0..BURST_CONNECTIONS {
                let count = self.burst_queries;
                repeat(&mut tasks, &node.caller(Some(&self.identity))?, move |it| burst(it, count));
            }
        }
        Ok(tasks)
    }
}

fn repeat<F: Future<Output = ()> + Send>(
    tasks: &mut JoinSet<()>,
    caller: &Caller,
    call: impl Fn(Caller) -> F + Send + 'static,
) {
    let caller = caller.clone();
    tasks.spawn(async move {
        loop {
            call(caller.clone()).await;
            tokio::time::sleep(PAUSE).await;
        }
    });
}

/// Sends one expensive read of each kind. They are stale reads, so that they do not wait for the hostile writes.
async fn read(caller: Caller) {
    let (database, stale_ok) = (|| DATABASES[0].to_owned(), true);
    let list = ListDocumentsRequest {
        database: database(),
        page_size: 1_000,
        ids_only: true,
        stale_ok,
        ..Default::default()
    };
    let index = ListIndexesRequest { database: database(), name: "Text".to_owned(), stale_ok };
    let query = "from Pages where g = 1 or h = 1 or i = 1".to_owned();
    let query =
        QueryDocumentsRequest { database: database(), query, stale_ok, ..Default::default() };
    let (mut documents, mut indexes) = (caller.documents(), caller.indexes());
    drop(tokio::join!(
        documents.list_documents(list),
        indexes.list_indexes(index),
        caller.query(query),
        caller.get(DATABASES[0], "wide/0"),
    ));
}

/// Sends many queries at once. Each is too short to be announced as heavy work.
async fn burst(caller: Caller, count: usize) {
    let query = QueryDocumentsRequest {
        database: DATABASES[0].to_owned(),
        query: "from Tiny where a = 1".to_owned(),
        stale_ok: true,
        ..Default::default()
    };
    futures::future::join_all((0..count).map(|_| caller.query(query.clone()))).await;
    tokio::time::sleep(BURST_PAUSE).await;
}

fn wide(members: usize) -> String {
    let member = |number: u64| format!(r#""{:x}":0"#, number * 2_654_435_761 % (1 << 32));
    format!("{{{}}}", (0..members as u64).map(member).collect::<Vec<_>>().join(","))
}

fn text(bytes: usize) -> Vec<Write> {
    vec![put_in("text", "Products", &format!(r#"{{"Name":"{}"}}"#, "\u{fdfa}".repeat(bytes / 3)))]
}

fn nested(bytes: usize) -> Vec<Write> {
    let json = format!(r#"{}"{}"{}"#, r#"{"a":"#.repeat(63), "x".repeat(bytes), "}".repeat(63));
    vec![put_in("nested", "Products", &json)]
}

fn patches(count: usize) -> Vec<Write> {
    (0..count).map(|number| merge_patch(&format!("wide/{number}"), r#"{"b":1}"#)).collect()
}
