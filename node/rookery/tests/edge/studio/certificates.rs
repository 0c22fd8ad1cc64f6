//! The Studio's certificate pages: confirmations apply only to the changes that were shown, refusals explain the
//! reason, and resubmitted forms have no further effect.

use std::collections::BTreeMap;

use rcgen::{CertificateParams, KeyPair};

use super::*;
use crate::studio_data::encoded;

const EDIT: &str = "/studio/certificate/edit";
const GENERATE: &str = "/studio/certificates/generate";
const REGISTER: &str = "/studio/certificates/register";

type Fields = BTreeMap<String, String>;

fn fields(pairs: &[(&str, &str)]) -> Fields {
    pairs.iter().map(|(field, value)| ((*field).to_owned(), (*value).to_owned())).collect()
}

impl Reply {
    /// Returns the hidden fields of the form.
    fn hidden(&self) -> Fields {
        let text = self.text();
        let main = between(&text, "<main", "</main>");
        let inputs = main.split("<input type=\"hidden\" name=\"").skip(1);
        let pair = |input: &str| {
            let (name, rest) = input.split_once("\" value=\"").unwrap();
            let value = rest.split('"').next().unwrap().replace("&#34;", "\"");
            (name.to_owned(), value.replace("&#38;", "&"))
        };
        inputs.map(pair).collect()
    }
}

impl Browser {
    async fn send(&mut self, path: &str, fields: &Fields) -> Reply {
        let fields = fields.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        self.post(path, &encoded(fields)).await
    }

    /// Submits a form with a file.
    async fn upload(&mut self, path: &str, file: &str, with: &[(&str, &str)]) -> Reply {
        let origin = format!("https://{}", self.client.address);
        let mut body = String::new();
        for (name, value) in with {
            body += &format!(
                "--b\r\ncontent-disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n"
            );
        }
        body += &format!(
            "--b\r\ncontent-disposition: form-data; name=\"file\"; filename=\"a.pem\"\r\n\r\n{file}\r\n--b--\r\n"
        );
        self.ask("POST", path, &[("origin", &origin), OWN, MULTIPART], &body).await
    }
}

impl Fixture {
    /// Returns the certificate as registered.
    async fn certificate(&self, who: &str) -> security::Certificate {
        let request = security::GetCertificateRequest { thumbprint: who.to_owned() };
        let found = self.as_root().await.security().get_certificate(request).await.unwrap();
        found.into_inner().certificate.unwrap()
    }

    async fn named(&self, name: &str) -> Vec<security::Certificate> {
        let request =
            security::ListCertificatesRequest { name_contains: name.into(), ..Default::default() };
        let found = self.as_root().await.security().list_certificates(request).await.unwrap();
        found.into_inner().certificates
    }
}

/// Returns a certificate in PEM and its key. The certificate is valid between these two days, relative to today.
fn dated(name: &str, from: i32, to: i32) -> (String, String) {
    let midnight = |days: i32| {
        let today = jiff::Timestamp::now().to_zoned_datetime(jiff::tz::TimeZone::UTC).date();
        let day = today.saturating_add(jiff::Span::new().days(days));
        rcgen::date_time_ymd(
            day.year().into(),
            u8::try_from(day.month()).unwrap(),
            u8::try_from(day.day()).unwrap(),
        )
    };
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    (params.not_before, params.not_after) = (midnight(from), midnight(to + 1));
    (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
}

fn pem(who: &TlsIdentity) -> String {
    rookery_pki::certificates::certificate_pem(who.certificate_der())
}

#[tokio::test(flavor = "multi_thread")]
async fn edit_that_differs_from_the_reviewed_one_needs_a_new_confirmation() {
    let fixture = Fixture::start().await;
    fixture.create_database("sales").await;
    let alice = identity("alice");
    fixture.register(&alice, Clearance::User, &[("sales", Access::Read)]).await;
    let t = alice.thumbprint().to_string();
    let mut root = Browser::of(&fixture, Some(&fixture.root)).await;
    let form = root.get(&format!("{EDIT}?t={t}")).await;
    form.has(200, "stored in the cluster, not in the certificate");
    let mut entered = form.hidden();
    entered.extend(fields(&[
        ("name", "somebody"),
        ("clearance", "user"),
        ("grant:sales", "admin"),
    ]));
    let confirmation = root.send(EDIT, &entered).await;
    confirmation
        .has(200, "This grants the holder more permissions")
        .has(200, "Your changes have not been saved yet");
    let main = confirmation.text();
    let main = between(&main, "<main", "</main>");
    for kind in ["type=\"text\"", "type=\"radio\"", "<select", "<textarea"] {
        assert!(!main.contains(kind), "{kind} is editable on the confirmation page");
    }

    // If the submitted values differ from the ones shown for confirmation, they must be confirmed again. Nothing is
    // changed until then.
    let before = fixture.certificate(&t).await;
    for (changed, differs) in [
        (("clearance", "cluster-admin"), "<td class=\"wrap\">Cluster Admin"),
        (("clearance", "operator"), "<td class=\"wrap\">Operator"),
        (("name", "mallory"), "<td class=\"wrap\">mallory"),
        (("owner", "mallory"), "<td class=\"wrap\">mallory"),
        (("confirmed", &before.etag), "<td class=\"wrap\">Admin"),
        (("confirmed", ""), "<td class=\"wrap\">Admin"),
    ] {
        let mut forged = confirmation.hidden();
        forged.extend(fields(&[changed]));
        let again = root.send(EDIT, &forged).await;
        again.has(200, "<h1>Confirm changes to somebody</h1>").has(200, differs);
        assert_ne!(again.hidden()["confirmed"], changed.1);
        assert_eq!(fixture.certificate(&t).await, before, "{changed:?}");
    }
    // A confirmation is valid only for the user it was issued to.
    let boss = identity("boss");
    fixture.register(&boss, Clearance::ClusterAdmin, &[]).await;
    let mut other = Browser::of(&fixture, Some(&boss)).await;
    other.send(EDIT, &confirmation.hidden()).await.has(200, "Your changes have not been saved yet");
    assert_eq!(fixture.certificate(&t).await, before);

    // Going back to the form keeps the values. Confirming the values that were shown saves them.
    let mut back = confirmation.hidden();
    back.extend(fields(&[("change", "yes")]));
    let form = root.send(EDIT, &back).await;
    form.has(200, "value=\"admin\" aria-label=\"Admin on sales\" checked").has(200, "Save");
    assert_eq!(fixture.certificate(&t).await, before);
    let page = format!("/studio/certificate?t={t}");
    root.send(EDIT, &confirmation.hidden()).await.leads_to(&page);
    assert_eq!(fixture.certificate(&t).await.grants[0].access, i32::from(Access::Admin));
    root.get(&page).await.has(200, "Certificate “somebody” saved.");
    // A confirmation is not valid for a different version of the certificate.
    let stale = root.send(EDIT, &confirmation.hidden()).await;
    stale.has(409, "Someone else made the same changes");
}

#[tokio::test(flavor = "multi_thread")]
async fn going_back_to_the_form_does_not_undo_a_concurrent_change() {
    let fixture = Fixture::start().await;
    let alice = identity("alice");
    fixture.register(&alice, Clearance::User, &[]).await;
    let t = alice.thumbprint().to_string();
    let mut root = Browser::of(&fixture, Some(&fixture.root)).await;
    let mut mine = root.get(&format!("{EDIT}?t={t}")).await.hidden();
    mine.extend(fields(&[("name", "somebody"), ("clearance", "user"), ("owner", "me")]));
    let theirs = security::EditCertificateRequest {
        thumbprint: t.clone(),
        note: Some("theirs".into()),
        ..Default::default()
    };
    fixture.as_root().await.security().edit_certificate(theirs).await.unwrap();
    let confirmation = root.send(EDIT, &mine).await;
    confirmation
        .has(409, "Someone else changed this certificate")
        .has(409, "<td class=\"wrap\">theirs");
    // Going back to the form keeps its original, outdated etag, so resubmitting it reports the conflict again.
    let mut back = confirmation.hidden();
    back.extend(fields(&[("change", "yes")]));
    let mut form = root.send(EDIT, &back).await.hidden();
    form.extend(fields(&[("name", "somebody"), ("clearance", "user"), ("owner", "me")]));
    let again = root.send(EDIT, &form).await;
    again.has(409, "<td class=\"wrap\">theirs");
    assert_eq!(fixture.certificate(&t).await.note, "theirs");
    root.send(EDIT, &again.hidden()).await.leads_to(&format!("/studio/certificate?t={t}"));
    let now = fixture.certificate(&t).await;
    assert_eq!((now.note.as_str(), now.owner.as_str()), ("", "me"));
}

#[tokio::test(flavor = "multi_thread")]
async fn self_demotion_needs_its_own_confirmation() {
    let fixture = Fixture::start().await;
    let boss = identity("boss");
    fixture.register(&boss, Clearance::ClusterAdmin, &[]).await;
    let t = boss.thumbprint().to_string();
    let mut browser = Browser::of(&fixture, Some(&boss)).await;
    let mut entered = browser.get(&format!("{EDIT}?t={t}")).await.hidden();
    entered.extend(fields(&[("name", "boss"), ("clearance", "operator")]));
    let confirmation = browser.send(EDIT, &entered).await;
    confirmation.has(200, "You are reducing your own permissions");
    let mut lower = confirmation.hidden();
    lower.extend(fields(&[("clearance", "user")]));
    let again = browser.send(EDIT, &lower).await;
    again.has(200, "You are reducing your own permissions").has(200, "<td class=\"wrap\">User");
    assert_eq!(fixture.certificate(&t).await.clearance, i32::from(Clearance::ClusterAdmin));
    browser
        .send(EDIT, &confirmation.hidden())
        .await
        .leads_to(&format!("/studio/certificate?t={t}"));
    assert_eq!(fixture.certificate(&t).await.clearance, i32::from(Clearance::Operator));
}

#[tokio::test(flavor = "multi_thread")]
async fn edit_sends_only_changed_fields_so_restricted_edits_succeed() {
    let fixture = Fixture::start().await;
    let (operator, node) = (identity("operator"), identity("foreign"));
    fixture.register(&operator, Clearance::Operator, &[]).await;
    fixture.register(&node, Clearance::ClusterNode, &[]).await;
    let t = operator.thumbprint().to_string();
    let mut browser = Browser::of(&fixture, Some(&operator)).await;
    let form = browser.get(&format!("{EDIT}?t={t}")).await;
    form.has(200, "you can change only the name of your own certificate");
    let mut entered = form.hidden();
    entered.extend(fields(&[("name", "renamed"), ("clearance", "operator")]));
    browser.send(EDIT, &entered).await.leads_to(&format!("/studio/certificate?t={t}"));
    assert_eq!(fixture.certificate(&t).await.name, "renamed");
    let mut entered = browser.get(&format!("{EDIT}?t={t}")).await.hidden();
    entered.extend(fields(&[("name", "renamed"), ("clearance", "operator"), ("note", "x")]));
    browser.send(EDIT, &entered).await.has(403, "change only the name");
    for (field, value, id) in [("name", " ", "name"), ("clearance", "root", "clearance")] {
        let mut empty = entered.clone();
        empty.extend(fields(&[(field, value)]));
        browser.send(EDIT, &empty).await.has(400, &format!("<a href=\"#{id}\">"));
    }

    let t = node.thumbprint().to_string();
    let mut root = Browser::of(&fixture, Some(&fixture.root)).await;
    let form = root.get(&format!("{EDIT}?t={t}")).await;
    form.has(200, "value=\"cluster-node\" checked");
    let mut entered = form.hidden();
    entered.extend(fields(&[("name", "other cluster"), ("clearance", "cluster-node")]));
    root.send(EDIT, &entered).await.leads_to(&format!("/studio/certificate?t={t}"));
    let now = fixture.certificate(&t).await;
    assert_eq!((now.name.as_str(), now.clearance), ("other cluster", 4));

    // Editing only the note keeps the grants.
    fixture.create_database("sales").await;
    let alice = identity("alice");
    fixture.register(&alice, Clearance::User, &[("sales", Access::Read)]).await;
    let t = alice.thumbprint().to_string();
    let mut entered = root.get(&format!("{EDIT}?t={t}")).await.hidden();
    let with =
        [("name", "somebody"), ("clearance", "user"), ("note", "x"), ("grant:sales", "read")];
    entered.extend(fields(&with));
    root.send(EDIT, &entered).await.leads_to(&format!("/studio/certificate?t={t}"));
    let now = fixture.certificate(&t).await;
    assert_eq!((now.note.as_str(), now.grants.len()), ("x", 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_reports_validity_and_ignored_content() {
    let fixture = Fixture::start().await;
    let alice = identity("alice");
    fixture.register(&alice, Clearance::User, &[]).await;
    let mut root = Browser::of(&fixture, Some(&fixture.root)).await;
    let page = "/studio/certificates/upload";
    let known = root.upload(page, &pem(&alice), &[]).await;
    let path = format!("Registered as <a href=\"/studio/certificate?t={}\">", alice.thumbprint());
    known.has(200, "Register this certificate").has(200, &path).has(200, "tag good\">valid");
    let (old, _) = dated("old", -30, -3);
    root.upload(page, &old, &[]).await.has(200, "ago and cannot be registered");
    root.upload(page, "junk", &[]).await.has(400, "<a href=\"#file\">File</a>: ");

    // Every step of the form shows that a private key was discarded.
    let (early, key) = dated("early", 400, 800);
    let shown = root.upload(page, &format!("{early}{key}"), &[]).await;
    let dropped = "The file contained a private key";
    shown
        .has(200, dropped)
        .has(200, "It is valid from")
        .has(200, "<td class=\"wrap\">Not registered</td>");
    let mut form = shown.hidden();
    form.extend(fields(&[("clearance", "operator")]));
    let refused = root.send(REGISTER, &form).await;
    refused.has(400, dropped).has(400, "<a href=\"#name\">Name</a>: ");
    refused.has(400, "aria-invalid=\"true\" aria-describedby=\"wrong\"");
    for (issuers, words) in
        [("1", "1 issuer certificate was ignored"), ("3", "3 issuer certificates were ignored")]
    {
        let mut form = refused.hidden();
        form.extend(fields(&[("issuers", issuers), ("clearance", "operator")]));
        root.send(REGISTER, &form).await.has(400, words);
    }
    let mut form = refused.hidden();
    form.extend(fields(&[("name", "early"), ("clearance", "operator")]));
    let done = root.send(REGISTER, &form).await;
    done.has(200, "The holder cannot log in yet").has(200, "valid from 20");
    assert!(!done.text().contains("can now log in"));
    // Submitting the same form again does not register anything else.
    root.send(REGISTER, &form).await.has(200, "“early” registered");
    assert_eq!(fixture.named("early").await.len(), 1);
    form.extend(fields(&[("name", "other")]));
    root.send(REGISTER, &form).await.has(409, "This form was already submitted");
}

#[tokio::test(flavor = "multi_thread")]
async fn overwrite_is_reviewed_and_confirmed_like_an_edit() {
    let fixture = Fixture::start().await;
    let (alice, boss) = (identity("alice"), identity("boss"));
    fixture.register(&alice, Clearance::User, &[]).await;
    fixture.register(&boss, Clearance::ClusterAdmin, &[]).await;
    let mut browser = Browser::of(&fixture, Some(&boss)).await;
    let form = |who: &TlsIdentity, name: &str| {
        fields(&[
            ("pem", &pem(who)),
            ("name", name),
            ("clearance", "operator"),
            ("overwrite", "yes"),
        ])
    };
    let t = alice.thumbprint().to_string();
    let before = fixture.certificate(&t).await;
    let mut plain = form(&alice, "alice");
    plain.remove("overwrite");
    browser.send(REGISTER, &plain).await.has(409, "is already registered as");
    let confirmation = browser.send(REGISTER, &form(&alice, "alice")).await;
    confirmation
        .has(200, "This certificate is already registered")
        .has(200, "<td class=\"wrap\">Operator");
    let mut forged = confirmation.hidden();
    forged.extend(fields(&[("clearance", "cluster-admin")]));
    browser.send(REGISTER, &forged).await.has(200, "<td class=\"wrap\">Cluster Admin");
    let mut back = confirmation.hidden();
    back.extend(fields(&[("change", "yes")]));
    browser.send(REGISTER, &back).await.has(200, "value=\"operator\" checked");
    assert_eq!(fixture.certificate(&t).await, before);
    browser.send(REGISTER, &confirmation.hidden()).await.has(200, "“alice” registered");
    assert_eq!(fixture.certificate(&t).await.clearance, i32::from(Clearance::Operator));

    // Replacing the caller's own entry is possible after a warning.
    let t = boss.thumbprint().to_string();
    let confirmation = browser.send(REGISTER, &form(&boss, "boss")).await;
    let own = browser.send(REGISTER, &confirmation.hidden()).await;
    own.has(200, "You are reducing your own permissions");
    assert_eq!(fixture.certificate(&t).await.clearance, i32::from(Clearance::ClusterAdmin));
    browser.send(REGISTER, &own.hidden()).await.has(200, "“boss” registered");
    assert_eq!(fixture.certificate(&t).await.clearance, i32::from(Clearance::Operator));

    // A disabled certificate remains disabled, and the page says so.
    let disable = security::DisableCertificateRequest {
        thumbprint: alice.thumbprint().to_string(),
        ..Default::default()
    };
    fixture.as_root().await.security().disable_certificate(disable).await.unwrap();
    let confirmation = browser.send(REGISTER, &form(&alice, "ann")).await;
    let done = browser.send(REGISTER, &confirmation.hidden()).await;
    done.has(200, "The holder cannot log in yet").has(200, "the certificate is disabled");
}

#[tokio::test(flavor = "multi_thread")]
async fn buttons_that_the_rules_always_refuse_are_shown_disabled_with_the_reason() {
    let fixture = Fixture::start().await;
    let foreign = identity("foreign");
    fixture.register(&foreign, Clearance::ClusterNode, &[]).await;
    let mut root = Browser::of(&fixture, Some(&fixture.root)).await;
    let list = root.get("/studio/certificates").await.text();
    let nodes = root.get("/studio/certificates?clearance=cluster-node").await.text();
    let link = format!("href=\"/studio/certificate?t={}\"", fixture.server.thumbprint());
    for page in [&list, &nodes] {
        assert_eq!(page.matches(&link).count(), 1, "a node certificate appears once: {page}");
    }
    let both = format!("{list}{nodes}");
    let row = |name: &str| between(&both, &format!(">{name}</a> <span"), "</tr>").to_owned();
    let cases = [
        (fixture.root.thumbprint(), row("root"), &["your own", "your own"][..]),
        (fixture.server.thumbprint(), row("n1"), &["in use", "be generated", "in use", "in use"]),
        (foreign.thumbprint(), row("somebody"), &["be generated", "be disabled"]),
    ];
    for (thumbprint, row, expected) in cases {
        let page = root.get(&format!("/studio/certificate?t={thumbprint}")).await;
        let page = page.has(200, "Thumbprint").text();
        for text in [row.as_str(), between(&page, "<h1>", "<div class=\"columns\">")] {
            let hidden = text.split("<span class=\"hidden\">: ").skip(1);
            let reasons: Vec<_> = hidden.map(|it| it.split('<').next().unwrap()).collect();
            assert_eq!(reasons.len(), expected.len(), "{text}");
            assert!(reasons.iter().zip(expected).all(|(why, part)| why.contains(*part)), "{text}");
        }
    }
    // Users who may not see the server certificates get an explanation.
    let operator = identity("operator");
    fixture.register(&operator, Clearance::Operator, &[]).await;
    let mut browser = Browser::of(&fixture, Some(&operator)).await;
    let list = browser.get("/studio/certificates").await;
    list.has(200, "<h2>Server certificates</h2>").has(200, "<p class=\"soft\">Needs ");
}

#[tokio::test(flavor = "multi_thread")]
async fn banner_lists_the_first_certificates_to_expire_and_counts_the_rest() {
    let fixture = Fixture::start().await;
    let client = fixture.as_root().await;
    for days in [9, 4, 7, 3, 8, 5, 6] {
        let name = format!("ends in {days}");
        let request = security::UploadCertificateRequest {
            name: name.clone(),
            clearance: Clearance::User.into(),
            certificate: dated(&name, -1, days).0.into_bytes(),
            ..Default::default()
        };
        client.security().upload_certificate(request).await.unwrap();
    }
    let mut root = Browser::of(&fixture, Some(&fixture.root)).await;
    let page = root.get("/studio/certificates").await;
    let text = page.has(200, "<div class=\"note warn\" role=\"status\">").text();
    let note = between(&text, "<div class=\"note warn\" role=\"status\">", "</div>");
    let names: Vec<_> =
        note.split("\">ends in ").skip(1).map(|it| it.split('<').next().unwrap()).collect();
    assert_eq!(names, ["3", "4", "5", "6", "7"], "{note}");
    assert_eq!(note.matches("<a href=\"/studio/certificate?t=").count(), 5);
    let all = between(note, "<li><a href=\"/studio/certificates", "\">and 2 more</a>");
    let all = format!("/studio/certificates{}", all.replace("&#38;", "&"));
    let list = root.get(&all).await;
    let table = list.text();
    let table = between(&table, "<h2>Registered", "</table>");
    assert_eq!(table.matches("<th scope=\"row\">").count(), 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_form_that_is_sent_twice_generates_once_and_says_what_to_do() {
    let fixture = Fixture::start().await;
    let mut root = Browser::of(&fixture, Some(&fixture.root)).await;
    let mut form = root.get(GENERATE).await.has(200, "max=\"7300\"").hidden();
    let first_id = form["request_id"].clone();
    form.extend(fields(&[("name", "invoices"), ("clearance", "user"), ("days", "7301")]));
    let refused = root.send(GENERATE, &form).await;
    refused.has(400, "<a href=\"#days\">Valid for (days)</a>: ").has(400, "1 to 7300");
    refused.has(400, "max=\"7300\" required aria-invalid=\"true\" aria-describedby=\"wrong\"");
    form.extend(fields(&[("days", "30"), ("grant:missing", "read")]));
    let refused = root.send(GENERATE, &form).await;
    refused.has(404, "<a href=\"#grants\">Database access, missing</a>: ");
    // The refused form has already used its request ID, so the page contains a new one.
    assert_ne!(refused.hidden()["request_id"], first_id);
    form.remove("grant:missing");
    form.extend(refused.hidden());
    form.retain(|field, _| !field.starts_with("grant:"));
    let made = root.send(GENERATE, &form).await;
    made.has(200, "save its password").has(200, "contains the .pfx");
    let again = root.send(GENERATE, &form).await;
    again.has(409, "This form was already submitted").has(409, "cannot be downloaded again");
    assert!(!again.text().contains("id=\"download\""));
    assert_eq!(fixture.named("invoices").await.len(), 1);

    let t = fixture.named("invoices").await[0].thumbprint.clone();
    let page = format!("/studio/certificate/clone?t={t}");
    let mut clone = root.get(&page).await.hidden();
    clone.extend(fields(&[("name", "copied"), ("days", "30")]));
    root.send("/studio/certificate/clone", &clone).await.has(200, "id=\"download\"");
    root.send("/studio/certificate/clone", &clone)
        .await
        .has(409, "This form was already submitted");
    assert_eq!(fixture.named("copied").await.len(), 1);
    // A form without a request ID is also accepted.
    clone.remove("request_id");
    root.send("/studio/certificate/clone", &clone).await.has(200, "id=\"download\"");
    clone.extend(fields(&[("days", "0")]));
    root.send("/studio/certificate/clone", &clone).await.has(400, "<a href=\"#days\">");

    // The page shows who registered the certificate.
    let shown = root.get(&format!("/studio/certificate?t={t}")).await;
    shown.has(
        200,
        &format!("by <a href=\"/studio/certificate?t={}\">root</a>", fixture.root.thumbprint()),
    );
    let form = root.get(&format!("/studio/certificate/delete?t={t}")).await.hidden();
    root.send("/studio/certificate/delete", &form).await.leads_to("/studio/certificates");
    root.get("/studio/certificates").await.has(200, "Certificate “invoices” deleted.");
    // The notice is shown only once.
    assert!(!root.get("/studio/certificates").await.text().contains("deleted."));
}

#[tokio::test(flavor = "multi_thread")]
async fn package_for_a_signing_request_is_described_as_having_no_key() {
    let fixture = Fixture::start().await;
    let mut root = Browser::of(&fixture, Some(&fixture.root)).await;
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(["own".to_owned()]).unwrap();
    let csr = params.serialize_request(&key).unwrap().pem().unwrap();
    let mut form = root.get(GENERATE).await.hidden();
    form.extend(fields(&[
        ("name", "own"),
        ("clearance", "operator"),
        ("days", "30"),
        ("csr", &csr),
    ]));
    let mut locked = form.clone();
    locked.extend(fields(&[("password", "secret")]));
    root.send(GENERATE, &locked).await.has(400, "<a href=\"#password\">Password</a>: ");
    let made = root.send(GENERATE, &form).await;
    made.has(200, "It has no password").has(200, "It contains no key and no .pfx");
    for never in ["save its password", "contains the .pfx", "id=\"password\""] {
        assert!(!made.text().contains(never), "{never}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_form_says_which_databases_it_leaves_out() {
    let fixture = Fixture::start().await;
    let client = fixture.as_root().await;
    for number in 0..201 {
        let name = format!("db{number:03}");
        let request = database::CreateDatabaseRequest { name, ..Default::default() };
        client.databases().create_database(request).await.unwrap();
    }
    let mut root = Browser::of(&fixture, Some(&fixture.root)).await;
    let form = root.get(GENERATE).await;
    form.has(200, "Only the first 200 databases").has(200, "grant:db199");
    assert!(!form.text().contains("grant:db200"));
    // Grants on databases that are not listed are kept.
    let alice = identity("alice");
    fixture.register(&alice, Clearance::User, &[("db200", Access::Read)]).await;
    let form = root.get(&format!("{EDIT}?t={}", alice.thumbprint())).await;
    form.has(200, "1 more grant on databases");
    assert_eq!(form.hidden()["grant:db200"], "read");
}

#[tokio::test(flavor = "multi_thread")]
async fn uploading_the_current_server_certificate_reports_no_change() {
    let fixture = Fixture::start().await;
    let mut root = Browser::of(&fixture, Some(&fixture.root)).await;
    let key = rookery_pki::certificates::pem("PRIVATE KEY", fixture.server.expose_key_der());
    let file = format!("{}{}", pem(&fixture.server), key.expose());
    let page = "/studio/certificates/server";
    let same = root.upload(page, &file, &[("force", "yes")]).await;
    same.has(200, "The nodes already use this certificate");
    assert!(!root.get(page).await.text().contains("already use"));
    let junk = root.upload(page, "junk", &[]).await;
    junk.has(400, "<a href=\"#file\">File</a>: ").has(400, "Nothing was changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn disabling_needs_confirmation_and_each_notice_is_shown_once() {
    let fixture = Fixture::start().await;
    let alice = identity("alice");
    fixture.register(&alice, Clearance::User, &[]).await;
    let t = alice.thumbprint().to_string();
    let mut root = Browser::of(&fixture, Some(&fixture.root)).await;
    let page = format!("/studio/certificate?t={t}");
    let disable = format!("/studio/certificate/disable?t={t}");
    root.get(&page).await.has(200, &format!("href=\"{disable}\""));
    let question = root.get(&disable).await;
    question.has(200, "<h1 class=\"wrap\">Disable somebody?</h1>").has(200, &t);
    assert!(!fixture.certificate(&t).await.disabled, "the confirmation page changes nothing");
    root.send("/studio/certificate/state", &question.hidden()).await.leads_to(&page);
    assert!(fixture.certificate(&t).await.disabled);
    let notice = "Certificate “somebody” disabled.";
    let shown = root.get(&page).await;
    let enable = shown.has(200, notice).hidden();
    assert!(!root.get(&page).await.text().contains(notice), "a reload does not repeat the notice");
    root.send("/studio/certificate/state", &enable).await.leads_to(&page);
    root.get(&page).await.has(200, "Certificate “somebody” enabled.");
    assert!(!fixture.certificate(&t).await.disabled);
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_of_documents_access_and_databases_are_confirmed() {
    let fixture = Fixture::start().await;
    fixture.create_database("sales").await;
    fixture.register(&identity("alice"), Clearance::User, &[]).await;
    let mut root = Browser::of(&fixture, Some(&fixture.root)).await;
    let put = [("db", "sales"), ("id", "a"), ("collection", "C"), ("json", "{}"), ("etag", "")];
    root.send("/studio/document", &fields(&put)).await.leads_to("/studio/document?db=sales&id=a");
    root.get("/studio/document?db=sales&id=a").await.has(200, "Document “a” saved.");

    let page = "/studio/database?db=sales";
    let mut given = root.get("/studio/database/grant?db=sales&q=some").await.hidden();
    given.extend(fields(&[("access", "read")]));
    let mut confirmed = root.send("/studio/database/access", &given).await.hidden();
    confirmed.insert("confirmed".to_owned(), confirmed["etag"].clone());
    root.send("/studio/database/access", &confirmed).await.leads_to(page);
    let shown = root.get(page).await;
    shown.has(200, "Access for “somebody” saved.");

    let disable = "/studio/database/disable?db=sales";
    shown.has(200, &format!("href=\"{disable}\""));
    let question = root.get(disable).await.hidden();
    root.send("/studio/database/state", &question).await.leads_to(page);
    root.get(page).await.has(200, "Database “sales” disabled.");
}
