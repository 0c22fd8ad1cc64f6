//! Studio messages after changes that failed, were refused or have an unknown outcome, and after submitting a form
//! twice.

use super::{
    studio_data::{Browser, started},
    *,
};

const UNKNOWN: &str = "The result is unknown";
const NOTHING: &str = "Nothing was changed";
const AGAIN: &str = "submit the same form again";

async fn new_id(root: &Browser) -> String {
    root.get("/studio/databases/create").await.value("request_id")
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_read_does_not_report_a_change_outcome() {
    let (fixture, root) = started().await;
    for (path, http) in [
        ("/studio/database?db=missing", 404),
        ("/studio/document?db=sales&id=missing", 404),
        ("/studio/cluster/node?node=9&action=remove", 404),
        ("/studio/certificate?t=zz", 400),
        ("/studio/nothing", 404),
    ] {
        root.get(path).await.check(http, &[], &[NOTHING, UNKNOWN]);
    }
    for (path, fields, http) in [
        ("/studio/database/state", &[("db", "missing"), ("to", "disabled")][..], 404),
        ("/studio/database/state", &[("db", "sales")], 400),
        ("/studio/database/delete", &[("db", "missing"), ("typed", "missing")], 404),
        ("/studio/databases/create", &[("name", "sales"), ("node:n1", "on")], 409),
        ("/studio/cluster/node", &[("node", "1"), ("action", "demote")], 409),
        ("/studio/cluster/node", &[("node", "9"), ("action", "remove")], 404),
        ("/studio/cluster/token", &[("minutes", "x")], 400),
        ("/studio/nothing", &[], 404),
        ("/studio/document/delete", &[("db", "sales"), ("id", "missing")], 404),
    ] {
        let shown = root.post(path, fields).await;
        shown.check(http, &[NOTHING], &[UNKNOWN, "request_id,"]);
        assert_eq!(shown.text.matches(NOTHING).count(), 1, "{path}: {}", shown.text);
    }
    fixture.set_stale(true);
    root.get("/studio").await.check(503, &["cannot reach a leader"], &[NOTHING]);
    let fields = [("db", "sales"), ("to", "disabled")];
    root.post("/studio/database/state", &fields).await.check(503, &[NOTHING], &[UNKNOWN]);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_outcome_is_reported_and_the_retry_is_applied_once() {
    let (fixture, root) = started().await;
    let id = new_id(&root).await;
    let create = [("name", "new"), ("node:n1", "on"), ("request_id", id.as_str())];
    fixture.set_responses_lost(true);
    let response = root.post("/studio/databases/create", &create).await;
    response.check(504, &[UNKNOWN, "/studio/databases\"", AGAIN], &[NOTHING, "same request_id"]);
    assert_eq!(response.value("request_id"), id, "the retry keeps the request ID");
    fixture.set_responses_lost(false);
    let again = root.post("/studio/databases/create", &create).await;
    again.check(303, &[], &[]);
    assert_eq!(again.location, "/studio/database?db=new");

    // The document page keeps the entered text.
    let id = new_id(&root).await;
    let put = [("db", "sales"), ("id", "a"), ("json", "{\"n\":1}"), ("request_id", id.as_str())];
    fixture.set_responses_lost(true);
    let response = root.post("/studio/document", &put).await;
    response.check(504, &[UNKNOWN, AGAIN, "preserved below"], &[NOTHING]);
    assert_eq!(response.value("request_id"), id);
    fixture.set_responses_lost(false);
    let page = "/studio/document?db=sales&id=a";
    let etag = root.get(page).await.value("etag");
    root.post("/studio/document", &put).await.check(303, &[], &[]);
    assert_eq!(root.get(page).await.value("etag"), etag, "the first version is still stored");

    // Without a request ID (as in a form from an older version), the page does not offer to resubmit the form.
    fixture.set_responses_lost(true);
    let state = [("db", "sales"), ("to", "disabled")];
    root.post("/studio/database/state", &state).await.check(504, &[UNKNOWN], &[NOTHING, AGAIN]);
    let delete = [("db", "new"), ("typed", "new"), ("request_id", id.as_str())];
    root.post("/studio/database/delete", &delete).await.check(504, &[UNKNOWN, AGAIN], &[NOTHING]);
    // If the response with a new join token is lost, the token cannot be shown again.
    fixture.set_responses_lost(false);
    let id = new_id(&root).await;
    fixture.set_responses_lost(true);
    let token = [("minutes", "5"), ("request_id", id.as_str())];
    let response = root.post("/studio/cluster/token", &token).await;
    response.check(504, &[UNKNOWN, "can be revoked"], &[NOTHING, AGAIN]);
    fixture.set_responses_lost(false);
    root.get("/studio/databases").await.check(200, &["disabled"], &["db=new"]);
    root.get("/studio/cluster").await.check(200, &["Active join token"], &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn resubmitted_form_is_applied_once_and_gets_the_same_response() {
    let (fixture, root) = started().await;
    let ann = identity("ann");
    fixture.register(&ann, Clearance::User, &[]).await;
    let t = ann.thumbprint().to_string();
    let twice = async |path: &str, fields: &[(&str, &str)], leads_to: &str| {
        let id = new_id(&root).await;
        let fields = [fields, &[("request_id", id.as_str())]].concat();
        let mut versions = Vec::new();
        for round in 1..=2 {
            let answer = root.post(path, &fields).await;
            assert_eq!(answer.location, leads_to, "{path}, {round}: {}", answer.text);
            if leads_to.starts_with("/studio/document?") {
                versions.push(root.get(leads_to).await.value("etag"));
            }
        }
        versions.dedup();
        assert!(versions.len() <= 1, "{path} was applied twice: {versions:?}");
        id
    };
    let document = "/studio/document?db=sales&id=a";
    let put = [("db", "sales"), ("id", "a"), ("json", "{\"n\":1}")];
    let id = twice("/studio/document", &put, document).await;
    // Reusing a request ID with different content is refused.
    let other = [("db", "sales"), ("id", "b"), ("json", "{}"), ("request_id", id.as_str())];
    let response = root.post("/studio/document", &other).await;
    response.check(400, &["already submitted with different values", NOTHING], &[UNKNOWN]);
    assert_ne!(
        response.value("request_id"),
        id,
        "the form that is shown again counts as a new one"
    );
    root.get("/studio/document?db=sales&id=b").await.check(404, &[], &[]);
    // Without a request ID, the second submission is a conflict.
    root.post("/studio/document", &put).await.check(409, &["this ID already exists"], &[]);

    let etag = root.get(document).await.value("etag");
    let change = [("db", "sales"), ("id", "a"), ("json", "{\"n\":2}"), ("etag", etag.as_str())];
    twice("/studio/document", &change, document).await;
    let etag = root.get(document).await.value("etag");
    let gone = [("db", "sales"), ("id", "a"), ("etag", etag.as_str())];
    twice("/studio/document/delete", &gone, "/studio/documents?db=sales").await;

    let etag = root.get("/studio/database/grant?db=sales&q=some").await.value("etag");
    let give = [
        ("db", "sales"),
        ("t", t.as_str()),
        ("access", "admin"),
        ("etag", etag.as_str()),
        ("confirmed", etag.as_str()),
    ];
    twice("/studio/database/access", &give, "/studio/database?db=sales").await;
    let state = [("db", "sales"), ("to", "disabled")];
    twice("/studio/database/state", &state, "/studio/database?db=sales").await;
    let new = [("name", "new"), ("node:n1", "on")];
    twice("/studio/databases/create", &new, "/studio/database?db=new").await;
    let delete = [("db", "new"), ("typed", "new")];
    twice("/studio/database/delete", &delete, "/studio/databases").await;

    // A token is shown only once. Submitting the form twice creates only one.
    let id = new_id(&root).await;
    let token = [("minutes", "5"), ("request_id", id.as_str())];
    root.post("/studio/cluster/token", &token).await.check(200, &["id=\"token\""], &[]);
    let response = root.post("/studio/cluster/token", &token).await;
    response.check(400, &["was already submitted", NOTHING], &["id=\"token\"", AGAIN]);
    let page = root.get("/studio/cluster").await;
    assert_eq!(page.text.matches("/studio/cluster/token/revoke").count(), 1, "{}", page.text);
    // An invalid request ID is reported.
    let invalid = [("minutes", "5"), ("request_id", "x")];
    root.post("/studio/cluster/token", &invalid).await.check(400, &["must be a UUID"], &[UNKNOWN]);
}
