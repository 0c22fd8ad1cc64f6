//! Tests malicious text and forged requests. Pages must display the text literally. Forged requests must be refused and
//! have no effect.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use cluster_tests::{
    browser::{self, Html, Site, html},
    identity::Identity,
    scenario::Runner,
    scenarios,
};
use http::Method;
use rookery_proto::security::v1::{Access, Clearance};

use crate::{
    forms::confirmed,
    pages::{self, PAGES},
    world::{World, put},
};

const NOT_CHANGED: &str = "Nothing was changed";
const NOT_SAVED: &str = "Your changes have not been saved yet";

/// Text that would run a script, break out of an attribute, or reverse the text direction if a page did not escape it.
const ODD: [&str; 9] = [
    "<script>window.__x=1</script>",
    "\"><img src=x onerror=\"window.__x=1\">",
    "' onmouseover='window.__x=1",
    "</textarea><svg onload=window.__x=1>",
    "{{7*7}} {% raw %} ${7*7}",
    "javascript:window.__x=1",
    "\u{202e}txt.exe\u{202c}",
    "a\u{0}b\u{7}c\u{1b}[31m",
    "\u{feff}\u{200b}\u{2028}line",
];

/// Selector for elements that only injected markup could create: event handlers, foreign scripts, frames, and images
/// other than the icon.
const FOREIGN: &str = "[onerror], [onload], [onmouseover], script:not([src^='/studio/assets/']), iframe, \
                       svg:not(.spark, .chart svg), \
                       img:not([src^='/studio/assets/']), a[href^='javascript']";

#[tokio::test]
async fn forged_requests_are_refused_and_change_nothing() -> Result<()> {
    let world = World::start().await?;
    let runner = Runner::in_order();
    scenarios!(
        runner,
        [
            changes_from_other_sites(&world),
            forged_fields(&world),
            stale_versions(&world),
            huge_values(&world),
            wrong_ways_in(&world),
            every_answer_says_what_browsers_may_do_with_it(&world),
        ]
    );
    runner.finish()?;
    world.cluster.finish().await
}

#[tokio::test]
async fn markup_and_control_characters_are_shown_and_never_run() -> Result<()> {
    let has_browser = browser::prepare("markup in a browser");
    let world = World::start().await?;
    let paths = planted(&world).await.context("planting")?;
    let mut site = world.site("cluster-admin")?;
    for path in &paths {
        let answer = site.get(path).await?;
        foreign(path, &answer.text())?;
    }
    if has_browser {
        nothing_runs(&world, &paths).await.context("in a browser")?;
    }
    world.cluster.finish().await
}

/// Fails if a page contains elements that do not come from a template.
fn foreign(path: &str, text: &str) -> Result<()> {
    let count = html::count(text, FOREIGN);
    anyhow::ensure!(count == 0, "{path} contains {count} injected elements");
    Ok(())
}

/// Enters malicious text wherever text is accepted, and returns the pages that show it.
async fn planted(world: &World) -> Result<Vec<String>> {
    let admin = world.cluster.admin(0)?;
    let mut site = world.site("cluster-admin")?;
    let mut paths: Vec<String> =
        ["/studio", "/studio/certificates", "/studio/audit"].map(str::to_owned).to_vec();
    let (mut taken, mut refused) = (0, 0);
    for (at, input) in ODD.into_iter().enumerate() {
        let pem = Identity::new(&format!("odd {at}"))?.certificate_pem();
        let fields = [
            ("pem", pem.as_str()),
            ("name", input),
            ("clearance", "user"),
            ("note", input),
            ("owner", input),
            ("grant:sales", "read"),
        ];
        let answer = site.post("/studio/certificates/register", &fields).await?;
        foreign("the registration response", &answer.text())?;
        match answer.status {
            200 => taken += 1,
            400 => refused += 1,
            status => anyhow::bail!("{input:?} as a name: {status}"),
        }
        // These forms are invalid, so the response shows them again with the submitted values. The values must be
        // escaped.
        for path in
            ["/studio/certificates/generate", "/studio/databases/create", "/studio/document"]
        {
            let fields =
                [("name", input), ("db", "sales"), ("id", ""), ("json", input), ("days", input)];
            let answer = site.post(path, &fields).await?;
            anyhow::ensure!(answer.status == 400, "{path} with {input:?}: {}", answer.status);
            foreign(path, &answer.text())?;
        }
        let json =
            serde_json::json!({ input: input, "list": [input], "customer": input }).to_string();
        let id = format!("odd/{at}/{}", input.replace(|it: char| it.is_control(), ""));
        if put(&admin, "sales", &id, "odd", &json).await.is_ok() {
            taken += 1;
            paths.push(document(&id));
        }
        let query: String = form_urlencoded::byte_serialize(input.as_bytes()).collect();
        paths.push(format!("/studio/certificates?q={query}&database={query}"));
        paths.push(format!("/studio/documents?db=sales&prefix={query}&columns={query}"));
        paths.push(format!("/studio/documents/create?db={query}&collection={query}"));
        paths.push(format!("/studio/database/delete?db={query}"));
        paths.push(format!("/studio/audit?actor={query}&target={query}"));
    }
    anyhow::ensure!(
        taken > ODD.len(),
        "only {taken} hostile strings were accepted, {refused} refused"
    );
    for certificate in world.certificates("").await? {
        let t = &certificate.thumbprint;
        for page in ["", "/edit", "/clone", "/delete"] {
            paths.push(format!("/studio/certificate{page}?t={t}"));
        }
    }
    paths.push("/studio/documents?db=sales&prefix=odd/".to_owned());
    paths.push(
        "/studio/documents/preview?db=sales&id=odd/0/%3Cscript%3Ewindow.__x%3D1%3C/script%3E"
            .to_owned(),
    );
    paths.push("/studio/documents/schema?db=sales&collection=odd".to_owned());
    paths.push("/studio/database?db=sales".to_owned());
    Ok(paths)
}

fn document(id: &str) -> String {
    let id: String = form_urlencoded::byte_serialize(id.as_bytes()).collect();
    format!("/studio/document?db=sales&id={id}")
}

async fn nothing_runs(world: &World, paths: &[String]) -> Result<()> {
    let admin = world.browser("cluster-admin").await?;
    for path in paths {
        admin.goto(&world.url(0, path)).await?;
        let ran = admin.script("return typeof window.__x").await?;
        anyhow::ensure!(ran == "undefined", "a script ran on {path}");
        let console = admin.console().await?;
        let violations: Vec<_> =
            console.iter().filter(|line| line.contains("Content Security Policy")).collect();
        anyhow::ensure!(violations.is_empty(), "{path}: {violations:?}");
    }
    // The text is shown unchanged: the user sees exactly these characters.
    admin.goto(&world.url(0, "/studio/certificates?q=window.__x")).await?;
    admin.shows("main", "<script>window.__x=1</script>").await?;
    another_site_posts(world, &admin).await.context("a page of another site")?;
    admin.close().await
}

/// Opens a page on another site, which submits a form to the Studio with the user's certificate.
async fn another_site_posts(world: &World, admin: &browser::Browser) -> Result<()> {
    let target = world.certificate("target-user").await?.thumbprint;
    let action = world.url(0, "/studio/certificate/delete");
    let page = format!(
        "<!doctype html><title>Elsewhere</title><form method=post action='{action}'>\
         <input type=hidden name=t value='{target}'><button id=go>Win a prize</button></form>"
    );
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await?;
    let elsewhere = format!("http://localhost:{}/", listener.local_addr()?.port());
    let pages = axum::Router::new()
        .fallback(move || std::future::ready(axum::response::Html(page.clone())));
    let server = tokio::spawn(async move { axum::serve(listener, pages).await });
    let before = world.state().await?;
    admin.goto(&elsewhere).await?;
    admin.click("#go").await?;
    admin.shows("body", "another site").await?;
    server.abort();
    anyhow::ensure!(world.state().await? == before, "it changed something");
    Ok(())
}

/// Sends state-changing requests whose headers do not prove that they come from a same-origin page.
async fn changes_from_other_sites(world: &World) -> Result<()> {
    let mut site = world.site("cluster-admin")?;
    let target = world.certificate("target-user").await?.thumbprint;
    let body = Bytes::from(format!("t={target}"));
    let own = site.origin();
    let kind = ("content-type", "application/x-www-form-urlencoded");
    let before = world.state().await?;
    for headers in [
        vec![],
        vec![("origin", "https://evil.example")],
        vec![("origin", "https://evil.example"), ("sec-fetch-site", "same-origin")],
        vec![("origin", "null")],
        vec![("origin", "null"), ("sec-fetch-site", "same-origin")],
        vec![("origin", own.as_str()), ("sec-fetch-site", "cross-site")],
        vec![("origin", own.as_str()), ("sec-fetch-site", "same-site")],
        vec![("origin", own.as_str()), ("sec-fetch-site", "none")],
        vec![("sec-fetch-site", "cross-site")],
        vec![("referer", own.as_str())],
    ] {
        let sent = [headers.clone(), vec![kind]].concat();
        for path in ["/studio/certificate/delete", "/studio/certificates/purge"] {
            let answer = site.send(Method::POST, path, &sent, body.clone()).await?;
            anyhow::ensure!(answer.status == 403, "{path} {headers:?}: {}", answer.status);
        }
        let script = Bytes::from_static(b"script=print(1)");
        let answer = site.send(Method::POST, "/studio/console", &sent, script).await?;
        anyhow::ensure!(answer.status == 403, "console {headers:?}: {}", answer.status);
    }
    anyhow::ensure!(world.state().await? == before, "something was changed");
    // The same request from this origin is accepted, so the origin was the reason for the refusal.
    let answer = site.post("/studio/certificate/delete", &[("t", &target)]).await?;
    anyhow::ensure!(answer.status == 303, "same origin: {}", answer.status);
    let renewed = Identity::new("target-user")?;
    world.cluster.admin(0)?.register(&renewed, Clearance::User, &[("sales", Access::Read)]).await?;
    Ok(())
}

/// Submits fields and values that the forms do not offer.
async fn forged_fields(world: &World) -> Result<()> {
    let before = world.state().await?;
    let user = world.certificate("target-user").await?;
    let own = world.certificate("operator").await?;
    let (t, etag) = (user.thumbprint.as_str(), user.etag.as_str());
    type Case<'a> = (&'a str, &'a str, &'a [(&'a str, &'a str)], &'a [u16]);
    let cases: [Case<'_>; 9] = [
        // An Operator tries to raise their own clearance and that of another certificate.
        (
            "operator",
            "/studio/certificate/edit",
            &[("t", t), ("etag", etag), ("name", "x"), ("clearance", "cluster-admin")],
            &[403],
        ),
        (
            "operator",
            "/studio/certificate/edit",
            &[
                ("t", &own.thumbprint),
                ("etag", &own.etag),
                ("name", "x"),
                ("clearance", "cluster-admin"),
            ],
            &[403],
        ),
        (
            "operator",
            "/studio/certificates/generate",
            &[("name", "x"), ("clearance", "cluster-admin"), ("days", "1")],
            &[403],
        ),
        (
            "operator",
            "/studio/certificates/generate",
            &[("name", "x"), ("clearance", "cluster-node"), ("days", "1")],
            &[400, 403],
        ),
        // Values that the form does not offer.
        (
            "operator",
            "/studio/certificates/generate",
            &[("name", "x"), ("clearance", "root"), ("days", "1")],
            &[400],
        ),
        ("operator", "/studio/certificates/generate", &[("name", "x"), ("days", "1")], &[400]),
        (
            "operator",
            "/studio/certificates/generate",
            &[("name", "x"), ("clearance", "user"), ("days", "1"), ("grant:missing", "admin")],
            &[400, 404],
        ),
        // An edit that adds permissions must be confirmed. If the confirmation is missing or does not match the edit,
        // the page asks for it again.
        (
            "operator",
            "/studio/certificate/edit",
            &[
                ("t", t),
                ("etag", etag),
                ("name", "x"),
                ("clearance", "user"),
                ("grant:sales", "admin"),
            ],
            &[200],
        ),
        (
            "operator",
            "/studio/certificate/edit",
            &[
                ("t", t),
                ("etag", etag),
                ("name", "x"),
                ("clearance", "user"),
                ("grant:sales", "admin"),
                ("confirmed", etag),
            ],
            &[200],
        ),
    ];
    for (name, path, fields, expected) in cases {
        let mut site = world.site(name)?;
        let mut answer = site.post(path, fields).await?;
        if expected == [403] {
            // Submit the confirmation if the page asks for one, so that the request reaches the authorization check.
            answer = confirmed(&mut site, path, answer).await?;
        }
        let status = answer.status;
        anyhow::ensure!(expected.contains(&status), "{name} {path} {fields:?}: {status}");
        let page = Html::read(&answer.text());
        let is_explained = page.text.contains(if status == 200 { NOT_SAVED } else { NOT_CHANGED });
        anyhow::ensure!(is_explained, "{name} {path} {fields:?}: it says {:?}", page.text);
    }
    // Sending a field twice must not bypass the checks.
    let mut site = world.site("operator")?;
    let fields =
        [("name", "x"), ("clearance", "user"), ("clearance", "cluster-admin"), ("days", "1")];
    let answer = site.post("/studio/certificates/generate", &fields).await?;
    anyhow::ensure!((400..500).contains(&answer.status), "duplicate field: {}", answer.status);
    anyhow::ensure!(world.state().await? == before, "something was changed");
    Ok(())
}

/// Submits forms with outdated etags.
async fn stale_versions(world: &World) -> Result<()> {
    let mut site = world.site("cluster-admin")?;
    let admin = world.cluster.admin(0)?;
    let old = world.certificate("target-user").await?;
    let etag_read = put(&admin, "sales", "stale", "orders", "{\"v\":1}").await?;
    let fields = [
        ("t", old.thumbprint.as_str()),
        ("etag", &old.etag),
        ("name", "target-user"),
        ("clearance", "user"),
        ("note", "first"),
        ("grant:sales", "read"),
    ];
    let edited = site.post("/studio/certificate/edit", &fields).await?;
    anyhow::ensure!(edited.status == 303, "the first edit: {}", edited.status);
    put(&admin, "sales", "stale", "orders", "{\"v\":2}").await?;
    let before = world.state().await?;
    let (t, etag) = (old.thumbprint.as_str(), old.etag.as_str());
    let second = [
        ("t", t),
        ("etag", etag),
        ("name", "target-user"),
        ("clearance", "user"),
        ("note", "second"),
        ("grant:sales", "read"),
    ];
    let document =
        [("db", "sales"), ("id", "stale"), ("etag", etag_read.as_str()), ("json", "{\"mine\":3}")];
    for (path, fields, shows) in [
        ("/studio/certificate/edit", &second[..], "second"),
        ("/studio/certificate/state", &[("t", t), ("etag", etag), ("to", "disabled")], ""),
        (
            "/studio/database/access",
            &[("db", "sales"), ("t", t), ("etag", etag), ("access", "admin")],
            "",
        ),
        ("/studio/document", &document, "{\"mine\":3}"),
        ("/studio/document/delete", &document[..3], ""),
    ] {
        let answer = site.post(path, fields).await?;
        anyhow::ensure!(answer.status == 409, "{path}: {}", answer.status);
        let text = answer.text();
        let escaped = shows.replace('"', "&#34;");
        anyhow::ensure!(text.contains(&escaped), "{path} has lost {shows:?}");
        // Pages that keep the user's input let the user resubmit it.
        let notice = if shows.is_empty() { NOT_CHANGED } else { NOT_SAVED };
        anyhow::ensure!(text.contains(notice), "{path} does not say {notice:?}");
        if path == "/studio/document" {
            anyhow::ensure!(
                text.contains("&#34;v&#34;: 2"),
                "{path} does not show the stored version"
            );
        }
    }
    anyhow::ensure!(world.state().await? == before, "something was changed");
    Ok(())
}

/// Submits 10 MB values, in short text fields and as a document.
async fn huge_values(world: &World) -> Result<()> {
    let mut site = world.site("cluster-admin")?;
    let huge = "x".repeat(10 * 1024 * 1024);
    let before = world.state().await?;
    for (path, fields) in [
        (
            "/studio/certificates/generate",
            &[("name", huge.as_str()), ("clearance", "user"), ("days", "1")][..],
        ),
        ("/studio/databases/create", &[("name", &huge), ("replicas", "1")]),
        ("/studio/certificate/state", &[("t", &huge), ("etag", ""), ("to", "disabled")]),
        ("/studio/certificate/delete", &[("t", &huge)]),
        ("/studio/document", &[("db", "sales"), ("id", &huge), ("json", "{}")]),
        ("/studio/document", &[("db", &huge), ("id", "x"), ("json", "{}")]),
        ("/studio/certificates/register", &[("pem", &huge), ("name", "x"), ("clearance", "user")]),
    ] {
        let answer = site.post(path, fields).await?;
        let status = answer.status;
        anyhow::ensure!((400..500).contains(&status), "{path}: {status}");
        println!("10 MiB to {path}: {status}, answered with {} KiB", answer.body.len() / 1024);
    }
    let answer = site.post_file("/studio/certificates/upload", huge.as_bytes(), &[]).await?;
    anyhow::ensure!(answer.status == 413, "a huge file: {}", answer.status);
    let over = "x".repeat(21 * 1024 * 1024);
    let answer = site.post("/studio/document", &[("db", "sales"), ("json", &over)]).await;
    // The node may close the connection without reading everything.
    let refused = answer.map_or(true, |it| it.status == 413);
    anyhow::ensure!(refused, "an oversized form was accepted");
    anyhow::ensure!(world.state().await? == before, "something was changed");

    // A 10 MB document may be stored or refused. In both cases, the pages must still work.
    let mut site = world.site("cluster-admin")?;
    let json = format!("{{\"long\":\"{huge}\"}}");
    let fields = [("db", "sales"), ("id", "huge"), ("json", json.as_str())];
    let answer = site.post("/studio/document", &fields).await?;
    anyhow::ensure!(matches!(answer.status, 303 | 400 | 413 | 429), "{}", answer.status);
    if answer.status == 303 {
        let list = site.get("/studio/documents?db=sales&prefix=huge").await?;
        anyhow::ensure!(list.status == 200 && list.body.len() < 64 * 1024, "{}", list.body.len());
    }
    Ok(())
}

/// Sends unsupported methods, paths and queries.
async fn wrong_ways_in(world: &World) -> Result<()> {
    let mut site = world.site("cluster-admin")?;
    let before = world.state().await?;
    let origin = site.origin();
    let headers = [("origin", origin.as_str()), ("sec-fetch-site", "same-origin")];
    for (method, path, expected) in [
        (Method::GET, "/studio/certificate/state", 405),
        (Method::GET, "/studio/certificates/register", 405),
        (Method::POST, "/studio/certificates", 405),
        (Method::DELETE, "/studio/certificate", 405),
        (Method::PUT, "/studio/document", 405),
        (Method::GET, "/studio/certificate", 400),
        (Method::GET, "/studio/certificate?t=zz", 400),
        (Method::GET, "/studio/document?db=sales", 400),
        (Method::GET, "/studio/document?db=sales&id=missing", 404),
        (Method::GET, "/studio/certificates?page=forged", 400),
        (Method::GET, "/studio/documents?db=sales&page=forged", 400),
        (Method::GET, "/studio/cluster/node?node=3&action=explode", 400),
        (Method::GET, "/studio/cluster/node?node=-1&action=remove", 400),
        (Method::GET, "/studio/assets/style.css", 404),
        (Method::GET, "/studio/assets/..%2f..%2fetc%2fpasswd", 404),
    ] {
        let answer = site.send(method.clone(), path, &headers, Bytes::new()).await?;
        anyhow::ensure!(answer.status == expected, "{method} {path}: {}", answer.status);
    }
    anyhow::ensure!(world.state().await? == before, "something was changed");
    Ok(())
}

/// Checks the security headers of pages, error pages and static files.
async fn every_answer_says_what_browsers_may_do_with_it(world: &World) -> Result<()> {
    let place = pages::paths(world).await?;
    let style = style_of(&mut world.site("none")?).await?;
    let paths = PAGES.iter().map(|page| place(page.path)).chain([style]);
    let mut sites = [world.site("cluster-admin")?, world.site("read")?, world.site("none")?];
    for path in paths {
        for site in &mut sites {
            let answer = site.get(&path).await?;
            let policy = answer.header("content-security-policy");
            anyhow::ensure!(policy.contains("default-src 'self'"), "{path}: {policy:?}");
            anyhow::ensure!(policy.contains("frame-ancestors 'none'"), "{path}: {policy:?}");
            anyhow::ensure!(!policy.contains("unsafe"), "{path}: {policy:?}");
            let sniff = answer.header("x-content-type-options");
            anyhow::ensure!(sniff == "nosniff", "{path}: {sniff:?}");
            let inline = html::count(&answer.text(), "style, [style], script:not([src])");
            anyhow::ensure!(inline == 0, "{path}: {inline} inline styles or scripts");
        }
    }
    Ok(())
}

/// Returns the path of the stylesheet, from the page shown to users without a certificate.
async fn style_of(site: &mut Site) -> Result<String> {
    let page = site.get("/studio").await?.text();
    html::attribute(&page, "link[rel=stylesheet]", "href").context("a stylesheet")
}
