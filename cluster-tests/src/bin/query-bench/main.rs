//! Measures queries and indexes on three nodes, alternating with PostgreSQL on the same machine.
#![allow(clippy::print_stdout)] // Prints its results.

mod measure;

use std::{
    cell::Cell,
    fmt::Display,
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use cluster_tests::{
    caller::Caller,
    cluster::Cluster,
    indexes,
    queries::postgres::{Connection, Postgres},
    request, writes,
};
use futures::{StreamExt as _, TryStreamExt as _, future::try_join_all, stream};
use measure::{Samples, timed};
use rookery_proto::document::v1::{PutDocumentRequest, QueryDocumentsRequest};
use tonic::{Code, Request};

/// The name of the main database, and of its table in PostgreSQL.
const DATABASE: &str = "orders";
/// The name of a copy without indexes.
const PLAIN: &str = "plain";
const COLLECTION: &str = "Orders";
const FIELDS: [&str; 5] = ["Number", "Customer", "Country", "Freight", "Day"];
const BATCH: usize = 1_000;
const ROUNDS: usize = 3;
const READERS: usize = 16;
const WRITERS: usize = 64;
const HEAVY_QUERIES: usize = 4;
const SIZE_DOCUMENTS_MAX: usize = 50_000;
const BUILD_LIMIT: Duration = Duration::from_secs(1800);
const DEADLINE_MAX: Duration = Duration::from_secs(60);
/// A prime, so that multiplying by it permutes the document numbers.
const SHUFFLE: usize = 2_654_435_761;
const SCAN: &str = "from Orders where Freight > 900 select count()";

/// Measure queries and indexes on a local three-node cluster and on PostgreSQL
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Number of generated documents
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1_000..))]
    documents: u32,
    /// Duration of one round of a measurement, in milliseconds
    #[arg(long, default_value_t = 1_000)]
    round_ms: u64,
}

struct Bench {
    cluster: Cluster,
    connections: Vec<Connection>,
    documents: usize,
    round: Duration,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let Arguments { documents, round_ms } = Arguments::parse();
    let (documents, round) = (documents as usize, Duration::from_millis(round_ms));
    let postgres = Postgres::start(&["shared_buffers=512MB", "max_wal_size=4GB"]).await?;
    let connections = try_join_all((0..WRITERS).map(|_| postgres.connect())).await?;
    let cluster = Cluster::start_with(3, &[("clients.calls_per_second", "0")]).await?;
    let mut bench = Bench { cluster, connections, documents, round };
    println!("{documents} documents of about {} bytes.", order(1, documents).1.len());
    println!("Rookery: three nodes, mutual TLS, encryption at rest, calls to the leader.");
    println!("PostgreSQL: one server, Unix socket, no encryption, statements not prepared.\n");
    row("measurement", "Rookery", "PostgreSQL");
    row("---", "---", "---");
    bench.load().await?;
    bench.back_fill().await?;
    let scan_time = bench.scan().await?;
    for (rows, clients) in [(1, 1), (1, READERS), (20, 1), (100, 1)] {
        bench.lookups(rows, clients).await?;
    }
    bench.other_calls("without other load").await?;
    bench.overload("too long", SCAN, (scan_time / 2).max(Duration::from_millis(100))).await?;
    let groups = "from Orders group by Note order by count() select Note, count() limit 1";
    bench.overload("too large", groups, DEADLINE_MAX).await?;
    bench.puts().await?;
    bench.entry_size().await?;
    bench.cluster.finish().await
}

fn row(name: impl Display, rookery: impl Display, postgres: impl Display) {
    println!("| {name} | {rookery} | {postgres} |");
}

/// Returns the ID and the JSON of a document. Within `count` documents, `Number` is unique and unrelated to the ID.
fn order(at: usize, count: usize) -> (String, String) {
    let mixed = at * SHUFFLE;
    let (number, customer, country) = (mixed % count, mixed % 49_999, mixed % 53);
    let (freight, day) = (mixed % 997, mixed % 3_653);
    let json = format!(
        r#"{{"Number":{number},"Customer":"customers/{customer}","Country":"country {country}","Freight":{freight}.25,"Day":{day},"Note":"{mixed:x<120}"}}"#
    );
    (format!("orders/{at:08}"), json)
}

async fn load_rookery(caller: &Caller, database: &str, count: usize) -> Result<()> {
    let batches = (0..count).step_by(BATCH).map(async |first| {
        let orders = (first..count.min(first + BATCH)).map(|at| order(at, count));
        let puts = orders.map(|(id, json)| writes::put_in(&id, COLLECTION, &json));
        caller.batch(database, puts.collect()).await.map(drop)
    });
    Ok(stream::iter(batches).buffer_unordered(2).try_collect::<()>().await?)
}

async fn load_postgres(connection: &mut Connection, table: &str, count: usize) -> Result<()> {
    connection.query(&format!("create table {table} (id text primary key, doc jsonb)")).await?;
    for first in (0..count).step_by(BATCH) {
        let orders = (first..count.min(first + BATCH)).map(|at| order(at, count));
        let rows: Vec<_> = orders.map(|(id, json)| format!("('{id}', '{json}')")).collect();
        connection.query(&format!("insert into {table} values {}", rows.join(","))).await?;
    }
    Ok(())
}

async fn index_rookery(caller: &Caller, database: &str, fields: &[&str]) -> Result<()> {
    for &field in fields {
        caller.put_index(database, &indexes::definition(field, COLLECTION, &[field])).await?;
    }
    caller.wait_for_indexes(database, BUILD_LIMIT).await
}

/// Creates indexes without blocking writes. As in Rookery, the ID is the last key column.
async fn index_postgres(connection: &mut Connection, table: &str, fields: &[&str]) -> Result<()> {
    for field in fields {
        connection
            .query(&format!("create index concurrently on {table} ((doc -> '{field}'), id)"))
            .await?;
    }
    Ok(())
}

async fn select_number(connection: &mut Connection, sql: &str) -> Result<u64> {
    let cell = connection.query(sql).await?.concat().pop().flatten();
    Ok(cell.context("the statement returned no value")?.parse()?)
}

/// Returns the filter and sort order of a query for a random range of `rows` consecutive numbers.
fn random_range(field: &str, quote: &str, id: &str, rows: usize, documents: usize) -> String {
    let first = rand::random_range(0..documents - rows);
    let [low, high] = [first, first + rows - 1].map(|number| format!("{quote}{number}{quote}"));
    match rows {
        1 => format!("{field} = {low}"),
        _ => format!("{field} between {low} and {high} order by {field}{id}"),
    }
}

async fn lookup(caller: &Caller, rows: usize, documents: usize, stale_ok: bool) -> Result<()> {
    let query = format!("from Orders where {}", random_range("Number", "", "", rows, documents));
    let request = request!(DATABASE, QueryDocumentsRequest { query: query, stale_ok: stale_ok });
    let page = caller.query(request).await?;
    ensure!(page.rows.len() == rows && page.summary.index == "Number", "{:?}", page.summary);
    Ok(())
}

fn with_deadline(query: &str, deadline: Duration) -> Request<QueryDocumentsRequest> {
    let mut request = Request::new(request!(DATABASE, QueryDocumentsRequest { query: query }));
    request.set_timeout(deadline);
    request
}

impl Bench {
    async fn leader(&mut self, database: &str) -> Result<Caller> {
        let node = self.cluster.leader(database).await?;
        self.cluster.admin(node)
    }

    async fn create(&mut self, database: &str) -> Result<Caller> {
        self.cluster.admin(0)?.create_database(database, 3).await?;
        self.leader(database).await
    }

    fn rate(&self, time: Duration) -> String {
        format!("{:.0} documents/s", self.documents as f64 / time.as_secs_f64())
    }

    async fn load(&mut self) -> Result<()> {
        let leader = self.create(DATABASE).await?;
        let rookery = timed(load_rookery(&leader, DATABASE, self.documents)).await?;
        let postgres =
            timed(load_postgres(&mut self.connections[0], DATABASE, self.documents)).await?;
        // Otherwise autovacuum would run during Rookery's turn.
        self.connections[0].query("vacuum analyze").await?;
        row("load in batches", self.rate(rookery), self.rate(postgres));
        Ok(())
    }

    async fn back_fill(&mut self) -> Result<()> {
        let leader = self.leader(DATABASE).await?;
        let rookery = timed(index_rookery(&leader, DATABASE, &FIELDS[..1])).await?;
        let postgres =
            timed(index_postgres(&mut self.connections[0], DATABASE, &FIELDS[..1])).await?;
        self.connections[0].query("analyze; checkpoint").await?;
        row("back-fill", self.rate(rookery), self.rate(postgres));
        Ok(())
    }

    /// Returns Rookery's median time for a scan.
    async fn scan(&mut self) -> Result<Duration> {
        let leader = self.leader(DATABASE).await?;
        let (mut rookery, mut postgres) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            let start = Instant::now();
            let page = leader.query(with_deadline(SCAN, DEADLINE_MAX)).await?;
            rookery.push(start.elapsed());
            let start = Instant::now();
            let sql = "select count(*) from orders where doc -> 'Freight' > '900'";
            let count = select_number(&mut self.connections[0], sql).await?;
            postgres.push(start.elapsed());
            let expected = format!(r#"{{"Count":{count}}}"#).into_bytes();
            ensure!(page.rows.first().is_some_and(|it| it.json == expected), "the counts differ");
        }
        rookery.sort();
        postgres.sort();
        row("scan", self.rate(rookery[ROUNDS / 2]), self.rate(postgres[ROUNDS / 2]));
        Ok(rookery[ROUNDS / 2])
    }

    async fn lookups(&mut self, rows: usize, clients: usize) -> Result<()> {
        let mut callers = vec![self.leader(DATABASE).await?; clients];
        let Self { documents, round, .. } = *self;
        let [mut linearizable, mut stale, mut postgres] = <[Samples; 3]>::default();
        for _ in 0..ROUNDS {
            for (samples, stale_ok) in [(&mut linearizable, false), (&mut stale, true)] {
                let query =
                    async |caller: &mut Caller| lookup(caller, rows, documents, stale_ok).await;
                samples.record(round, &mut callers, query).await?;
            }
            let select = async |connection: &mut Connection| {
                let range = random_range("doc -> 'Number'", "'", ", id", rows, documents);
                let found =
                    connection.query(&format!("select id, doc from orders where {range}")).await?;
                ensure!(found.len() == rows);
                Ok(())
            };
            postgres.record(round, &mut self.connections[..clients], select).await?;
        }
        let name = if rows == 1 { "point query".into() } else { format!("range of {rows} rows") };
        row(format!("{name}, {clients} at a time"), linearizable, postgres);
        row("the same with `stale_ok`", stale, "");
        Ok(())
    }

    /// Inserts documents with 1 and 5 indexes, alternating with a database of the same size that has none.
    async fn puts(&mut self) -> Result<()> {
        load_rookery(&self.create(PLAIN).await?, PLAIN, self.documents).await?;
        load_postgres(&mut self.connections[0], PLAIN, self.documents).await?;
        let counter = Cell::new(self.documents);
        for (count, added) in [(1, &[][..]), (FIELDS.len(), &FIELDS[1..])] {
            index_rookery(&self.leader(DATABASE).await?, DATABASE, added).await?;
            index_postgres(&mut self.connections[0], DATABASE, added).await?;
            self.connections[0].query("vacuum analyze").await?;
            let [mut plain, mut indexed] = <[[Samples; 2]; 2]>::default();
            for _ in 0..2 * ROUNDS {
                self.insert(PLAIN, &counter, &mut plain).await?;
                self.insert(DATABASE, &counter, &mut indexed).await?;
            }
            let [rookery, postgres] = [0, 1].map(|side: usize| {
                let (rate, plain) = (indexed[side].per_second(), plain[side].per_second());
                format!("{rate:.0}/s, {:.0} % of {plain:.0}/s", 100.0 * rate / plain)
            });
            row(format!("put, {WRITERS} at a time, indexes: {count}"), rookery, postgres);
        }
        Ok(())
    }

    /// Inserts new documents for one round in Rookery, and for one in PostgreSQL.
    async fn insert(
        &mut self,
        name: &str,
        counter: &Cell<usize>,
        [rookery, postgres]: &mut [Samples; 2],
    ) -> Result<()> {
        let mut callers = vec![self.leader(name).await?; WRITERS];
        let documents = self.documents;
        let next = || order(counter.replace(counter.get() + 1), documents);
        let put = async |caller: &mut Caller| {
            let ((id, json), collection) = (next(), COLLECTION.to_owned());
            let request =
                request!(name, PutDocumentRequest { id: id, json: json, collection: collection });
            caller.documents().put_document(request).await?;
            anyhow::Ok(())
        };
        rookery.record(self.round * 2, &mut callers, put).await?;
        let insert = async |connection: &mut Connection| {
            let (id, json) = next();
            connection
                .query(&format!("insert into {name} values ('{id}', '{json}')"))
                .await
                .map(drop)
        };
        postgres.record(self.round * 2, &mut self.connections, insert).await
    }

    /// Measures other calls while queries on the same node run into a limit.
    async fn overload(&mut self, name: &str, query: &str, deadline: Duration) -> Result<()> {
        let leader = self.leader(DATABASE).await?;
        let is_done = Cell::new(false);
        let heavy = (0..HEAVY_QUERIES).map(async |_| {
            loop {
                let start = Instant::now();
                let outcome = match leader.query(with_deadline(query, deadline)).await {
                    Ok(_) => "no error: too few documents to reach the limit".to_owned(),
                    Err(status) => {
                        let code = status.code();
                        ensure!(
                            matches!(code, Code::DeadlineExceeded | Code::ResourceExhausted),
                            status
                        );
                        format!("{code:?}: {}", status.message())
                    }
                };
                if is_done.get() {
                    return anyhow::Ok(format!("after {:.1?}, {outcome}", start.elapsed()));
                }
            }
        });
        let light = async {
            self.other_calls(&format!("beside {HEAVY_QUERIES} queries that are {name}")).await?;
            is_done.set(true);
            anyhow::Ok(())
        };
        let (outcomes, ()) = tokio::try_join!(try_join_all(heavy), light)?;
        row(format!("query that is {name}, deadline {deadline:.1?}"), &outcomes[0], "");
        Ok(())
    }

    async fn other_calls(&mut self, situation: &str) -> Result<()> {
        let callers = &mut [self.leader(DATABASE).await?];
        let Self { documents, round, .. } = *self;
        let [mut gets, mut puts, mut queries] = <[Samples; 3]>::default();
        for _ in 0..ROUNDS {
            let id = || order(rand::random_range(0..documents), documents).0;
            gets.record(round, callers, async |it| Ok(it.get(DATABASE, &id()).await.map(drop)?))
                .await?;
            puts.record(round, callers, async |it| {
                Ok(it.put(DATABASE, "probe", "{}").await.map(drop)?)
            })
            .await?;
            queries
                .record(round, callers, async |it| lookup(it, 1, documents, false).await)
                .await?;
        }
        for (name, samples) in [("get", gets), ("put", puts), ("point query", queries)] {
            row(format!("{name} {situation}"), samples, "");
        }
        Ok(())
    }

    /// Measures disk usage on a separate, small node. In the main cluster, log compaction would distort the result.
    async fn entry_size(&mut self) -> Result<()> {
        let count = self.documents.min(SIZE_DOCUMENTS_MAX);
        let entries = (count * FIELDS.len()) as u64;
        let mut single = Cluster::start(1).await?;
        single.admin(0)?.create_database(DATABASE, 1).await?;
        load_rookery(&single.admin(0)?, DATABASE, count).await?;
        let before = table_bytes(&mut single).await?;
        index_rookery(&single.admin(0)?, DATABASE, &FIELDS).await?;
        let rookery =
            table_bytes(&mut single).await?.checked_sub(before).context("the store shrank")?;

        let (connection, size) = (&mut self.connections[0], "select pg_indexes_size('sizes')");
        load_postgres(connection, "sizes", count).await?;
        let before = select_number(connection, size).await?;
        index_postgres(connection, "sizes", &FIELDS).await?;
        let postgres = select_number(connection, size).await? - before;
        row(
            format!("bytes on disk per entry, of {entries} entries"),
            rookery / entries,
            postgres / entries,
        );
        single.finish().await
    }
}

/// Returns the size of the table files of a single node. A restart first moves all data into them.
async fn table_bytes(single: &mut Cluster) -> Result<u64> {
    single.nodes[0].stop().await?;
    single.nodes[0].start()?;
    single.ready().await?;
    // Stop the node first, because a running compaction keeps two copies of the data on disk.
    single.nodes[0].stop().await?;
    let mut bytes = 0;
    for entry in fs::read_dir(single.nodes[0].data().join("store"))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "sst") {
            bytes += path.metadata()?.len();
        }
    }
    single.nodes[0].start()?;
    single.ready().await?;
    Ok(bytes)
}
