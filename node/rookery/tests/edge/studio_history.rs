//! The Studio's pages for history, expiry, counters and database settings, tested with a simulated browser.

use super::studio_data::{Browser, PageReply, started};

const DOCUMENT: &str = "/studio/document?db=sales&id=a";
const HISTORY: &str = "/studio/document/history?db=sales&id=a";
const CONFIRMED: (&str, &str) = ("confirmed", "true");

/// Submits a form for the document `a` in `sales`.
async fn post(browser: &Browser, path: &str, fields: &[(&str, &str)]) -> PageReply {
    let fields = [fields, &[("db", "sales"), ("id", "a")]].concat();
    browser.post(&format!("/studio/{path}"), &fields).await
}

async fn change(browser: &Browser, path: &str, fields: &[(&str, &str)]) {
    post(browser, path, fields).await.check(303, &[], &[]);
}

async fn etag(browser: &Browser) -> String {
    browser.get("/studio/document/version?db=sales&id=a").await.text
}

async fn save(browser: &Browser, json: &str) {
    change(browser, "document", &[("json", json), ("etag", &etag(browser).await)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn history_is_compared_across_pages_restored_and_deleted() {
    let (_fixture, root) = started().await;
    change(&root, "database/revisions", &[("versions", "50"), CONFIRMED]).await;
    let mut etags = Vec::new();
    for number in 0..21 {
        save(&root, &format!(r#"{{"n":"<v{number}>"}}"#)).await;
        etags.push(etag(&root).await);
    }
    let newest = root.get(HISTORY).await;
    newest.check(200, &[";v19&", ";v20&", "1 added"], &["<v20>", "Restore this version"]);
    let last_row = root.get(&format!("{HISTORY}&version={}", etags[1])).await;
    last_row.check(200, &[";v0&", ";v1&", "1 removed"], &[]);
    root.get(&format!("{HISTORY}&base={}", etags[5])).await.check(200, &[";v5&"], &[";v19&"]);
    let older = root.get(&newest.link("rel=\"next\"").unwrap()).await;
    older.check(200, &[";v0&", "(current)", "Restore this version"], &[]);

    let stale =
        post(&root, "document/restore", &[("version", &etags[0]), ("etag", &etags[19])]).await;
    stale.check(409, &["Someone else changed", "Nothing was changed"], &[]);
    change(&root, "document/restore", &[("version", &etags[0]), ("etag", &etags[20])]).await;
    change(&root, "document/history/delete", &[]).await;
    root.get(HISTORY).await.check(200, &["No old versions", ";v0&"], &[";v20&"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn expiry_is_validated_and_included_in_conflicts() {
    let (_fixture, root) = started().await;
    for (time, message) in [("soon", "not valid"), ("2001-01-01", "in the past")] {
        let fields = [("json", "{}"), ("expires", time), ("stored_expires", time)];
        let refused = post(&root, "document", &fields).await;
        refused.check(400, &[message], &[]);
        assert_eq!(refused.value("expires"), time);
    }
    change(&root, "document", &[("json", "{}"), ("expires", "2999-01-01")]).await;
    let conflict = post(&root, "document", &[("json", "{}")]).await;
    conflict.check(409, &["(expiry time)", "2999-01-01"], &["(refresh time)"]);
    save(&root, "{}").await;
    assert_eq!(root.get(DOCUMENT).await.value("expires"), "");
    // An overdue document can be edited while expiration is disabled.
    change(&root, "database/expiration", &[("action", "disable"), CONFIRMED]).await;
    let (etag, past) = (etag(&root).await, "2001-01-01");
    let fields = [("json", "{}"), ("etag", &etag), ("expires", past), ("stored_expires", past)];
    post(&root, "document", &fields[..3]).await.check(400, &["in the past"], &[]);
    change(&root, "document", &fields).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resubmitted_counter_form_is_applied_once() {
    let (_fixture, root) = started().await;
    save(&root, "{}").await;
    let path = "/studio/document/counters?db=sales&id=a";
    let id = root.get(path).await.value("request_id");
    for (amount, id) in [("7", id.as_str()), ("7", id.as_str()), ("-2", "")] {
        let fields = [("name", "<likes>"), ("amount", amount), ("request_id", id)];
        change(&root, "document/counters", &fields).await;
    }
    let refused = post(&root, "document/counters", &[("name", "b"), ("amount", "1.5")]).await;
    refused.check(400, &["64-bit integer", "value=\"1.5\"", ">5</td>"], &["<likes>"]);
    change(&root, "document/counters/delete", &[("name", "<likes>")]).await;
    root.get(path).await.check(200, &["No counters"], &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_need_confirmation_and_detect_concurrent_changes() {
    let (_fixture, root) = started().await;
    let page = async |path: &str| root.get(&format!("/studio/{path}?db=sales")).await;
    let path = "database/revisions";
    post(&root, path, &[("versions", "3")]).await.check(200, &["up to 3 old versions"], &[]);
    let before = page(path).await;
    before.check(200, &["Revisions are disabled"], &[]);
    change(&root, path, &[("versions", "3"), ("duration", "48h"), CONFIRMED]).await;
    let stale =
        post(&root, path, &[("versions", "9"), ("etag", &before.value("etag")), CONFIRMED]).await;
    stale.check(409, &["Someone else changed", "3 versions, for up to 2 days", "value=\"9\""], &[]);
    assert_eq!(root.get(&stale.link("<tbody>").unwrap()).await.value("duration"), "2 days");
    change(&root, path, &[("collection", "C"), ("versions", "7"), CONFIRMED]).await;
    change(&root, path, &[("action", "remove"), CONFIRMED]).await;
    page(path).await.check(200, &["7 versions"], &["3 versions"]);

    let path = "database/expiration";
    change(&root, path, &[("collection", "C"), ("duration", "5h"), CONFIRMED]).await;
    change(&root, path, &[("action", "disable"), CONFIRMED]).await;
    page(path).await.check(200, &["5 hours", "Enable expiration"], &[]);
    change(&root, path, &[("action", "enable"), CONFIRMED]).await;
    change(&root, path, &[("action", "remove"), ("collection", "C"), CONFIRMED]).await;
    page(path).await.check(200, &["No default lifetimes", "Disable expiration"], &[]);

    let path = "database/change-feed";
    change(&root, path, &[("duration", "30d")]).await;
    post(&root, path, &[("duration", "1d")]).await.check(200, &["deleted after 1 day"], &[]);
    post(&root, path, &[("duration", "400d")]).await.check(400, &["kept for 30 days"], &[]);
}
