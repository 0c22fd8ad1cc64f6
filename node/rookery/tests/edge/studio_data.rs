//! The Studio's database and document pages, tested with a simulated browser.

use std::collections::BTreeMap;

use super::*;

/// A simulated browser with a certificate.
pub(super) struct Browser {
    pub(super) client: Client,
}

/// The response to a request.
#[derive(Debug)]
pub(super) struct PageReply {
    http: u16,
    /// Target of a redirect.
    pub(super) location: String,
    pub(super) text: String,
}

impl PageReply {
    /// Checks the status and which strings the page must and must not contain.
    #[track_caller]
    pub(super) fn check(&self, http: u16, says: &[&str], never: &[&str]) {
        assert_eq!(self.http, http, "{}", self.text);
        for part in says {
            assert!(self.text.contains(part), "no {part:?} in {}", self.text);
        }
        for part in never {
            assert!(!self.text.contains(part), "{part:?} in {}", self.text);
        }
    }

    /// Returns the URL of the first link after this text.
    pub(super) fn link(&self, mark: &str) -> Option<String> {
        let (_, rest) = self.text.split_once(mark)?;
        let (_, rest) = rest.split_once("href=\"")?;
        Some(unescaped(rest.split_once('"')?.0))
    }

    /// Returns the value of the first field with this name.
    #[track_caller]
    pub(super) fn value(&self, name: &str) -> String {
        let mark = format!("name=\"{name}\" value=\"");
        let found = self.text.split_once(&mark).and_then(|(_, rest)| rest.split_once('"'));
        unescaped(found.unwrap_or_else(|| panic!("no field {name} in {}", self.text)).0)
    }
}

pub(super) fn unescaped(text: &str) -> String {
    text.replace("&#38;", "&").replace("&#34;", "\"").replace("&#60;", "<").replace("&#62;", ">")
}

/// Encodes a form as browsers do (URL Standard, 5.2).
pub(super) fn encoded<'a>(fields: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let part = |text: &str| {
        let byte = |byte: u8| match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' => char::from(byte).to_string(),
            _ => format!("%{byte:02X}"),
        };
        text.bytes().map(byte).collect::<String>()
    };
    let pair = |(name, value)| format!("{}={}", part(name), part(value));
    let pairs: Vec<_> = fields.into_iter().map(pair).collect();
    pairs.join("&")
}

impl Browser {
    pub(super) async fn of(fixture: &Fixture, who: &TlsIdentity) -> Self {
        Self { client: fixture.connect(Some(who)).await }
    }

    pub(super) async fn send(&self, method: &str, path: &str, body: Vec<u8>) -> PageReply {
        let origin = format!("https://{}", self.client.address);
        let request = http::Request::builder()
            .method(method)
            .uri(format!("{origin}{path}"))
            .header("origin", origin)
            .header("sec-fetch-site", "same-origin")
            .header("content-type", "application/x-www-form-urlencoded")
            .body(tonic::body::Body::new(Full::new(Bytes::from(body))))
            .unwrap();
        let response = self.client.sender.clone().send_request(request).await.unwrap();
        let http = response.status().as_u16();
        let location = response.headers().get("location");
        let location = location.map_or_else(String::new, |it| it.to_str().unwrap().to_owned());
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        PageReply { http, location, text: String::from_utf8(bytes.to_vec()).unwrap() }
    }

    pub(super) async fn get(&self, path: &str) -> PageReply {
        self.send("GET", path, Vec::new()).await
    }

    pub(super) async fn post(&self, path: &str, fields: &[(&str, &str)]) -> PageReply {
        self.send("POST", path, encoded(fields.iter().copied()).into_bytes()).await
    }

    async fn put(&self, id: &str, json: &str, etag: &str) -> PageReply {
        let fields = [("db", "sales"), ("id", id), ("collection", "C"), ("json", json)];
        self.post("/studio/document", &[&fields[..], &[("etag", etag)]].concat()).await
    }
}

pub(super) async fn started() -> (Fixture, Browser) {
    let fixture = Fixture::start().await;
    fixture.create_database("sales").await;
    let browser = Browser::of(&fixture, &fixture.root).await;
    (fixture, browser)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_document_is_created_changed_and_deleted() {
    let (_fixture, root) = started().await;
    // Only the binary embeds the editor, so these pages have plain text areas.
    let form = root.get("/studio/documents/create?db=sales").await;
    form.check(200, &["New document", "name=\"json\""], &["disabled", "assets/editor-"]);
    let made = root.put("orders/1", "{\r\n  \"n\": 12345678901234567890123\r\n}", "").await;
    made.check(303, &[], &[]);
    assert_eq!(made.location, "/studio/document?db=sales&id=orders%2F1");
    let page = root.get(&made.location).await;
    page.check(200, &["orders/1", "12345678901234567890123", "Save"], &["New document"]);
    // The form's line endings do not become part of the document.
    let file = root.get("/studio/document/download?db=sales&id=orders%2F1").await;
    assert_eq!(file.text, "{\n  \"n\": 12345678901234567890123\n}");
    let changed = root.put("orders/1", "{\"n\":2}", &page.value("etag")).await;
    changed.check(303, &[], &[]);
    root.get("/studio/documents?db=sales").await.check(
        200,
        &["orders/1", "<bdi class=\"numeral\">2</bdi>", "1 in sales", "C</bdi> <b>1</b>"],
        &["Next page"],
    );
    let etag = root.get(&made.location).await.value("etag");
    let document = [("db", "sales"), ("id", "orders/1"), ("etag", etag.as_str())];
    root.post("/studio/document/delete", &document).await.check(303, &[], &[]);
    root.get(&made.location).await.check(404, &["Not found"], &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn edit_conflict_shows_both_versions() {
    let (_fixture, root) = started().await;
    root.put("a", "{\"n\":1,\"same\":true}", "").await.check(303, &[], &[]);
    let seen = root.get("/studio/document?db=sales&id=a").await.value("etag");
    root.put("a", "{\"n\":\"theirs\",\"same\":true}", &seen).await.check(303, &[], &[]);

    let conflict = root.put("a", "{\"n\":\"ours\",\"same\":true}", &seen).await;
    conflict.check(
        409,
        &[
            "Someone else saved this document",
            "Differences",
            "&#34;ours&#34;",
            "&#34;theirs&#34;",
            "Save my version",
            "Keep stored version",
        ],
        &["<bdi>same</bdi>", "Ctrl+S"],
    );
    let current = conflict.value("etag");
    assert_ne!(current, seen, "the next save is conditional on the version shown");
    // The conflicting write must not have changed the document. A delete with the outdated etag is refused too.
    let gone = [("db", "sales"), ("id", "a"), ("etag", seen.as_str())];
    let refused = root.post("/studio/document/delete", &gone).await;
    refused.check(409, &["Nothing was changed", "theirs"], &[]);
    root.put("a", "{\"n\":\"ours\"}", &current).await.check(303, &[], &[]);
    root.get("/studio/document?db=sales&id=a").await.check(200, &["ours"], &["theirs"]);

    // Conflicts also occur when creating a document whose ID exists, and when changing a deleted document.
    root.put("a", "{\"n\":3}", "").await.check(409, &["Stored version", "Save my version"], &[]);
    let etag = root.get("/studio/document?db=sales&id=a").await.value("etag");
    let document = [("db", "sales"), ("id", "a"), ("etag", etag.as_str())];
    root.post("/studio/document/delete", &document).await.check(303, &[], &[]);
    let gone = root.put("a", "{\"n\":4}", &etag).await;
    gone.check(409, &["was deleted or expired", "Create again"], &["Keep stored version"]);
    assert_eq!(gone.value("etag"), "");
    root.put("a", "{\"n\":4}", "").await.check(303, &[], &[]);
    // An invalid document is reported, and the entered text is kept.
    let rejected = root.put("b", "{\"a\":1,\"a\":2}", "").await;
    rejected.check(400, &["duplicate field name", "&#34;a&#34;:2"], &["Stored version"]);
    let rejected = root.put("a", "{", &etag).await;
    rejected.check(
        400,
        &["preserved below", ">\n{</textarea>"],
        &["Metadata", "Download", "Delete"],
    );
    // Deleting without a document version is refused.
    let blind = root.post("/studio/document/delete", &[("db", "sales"), ("id", "a")]).await;
    blind.check(400, &["missing the document version"], &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn markup_and_invisible_characters_are_escaped() {
    let (_fixture, root) = started().await;
    let id = "<script>alert(1)</script>\"'&\u{202e}gpj";
    let json = "{\"<img src=x onerror=a>\":\"</textarea><script>\u{202e}\",\"b\":\"a\\u0000b\"}";
    root.put(id, json, "").await.check(303, &[], &[]);
    let never = &["<script>alert", "<img src=x", "</textarea><script>"];
    let list = root.get("/studio/documents?db=sales").await;
    list.check(200, &["U+202E", "U+0000", "&#60;script&#62;alert(1)"], never);
    assert!(!list.text.contains(['\u{202e}', '\0']), "the list shows only their code points");
    let path = list.link("<tbody>").unwrap();
    let page = root.get(&path).await;
    page.check(200, &["invisible characters", "line 2, character", "U+202E"], never);
    let outside = page.text.split("<textarea").next().unwrap();
    assert_eq!(outside.matches('\u{202e}').count(), 1, "in the id of the form and nowhere else");
    // The form contains the original document, so saving it changes nothing.
    assert_eq!(page.value("id"), id.replace('\'', "&#39;"));
    for path in [
        "/studio/documents?db=sales&columns=%3Cblink%3E%E2%80%AE,b",
        "/studio/documents?db=sales&prefix=%3Cblink%3E%E2%80%AE&collection=%22%3E%3Cblink%3E",
        "/studio/documents?db=%3Cblink%3E",
        "/studio/document?db=sales&id=%3Cblink%3E",
        "/studio/database?db=%22%3E%3Cblink%3E",
    ] {
        let shown = root.get(path).await;
        assert!(!shown.text.contains("<blink>"), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn read_only_user_sees_why_other_actions_are_disabled() {
    let (fixture, root) = started().await;
    fixture.create_database("wages").await;
    root.put("a", "{\"n\":1}", "").await.check(303, &[], &[]);
    let reader = identity("reader");
    fixture.register(&reader, Clearance::User, &[("sales", Access::Read)]).await;
    let reader = Browser::of(&fixture, &reader).await;

    reader.get("/studio/databases").await.check(
        200,
        &["sales", "Needs Operator clearance"],
        &["wages"],
    );
    let database = reader.get("/studio/database?db=sales").await;
    database.check(
        200,
        &["</b>document</div>", "Needs Operator clearance"],
        &["<form class=\"inline\" method=\"post\" action=\"/studio/database/access"],
    );
    let list = reader.get("/studio/documents?db=sales").await;
    list.check(
        200,
        &["1 in sales", "disabled title=\"Needs Read/Write access", "Export selected"],
        &[],
    );
    let page = reader.get("/studio/document?db=sales&id=a").await;
    page.check(
        200,
        &["readonly", "Read-only"],
        &["action=\"/studio/document/delete", ">Save", "Clone", "name=\"expires\""],
    );

    // Actions that the page does not offer are also refused if a forged form requests them.
    let etag = page.value("etag");
    reader.put("a", "{\"n\":2}", &etag).await.check(403, &["Read access"], &[]);
    for (path, fields) in [
        ("/studio/document/delete", &[("db", "sales"), ("id", "a"), ("etag", etag.as_str())][..]),
        ("/studio/database/state", &[("db", "sales"), ("to", "disabled")]),
        ("/studio/database/delete", &[("db", "sales"), ("typed", "sales")]),
        ("/studio/databases/create", &[("name", "mine"), ("replicas", "1")]),
        (
            "/studio/database/access",
            &[("db", "sales"), ("t", &"ab".repeat(32)), ("access", "admin")],
        ),
    ] {
        reader.post(path, fields).await.check(403, &[], &[]);
    }
    for path in [
        "/studio/database?db=wages",
        "/studio/database?db=nowhere",
        "/studio/document?db=wages&id=a",
        "/studio/documents/preview?db=wages&id=a",
        "/studio/database/delete?db=wages",
        "/studio/database/grant?db=sales",
    ] {
        reader.get(path).await.check(403, &["Not allowed"], &[]);
    }
    // The switcher still offers the other databases.
    reader.get("/studio/documents?db=wages").await.check(403, &[">sales</a>"], &["Export"]);
    root.get("/studio/document?db=sales&id=a").await.check(200, &["&#34;n&#34;: 1"], &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn table_is_paged_sorted_and_filtered_and_its_selection_is_exported_and_deleted() {
    let (fixture, root) = started().await;
    let client = fixture.as_root().await;
    let write = |number: usize| rookery_proto::document::v1::Write {
        id: format!("d{number:03}"),
        precondition: None,
        operation: Some(rookery_proto::document::v1::write::Operation::Put(
            rookery_proto::document::v1::PutWrite {
                collection: Some(["", "Odd"][number % 2].to_owned()),
                json: format!("{{\"n\":{number},\"to\":{{\"a\":\"d119\",\"b\":\"no/1\"}}}}")
                    .into_bytes(),
                ..Default::default()
            },
        )),
    };
    let request = rookery_proto::document::v1::BatchWriteRequest {
        database: "sales".into(),
        writes: (0..120).map(write).collect(),
        ..Default::default()
    };
    client.documents().batch_write(request).await.unwrap();

    let first = root.get("/studio/documents?db=sales").await;
    first.check(
        200,
        &["d000", "d049", "Rows 1–50 of 120", "120 in sales", "no collection <b>60"],
        &["d050", "Previous"],
    );
    let second = root.get(&first.link("rel=\"next\"").unwrap()).await;
    second.check(200, &["d050", "d099", "Rows 51–100 of 120", "Previous page"], &["d049"]);
    let third = root.get(&second.link("rel=\"next\"").unwrap()).await;
    third.check(200, &["d100", "d119", "Previous page"], &["rel=\"next\""]);
    let back = root.get(&third.link("rel=\"prev\"").unwrap()).await;
    back.check(200, &["d050", "d099"], &["d049", "d100"]);
    let start = root.get(&back.link("rel=\"prev\"").unwrap()).await;
    start.check(200, &["d000"], &["d050", "Previous"]);
    let filtered = root.get(&first.link("no collection").unwrap()).await;
    filtered.check(200, &["d001", "d099"], &["d000", "d100"]);

    let path = "/studio/documents?db=sales&collection=Odd&filter=n%3E10&sort=n+desc&count=true";
    let sorted = root.get(&format!("{path}&column1=to.a&column0=to.b")).await;
    let says = ["Rows 1–50 of 55", "d119", "d021", "<bdi class=\"text\">no/1"];
    sorted.check(200, &says, &["d019", "d118", "class=\"numeral\""]);
    let link = sorted.link("no/1</bdi>").unwrap();
    assert_eq!(link, "/studio/document?db=sales&id=d119", "only existing IDs are links");
    let preview = root.get("/studio/documents/preview?db=sales&id=d000").await;
    preview.check(200, &["id=d119", "no/1"], &["id=no"]);
    root.get("/studio/documents?db=sales&filter=n%3E").await.check(400, &["expected"], &[]);
    let schema = root.get("/studio/documents/schema?db=sales&collection=Odd").await;
    schema.check(200, &["Based on 60 documents", "<bdi>to.a</bdi>", "1 to 19"], &[]);
    root.get(&schema.link("60 different values").unwrap()).await.check(200, &["10 rows"], &[]);

    let keys = second.text.split("name=\"row\" value=\"").skip(1);
    let keys: Vec<&str> = keys.map(|rest| rest.split_once('"').unwrap().0).collect();
    let form = [("db", "sales"), ("row", keys[0]), ("row", keys[10])];
    let file = root.post("/studio/documents/export", &form).await;
    let ids: Vec<String> = file
        .text
        .lines()
        .map(|line| serde_json::from_str::<BTreeMap<String, serde_json::Value>>(line).unwrap())
        .map(|line| line["id"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(ids, ["d050", "d060"]);
    let delete = "/studio/documents/delete";
    root.post(delete, &form).await.check(200, &["Delete 2 documents?", "d050, d060"], &[]);
    root.post(delete, &form[..1]).await.check(400, &["Select at least one"], &[]);

    // If one of the selected documents has changed, nothing is exported or deleted.
    let etag = root.get("/studio/document?db=sales&id=d060").await.value("etag");
    root.put("d060", "{}", &etag).await.check(303, &[], &[]);
    let refused = root.post("/studio/documents/export", &form).await;
    refused.check(409, &["have changed since the page was opened"], &["d050"]);
    let mut confirmed = [form[0], form[1], form[2], ("confirmed", "true")];
    root.post(delete, &confirmed).await.check(409, &["has changed", "Nothing was changed"], &[]);
    confirmed[2].1 = keys[1];
    let deleted = root.post(delete, &confirmed).await;
    root.get(&deleted.location).await.check(200, &["118 in sales"], &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_document_is_offered_as_a_download_and_oversized_form_is_rejected() {
    let (fixture, root) = started().await;
    let large = format!("{{\"a\":\"{}\"}}", "x".repeat(300 * 1024));
    let client = fixture.as_root().await;
    let request = rookery_proto::document::v1::PutDocumentRequest {
        database: "sales".into(),
        id: "large".into(),
        json: large.clone().into_bytes(),
        ..Default::default()
    };
    client.documents().put_document(request).await.unwrap();
    let page = root.get("/studio/document?db=sales&id=large").await;
    page.check(200, &["300.0 KiB", "Download", "Preview"], &["<textarea"]);
    assert!(page.text.len() < 20_000, "{} bytes", page.text.len());
    root.get("/studio/documents?db=sales").await.check(200, &["300.0 KiB"], &[]);
    let file = root.get("/studio/document/download?db=sales&id=large").await;
    assert_eq!((file.http, file.text), (200, large));

    // First send an oversized document that still fits in a form, then an oversized form.
    let ten = format!("{{\"a\":\"{}\"}}", "x".repeat(10 * 1024 * 1024));
    let refused = root.put("ten", &ten, "").await;
    refused.check(
        429,
        &["larger than 4194304 bytes", "not shown here"],
        &["<textarea", "preserved below"],
    );
    assert!(refused.text.len() < 20_000);
    let form = vec![b'a'; rookery_base::limits::STUDIO_FORM_BYTES_MAX + 1];
    for path in ["/studio/document", "/studio/document/delete", "/studio/database/access"] {
        root.send("POST", path, form.clone()).await.check(
            413,
            &["Too large", "Nothing was changed"],
            &[],
        );
    }
    // The connection still works.
    root.get("/studio/documents?db=sales").await.check(200, &["large"], &["id=ten"]);
    root.post("/studio/document", &[("db", "sales")]).await.check(400, &["cannot be read"], &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn access_is_granted_and_removed_on_the_database_page() {
    let (fixture, root) = started().await;
    let (ann, op) = (identity("ann"), identity("op"));
    fixture.register(&ann, Clearance::User, &[]).await;
    fixture.register(&op, Clearance::Operator, &[]).await;
    let t = ann.thumbprint().to_string();
    let found = root.get("/studio/database/grant?db=sales&q=some").await;
    found.check(200, &["somebody", &t], &[&op.thumbprint().to_string()]);
    root.get("/studio/database/grant?db=sales&q=no-match").await.check(
        200,
        &["No matching User"],
        &[&t],
    );
    root.get(&format!("/studio/database/grant?db=sales&q={}", &t[..10])).await.check(
        200,
        &[&t],
        &[],
    );

    let etag = found.value("etag");
    let give = |access: &'static str, etag: &str, confirmed: &str| {
        let fields = [
            ("db", "sales"),
            ("t", &*t),
            ("access", access),
            ("etag", etag),
            ("confirmed", confirmed),
        ];
        encoded(fields).into_bytes()
    };
    let send = async |body: Vec<u8>| root.send("POST", "/studio/database/access", body).await;
    let holds = async |access: &str| {
        let page = root.get("/studio/database?db=sales").await;
        let held = page.text.contains(&format!("<td>{access}</td><td>valid</td>"));
        held || (access == "none" && page.text.contains("No Users have access"))
    };
    let confirmation = send(give("read-write", &etag, "")).await;
    confirmation.check(
        200,
        &[
            "grants the holder more permissions",
            "Read/Write",
            "Your changes have not been saved yet",
        ],
        &[],
    );
    assert!(holds("none").await, "it waits for the confirmation");
    // A confirmation for a different version of the registration is not valid.
    send(give("read-write", &etag, "1")).await.check(200, &["more permissions"], &[]);
    assert!(holds("none").await);
    send(give("read-write", &etag, &confirmation.value("confirmed"))).await.check(303, &[], &[]);
    assert!(holds("Read/Write").await);
    // An unknown access level changes nothing, and neither does an outdated form. Reducing access must also be
    // confirmed.
    for forged in ["", "owner"] {
        let refused = send(give(forged, "", "")).await;
        refused.check(400, &["unknown access level"], &[]);
    }
    send(give("none", &etag, "")).await.check(409, &[], &[]);
    assert!(holds("Read/Write").await);
    let found = root.get("/studio/database/grant?db=sales&q=some").await;
    found.check(200, &["<option value=\"read-write\" selected>"], &["\"read\" selected"]);
    for (access, words, held) in
        [("read", "reduces access", "Read"), ("none", "removes all access to sales", "none")]
    {
        let etag = root.get("/studio/database?db=sales").await.value("etag");
        let confirmation = send(give(access, &etag, "")).await;
        confirmation.check(
            200,
            &[words, "Your changes have not been saved yet", "s access</span>"],
            &["more permissions"],
        );
        assert!(!holds(held).await, "it waits for the confirmation");
        send(give(access, &etag, &confirmation.value("confirmed"))).await.check(303, &[], &[]);
        assert!(holds(held).await);
    }
    let operator = op.thumbprint().to_string();
    let fields = [("db", "sales"), ("t", operator.as_str()), ("access", "read")];
    root.post("/studio/database/access", &fields).await.check(
        409,
        &["Per-database access applies only to Users"],
        &[],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_is_created_disabled_and_deleted_by_its_typed_name() {
    let (_fixture, root) = started().await;
    let form = root.get("/studio/databases/create").await;
    form.check(200, &["<legend>Nodes</legend>", "name=\"node:n1\""], &["disabled"]);
    let made = root.post("/studio/databases/create", &[("name", "new"), ("node:n1", "on")]).await;
    made.check(303, &[], &[]);
    assert_eq!(made.location, "/studio/database?db=new");
    let twice = root.post("/studio/databases/create", &[("name", "NEW"), ("node:n1", "on")]).await;
    twice.check(409, &["value=\"NEW\"", "name=\"node:n1\" checked"], &[]);
    let fields = [("name", "other"), ("node:n9", "on")];
    root.post("/studio/databases/create", &fields).await.check(404, &["n9"], &[]);

    root.put("a", "{\"n\":1}", "").await.check(303, &[], &[]);
    root.get("/studio/databases").await.check(200, &["7 B", "<td class=\"number\">1</td>"], &[]);
    root.post("/studio/database/state", &[("db", "sales"), ("to", "gone")]).await.check(
        400,
        &[],
        &[],
    );
    root.post("/studio/database/state", &[("db", "sales"), ("to", "disabled")]).await.check(
        303,
        &[],
        &[],
    );
    root.get("/studio/database?db=sales").await.check(
        200,
        &["Not available while the database is disabled"],
        &[],
    );
    root.get("/studio/documents?db=sales").await.check(409, &["is disabled"], &[]);
    assert_eq!(root.get("/studio/documents").await.location, "/studio/documents?db=new");
    root.get("/studio").await.check(200, &["<b>2</b>", "databases, 1 disabled"], &[]);
    root.post("/studio/database/state", &[("db", "sales"), ("to", "enabled")]).await.check(
        303,
        &[],
        &[],
    );

    let question = root.get("/studio/database/disable?db=sales").await;
    question.check(200, &["Disable sales?", "value=\"disabled\"", "Cancel"], &[]);

    let lost = root.get("/studio/database/delete?db=sales").await;
    lost.check(200, &["1 document, 7 B", "n1", "encryption key"], &[]);
    for typed in ["", "Sales", "sales ", "new"] {
        let refused =
            root.post("/studio/database/delete", &[("db", "sales"), ("typed", typed)]).await;
        refused.check(400, &["The name does not match"], &[]);
    }
    root.get("/studio/databases").await.check(200, &["sales"], &[]);
    let deleted =
        root.post("/studio/database/delete", &[("db", "sales"), ("typed", "sales")]).await;
    deleted.check(303, &[], &[]);
    root.get("/studio/databases").await.check(200, &["new"], &["sales"]);
}
