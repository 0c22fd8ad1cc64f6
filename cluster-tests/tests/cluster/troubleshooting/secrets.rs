//! Plants secrets and document content, and searches the log stream, the traffic stream and the packages for them.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    authenticator,
    caller::{Caller, put_request, reason, request_id},
    cluster::Cluster,
    identity::Identity,
    markers,
    wait::eventually,
};
use prost::Message as _;
use rookery_proto::{
    backup::v1::{
        BackupSource, ListRestorePointsRequest, S3Source,
        backup_service_client::BackupServiceClient, backup_source,
    },
    document::v1::QueryDocumentsRequest,
    monitoring::v1::{TrafficCall, WatchTrafficRequest},
    security::v1::{
        Clearance, ConfirmRequest, EnrolRequest, GenerateCertificateRequest,
        second_factor_service_client::SecondFactorServiceClient,
    },
    task::v1::{
        BackupDestination, BackupSchedule, ConnectionTarget, Purpose, PutBackupScheduleRequest,
        PutConnectionStringRequest, S3Target, TlsSettings, backup_destination,
        connection_string_service_client::ConnectionStringServiceClient, connection_target::Kind,
        task_service_client::TaskServiceClient, tls_settings::Trust,
    },
};
use serde_json::Value;
use tokio::time::timeout;
use tonic::{Code, Request};

use super::{SOON, answered, level, run, set_level, traffic};

/// A backup key has exactly 32 bytes.
const BACKUP_KEY: &str = "backup-key-marker-3c5e81f0a94d27";
const BUCKET_SECRET: &str = "bucket-marker-a61c09f4";
const CONTENT: &str = "content-marker-7f3a9c1e";
const DOCUMENT_ID: &str = "id-marker-51d08be2";
const LITERAL: &str = "literal-marker-c94e17aa";
const PASSWORD: &str = "password-marker-0b6f42d9";
const UNKNOWN_DATABASE: &str = "database-marker-e83a5c70";

/// The calls of [`plant`]: node, certificate, RPC, database, code and reason.
const CALLS: [&str; 8] = [
    "n2 alice PutDocument sales OK ",
    "n2 alice QueryDocuments sales OK ",
    "n2 alice QueryDocuments sales INVALID_ARGUMENT INVALID_ARGUMENT",
    "n3 operator GenerateCertificate  OK ",
    "n3 operator GetDocument  NOT_FOUND NOT_FOUND",
    "n3 operator PutConnectionString sales OK ",
    "n3 operator PutBackupSchedule sales OK ",
    "n3 operator ListRestorePoints  FAILED_PRECONDITION OUTBOUND_NOT_ALLOWED",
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
    plant_backup_secrets(&caller).await?;
    let fixed =
        [BACKUP_KEY, BUCKET_SECRET, CONTENT, DOCUMENT_ID, LITERAL, PASSWORD, UNKNOWN_DATABASE];
    Ok(fixed.into_iter().map(str::to_owned).chain([secret, token]).collect())
}

/// Stores the secret of a bucket and a backup key, and sends both in a call that fails.
async fn plant_backup_secrets(caller: &Caller) -> Result<()> {
    let target = S3Target {
        address: "s3.example:443".to_owned(),
        bucket: "backups".to_owned(),
        access_key_id: "KEY".to_owned(),
        tls: Some(TlsSettings { trust: Some(Trust::PublicRoots(true)) }),
        ..Default::default()
    };
    let request = PutConnectionStringRequest {
        database: "sales".to_owned(),
        name: "bucket".to_owned(),
        purposes: vec![Purpose::Backup.into()],
        target: Some(ConnectionTarget { kind: Some(Kind::S3(target.clone())) }),
        secret: BUCKET_SECRET.to_owned(),
        request_id: request_id(),
        ..Default::default()
    };
    let mut strings = ConnectionStringServiceClient::new(caller.channel.clone());
    eventually("the connection string is stored", SOON, async || {
        Ok(strings.put_connection_string(request.clone()).await?)
    })
    .await?;

    let place = Some(backup_destination::Place::ConnectionString("bucket".to_owned()));
    let schedule = BackupSchedule {
        full: "0 2 29 2 *".to_owned(), // A run would fail, and log a warning.
        destination: Some(BackupDestination { place, ..Default::default() }),
        keep_chains: 1,
        ..Default::default()
    };
    let request = PutBackupScheduleRequest {
        database: "sales".to_owned(),
        name: "rare".to_owned(),
        schedule: Some(schedule),
        key: BACKUP_KEY.into(),
        request_id: request_id(),
        ..Default::default()
    };
    let mut tasks = TaskServiceClient::new(caller.channel.clone());
    eventually("the schedule is stored", SOON, async || {
        Ok(tasks.put_backup_schedule(request.clone()).await?)
    })
    .await?;

    let s3 = S3Source { target: Some(target), secret: BUCKET_SECRET.to_owned() };
    let request = ListRestorePointsRequest {
        source: Some(BackupSource { place: Some(backup_source::Place::S3(s3)) }),
        key: BACKUP_KEY.into(),
        ..Default::default()
    };
    let mut backups = BackupServiceClient::new(caller.channel.clone());
    eventually("the bucket is refused", SOON, async || {
        let status = backups.list_restore_points(request.clone()).await.err();
        ensure!(
            status.as_ref().is_some_and(|it| reason(it) == "OUTBOUND_NOT_ALLOWED"),
            "{status:?}"
        );
        Ok(())
    })
    .await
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
