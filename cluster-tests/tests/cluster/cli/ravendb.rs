//! Migration from RavenDB, with the commands of docs/migrating.md.
//!
//! A real server is too large for this suite, so the source sends a dump of RavenDB 7.2, and imitates its other
//! responses. `./dev ravendb` migrates from real servers.

use std::{convert::Infallible, fs, net::SocketAddr, sync::Arc};

use anyhow::{Context as _, Result, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use cluster_tests::{
    browser::Site, cluster::Cluster, identity::Identity, scenario::Runner, scenarios,
};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use rustls::{RootCertStore, ServerConfig, server::WebPkiClientVerifier};
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::JoinSet};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

use super::{documents::blocks, guide::Desk};

/// Written by `compare.py --record`. Two documents share an attachment, and one has its attachments in an order that is
/// sorted only without regard to case.
const DUMP: &[u8] = include_bytes!("../../ravendb/shop-7.ravendbdump");

#[tokio::test]
async fn databases_and_certificates_arrive_from_ravendb() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let desk = Desk::open(&cluster, cluster.folder()).await?;
    let source = Source::start(&desk).await?;
    let runner = Runner::in_order();
    scenarios!(
        runner,
        [
            only_allowed_and_trusted_servers_are_read(&desk, &source),
            a_migration_equals_the_import_of_the_same_dump(&desk, &source),
            an_export_that_failed_leaves_no_database(&desk, &source),
            an_operator_registers_no_cluster_admin(&desk, &source),
            the_studio_registers_what_it_has_shown(&desk, &cluster, &source),
            a_migration_can_bring_the_certificates(&desk, &source),
        ]
    );
    runner.finish()?;
    cluster.finish().await
}

async fn only_allowed_and_trusted_servers_are_read(desk: &Desk, source: &Source) -> Result<()> {
    let (login, address) = (source.login("mover"), source.address);
    for command in ["db migrate", "cert migrate"] {
        desk.fails(6, "OUTBOUND_NOT_ALLOWED", &format!("{command} {login}")).await?;
    }
    desk.run(&format!("cluster outbound allow {address} --internal")).await?;
    for (code, text, options) in [
        (6, "OUTBOUND_NOT_ALLOWED", format!("--ravendb {address} --source-plaintext")),
        (8, "cannot be reached", login.replace(&source.pin, &"0".repeat(64))),
        (8, "Operator clearance there", source.login("stranger")),
        (2, "does not belong", login.replace("mover.key", "stranger.key")),
        (5, "no enabled database off", format!("off {login}")),
    ] {
        desk.fails(code, text, &format!("db migrate {options}")).await?;
    }
    Ok(())
}

async fn a_migration_equals_the_import_of_the_same_dump(
    desk: &Desk,
    source: &Source,
) -> Result<()> {
    for line in blocks("docs/migrating.md")?.iter().flatten() {
        // The other commands of the chapter register certificates, which later scenarios do.
        if line.starts_with("rookery db migrate Shop ") {
            let (command, _) = line.split_once("--ravendb").context("its source")?;
            let command = command.trim_start_matches("rookery ");
            desk.run(&format!("{command} {}", source.login("mover"))).await?;
        }
    }
    fs::write(desk.0.join("shop.ravendbdump"), DUMP)?;
    desk.run_all("db create imported\ndb import imported shop.ravendbdump").await?;
    let migrated = desk.run("db export store --format rookery").await?;
    ensure!(migrated.contains("shared text"), "{migrated}");
    let imported = desk.run("db export imported --format rookery").await?;
    ensure!(migrated == imported, "migrated:\n{migrated}\nimported:\n{imported}");
    for record in [r#""id":"expiration""#, r#""id":"revisions""#, r#""kind":"sequence""#] {
        ensure!(migrated.contains(record), "{record} is not in {migrated}");
    }
    let newest = &desk.json("backup restores").await?[0];
    ensure!(
        newest["counts"].to_string().contains("skipped "),
        "the index is not reported: {newest}"
    );
    Ok(())
}

async fn an_export_that_failed_leaves_no_database(desk: &Desk, source: &Source) -> Result<()> {
    let migrate = format!("db migrate Cancelled {}", source.login("mover"));
    let output = super::shell(&desk.0, &format!("rookery {migrate}")).await?;
    ensure!(output.code != 0 && output.stderr.contains("response is incomplete"), "{output:?}");
    desk.exits(5, "db show Cancelled").await.map(drop)
}

async fn an_operator_registers_no_cluster_admin(desk: &Desk, source: &Source) -> Result<()> {
    desk.run("cert generate otto --clearance operator").await?;
    let migrate = format!("--context-file otto.zip cert migrate {}", source.login("mover"));
    let preview = desk.json(&format!("{migrate} --dry-run")).await?;
    for (name, result, remark) in [
        ("app", "register", "no access to Missing"),
        ("boss", "skip", "higher than yours"),
        ("guarded", "skip", "second factor"),
        ("mover", "skip", "login of this migration"),
        ("off", "skip", "disabled"),
        ("ops?", "register", ""),
        ("portal", "skip", "not a client certificate"),
        ("server", "skip", "RavenDB node"),
        ("sneak", "register", "other data"),
    ] {
        let all = preview.as_array().context("a list")?;
        let entry = all.iter().find(|it| it["name"] == name).context(name)?;
        ensure!(entry["result"] == result, "{entry}");
        ensure!(entry["remarks"].to_string().contains(remark), "{entry}");
    }
    desk.fails(2, "confirmation requires a terminal", &migrate).await?;
    desk.exits(5, "cert show app").await?;

    desk.run(&format!("{migrate} --yes")).await?;
    let app = desk.json("cert show app").await?;
    ensure!(app["clearance"] == "user" && app["databases"] == json!({"store": "r"}), "{app}");
    ensure!(app.to_string().contains(&source.secondary), "{app}");
    let sneak = desk.json("cert show sneak").await?;
    ensure!(sneak["databases"] == json!({}), "{sneak}");
    let names = desk.json("cert list").await?.to_string();
    for name in ["boss", "guarded", "mover", "off", "portal", "server"] {
        ensure!(!names.contains(&format!("\"name\":\"{name}\"")), "{name} is in {names}");
    }
    let again = desk.json(&format!("{migrate} app --yes")).await?;
    ensure!(again[0]["remarks"].to_string().contains("already registered"), "{again}");
    let audit = desk.json("audit list --operation migrate-databases").await?.to_string();
    ensure!(audit.contains("reads the certificates"), "{audit}");
    Ok(())
}

async fn the_studio_registers_what_it_has_shown(
    desk: &Desk,
    cluster: &Cluster,
    source: &Source,
) -> Result<()> {
    const REGISTER: &str = "/studio/certificates/ravendb/register";
    let login = [fs::read(desk.0.join("mover.crt"))?, fs::read(desk.0.join("mover.key"))?].concat();
    let address = source.address.to_string();
    let fields = [("address", address.as_str()), ("pin", source.pin.as_str())];
    let mut admin = Site::new(&cluster.nodes[0], Some(&cluster.administrator))?;
    let page = admin.post_file("/studio/certificates/ravendb", &login, &fields).await?.text();
    // Only the Cluster Admin is left.
    let (_, rest) = page.split_once("name=\"entry-").with_context(|| page.clone())?;
    let value = rest.split('"').nth(2).context("its value")?.replace("&#34;", "\"");
    ensure!(value.contains("boss") && !rest.contains("name=\"entry-"), "{page}");

    let otto = Identity::from_package("otto", &fs::read(desk.0.join("otto.zip"))?)?;
    let entry = [("entry-0000", value.as_str())];
    let refused = Site::new(&cluster.nodes[0], Some(&otto))?.post(REGISTER, &entry).await?;
    ensure!(refused.status == 403, "{}", refused.text());
    let accepted = admin.post(REGISTER, &entry).await?.text();
    ensure!(accepted.contains("Registered: boss."), "{accepted}");
    ensure!(desk.text("cert show boss", "clearance").await? == "cluster-admin");
    Ok(())
}

async fn a_migration_can_bring_the_certificates(desk: &Desk, source: &Source) -> Result<()> {
    desk.run("cert delete app --yes").await?;
    desk.run(&format!("db migrate Shop {} --certificates --yes", source.login("mover"))).await?;
    let app = desk.json("cert show app").await?;
    ensure!(app["databases"] == json!({"Shop": "r"}), "{app}");
    Ok(())
}

/// A server that accepts only the certificate `mover`.
struct Source {
    address: SocketAddr,
    pin: String,
    /// The thumbprint of the secondary certificate of `app`.
    secondary: String,
    _listener: AbortOnDropHandle<()>,
}

impl Source {
    async fn start(desk: &Desk) -> Result<Self> {
        let (server, mover) = (Identity::new("server")?, Identity::new("mover")?);
        let (stranger, secondary) = (Identity::new("stranger")?, Identity::new("app 2")?);
        let mut roots = RootCertStore::empty();
        for login in [&mover, &stranger] {
            fs::write(desk.0.join(format!("{}.crt", login.name)), login.certificate_pem())?;
            fs::write(desk.0.join(format!("{}.key", login.name)), login.key_pem())?;
            roots.add(login.leaf().clone())?;
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier.build()?)
            .with_single_cert(server.chain.clone(), server.key.clone_key())?;
        let certificates = Bytes::from(certificates(&server, &mover, &secondary)?.to_string());
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let serving = serve(listener, TlsAcceptor::from(Arc::new(config)), mover, certificates);
        Ok(Self {
            address,
            pin: server.thumbprint(),
            secondary: secondary.thumbprint(),
            _listener: AbortOnDropHandle::new(tokio::spawn(serving)),
        })
    }

    /// Returns the options that log in with this certificate.
    fn login(&self, name: &str) -> String {
        let Self { address, pin, .. } = self;
        format!(
            "--ravendb {address} --source-cert {name}.crt --source-key {name}.key --source-pin {pin}"
        )
    }
}

/// Returns the response to `GET /admin/certificates`.
fn certificates(server: &Identity, mover: &Identity, secondary: &Identity) -> Result<Value> {
    let entry = |identity: &Identity, clearance: &str, field: &str, value: Value| {
        let mut entry = json!({
            "Name": identity.name,
            "Thumbprint": identity.name,
            "SecurityClearance": clearance,
            "Permissions": {},
            "CollectionPrimaryKey": "",
            "Certificate": STANDARD.encode(identity.leaf()),
        });
        entry[field] = value;
        entry
    };
    let plain =
        |identity: &Identity, clearance: &str| entry(identity, clearance, "Disabled", json!(false));
    let user = |name: &str, field: &str, value: Value| {
        Identity::new(name).map(|identity| entry(&identity, "ValidUser", field, value))
    };
    let results = vec![
        plain(server, "ClusterNode"),
        plain(mover, "Operator"),
        plain(&Identity::new("boss")?, "ClusterAdmin"),
        entry(&Identity::new("ops")?, "Operator", "Name", json!("ops\u{202e}")),
        entry(secondary, "ValidUser", "CollectionPrimaryKey", json!("app")),
        user("app", "Permissions", json!({"shop": "Read", "Missing": "Admin"}))?,
        user("guarded", "Usage", json!("Client"))?,
        user("portal", "Usage", json!("SsoServer"))?,
        user("off", "Disabled", json!(true))?,
        // `Shop` has this name here.
        user("sneak", "Permissions", json!({"store": "Admin"}))?,
    ];
    Ok(json!({"Results": results}))
}

async fn serve(listener: TcpListener, acceptor: TlsAcceptor, mover: Identity, certificates: Bytes) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let (acceptor, login) = (acceptor.clone(), mover.leaf().clone());
        let certificates = certificates.clone();
        connections.spawn(async move {
            let Ok(stream) = acceptor.accept(stream).await else { return };
            let chain = stream.get_ref().1.peer_certificates();
            let is_mover = chain.and_then(|chain| chain.first()) == Some(&login);
            let service =
                service_fn(move |request| respond(request, is_mover, certificates.clone()));
            let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
        });
    }
}

async fn respond(
    request: Request<Incoming>,
    is_mover: bool,
    certificates: Bytes,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let _ = body.collect().await;
    let target = head.uri.to_string();
    let parts: Vec<&str> = target.splitn(4, '/').skip(1).collect();
    let found = match (head.method.as_str(), parts.as_slice()) {
        ("GET", ["admin", "certificates?secondary=true"]) => Some(certificates),
        ("GET", ["admin", "certificates?thumbprint=guarded"]) => {
            Some(Bytes::from(r#"{"Results":[{"TwoFactorAuthenticationKey":"JBSWY3DPEHPK3PXP"}]}"#))
        }
        ("GET", ["admin", query]) if query.starts_with("certificates?thumbprint=") => {
            Some(Bytes::from(r#"{"Results":[{}]}"#))
        }
        ("GET", ["databases"]) => Some(Bytes::from(
            // RavenDB 6.2 and 7.2 repeat the name.
            r#"{"Databases":[{"Name":"Shop","Name":"Shop","Disabled":false},{"Name":"Cancelled","Disabled":false},{"Name":"Off","Disabled":true}]}"#,
        )),
        ("GET", ["databases", _, "operations/next-operation-id"]) => {
            Some(Bytes::from(r#"{"Id":7,"NodeTag":"A"}"#))
        }
        ("POST", ["databases", _, "smuggler/export?operationId=7"]) => Some(Bytes::from(DUMP)),
        ("GET", ["databases", name, "operations/state?id=7"]) => {
            let status = if *name == "Cancelled" { "Canceled" } else { "Completed" };
            Some(Bytes::from(json!({"Status": status}).to_string()))
        }
        _ => None,
    };
    let (status, body) = match found {
        Some(body) if is_mover => (StatusCode::OK, body),
        Some(_) => (StatusCode::FORBIDDEN, Bytes::new()),
        None => (StatusCode::BAD_REQUEST, Bytes::new()),
    };
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    Ok(response)
}
