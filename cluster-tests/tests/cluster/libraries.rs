//! The conformance suite and the shops of all client libraries, on one cluster. See `clients/conformance/README.md`.

mod driver;
mod program;
mod shop;

use std::{
    fs,
    io::Cursor,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use cluster_tests::{authenticator, cluster::Cluster, wait::eventually};
use futures::future::{join_all, try_join_all};
use rookery_client::{
    Client, Context,
    context::{CONTEXT_FILE, ContextFile},
};
use rookery_proto::{
    cluster::v1::TransferLeaderRequest,
    security::v1::{Clearance, ConfirmRequest, EnrolRequest, GenerateCertificateRequest},
};
use serde::Deserialize;
use serde_json::Value;
use tokio::process::Command;

use self::{driver::Driver, shop::Shop};

/// How long a step or a change of the leader is repeated.
const REPEAT_LIMIT: Duration = Duration::from_secs(60);
/// The index of n1, which suffers all faults. Clients try it first.
const VICTIM: usize = 0;

#[derive(Deserialize)]
struct Cases {
    case: Vec<Case>,
}

#[derive(Deserialize)]
struct Case {
    name: String,
    steps: Vec<Value>,
}

struct Suite {
    cluster: Cluster,
    /// A client of n2, which suffers no fault.
    admin: Client,
    drivers: Vec<Driver>,
    /// The shops that are open during the current fault.
    shops: Vec<Shop>,
}

#[tokio::test]
async fn all_libraries_conform_and_their_shops_survive_faults() -> Result<()> {
    let cases: Cases = toml::from_str(include_str!("../../../clients/conformance/cases.toml"))?;
    tokio::try_join!(prepare("python"), prepare("typescript"))?;
    let mut suite = Suite::start().await?;
    for case in &cases.case {
        let began = Instant::now();
        for (number, step) in (1..).zip(&case.steps) {
            suite.run(step).await.with_context(|| format!("{}, step {number}", case.name))?;
        }
        println!("{}: passed in {:.1} s", case.name, began.elapsed().as_secs_f64());
    }
    suite.close_shops().await?;
    try_join_all(suite.drivers.into_iter().map(Driver::finish)).await?;
    suite.cluster.finish().await
}

/// Returns a command of the script that builds and starts the programs of a library.
fn script(language: &str, action: &str) -> Command {
    let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("../clients");
    let mut command = Command::new(clients.join(language).join("run"));
    command.arg(action);
    command
}

async fn prepare(language: &str) -> Result<()> {
    let status = script(language, "prepare").kill_on_drop(true).status().await;
    let status = status.with_context(|| format!("starting clients/{language}/run"))?;
    ensure!(status.success(), "`clients/{language}/run prepare` ended with {status}");
    Ok(())
}

impl Suite {
    async fn start() -> Result<Self> {
        let mut cluster = Cluster::prepare(3, &[]).await?;
        cluster.nodes[2].set("clients.mib_per_second", "1");
        // Calls that were cancelled while a node was paused all arrive at once when the node resumes.
        cluster.expect_in_logs("remotely-reset pending-accept streams reached limit");
        for node in &mut cluster.nodes {
            node.start()?;
        }
        cluster.ready().await?;
        let n2 = cluster.nodes[1].addresses.client.to_string();
        let admin = Client::connect(&cluster.package)?.pinned(&n2);
        let only_n1 = context_with_first_address(&cluster)?;
        let mut drivers = Vec::new();
        for (name, command) in [
            ("rust", Command::new(env!("CARGO_BIN_EXE_conformance-driver"))),
            ("python", script("python", "driver")),
            ("asyncio", script("python", "driver-asyncio")),
            ("typescript", script("typescript", "driver")),
        ] {
            let folder = cluster.folder().join(name);
            fs::create_dir(&folder)?;
            let two_factor = folder.join("two-factor.zip");
            let secret = enrol_operator(&admin, name, &two_factor).await?;
            let variables = [
                ("db", name.to_owned()),
                ("folder", folder.display().to_string()),
                ("admin", cluster.package.display().to_string()),
                ("only_n1", only_n1.display().to_string()),
                ("n3", cluster.nodes[2].addresses.client.to_string()),
                ("two_factor", two_factor.display().to_string()),
                ("long", "x".repeat(500)),
                ("mib", "x".repeat(1024 * 1024)),
            ];
            drivers.push(Driver::start(name, command, secret, variables)?);
        }
        Ok(Self { cluster, admin, drivers, shops: Vec::new() })
    }

    /// Runs a step with all drivers. A repetition involves only those that have not passed it yet.
    async fn run(&mut self, step: &Value) -> Result<()> {
        let began = Instant::now();
        let mut passed = vec![step.get("op").is_none(); self.drivers.len()];
        loop {
            if let Some(action) = step["cluster"].as_str() {
                self.perform(action).await?;
            }
            let open = self.drivers.iter_mut().zip(&mut passed).filter(|(_, passed)| !**passed);
            let attempts = open.map(|(driver, passed)| async move {
                let mismatch = driver.attempt(step).await?;
                *passed = mismatch.is_none();
                anyhow::Ok(mismatch)
            });
            let mut mismatches = Vec::new();
            for mismatch in join_all(attempts).await {
                mismatches.extend(mismatch?);
            }
            if mismatches.is_empty() {
                return Ok(());
            }
            let may_repeat = step["eventually"] == true && began.elapsed() < REPEAT_LIMIT;
            ensure!(may_repeat, "{step}\n{}", mismatches.join("\n"));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn perform(&mut self, action: &str) -> Result<()> {
        match action {
            "lead-n1" | "lead-n2" => {
                let node_id = if action == "lead-n1" { 1 } else { 2 };
                let moves = self.drivers.iter().map(|it| lead(&self.admin, it.name(), node_id));
                try_join_all(moves).await.map(drop)
            }
            "freeze" | "kill" => {
                self.shops = shop::open_all(&self.admin, &self.cluster.package, action).await?;
                self.send_orders().await?;
                let victim = &mut self.cluster.nodes[VICTIM];
                if action == "freeze" {
                    victim.pause()?;
                } else {
                    victim.kill()?;
                }
                self.send_orders().await
            }
            "thaw" => {
                self.close_shops().await?;
                self.cluster.nodes[VICTIM].resume()?;
                self.cluster.ready().await
            }
            other => bail!("unknown action {other}"),
        }
    }

    /// Gives every shop work without waiting for it, so that a fault can hit an order halfway.
    async fn send_orders(&mut self) -> Result<()> {
        try_join_all(self.shops.iter_mut().map(|shop| shop.send_orders(10))).await?;
        Ok(())
    }

    async fn close_shops(&mut self) -> Result<()> {
        let shops = std::mem::take(&mut self.shops);
        try_join_all(shops.into_iter().map(|shop| shop.close(&self.admin))).await?;
        Ok(())
    }
}

async fn lead(admin: &Client, database: &str, node_id: u64) -> Result<()> {
    eventually("a change of the leader", REPEAT_LIMIT, async || {
        let request = TransferLeaderRequest { group: database.to_owned(), node_id };
        admin.transfer_leader(request).await?;
        Ok(())
    })
    .await
}

/// Unpacks the administrator's package, and removes all addresses but the first. Returns the path of the context.
fn context_with_first_address(cluster: &Cluster) -> Result<PathBuf> {
    let folder = cluster.folder().join("only-n1");
    zip::ZipArchive::new(Cursor::new(fs::read(&cluster.package)?))?.extract(&folder)?;
    let path = folder.join(CONTEXT_FILE);
    let mut context = ContextFile::parse(&fs::read(&path)?)?;
    context.addresses.truncate(1);
    fs::write(&path, context.to_toml())?;
    Ok(path)
}

/// Writes the package of a new Operator with a second factor. Returns the secret of that factor.
async fn enrol_operator(admin: &Client, name: &str, path: &Path) -> Result<String> {
    let request = GenerateCertificateRequest {
        name: format!("{name}-person"),
        clearance: Clearance::Operator.into(),
        ..Default::default()
    };
    let generated = eventually("a certificate", REPEAT_LIMIT, async || {
        Ok(admin.generate_certificate(request.clone()).await?)
    });
    fs::write(path, generated.await?.package)?;
    let operator = Client::new(&Context::open(path)?)?;
    let enrolled = eventually("a second factor", REPEAT_LIMIT, async || {
        Ok(operator.enrol(EnrolRequest::default()).await?)
    });
    let secret = enrolled.await?.secret_base32;
    let code = authenticator::code(&secret, 0)?;
    operator.confirm(ConfirmRequest { code, ..Default::default() }).await?;
    Ok(secret)
}
