//! Live updates of open pages: new audit records, certificate replacement progress, sessions that start and end, and
//! nodes that change roles.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use cluster_tests::{
    authenticator,
    browser::{self, Browser, Profile},
    cluster::HEAL_LIMIT,
    identity::{Identity, node_params},
    wait::eventually,
};
use rookery_proto::security::v1::{Access, Clearance};
use serde_json::json;

use crate::{screens::Album, world::World};

#[tokio::test]
async fn live_pages_update_without_a_reload() -> Result<()> {
    if !browser::prepare("live pages in a browser") {
        return Ok(());
    }
    let mut world = World::start().await?;
    let mut album = Album::new("live")?;
    let admin = world.browser("cluster-admin").await?;
    overview_refreshes(&world, &admin).await.context("overview")?;
    follows_the_audit_log(&mut world, &admin, &mut album).await.context("audit")?;
    watches_a_replacement(&mut world, &admin, &mut album).await.context("server certificate")?;
    changes_roles(&world, &admin, &mut album).await.context("roles")?;
    let console = admin.console().await?;
    anyhow::ensure!(console.is_empty(), "the console says {console:?}");
    overview_turns_red(&mut world, &admin, &mut album).await.context("failures")?;
    admin.close().await?;
    println!("screenshots: {}", album.folder().display());
    world.cluster.finish().await
}

/// The database is created after the page has loaded, so only a refresh can show it.
async fn overview_refreshes(world: &World, admin: &Browser) -> Result<()> {
    admin.goto(&world.url(0, "/studio")).await?;
    world.cluster.admin(0)?.create_database("latecomer", 3).await?;
    admin.shows("main", "latecomer").await.map(drop)
}

/// Reads the values of a database's chart. Then kills a follower, and then the other nodes.
async fn overview_turns_red(world: &mut World, admin: &Browser, album: &mut Album) -> Result<()> {
    let follower = (world.cluster.leader("cluster").await? + 1) % 3;
    let serving = (follower + 1) % 3;
    admin.goto(&world.url(serving, "/studio?of=sales&minutes=5")).await?;
    admin.shows("#health", "Healthy").await?;
    admin.shows(".chart", "Last 5 minutes").await?;
    admin.click(".plot > svg").await?;
    admin.shows("#readout p", "calls: ").await?;

    let name = world.cluster.nodes[follower].name.clone();
    // Counts refreshes and not seconds, so that a busy machine cannot fail the test. One refresh may be in progress,
    // and the next one starts two seconds later.
    admin.script(COUNT_HEALTHY_REFRESHES).await?;
    world.cluster.nodes[follower].kill()?;
    let killed = Instant::now();
    admin.script("window.healthy = 0").await?;
    admin.shows("#health .health.bad", &format!("Node {name} is unreachable")).await?;
    println!("the overview turned red after {:?}", killed.elapsed());
    let counts =
        "return [window.healthy, +document.querySelector('[data-refresh]').dataset.refresh]";
    let (healthy, seconds): (u64, u64) = serde_json::from_value(admin.script(counts).await?)?;
    anyhow::ensure!(healthy <= 1 && seconds <= 2, "{healthy} refreshes, every {seconds} s");
    admin.shows(".map .node.down", &name).await?;
    admin.shows(".map .replica.down", "unreachable").await?;
    album.shoot(admin, "5-node-killed").await?;

    // Kills both, because a node without a quorum would log warnings.
    world.cluster.nodes[(serving + 1) % 3].kill()?;
    world.cluster.nodes[serving].kill()?;
    admin.shows("#refresh-status", "Connection lost").await?;
    let health = admin.shows("#health", "Status unknown").await?;
    anyhow::ensure!(!health.contains("unreachable"), "the old status remains: {health:?}");
    album.shoot(admin, "6-stale").await
}

/// Counts the refreshes after which the overview does not show a dead node.
const COUNT_HEALTHY_REFRESHES: &str = "document.addEventListener('refreshed', () => {
  if (!document.querySelector('.node.down')) window.healthy += 1;
});";

/// Replaces `EventSource` with a class whose streams fail immediately, as if the server had refused them.
const REFUSED_STREAM: &str = "window.EventSource = class extends EventTarget {
  static CLOSED = 2;
  readyState = 2;
  constructor() { super(); setTimeout(() => this.dispatchEvent(new Event('error')), 0); }
  close() {}
};";

/// Checks that new records appear at the top while the page follows the log, and that none appear while it is paused.
async fn follows_the_audit_log(
    world: &mut World,
    admin: &Browser,
    album: &mut Album,
) -> Result<()> {
    admin.goto(&world.url(0, "/studio/audit")).await?;
    admin.shows("#live", "Follow").await?;
    let rows = "return document.querySelectorAll('#records tr').length";
    let before = admin.script(rows).await?.as_u64().context("a number of rows")?;
    admin.press("Follow").await?;
    admin.shows("#live", "Pause").await?;
    // The page may not have opened its stream yet, in which case it misses the record. Register certificates until a
    // record appears.
    let mut registered = 0;
    eventually("a record appears without a reload", HEAL_LIMIT, async || {
        registered += 1;
        let name = format!("followed-{registered}");
        world.cluster.register(&name, Clearance::User, &[("sales", Access::Read)]).await?;
        tokio::time::sleep(Duration::from_millis(300)).await;
        let now = admin.script(rows).await?.as_u64().context("a number of rows")?;
        anyhow::ensure!(now > before, "{now} rows");
        Ok(())
    })
    .await?;
    let top = admin.text("#records tr").await?;
    anyhow::ensure!(top.contains("upload-certificate"), "the newest row is {top:?}");
    album.shoot(admin, "1-audit-followed").await?;

    admin.press("Pause").await?;
    admin.shows("#live", "Follow").await?;
    let paused = admin.script(rows).await?;
    world.cluster.register("not-followed", Clearance::User, &[]).await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let still = admin.script(rows).await?;
    anyhow::ensure!(still == paused, "{paused} rows became {still} after the pause");
    // When the page follows the log again, it must also show all records written while it was paused.
    admin.press("Follow").await?;
    admin.shows("#live-told", "Following").await?;
    let numbers = "return [...document.querySelectorAll('#records td:nth-child(2)')].map((it) => +it.textContent)";
    let paused = paused.as_u64().context("a number of rows")?;
    eventually("the records written during the pause appear", HEAL_LIMIT, async || {
        let now = admin.script(rows).await?.as_u64().context("a number of rows")?;
        anyhow::ensure!(now > paused, "{now} rows");
        Ok(())
    })
    .await?;
    let numbers: Vec<u64> = serde_json::from_value(admin.script(numbers).await?)?;
    let gap = numbers.windows(2).find(|pair| pair[0] != pair[1] + 1);
    anyhow::ensure!(gap.is_none(), "records are missing or duplicated at {gap:?}");
    admin.press("Pause").await?;
    admin.shows("#live-told", "Paused").await?;
    // If the server refuses the stream, the page must report it and reset the button.
    admin.script(REFUSED_STREAM).await?;
    admin.press("Follow").await?;
    admin.shows("#live-told", "not available").await?;
    admin.shows("#live", "Follow").await?;
    Ok(())
}

/// Replaces the server certificates: n2 gets its own certificate, the other nodes share one. The page must show
/// progress through to completion without user interaction.
async fn watches_a_replacement(
    world: &mut World,
    admin: &Browser,
    album: &mut Album,
) -> Result<()> {
    let authority = world.authority();
    let ca = authority.ancestors().nth(2).context("the folder of the cluster")?.join("ca");
    let params = node_params("rookery-new")?;
    let issued =
        || Identity::issued("rookery-new", &params, &ca.join("ca.crt"), &ca.join("ca.key"));
    let (new, of_second) = (issued()?, issued()?);
    admin.goto(&world.url(0, "/studio/certificates/server")).await?;
    for (field, identity) in [("#file", &new), ("input[name='file:n2']", &of_second)] {
        let file = admin.profile().downloads().join(format!("{}.pem", identity.thumbprint()));
        fs::write(&file, format!("{}{}", identity.certificate_pem(), identity.key_pem()))?;
        admin.choose_file(field, &file).await?;
    }
    admin.click("#force").await?;
    album.shoot(admin, "2-replacement-filled-in").await?;
    admin.press("Replace").await?;
    // The page shows the last update and then reloads itself. Only the reloaded page lacks `data-progress`.
    admin.shows("#progress:not([data-progress])", "Last replacement").await?;
    let progress = admin.text("#progress").await?;
    let table = admin.text("main table").await?;
    for (node, short) in [
        ("n1", &new.thumbprint()[..12]),
        ("n2", &of_second.thumbprint()[..12]),
        ("n3", &new.thumbprint()[..12]),
    ] {
        anyhow::ensure!(progress.contains(short), "the page shows {progress:?}");
        let row = table.lines().find(|line| line.contains(node)).unwrap_or_default();
        anyhow::ensure!(row.contains(short), "the table contains {table:?}");
    }
    for (at, node) in world.cluster.nodes.iter_mut().enumerate() {
        node.identity = if at == 1 { of_second.clone() } else { new.clone() };
    }
    album.shoot(admin, "3-replacement-ended").await
}

/// Transfers leadership to the second node, then demotes the third node to a learner and promotes it again.
async fn changes_roles(world: &World, admin: &Browser, album: &mut Album) -> Result<()> {
    let cluster = world.url(0, "/studio/cluster");
    // Look only at the cells with the name (including its tags) and the role. The buttons would also match, because one
    // of their labels contains "leader".
    let cell = |name: &str, part: &str| {
        let row = format!("//tbody/tr[th[starts-with(normalize-space(), '{name}')]]");
        if part == "leader" { format!("{row}/th") } else { format!("{row}/td[1]") }
    };
    let shows = async |name: &str, part: &str| {
        eventually(&format!("{name} is {part}"), HEAL_LIMIT, async || {
            admin.goto(&cluster).await?;
            let script = format!(
                "return document.evaluate(\"{}\", document, null, XPathResult.STRING_TYPE, null).stringValue",
                cell(name, part)
            );
            let text = admin.script(&script).await?;
            anyhow::ensure!(text.as_str().is_some_and(|it| it.contains(part)), "it is {text}");
            Ok(())
        })
        .await
    };
    for (action, node, name, part) in [
        ("transfer", 2, "n2", "leader"),
        ("demote", 3, "n3", "learner"),
        ("promote", 3, "n3", "voter"),
        ("transfer", 1, "n1", "leader"),
    ] {
        admin.goto(&cluster).await?;
        let link = format!("a[href='/studio/cluster/node?node={node}&action={action}']");
        admin.click(&link).await.with_context(|| format!("{action} {name}"))?;
        let words = admin.text("main form button").await?;
        anyhow::ensure!(words.contains(name), "the button says {words:?}");
        album.shoot(admin, &format!("4-{action}-{name}")).await?;
        admin.click("main form button").await?;
        shows(name, part).await.with_context(|| format!("{action} {name}"))?;
    }
    Ok(())
}

#[tokio::test]
async fn second_factor_setup_and_login_work_in_a_browser() -> Result<()> {
    if !browser::prepare("a second factor in a browser") {
        return Ok(());
    }
    let mut world = World::start().await?;
    let mut album = Album::new("second-factor")?;
    let holder = world.cluster.register("holder", Clearance::Operator, &[]).await?;
    let first = Browser::open(Profile::with(&world.authority(), &holder)?).await?;
    let secret = makes_it(&world, &first, &mut album).await.context("make")?;
    let second = Browser::open(Profile::with(&world.authority(), &holder)?).await?;
    logs_in(&world, &second, &secret, &mut album).await.context("log in")?;
    // A certificate has only one session, so the login in the second window has ended the session of the first. The
    // first window shows this on the next click.
    first.click(".rail a[href^='/studio/databases']").await?;
    first.shows("h1", "Log in").await?;
    second.script("document.querySelector('.who form').requestSubmit()").await?;
    second.shows("main, .alone", "You are logged out").await?;
    second.goto(&world.url(0, "/studio")).await?;
    second.shows("h1", "Log in").await?;
    first.close().await?;
    second.close().await?;
    album.judge()?;
    world.cluster.finish().await
}

/// Sets up a second factor on the user's own page, and returns the secret.
async fn makes_it(world: &World, browser: &Browser, album: &mut Album) -> Result<String> {
    // Shortly after startup, a node does not yet have the cluster secret that encrypts second factors.
    eventually("second factor setup", HEAL_LIMIT, async || {
        browser.goto(&world.url(0, "/studio/second-factor")).await?;
        browser.press("Set up a second factor").await?;
        browser.shows("h1", "Second factor for holder").await
    })
    .await?;
    let secret = browser.text("#secret").await?;
    let drawn = browser
        .script("return document.querySelector('svg.qr path:last-child').getBBox().width")
        .await?;
    anyhow::ensure!(
        drawn.as_f64().is_some_and(|width| width > 20.0),
        "the QR code is {drawn} wide"
    );
    album.shown(browser, "1-made").await?;
    browser.fill("#code", &authenticator::code(&secret, 0)?).await?;
    browser.press("Activate").await?;
    browser.shows(".head", "active").await?;
    album.shoot(browser, "2-confirmed").await?;
    Ok(secret)
}

/// Logs in from a window with the certificate but without a session: first with a wrong code, then with the right one.
async fn logs_in(world: &World, browser: &Browser, secret: &str, album: &mut Album) -> Result<()> {
    browser.goto(&world.url(1, "/studio/certificates?state=valid")).await?;
    browser.shows("h1", "Log in").await?;
    album.shown(browser, "log-in").await?;
    let before = cookies(browser).await?;
    anyhow::ensure!(before.is_empty(), "before the log-in there are {before:?}");
    browser.fill("#code", "000000").await?;
    browser.press("Log in").await?;
    browser.shows("#wrong", "lockout: 4.").await?;
    album.shoot(browser, "3-wrong-code").await?;
    browser.fill("#code", &authenticator::code(secret, 1)?).await?;
    browser.press("Log in").await?;
    browser.shows("h1", "Certificates").await?;
    let at = browser.script("return location.pathname + location.search").await?;
    anyhow::ensure!(at == json!("/studio/certificates?state=valid"), "the log-in led to {at}");
    album.shoot(browser, "4-logged-in").await?;
    let cookies = cookies(browser).await?;
    let [cookie] = cookies.as_slice() else { anyhow::bail!("there are {cookies:?}") };
    for (field, expected) in [
        ("httpOnly", json!(true)),
        ("secure", json!(true)),
        ("sameSite", json!("Strict")),
        ("path", json!("/")),
    ] {
        anyhow::ensure!(cookie[field] == expected, "{field} of {cookie}");
    }
    let seen = browser.script("return document.cookie").await?;
    anyhow::ensure!(seen == json!(""), "a script of the page reads {seen}");
    Ok(())
}

async fn cookies(browser: &Browser) -> Result<Vec<serde_json::Value>> {
    let answer = browser.tools("Network.getCookies", json!({})).await?;
    Ok(answer["cookies"].as_array().context("cookies")?.clone())
}
