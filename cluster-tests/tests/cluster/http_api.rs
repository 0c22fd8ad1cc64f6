//! The HTTP API on real nodes: its guide, its defences, a failover, and schemathesis.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, ensure};
use axum::body::Body;
use cluster_tests::{
    authenticator::code,
    caller::{Caller, granted, request_id},
    cluster::{Cluster, HEAL_LIMIT},
    golden,
    identity::Identity,
    pages::{Browser, Page},
    scaled,
    scenario::Runner,
    scenarios,
    wait::eventually,
};
use futures::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use rookery_proto::security::v1::{Access, Clearance, GenerateCertificateRequest};
use serde_json::{Value, json};
use tokio::{process::Command, time::timeout};

const GUIDE: &str = include_str!("../../../docs/http.md");
const SALES: &str = "/v1/databases/sales";
const JSON: (&str, &str) = ("content-type", "application/json");

#[tokio::test]
async fn http_api_serves_documents_and_keeps_the_rules_of_grpc() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let admin = cluster.admin(0)?;
    for database in ["sales", "shop", "store"] {
        create_database(&admin, database, 3).await?;
    }
    let writer =
        cluster.register("writer", Clearance::User, &[("sales", Access::ReadWrite)]).await?;
    let mut client = Browser::new(&cluster.nodes[1], Some(&writer))?;
    let runner = Runner::independent();
    scenarios!(
        runner,
        [
            guide_works_over_both_versions_of_http(&mut cluster),
            any_id_works(&mut client, &admin),
            conditions_guard_reads_and_writes(&mut client),
            large_content_is_streamed_and_never_a_page(&mut client, &admin),
            other_sites_and_forms_change_nothing(&mut client, &admin),
            callers_and_sizes_are_checked_before_the_json(&mut cluster),
            second_factor_needs_its_header(&mut cluster),
            revocation_ends_the_feed(&mut cluster),
            feed_and_retry_continue_on_another_node(&mut cluster, &writer),
        ]
    );
    runner.finish()?;
    cluster.finish().await
}

/// Creates a database and waits until it serves calls.
async fn create_database(admin: &Caller, name: &str, replicas: u32) -> Result<()> {
    admin.create_database(name, replicas).await?;
    eventually("the database has a leader", HEAL_LIMIT, async || {
        Ok(admin.put(name, "planted", "{}").await.map(drop)?)
    })
    .await
}

/// Unpacks a new package for `alice`. Returns its folder and the first address in it.
async fn alice(cluster: &mut Cluster, grants: &[(&str, Access)]) -> Result<(PathBuf, String)> {
    let request = GenerateCertificateRequest {
        name: "alice".into(),
        clearance: Clearance::User.into(),
        grants: granted(grants),
        ..Default::default()
    };
    let response = cluster.admin(0)?.security().generate_certificate(request).await?;
    let package = response.into_inner().package;
    let folder = cluster.folder().join("alice");
    zip::ZipArchive::new(std::io::Cursor::new(&package))?.extract(&folder)?;
    let identity = Identity::read("alice", &folder.join("alice.crt"), &folder.join("alice.key"))?;
    cluster.known_everywhere(&identity).await?;
    let context: toml::Table =
        toml::from_str(&std::fs::read_to_string(folder.join("context.toml"))?)?;
    let address = context["addresses"][0].as_str().context("no address")?.to_owned();
    Ok((folder, address))
}

/// Runs a command without a proxy, and returns its output.
async fn run(command: &mut Command) -> Result<String> {
    let output = command.env("no_proxy", "*").kill_on_drop(true).output();
    let output = timeout(Duration::from_secs(scaled(300, 3_000)), output).await??;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}\n{stdout}{stderr}", output.status);
    Ok(stdout)
}

/// Runs the `sh` blocks of the guide in one shell, and compares their output with the `text` blocks.
async fn guide_works_over_both_versions_of_http(cluster: &mut Cluster) -> Result<()> {
    let grants = [("shop", Access::ReadWrite), ("store", Access::ReadWrite)];
    let (folder, address) = alice(cluster, &grants).await?;
    for (version, database) in [("http2", "shop"), ("http1.1", "store")] {
        std::fs::write(folder.join(".curlrc"), format!("{version}\n"))?;
        let (mut script, mut expected) = (String::new(), String::new());
        for block in GUIDE.replace("shop", database).split("```").skip(1).step_by(2) {
            match block.split_once('\n').context("an empty block")? {
                ("sh", commands) => script.push_str(&format!("{commands}echo\n")),
                ("text", output) => expected.push_str(output),
                _ => anyhow::bail!("this block is not tested: {block}"),
            }
        }
        let mut shell = Command::new("sh");
        shell.args(["-ec", script.as_str()]).current_dir(&folder);
        let output = run(shell.env("NODE", &address).env("CURL_HOME", &folder)).await?;
        let output: Vec<&str> = output.lines().filter(|line| !line.is_empty()).collect();
        let expected: Vec<&str> = expected.lines().filter(|line| !line.is_empty()).collect();
        ensure!(output.len() == expected.len() && output.len() > 15, "{version}: {output:#?}");
        for (line, pattern) in output.into_iter().zip(expected) {
            ensure!(fits(line, pattern), "{version}: {line}\ndoes not fit {pattern}");
        }
    }
    Ok(())
}

/// Returns whether a line fits a pattern in which `…` replaces any text.
fn fits(line: &str, pattern: &str) -> bool {
    let Some((before, after)) = pattern.split_once('…') else { return line == pattern };
    let Some(rest) = line.strip_prefix(before) else { return false };
    (0..=rest.len()).filter_map(|start| rest.get(start..)).any(|rest| fits(rest, after))
}

/// Sends a request such as `GET documents/a` to the database `sales`.
async fn send(
    client: &mut Browser,
    request: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Result<Page> {
    let (method, path) = request.split_once(' ').context("no method")?;
    client.ask(method, &format!("{SALES}/{path}"), headers, body).await
}

async fn any_id_works(client: &mut Browser, admin: &Caller) -> Result<()> {
    for (path, id) in [
        ("a/b//c.json", "a/b//c.json"),
        ("a%2F..%2Fb", "a/../b"),
        ("../../x", "../../x"),
        ("50%25%252F", "50%%2F"),
        ("%C3%A9+%20%3F%23", "é+ ?#"),
    ] {
        let document = json!({ "id": id }).to_string();
        send(client, &format!("PUT documents/{path}"), &[JSON], &document)
            .await?
            .has(200, "etag")?;
        ensure!(admin.get("sales", id).await? == document.as_bytes(), "{id}");
        send(client, &format!("GET documents/{path}"), &[], "").await?.has(200, &document)?;
    }
    // The body cannot redirect a request to another database.
    let batch = r#"{"database":"shop","writes":[{"id":"redirected","put":{"json":{}}}]}"#;
    send(client, "POST batch", &[JSON], batch).await?.has(200, "redirected")?;
    admin.get("sales", "redirected").await?;
    Ok(())
}

async fn conditions_guard_reads_and_writes(client: &mut Browser) -> Result<()> {
    let new = [JSON, ("if-none-match", "*")];
    let created =
        send(client, "PUT documents/c?collection=%C3%A9", &new, "{}").await?.has(201, "")?;
    let etag = created.header("etag");
    send(client, "PUT documents/c", &new, "{}").await?.has(412, "CONCURRENCY")?;
    let read = send(client, "GET documents/c", &[], "").await?.has(200, "{}")?;
    ensure!((read.header("etag"), read.header("rookery-collection")) == (etag, "%C3%A9"));
    send(client, "GET documents/c", &[("if-none-match", etag)], "").await?.has(304, "")?;
    send(client, "PUT documents/c", &[JSON, ("if-match", etag)], r#"{"n":1}"#)
        .await?
        .has(200, "")?;
    send(client, "GET documents/c", &[("if-none-match", etag)], "")
        .await?
        .has(200, r#"{"n":1}"#)?;
    send(client, "DELETE documents/c", &[("if-match", "*")], "").await?.has(200, "true")?;
    let missing = send(client, "GET documents/c", &[], "").await?.has(404, "NOT_FOUND")?;
    ensure!(missing.header("content-type") == "application/problem+json");
    Ok(())
}

async fn large_content_is_streamed_and_never_a_page(
    client: &mut Browser,
    admin: &Caller,
) -> Result<()> {
    let numbers: Vec<String> = (0..200_000).map(|number: u32| number.to_string()).collect();
    let file = format!("<script>{}</script>", numbers.join(" "));
    let document = json!({ "page": file }).to_string();
    send(client, "PUT documents/large", &[JSON], &document).await?.has(200, "etag")?;
    let stored = send(client, "GET documents/large", &[("accept", "text/html")], "").await?;
    ensure!(stored.text == document && stored.header("content-type") == "application/json");
    let query = r#"{"query":"from @all_docs"}"#;
    let rows = send(client, "POST query", &[JSON], query).await?;
    ensure!(rows.text.contains(&document) && rows.text.contains("\n{\"summary\":"));

    let path = "attachments/large/index.html";
    let get = format!("GET {path}");
    send(client, &format!("PUT {path}"), &[("content-type", "text/html")], &file)
        .await?
        .has(200, "sha256")?;
    let whole = send(client, &get, &[], "").await?;
    ensure!(whole.status == 200 && whole.text == file);
    ensure!(whole.header("content-type") == "application/octet-stream");
    ensure!(whole.header("content-disposition") == "attachment");
    ensure!(whole.header("rookery-content-type") == "text/html");
    for page in [&stored, &rows, &whole] {
        ensure!(page.header("x-content-type-options") == "nosniff");
        ensure!(page.header("content-security-policy").contains("sandbox"));
    }
    let range = [("range", "bytes=500000-1099999"), ("if-range", whole.header("etag"))];
    let part = send(client, &get, &range, "").await?;
    ensure!(part.status == 206 && part.text == file[500_000..1_100_000]);
    ensure!(part.header("content-range") == format!("bytes 500000-1099999/{}", file.len()));
    send(client, &get, &[("range", "bytes=9000000-")], "").await?.has(416, "Range")?;
    send(client, &get, &[("if-none-match", whole.header("etag"))], "").await?.has(304, "")?;

    // A resumed upload must not replace the file with its end.
    let resumed = [("content-range", "bytes 5-7/8")];
    send(client, &format!("PUT {path}"), &resumed, "end").await?.has(400, "Content-Range")?;

    // An upload without a declared length fails halfway.
    let failure = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        Err(std::io::Error::other("the disk of the client has failed"))
    };
    let body = Body::from_stream(stream::iter([Ok(file)]).chain(stream::once(failure)));
    let response = client.open("PUT", &format!("{SALES}/attachments/large/cut"), &[], body).await;
    ensure!(!response.is_ok_and(|response| response.status().is_success()));
    ensure!(admin.document("sales", "large").await?.attachments.len() == 1);
    Ok(())
}

async fn other_sites_and_forms_change_nothing(client: &mut Browser, admin: &Caller) -> Result<()> {
    let batch = r#"{"writes":[{"id":"forged","put":{"json":{}}}]}"#;
    for foreign in [("origin", "https://evil.example"), ("sec-fetch-site", "same-site")] {
        for request in ["POST batch", "OPTIONS batch", "GET documents/planted", "GET changes"] {
            let page = send(client, request, &[JSON, foreign], batch)
                .await?
                .has(403, "CROSS_SITE_REQUEST")?;
            ensure!(page.header("access-control-allow-origin").is_empty());
        }
    }
    for form in ["text/plain", "application/x-www-form-urlencoded", "text/plain; application/json"]
    {
        send(client, "POST batch", &[("content-type", form)], batch)
            .await?
            .has(415, "Content-Type")?;
    }
    send(client, "POST batch", &[], batch).await?.has(415, "Content-Type")?;
    ensure!(admin.get("sales", "forged").await.is_err());
    Ok(())
}

async fn callers_and_sizes_are_checked_before_the_json(cluster: &mut Cluster) -> Result<()> {
    let reader = cluster.register("reader", Clearance::User, &[("sales", Access::Read)]).await?;
    let who = "/v1/rpc/rookery.security.v1.SecurityService/WhoAmI";
    let get = "/v1/rpc/rookery.document.v1.DocumentService/GetDocument";
    for (identity, path, bytes, status, expected) in [
        (None, get, 10, 401, "CERTIFICATE_REQUIRED"),
        (None, who, 1_024, 400, "must be JSON"),
        (None, who, 1_025, 413, "MESSAGE_TOO_LARGE"),
        (Some(&reader), get, 65_536, 400, "must be JSON"),
        (Some(&reader), get, 65_537, 413, "MESSAGE_TOO_LARGE"),
    ] {
        let mut client = Browser::new(&cluster.nodes[0], identity)?;
        client.ask("POST", path, &[JSON], &"[".repeat(bytes)).await?.has(status, expected)?;
    }
    let mut anonymous = Browser::new(&cluster.nodes[0], None)?;
    anonymous.ask("GET", "/v1/openapi.json", &[], "").await?.has(401, "CERTIFICATE_REQUIRED")?;
    Ok(())
}

async fn second_factor_needs_its_header(cluster: &mut Cluster) -> Result<()> {
    const SERVICE: &str = "/v1/rpc/rookery.security.v1.SecondFactorService";
    let person = cluster.register("person", Clearance::User, &[("sales", Access::Read)]).await?;
    let mut client = Browser::new(&cluster.nodes[0], Some(&person))?;
    // Shortly after startup, a node does not yet have the cluster secret that encrypts second factors.
    let enrolled = eventually("a second factor is made", HEAL_LIMIT, async || {
        client.ask("POST", &format!("{SERVICE}/Enrol"), &[JSON], "{}").await?.has(200, "")
    })
    .await?;
    let code = code(enrolled.between("\"secretBase32\":\"", "\"")?, 0)?;
    let proof = json!({ "code": code }).to_string();
    let session =
        client.ask("POST", &format!("{SERVICE}/Confirm"), &[JSON], &proof).await?.has(200, "")?;
    let token = session.between("\"sessionToken\":\"", "\"")?;
    let cookie = format!("__Host-rookery-session={token}");
    // The second factor has closed the old connection.
    let mut client = Browser::new(&cluster.nodes[0], Some(&person))?;
    for (header, status, expected) in [
        (("accept", "*/*"), 403, "SECOND_FACTOR_REQUIRED"),
        (("cookie", cookie.as_str()), 403, "SECOND_FACTOR_REQUIRED"),
        (("rookery-session", token), 200, "{}"),
    ] {
        eventually("the node responds", HEAL_LIMIT, async || {
            send(&mut client, "GET documents/planted", &[header], "").await
        })
        .await?
        .has(status, expected)?;
    }
    Ok(())
}

/// An open change feed.
struct Feed {
    body: Body,
    text: String,
}

impl Feed {
    async fn open(client: &mut Browser, query: &str, headers: &[(&str, &str)]) -> Result<Self> {
        let path = format!("{SALES}/changes?{query}");
        let response = client.open("GET", &path, headers, Body::empty()).await?;
        ensure!(response.headers()["content-type"] == "text/event-stream", "{response:?}");
        Ok(Self { body: response.into_body(), text: String::new() })
    }

    /// Returns the name, ID and data of the next event that is not a cursor.
    async fn event(&mut self) -> Result<(String, String, Value)> {
        loop {
            let Some(end) = self.text.find("\n\n") else {
                let frame = timeout(HEAL_LIMIT, self.body.frame())
                    .await?
                    .context("the feed has ended")??;
                self.text.push_str(std::str::from_utf8(&frame.into_data().unwrap_or_default())?);
                continue;
            };
            let event: String = self.text.drain(..end + 2).collect();
            let field = |name: &str| {
                event
                    .lines()
                    .find_map(|line| line.strip_prefix(name))
                    .unwrap_or_default()
                    .to_owned()
            };
            if field("event: ") != "cursor" {
                return Ok((
                    field("event: "),
                    field("id: "),
                    serde_json::from_str(&field("data: "))?,
                ));
            }
        }
    }
}

async fn revocation_ends_the_feed(cluster: &mut Cluster) -> Result<()> {
    let watcher = cluster.register("watcher", Clearance::User, &[("sales", Access::Read)]).await?;
    let (admin, mut client) = (cluster.admin(0)?, Browser::new(&cluster.nodes[2], Some(&watcher))?);
    let mut feed = Feed::open(&mut client, "prefix=seen/&with_documents=true", &[]).await?;
    admin.put("sales", "seen/1", "{\n\n\"n\":\r1}").await?;
    let (_, _, change) = feed.event().await?;
    ensure!(change["document"]["json"] == json!({ "n": 1 }), "{change}");
    admin.revoke(&watcher.thumbprint()).await?;
    admin.put("sales", "seen/2", "{}").await?;
    let (name, _, problem) = feed.event().await?;
    ensure!(name == "error" && problem["status"] == 401, "{name}: {problem}");
    Ok(())
}

async fn feed_and_retry_continue_on_another_node(
    cluster: &mut Cluster,
    writer: &Identity,
) -> Result<()> {
    const QUERY: &str = "prefix=jobs/&from_start=true";
    let leader = cluster.leader("sales").await?;
    let mut client = Browser::new(&cluster.nodes[leader], Some(writer))?;
    let keys = [request_id(), request_id()];
    create_job(&mut client, &keys[0]).await?;
    let (_, cursor, first) = Feed::open(&mut client, QUERY, &[]).await?.event().await?;
    ensure!(first["id"] == "jobs/1", "{first}");
    cluster.nodes[leader].kill()?;

    let mut client = Browser::new(&cluster.nodes[(leader + 1) % 3], Some(writer))?;
    for (key, id) in keys.iter().zip(["jobs/1", "jobs/2"]) {
        let page =
            eventually("a new leader", HEAL_LIMIT, async || create_job(&mut client, key).await)
                .await?;
        ensure!(page.header("location") == format!("{SALES}/documents/{id}"), "{}", page.text);
    }
    let (_, _, second) = eventually("the feed resumes", HEAL_LIMIT, async || {
        Feed::open(&mut client, QUERY, &[("last-event-id", cursor.as_str())]).await?.event().await
    })
    .await?;
    ensure!(second["id"] == "jobs/2", "{second}");
    Ok(())
}

async fn create_job(client: &mut Browser, key: &str) -> Result<Page> {
    send(client, "POST documents/jobs", &[JSON, ("idempotency-key", key)], "{}").await?.has(201, "")
}

#[tokio::test]
async fn schemathesis_finds_no_server_error_and_nothing_outside_the_description() -> Result<()> {
    let python = crate::python::cache()?.join("schemathesis/bin/python");
    ensure!(python.exists(), "{} is missing: run ./dev test", python.display());
    let mut cluster = Cluster::start(1).await?;
    create_database(&cluster.admin(0)?, "shop", 1).await?;
    let (folder, address) = alice(&mut cluster, &[("shop", Access::Admin)]).await?;
    let mut admin = Browser::new(&cluster.nodes[0], Some(&cluster.administrator))?;
    let file = "/v1/databases/shop/attachments/planted/planted";
    admin.ask("PUT", file, &[], "content").await?.has(200, "sha256")?;
    // Until the cluster has its secret, the calls for second factors are unavailable.
    let enrol = "/v1/rpc/rookery.security.v1.SecondFactorService/Enrol";
    eventually("the cluster has its secret", HEAL_LIMIT, async || {
        admin.ask("POST", enrol, &[JSON], "{}").await?.has(200, "")
    })
    .await?;
    let mut command = Command::new(python);
    command.arg("-B").arg(golden::path("python/fuzz_http.py")).arg(address);
    let report = run(command.args(scaled(["15", "2"], ["100", "20"])).current_dir(folder)).await?;
    let tested = report.split_once("Tested: ").and_then(|(_, rest)| rest.lines().next());
    ensure!(tested.context("no summary")?.trim().parse::<u32>()? > 150, "{report}");
    cluster.finish().await
}
