//! The alerts and the dashboard of deploy/monitoring, with the real Prometheus and its `promtool`.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    net::SocketAddr,
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{cluster::Cluster, golden, machine, ports::Ports, wait::eventually};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    process::{Child, Command},
};

const LIMIT: Duration = Duration::from_secs(60);
const CONFIGURATION: &str = include_str!("../../../deploy/monitoring/prometheus.yml");
const ALERTS: &str = include_str!("../../../deploy/monitoring/alerts.yml");
const ALERT_TESTS: &str = include_str!("../../../deploy/monitoring/alerts.test.yml");
const DASHBOARD: &str = include_str!("../../../deploy/monitoring/grafana/dashboards/rookery.json");
const RUNBOOK: &str = include_str!("../../../docs/runbook.md");
/// Selects the alerts about nodes, leaders and replicas.
const AVAILABILITY: &str = "Rookery(NodeDown|PeerUnreachable|NoLeader|UnderReplicated)";

#[test]
fn every_alert_has_a_test_and_a_runbook_entry() {
    let alerts = after(ALERTS, "- alert: ");
    assert!(alerts.len() > 15, "found only {alerts:?}");
    assert_eq!(after(ALERT_TESTS, "- name: "), alerts);
    assert_eq!(after(RUNBOOK, "### "), alerts);
    let links = alerts.iter().map(|name| format!("docs/runbook.md#{}", name.to_lowercase()));
    assert_eq!(after(ALERTS, "runbook: "), Vec::from_iter(links));
}

#[test]
fn alert_rules_pass_their_promtool_tests() -> Result<()> {
    if !is_installed("the tests of the alert rules") {
        return Ok(());
    }
    let tests = golden::path("../../deploy/monitoring/alerts.test.yml");
    let output =
        std::process::Command::new("promtool").args(["test", "rules"]).arg(tests).output()?;
    let printed = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
    Ok(())
}

#[tokio::test]
async fn dashboard_has_data_and_alerts_fire_when_nodes_die() -> Result<()> {
    if !is_installed("the dashboard and the alerts") {
        return Ok(());
    }
    let mut cluster = Cluster::prepare(3, &[("raft.idle_ms", "1000")]).await?;
    cluster.start_sharing("backups").await?;
    let prometheus = Prometheus::start(&cluster)?;
    create_data_and_tasks(&cluster).await?;
    every_query_has_data(&cluster, &prometheus).await?;
    page_passes_the_lints_of_promtool(&cluster).await?;
    prometheus.wait_for_alerts(AVAILABILITY, &[]).await?;
    prometheus.wait_for_alerts("RookeryIndexFailed", &["RookeryIndexFailed"]).await?;

    cluster.nodes[2].kill()?;
    let degraded = ["RookeryNodeDown", "RookeryPeerUnreachable", "RookeryUnderReplicated"];
    prometheus.wait_for_alerts(AVAILABILITY, &degraded).await?;

    // The last node may still be a leader, or remember one.
    cluster.nodes[1].kill()?;
    prometheus.wait_for_data("max(rookery_has_leader) == 0").await?;
    prometheus.wait_for_alerts("RookeryNoLeader", &["RookeryNoLeader"]).await?;
    cluster.nodes[0].kill()?;
    cluster.finish().await
}

fn is_installed(check: &str) -> bool {
    let missing = machine::missing_program(&["prometheus", "promtool"]);
    if let Some(why) = &missing {
        machine::not_run(check, why);
    }
    missing.is_none()
}

/// Returns the rest of each line that starts with `start`, ignoring its indentation.
fn after<'a>(text: &'a str, start: &str) -> Vec<&'a str> {
    text.lines().filter_map(|line| line.trim_start().strip_prefix(start)).collect()
}

async fn create_data_and_tasks(cluster: &Cluster) -> Result<()> {
    let address = cluster.nodes[0].addresses.client;
    // In this script, `_` is a space within an argument.
    let script = format!(
        r#"db create sales
db create reports
doc put sales a {{"n":1}} --collection Orders
doc put sales b {{"n":1}} --collection Orders
index put sales ByN --collection Orders --field n --unique --no-wait
subscription create sales billing from_Orders --from start
backup key --out backup.key
backup schedule sales --name yearly --full 0_0_1_1_* --to folder:backups --key-file backup.key
backup now sales --schedule yearly
cluster outbound allow {address} --internal
connstr put sales reports --cluster {address}/reports --ca pki/ca/ca.crt --purpose etl --out etl.crt
cert upload etl.crt --name etl --clearance user --db reports:rw
task put etl sales orders --to reports --collection Orders
task disable sales orders"#
    );
    for line in script.lines() {
        let words = Vec::from_iter(line.split(' ').map(|word| word.replace('_', " ")));
        let arguments = Vec::from_iter(words.iter().map(String::as_str));
        let output = cluster.run_arguments(0, &arguments).await?;
        ensure!(output.code == 0, "{line}: {output:?}");
    }
    Ok(())
}

/// Runs the queries of the dashboard, and looks up each metric that the alerts use.
async fn every_query_has_data(cluster: &Cluster, prometheus: &Prometheus) -> Result<()> {
    let dashboard: Value = serde_json::from_str(DASHBOARD)?;
    let panels = dashboard["panels"].as_array().context("a dashboard without panels")?;
    let mut queries = BTreeSet::new();
    for target in panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten() {
        let query = target["expr"].as_str().context("a target without a query")?;
        queries.insert(query.replace("$job", "rookery").replace("$__rate_interval", "1m"));
    }
    ensure!(queries.len() > 20, "found only {queries:?}");
    let words = ALERTS.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    queries.extend(words.filter(|word| word.starts_with("rookery_")).map(str::to_owned));
    let admin = cluster.admin(0)?;
    let writes = r#"rate(rookery_request_seconds_count{rpc=~".*/PutDocument"}[1m]) > 0"#;
    eventually("a rate of writes", LIMIT, async || {
        admin.put("sales", "c", "{}").await?;
        prometheus.check_data(writes).await
    })
    .await?;
    for query in &queries {
        prometheus.wait_for_data(query).await?;
    }
    prometheus.wait_for_data("max(rookery_subscription_changes_behind) >= 3").await?;
    prometheus.wait_for_data("rookery_backup_due_timestamp_seconds > time()").await
}

async fn page_passes_the_lints_of_promtool(cluster: &Cluster) -> Result<()> {
    let file = cluster.folder().join("metrics.txt");
    for node in &cluster.nodes {
        fs::write(&file, get(node.addresses.ops, "/metrics").await?)?;
        let mut promtool = Command::new("promtool");
        let output = promtool.args(["check", "metrics"]).stdin(File::open(&file)?).output().await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

/// A Prometheus server with the configuration of the repository, but with shorter times. It is killed on drop.
struct Prometheus {
    address: SocketAddr,
    _process: Child,
    _ports: Ports,
}

impl Prometheus {
    fn start(cluster: &Cluster) -> Result<Self> {
        let folder = cluster.folder();
        let mut configuration = CONFIGURATION.replace("15s", "1s");
        for node in &cluster.nodes {
            let target = format!("{}:7445", node.name);
            configuration = configuration.replace(&target, &node.addresses.ops.to_string());
        }
        fs::write(folder.join("prometheus.yml"), configuration)?;
        let rules = ALERTS.lines().map(|line| {
            if line.trim_start().starts_with("for: ") { "        for: 1s" } else { line }
        });
        fs::write(folder.join("alerts.yml"), Vec::from_iter(rules).join("\n"))?;
        let mut ports = Ports::claim()?;
        let address = ports.take()?;
        let process = Command::new("prometheus")
            .args([
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=series",
                "--log.level=warn",
            ])
            .arg(format!("--web.listen-address={address}"))
            .current_dir(folder)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .context("starting prometheus")?;
        Ok(Self { address, _process: process, _ports: ports })
    }

    /// Returns the series of an instant query.
    async fn query(&self, query: &str) -> Result<Vec<Value>> {
        let encoded: String = form_urlencoded::byte_serialize(query.as_bytes()).collect();
        let body = get(self.address, &format!("/api/v1/query?query={encoded}")).await?;
        let response: Value = serde_json::from_str(&body)?;
        response["data"]["result"].as_array().cloned().context(body)
    }

    async fn check_data(&self, query: &str) -> Result<()> {
        let series = self.query(query).await?;
        ensure!(series.iter().any(|it| it["value"][1] != "NaN"), "no data: {series:?}");
        Ok(())
    }

    async fn wait_for_data(&self, query: &str) -> Result<()> {
        eventually(query, LIMIT, async || self.check_data(query).await).await
    }

    /// Waits until exactly the expected alerts fire, among those that match a pattern.
    async fn wait_for_alerts(&self, pattern: &str, expected: &[&str]) -> Result<()> {
        let query = format!(r#"ALERTS{{alertstate="firing",alertname=~"{pattern}"}}"#);
        eventually(&format!("the alerts {expected:?}"), LIMIT, async || {
            let series = self.query(&query).await?;
            let firing: BTreeSet<&str> =
                series.iter().filter_map(|it| it["metric"]["alertname"].as_str()).collect();
            ensure!(firing == BTreeSet::from_iter(expected.iter().copied()), "firing: {series:?}");
            Ok(())
        })
        .await
    }
}

/// Returns the body of a successful response.
async fn get(address: SocketAddr, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let (head, body) = response.split_once("\r\n\r\n").context("a response without a body")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{response}");
    Ok(body.to_owned())
}
