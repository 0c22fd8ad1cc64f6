//! Runs the queries on a cluster in every mode. Each round has its own seed, database, documents and indexes.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fmt,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use futures::{StreamExt as _, stream};
use rand::{SeedableRng as _, rngs::StdRng};
use rookery_proto::{
    database::v1::DeleteDatabaseRequest,
    document::v1::QueryDocumentsRequest,
    index::v1::{IndexAction, IndexDefinition},
};

use super::{
    case::{self, Case, Expected},
    data::{self, Document, MIXED},
    generator,
    postgres::Postgres,
    reference, sql, text,
    tree::{Field, join},
};
use crate::{
    caller::Caller,
    cluster::{Cluster, START_LIMIT},
    request,
    wait::eventually,
    writes,
};

const QUERIES_PER_ROUND: usize = 500;
const NODES: usize = 3;
/// One node has no replica, and forwards its queries.
const REPLICAS: u32 = 2;
/// Number of indexes whose back-fill is stopped. The first indexes of a round cover every kind.
const STOPPED_INDEXES: usize = 4;
/// Number of temporary documents that make a back-fill take several steps.
const FILLERS: usize = 2_000;
const BUILD_LIMIT: Duration = Duration::from_secs(90);
const FAILURES_SHOWN_MAX: usize = 10;

/// Options for a test run.
#[derive(Debug)]
pub struct Options {
    /// Seed of the first round. Each further round adds 1.
    pub seed: u64,
    /// Number of generated queries.
    pub count: usize,
    /// Runs each query on every node in every mode. Otherwise each mode uses one node, chosen round-robin.
    pub exhaustive: bool,
}

/// Coverage statistics of a successful run.
#[derive(Debug, Default)]
pub struct Report {
    /// Number of generated queries.
    pub queries: usize,
    /// Number of queries that return rows.
    pub with_rows: usize,
    /// Number of queries that were also compared with PostgreSQL.
    pub in_postgres: usize,
    examples: usize,
    examples_in_postgres: usize,
    modes: BTreeMap<Mode, Coverage>,
}

#[derive(Debug, Default)]
struct Coverage {
    results: usize,
    indexed: usize,
    time: Duration,
}

impl Report {
    /// Returns the number of results for which the planner chose an index when all indexes were ready.
    #[must_use]
    pub fn indexed(&self) -> usize {
        self.modes.get(&Mode::Indexes).map_or(0, |coverage| coverage.indexed)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { queries, with_rows, in_postgres, examples, examples_in_postgres, modes } = self;
        write!(f, "{examples} worked examples ({examples_in_postgres} also in PostgreSQL) ")?;
        write!(f, "and {queries} generated queries ")?;
        write!(f, "({with_rows} with rows, {in_postgres} also compared with PostgreSQL)")?;
        for (mode, Coverage { results, indexed, time }) in modes {
            write!(
                f,
                "\n{mode:?}: {results} correct results, {indexed} from an index, {time:.1?}"
            )?;
        }
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    NoIndexes,
    /// Some indexes are half built and stopped, while the others are being created.
    BackFill,
    Indexes,
    /// Pages are requested from different nodes. Some requests force an arbitrary index or a scan.
    Pages,
    Restarted,
}

/// Starts a cluster and PostgreSQL, and compares their results with those of the reference evaluator.
///
/// # Errors
/// Returns an error if a result differs or a server fails. The error shows the queries.
#[allow(clippy::print_stderr)] // Prints the seeds.
pub async fn run(options: &Options) -> Result<Report> {
    let postgres = Postgres::start(&["fsync=off"]).await?;
    let mut cluster = Cluster::start(NODES).await?;
    let mut report = Report::default();
    let mut seed = options.seed;
    while report.queries < options.count {
        eprintln!("QUERIES_SEED={seed} ({} of {} queries done)", report.queries, options.count);
        let round = Round::prepare(seed, options, &postgres, &mut report).await?;
        round.run(&mut cluster, &mut report).await?;
        seed = seed.wrapping_add(1);
    }
    cluster.finish().await?;
    Ok(report)
}

struct Round {
    database: String,
    documents: Vec<Document>,
    /// Earlier versions of the generated documents. Overwriting them exercises index maintenance.
    drafts: Vec<Document>,
    indexes: Vec<IndexDefinition>,
    cases: Vec<Case>,
    nodes_per_query: usize,
    /// The first failure of each case.
    failures: RefCell<BTreeMap<usize, String>>,
}

impl Round {
    /// Generates the queries, computes their results and confirms them with PostgreSQL.
    async fn prepare(
        seed: u64,
        options: &Options,
        postgres: &Postgres,
        report: &mut Report,
    ) -> Result<Self> {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut documents = data::northwind()?;
        let (mut cases, example_indexes) =
            if documents.is_empty() { Default::default() } else { case::examples()? };
        report.examples = cases.len();
        documents.extend(data::generate(rng)?);
        documents.sort_by(|a, b| a.id.cmp(&b.id));
        let drafts = data::generate(rng)?;
        let count = QUERIES_PER_ROUND.min(options.count - report.queries);
        let (mut indexes, queries) = generator::generate(rng, &documents, count)?;
        indexes.extend(example_indexes);
        let mut connection = postgres.connect().await?;
        sql::load(&mut connection, &documents).await?;
        let mut failures = BTreeMap::new();
        // Each example runs twice: as written against its documented rows, and as a tree like the generated queries.
        let examples: Vec<_> =
            cases.iter().filter_map(Case::example_tree).collect::<Result<_>>()?;
        report.examples_in_postgres = 0;
        for (number, query) in queries.into_iter().chain(examples).enumerate() {
            let is_generated = number < count;
            let (text, parameters) = text::print(&query, rng);
            let answer = reference::evaluate(&query, &documents);
            if let Some(sql) = sql::translate(&query, &documents) {
                if let Err(error) = sql::check(&mut connection, &sql, &query, &answer).await {
                    failures.insert(cases.len(), format!("PostgreSQL: {error:#}\n{sql}"));
                }
                report.in_postgres += usize::from(is_generated);
                report.examples_in_postgres += usize::from(!is_generated);
            }
            report.queries += usize::from(is_generated);
            report.with_rows += usize::from(is_generated && !answer.rows.is_empty());
            let is_computed = query.keys.is_some()
                || query.columns.iter().any(|it| matches!(it, Field::Lower(_)));
            let expected =
                if is_computed { Expected::Values(answer) } else { Expected::Bytes(answer) };
            cases.push(Case { text, parameters, collection: query.collection, expected });
        }
        let (database, failures) = (format!("queries-{seed}"), failures.into());
        let nodes_per_query = if options.exhaustive { NODES } else { 1 };
        Ok(Self { database, documents, drafts, indexes, cases, nodes_per_query, failures })
    }

    async fn run(&self, cluster: &mut Cluster, report: &mut Report) -> Result<()> {
        let (admin, database) = (cluster.admin(0)?, &self.database);
        admin.create_database(database, REPLICAS).await?;
        self.store(&admin, &self.documents).await?;
        self.check(cluster, Mode::NoIndexes, report).await?;

        self.stop_back_fills(&admin).await?;
        let create = async {
            for index in &self.indexes[STOPPED_INDEXES..] {
                admin.put_index(database, index).await?;
            }
            anyhow::Ok(())
        };
        tokio::try_join!(create, self.check(cluster, Mode::BackFill, report))?;

        admin.set_index_state(database, "", IndexAction::Start).await?;
        admin.wait_for_indexes(database, BUILD_LIMIT).await?;
        // The other documents keep their entries from the back-fill.
        self.store(&admin, self.drafts.iter().skip(1).step_by(2)).await?;
        self.store(&admin, self.originals().skip(1).step_by(2)).await?;
        self.check(cluster, Mode::Indexes, report).await?;
        self.check(cluster, Mode::Pages, report).await?;

        cluster.nodes.iter_mut().try_for_each(|node| node.kill())?;
        cluster.nodes.iter_mut().try_for_each(|node| node.start())?;
        cluster.ready().await?;
        self.check(cluster, Mode::Restarted, report).await?;
        self.verdict()?;
        cluster.same_state().await?;
        let request = DeleteDatabaseRequest { name: database.clone(), ..Default::default() };
        cluster.admin(0)?.databases().delete_database(request).await?;
        Ok(())
    }

    /// Stops the back-fills of the first indexes partway through, then changes documents on both sides of the cursor.
    async fn stop_back_fills(&self, admin: &Caller) -> Result<()> {
        let fillers = (0..FILLERS).map(|number| format!("mixed/4/{number}"));
        let puts = fillers.clone().map(|id| writes::put_in(&id, MIXED, "{}"));
        admin.batch(&self.database, puts.collect()).await?;
        self.store(admin, &self.drafts).await?;
        for index in &self.indexes[..STOPPED_INDEXES] {
            admin.build_partially(&self.database, index).await?;
        }
        admin.batch(&self.database, fillers.map(|id| writes::delete(&id)).collect()).await?;
        self.store(admin, self.originals()).await
    }

    /// Returns the final version of each draft.
    fn originals(&self) -> impl Iterator<Item = &Document> {
        self.drafts.iter().filter_map(|draft| self.documents.iter().find(|it| it.id == draft.id))
    }

    async fn store<'a>(
        &self,
        admin: &Caller,
        documents: impl IntoIterator<Item = &'a Document>,
    ) -> Result<()> {
        let puts =
            documents.into_iter().map(|it| writes::put_in(&it.id, &it.collection, it.json.text()));
        admin.batch(&self.database, puts.collect()).await?;
        Ok(())
    }

    /// Runs all cases and records the first failure of each.
    async fn check(&self, cluster: &Cluster, mode: Mode, report: &mut Report) -> Result<()> {
        let start = Instant::now();
        let callers = cluster.everywhere(Some(&cluster.administrator))?;
        for caller in &callers {
            let read = async || Ok(caller.get(&self.database, "mixed/0").await?);
            eventually("the database is readable", START_LIMIT, read).await?;
        }
        let runs = (0..self.cases.len() * self.nodes_per_query).map(async |run| {
            let (number, node) = (run / self.nodes_per_query, (run + mode as usize) % NODES);
            let case = &self.cases[number];
            let route = |page: usize| {
                (&callers[(node + page) % NODES], self.request(case, mode, run + page))
            };
            (number, node, case.check(route).await)
        });
        let coverage = report.modes.entry(mode).or_default();
        for (number, node, outcome) in
            stream::iter(runs).buffer_unordered(NODES + 1).collect::<Vec<_>>().await
        {
            coverage.results += 1;
            match outcome {
                Ok(index) => coverage.indexed += usize::from(!index.is_empty()),
                Err(error) => {
                    let failure = format!("{mode:?} on n{}: {error:#}", node + 1);
                    self.failures.borrow_mut().entry(number).or_insert(failure);
                }
            }
        }
        coverage.time += start.elapsed();
        Ok(())
    }

    /// Returns a request without its query. `turn` varies the page size and the index.
    fn request(&self, case: &Case, mode: Mode, turn: usize) -> QueryDocumentsRequest {
        if mode != Mode::Pages {
            return request!(self.database, QueryDocumentsRequest {});
        }
        let candidates = self.indexes.iter().filter(|it| it.collection == case.collection);
        let index = match turn % 5 {
            0 => "-",
            2 => candidates.cycle().nth(turn / 5).map_or("", |index| index.name.as_str()),
            _ => "",
        };
        let page_size = case.row_count().div_ceil(2 + turn % 2).max(1) as u32;
        request!(self.database, QueryDocumentsRequest { index: index, page_size: page_size })
    }

    fn verdict(&self) -> Result<()> {
        let failures = self.failures.borrow();
        let shown = join(failures.iter().take(FAILURES_SHOWN_MAX), "\n\n", |(number, failure)| {
            let Case { text, parameters, .. } = &self.cases[*number];
            format!("{text}\n{parameters}\n{failure:.2000}")
        });
        ensure!(failures.is_empty(), "{} queries have wrong results:\n\n{shown}", failures.len());
        Ok(())
    }
}
