//! Plants secrets and document content, and searches the log stream, the traffic stream and the packages for them.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    authenticator,
    caller::{put_request, request_id},
    cluster::Cluster,
    identity::Identity,
    markers,
    wait::eventually,
};
use prost::Message as _;
use rookery_proto::{
    document::v1::QueryDocumentsRequest,
    monitoring::v1::{TrafficCall, WatchTrafficRequest},
    security::v1::{
        Clearance, ConfirmRequest, EnrolRequest, GenerateCertificateRequest,
        second_factor_service_client::SecondFactorServiceClient,
    },
};
use serde_json::Value;
use tokio::time::timeout;
use tonic::{Code, Request};

use super::{SOON, answered, level, run, set_level, traffic};

const CONTENT: &str = "content-marker-7f3a9c1e";
const DOCUMENT_ID: &str = "id-marker-51d08be2";
const LITERAL: &str = "literal-marker-c94e17aa";
const PASSWORD: &str = "password-marker-0b6f42d9";
const UNKNOWN_DATABASE: &str = "database-marker-e83a5c70";

/// The calls of [`plant`]: node, certificate, RPC, database, code and reason.
const CALLS: [&str; 5] = [
    "n2 alice PutDocument sales OK ",
    "n2 alice QueryDocuments sales OK ",
    "n2 alice QueryDocuments sales INVALID_ARGUMENT INVALID_ARGUMENT",
    "n3 operator GenerateCertificate  OK ",
    "n3 operator GetDocument  NOT_FOUND NOT_FOUND",
];

pub(super) async fn planted_markers_appear_nowhere(
    cluster: &Cluster,
    operator: &Identity,
    alice: &Identity,
) -> Result<()> {
    let evidence = cluster.folder().join("evidence");
    fs::create_dir(&evidence)?;
    let watcher = cluster.nodes[0].caller(Some(operator))?;
    set_level(&watcher, level("debug", "", "", 0)).await?;
    let request = WatchTrafficRequest::default();
    let mut stream = traffic(&watcher).watch_traffic(request).await?.into_inner();
    let mut next = async || timeout(SOON, stream.message()).await??.context("the stream ended");
    while answered(&next().await?.nodes) < 3 {}

    let planted = plant(cluster, operator, alice).await?;

    let (mut calls, mut bytes) = (Vec::<TrafficCall>::new(), Vec::new());
    let started = std::time::Instant::now();
    while let Some(missing) =
        CALLS.iter().find(|it| !calls.iter().any(|call| summary(call) == **it))
    {
        ensure!(started.elapsed() < SOON, "{missing:?} is not in the traffic");
        let message = next().await.with_context(|| format!("waiting for {missing:?}"))?;
        bytes.extend(message.encode_to_vec());
        calls.extend(message.calls);
    }
    fs::write(evidence.join("traffic"), bytes)?;
    let put = calls.iter().find(|call| summary(call) == CALLS[0]).context("no put")?;
    ensure!(put.request_bytes > 100_000 && put.response_bytes > 0, "{put:?}");
    ensure!(put.duration_us > 0 && put.remote_address.starts_with("127.0.0.1:"), "{put:?}");

    slow_query_is_logged(cluster).await?;
    fs::write(evidence.join("logs"), run(cluster, "logs tail --last 10000 -o jsonl").await?)?;
    unpack(cluster, "", &evidence.join("plain")).await?;
    unpack(cluster, " --with-names", &evidence.join("named")).await?;
    let found = markers::search(&evidence, &planted)?;
    ensure!(found.hits.is_empty(), "{:?}", found.hits);

    // The same search finds names in the package that is meant to have them, and only there.
    for name in ["sales", "127.0.0.1", "slow query"] {
        let hits = |folder: &str| markers::search(&evidence.join(folder), &[name.to_owned()]);
        let (plain, named) = (hits("plain")?.hits, hits("named")?.hits);
        ensure!(plain.is_empty() && !named.is_empty(), "{name}: {plain:?}, {named:?}");
    }
    Ok(())
}

fn summary(call: &TrafficCall) -> String {
    let TrafficCall { node, name, database, code, reason, .. } = call;
    let method = call.rpc.rsplit('/').next().unwrap_or_default();
    format!("{node} {name} {method} {database} {code} {reason}")
}

/// Makes the calls in [`CALLS`], and returns all markers.
async fn plant(cluster: &Cluster, operator: &Identity, alice: &Identity) -> Result<Vec<String>> {
    let mut factors = SecondFactorServiceClient::new(cluster.nodes[1].caller(Some(alice))?.channel);
    // This fails until the cluster has created its secret.
    let secret = eventually("a second factor is set up", SOON, async || {
        let request = EnrolRequest { request_id: request_id(), ..Default::default() };
        Ok(factors.enrol(request).await?.into_inner().secret_base32)
    })
    .await?;
    let token = eventually("the second factor is confirmed", SOON, async || {
        let code = authenticator::code(&secret, 0)?;
        let request = ConfirmRequest { code, request_id: request_id(), ..Default::default() };
        Ok(factors.confirm(request).await?.into_inner().session_token)
    })
    .await?;

    // The new second factor closes the connections of the certificate, so the first attempt may fail.
    eventually("alice writes and queries", SOON, async || {
        let caller = cluster.nodes[1].caller(Some(alice))?;
        let json = format!(r#"{{"a":[{}1],"b":"{CONTENT}"}}"#, "1,".repeat(80_000));
        let put = in_session(put_request("sales", DOCUMENT_ID, &json), &token)?;
        caller.documents().put_document(put).await?;
        let query = |query: String| QueryDocumentsRequest {
            database: "sales".to_owned(),
            query,
            parameters: format!(r#"{{"p":"{CONTENT}"}}"#).into_bytes(),
            ..Default::default()
        };
        let slow = query(format!("from @all_docs where a[] = '{LITERAL}' or b = $p"));
        ensure!(caller.query(in_session(slow, &token)?).await?.rows.len() == 1);
        let malformed = query(format!("from @all_docs where b '{LITERAL}'"));
        let status = caller.query(in_session(malformed, &token)?).await.err();
        ensure!(status.as_ref().is_some_and(|it| it.code() == Code::InvalidArgument), "{status:?}");
        Ok(())
    })
    .await?;

    let caller = cluster.nodes[2].caller(Some(operator))?;
    let request = GenerateCertificateRequest {
        name: "bob".to_owned(),
        clearance: Clearance::User.into(),
        password: PASSWORD.to_owned(),
        request_id: request_id(),
        ..Default::default()
    };
    caller.security().generate_certificate(request).await?;
    ensure!(caller.get(UNKNOWN_DATABASE, DOCUMENT_ID).await.is_err());
    let fixed = [CONTENT, DOCUMENT_ID, LITERAL, PASSWORD, UNKNOWN_DATABASE].map(str::to_owned);
    Ok(fixed.into_iter().chain([secret, token]).collect())
}

fn in_session<M>(message: M, token: &str) -> Result<Request<M>> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("rookery-session", token.parse()?);
    Ok(request)
}

async fn slow_query_is_logged(cluster: &Cluster) -> Result<()> {
    let lines =
        run(cluster, "logs tail --slow-queries --text outcome=ok --last 1 -o jsonl").await?;
    let event: Value = serde_json::from_str(lines.lines().next().context("no slow query")?)?;
    for (field, expected) in [
        ("database_name", "sales"),
        ("certificate_name", "alice"),
        ("plan", "scan @all_docs"),
        ("documents_read", "1"),
        ("rows", "1"),
    ] {
        ensure!(event["fields"][field] == expected, "{field}: {event}");
    }
    Ok(())
}

/// Saves a package with all nodes, and extracts it, because a search cannot see through the compression.
async fn unpack(cluster: &Cluster, option: &str, folder: &Path) -> Result<()> {
    let file = eventually("a complete package", SOON, async || {
        let file = format!("{}.zip", request_id());
        let output = cluster.run(0, &format!("debug package --out {file}{option}")).await?;
        ensure!(output.code == 0, "{output:?}");
        Ok(cluster.folder().join(file))
    })
    .await?;
    zip::ZipArchive::new(fs::File::open(file)?)?.extract(folder)?;
    let manifest: Value = serde_json::from_slice(&fs::read(folder.join("manifest.json"))?)?;
    let with_names = !option.is_empty();
    ensure!(manifest["with_names"] == with_names, "{manifest}");
    for node in 1..=3 {
        for name in ["configuration.json", "groups.json", "metrics.txt", "log.jsonl"] {
            ensure!(
                fs::metadata(folder.join(format!("node-{node}/{name}")))?.len() > 100,
                "{name}"
            );
        }
    }
    Ok(())
}
