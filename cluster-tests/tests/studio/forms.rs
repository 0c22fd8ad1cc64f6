//! Submits every Studio form directly, without opening its page first.
//!
//! Users without permission must be refused, and nothing may change. For users with permission, the form must succeed
//! on a newly created target, or fail with an error that occurs only after authorization, such as an unknown node.

use anyhow::{Context as _, Result};
use cluster_tests::{
    browser::{Answer, Site},
    identity::Identity,
};
use rookery_proto::security::v1::Clearance;

use crate::{
    pages::Needs::{self, Database, Server},
    world::{World, put},
};

/// A form.
pub(crate) struct Form {
    /// Name in the golden file.
    pub name: &'static str,
    /// Path to which it is submitted.
    pub path: &'static str,
    /// Required permission.
    pub needs: Needs,
    /// Fields of the form.
    fields: Fields,
}

/// The fields of a form. The form targets an existing object if the user lacks permission, and a newly created one
/// otherwise.
enum Fields {
    /// The same fields for all users.
    Plain(&'static [(&'static str, &'static str)]),
    /// The fields in `may` for users with permission, those in `may_not` for the others. `{new}` is replaced by a
    /// unique name.
    ByRight {
        may: &'static [(&'static str, &'static str)],
        may_not: &'static [(&'static str, &'static str)],
    },
    /// The thumbprint and etag of a certificate with this clearance, plus these fields.
    Certificate(Clearance, &'static [(&'static str, &'static str)]),
    /// A new certificate in PEM, plus these fields.
    Pem(&'static [(&'static str, &'static str)]),
    /// An existing document with its etag, plus these fields.
    Document(&'static [(&'static str, &'static str)]),
    /// A file with a new certificate, plus these fields.
    CertificateFile(&'static [(&'static str, &'static str)]),
    /// A file without a certificate, plus these fields.
    OtherFile(&'static [(&'static str, &'static str)]),
}

use Fields::{ByRight, Certificate, CertificateFile, Document, OtherFile, Pem, Plain};

const fn form(name: &'static str, path: &'static str, needs: Needs, fields: Fields) -> Form {
    Form { name, path, needs, fields }
}

const NEW_USER: &[(&str, &str)] = &[("name", "{new}"), ("clearance", "user"), ("days", "30")];
const NEW_ADMIN: &[(&str, &str)] =
    &[("name", "{new}"), ("clearance", "cluster-admin"), ("days", "30")];
const EDITED_USER: &[(&str, &str)] =
    &[("name", "{new}"), ("clearance", "user"), ("grant:sales", "read")];
const EDITED_ADMIN: &[(&str, &str)] =
    &[("name", "{new}"), ("clearance", "cluster-admin"), ("note", "edited")];
const CLONE: &[(&str, &str)] = &[("name", "{new}"), ("days", "30")];
const NO_NODE: &str = "999";

/// Every form that is submitted with POST. `purge` is last, because it deletes the expired certificate.
pub(crate) const FORMS: &[Form] = &[
    form(
        "generate a User",
        "/studio/certificates/generate",
        Server("generate-certificate"),
        Plain(NEW_USER),
    ),
    form(
        "generate a Cluster Admin",
        "/studio/certificates/generate",
        Server("generate-admin-certificate"),
        Plain(NEW_ADMIN),
    ),
    form(
        "inspect an upload",
        "/studio/certificates/upload",
        Server("upload-certificate"),
        CertificateFile(&[]),
    ),
    form(
        "register a User",
        "/studio/certificates/register",
        Server("upload-certificate"),
        Pem(NEW_USER),
    ),
    form(
        "register a Cluster Admin",
        "/studio/certificates/register",
        Server("upload-admin-certificate"),
        Pem(NEW_ADMIN),
    ),
    form(
        "edit a User",
        "/studio/certificate/edit",
        Server("edit-certificate"),
        Certificate(Clearance::User, EDITED_USER),
    ),
    form(
        "edit an Operator",
        "/studio/certificate/edit",
        Server("edit-certificate"),
        Certificate(
            Clearance::Operator,
            &[("name", "{new}"), ("clearance", "operator"), ("note", "edited")],
        ),
    ),
    form(
        "edit a Cluster Admin",
        "/studio/certificate/edit",
        Server("edit-admin-certificate"),
        Certificate(Clearance::ClusterAdmin, EDITED_ADMIN),
    ),
    form(
        "raise a User to Cluster Admin",
        "/studio/certificate/edit",
        Server("edit-admin-certificate"),
        Certificate(Clearance::User, &[("name", "{new}"), ("clearance", "cluster-admin")]),
    ),
    form(
        "clone a User",
        "/studio/certificate/clone",
        Server("generate-certificate"),
        Certificate(Clearance::User, CLONE),
    ),
    form(
        "clone a Cluster Admin",
        "/studio/certificate/clone",
        Server("generate-admin-certificate"),
        Certificate(Clearance::ClusterAdmin, CLONE),
    ),
    form(
        "disable a User",
        "/studio/certificate/state",
        Server("disable-certificate"),
        Certificate(Clearance::User, &[("to", "disabled")]),
    ),
    form(
        "disable a Cluster Admin",
        "/studio/certificate/state",
        Server("disable-admin-certificate"),
        Certificate(Clearance::ClusterAdmin, &[("to", "disabled")]),
    ),
    form(
        "close the connections of a User",
        "/studio/certificate/cut",
        Server("close-connections"),
        Certificate(Clearance::User, &[]),
    ),
    form(
        "close the connections of a Cluster Admin",
        "/studio/certificate/cut",
        Server("disable-admin-certificate"),
        Certificate(Clearance::ClusterAdmin, &[]),
    ),
    form(
        "set up a second factor for a User",
        "/studio/second-factor/enrol",
        Server("edit-certificate"),
        Certificate(Clearance::User, &[]),
    ),
    form(
        "set up a second factor for a Cluster Admin",
        "/studio/second-factor/enrol",
        Server("edit-admin-certificate"),
        Certificate(Clearance::ClusterAdmin, &[]),
    ),
    form(
        "remove a second factor of a User",
        "/studio/second-factor/remove",
        Server("edit-certificate"),
        Certificate(Clearance::User, &[]),
    ),
    form(
        "delete a User",
        "/studio/certificate/delete",
        Server("delete-certificate"),
        Certificate(Clearance::User, &[]),
    ),
    form(
        "delete an Operator",
        "/studio/certificate/delete",
        Server("delete-certificate"),
        Certificate(Clearance::Operator, &[]),
    ),
    form(
        "delete a Cluster Admin",
        "/studio/certificate/delete",
        Server("delete-admin-certificate"),
        Certificate(Clearance::ClusterAdmin, &[]),
    ),
    form(
        "export server certificates",
        "/studio/certificates/export",
        Server("export-server-certificates"),
        Plain(&[("format", "pem")]),
    ),
    form(
        "replace server certificates",
        "/studio/certificates/server",
        Server("replace-server-certificate"),
        OtherFile(&[("immediately", "yes")]),
    ),
    form(
        "abort a replacement",
        "/studio/certificates/server/abort",
        Server("reset-server-certificate-replacement"),
        Plain(&[]),
    ),
    form(
        "create a database",
        "/studio/databases/create",
        Server("create-database"),
        ByRight {
            may: &[("name", "{new}"), ("replicas", "99")],
            may_not: &[("name", "{new}"), ("replicas", "1")],
        },
    ),
    form(
        "disable a database",
        "/studio/database/state",
        Server("disable-database"),
        Plain(&[("db", "other"), ("to", "disabled")]),
    ),
    form(
        "enable a database",
        "/studio/database/state",
        Server("enable-database"),
        Plain(&[("db", "other"), ("to", "enabled")]),
    ),
    form(
        "grant access to a database",
        "/studio/database/access",
        Server("edit-certificate"),
        Certificate(Clearance::User, &[("db", "other"), ("access", "admin")]),
    ),
    form(
        "delete a database",
        "/studio/database/delete",
        Server("delete-database"),
        ByRight {
            may: &[("db", "missing"), ("typed", "missing")],
            may_not: &[("db", "sales"), ("typed", "sales")],
        },
    ),
    form(
        "restore a deleted database",
        "/studio/databases/deleted",
        Server("restore-deleted-database"),
        Plain(&[("id", "999999")]),
    ),
    form(
        "destroy a deleted database",
        "/studio/databases/deleted/destroy",
        Server("delete-database"),
        Plain(&[("id", "999999")]),
    ),
    form(
        "add a node to a database",
        "/studio/database/nodes/change",
        Server("add-database-node"),
        Plain(&[("db", "sales"), ("action", "Add"), ("node", "n1")]),
    ),
    form(
        "remove a node from a database",
        "/studio/database/nodes/change",
        Server("remove-database-node"),
        Plain(&[("db", "sales"), ("action", "Remove"), ("node", "n9")]),
    ),
    form(
        "demote a node of a database",
        "/studio/database/nodes/change",
        Server("reorder-database-nodes"),
        Plain(&[("db", "sales"), ("action", "Demote"), ("node", "n9")]),
    ),
    form(
        "set the replica count",
        "/studio/database/nodes/change",
        Server("set-database-distribution"),
        Plain(&[("db", "sales"), ("action", "Replicas"), ("replicas", "3")]),
    ),
    form(
        "set the preferred leader",
        "/studio/database/nodes/leader",
        Server("reorder-database-nodes"),
        Plain(&[("db", "sales"), ("node", "")]),
    ),
    form(
        "compact a database",
        "/studio/database/compact",
        Server("compact-database"),
        Plain(&[("db", "missing")]),
    ),
    form(
        "create sample data",
        "/studio/database/sample-data",
        Database("sales", "create-sample-data"),
        Plain(&[("db", "sales")]),
    ),
    form(
        "cancel an operation",
        "/studio/database/operation/cancel",
        Database("sales", "kill-operation"),
        Plain(&[("db", "sales"), ("id", "999999")]),
    ),
    form(
        "create a subscription",
        "/studio/database/subscription",
        Database("sales", "manage-subscription"),
        Plain(&[("db", "sales"), ("name", "{new}"), ("query", "from orders")]),
    ),
    form(
        "disable a subscription",
        "/studio/database/subscription",
        Database("sales", "manage-subscription"),
        Plain(&[("db", "sales"), ("name", "billing"), ("action", "Disable")]),
    ),
    form(
        "save a connection string",
        "/studio/database/connection-string",
        Database("sales", "put-connection-string"),
        OtherFile(&[("db", "sales"), ("name", "{new}")]),
    ),
    form(
        "test a connection string",
        "/studio/database/connection-string/test",
        Server("test-connection"),
        Plain(&[("db", "sales"), ("name", "missing")]),
    ),
    form(
        "delete a connection string",
        "/studio/database/connection-string/delete",
        Database("sales", "delete-connection-string"),
        Plain(&[("db", "sales"), ("name", "missing")]),
    ),
    form(
        "save a schedule",
        "/studio/database/backups/schedule",
        Database("sales", "configure-backup"),
        OtherFile(&[("db", "sales"), ("name", "{new}")]),
    ),
    form(
        "run a schedule",
        "/studio/database/tasks/action",
        Database("sales", "back-up"),
        Plain(&[("db", "sales"), ("name", "missing"), ("action", "Run")]),
    ),
    form(
        "delete a schedule",
        "/studio/database/tasks/action",
        Database("sales", "configure-backup"),
        Plain(&[("db", "sales"), ("name", "missing"), ("action", "Delete")]),
    ),
    form(
        "disable a task",
        "/studio/database/tasks/action",
        Server("set-task-state"),
        Plain(&[("db", "sales"), ("name", "nightly"), ("action", "Disable")]),
    ),
    form(
        "save a replication",
        "/studio/database/tasks/edit",
        Server("define-external-replication"),
        Plain(&[
            ("db", "sales"),
            ("kind", "replication"),
            ("name", "{new}"),
            ("connection", "missing"),
        ]),
    ),
    form(
        "save an ETL task",
        "/studio/database/tasks/edit",
        Server("create-etl"),
        Plain(&[("db", "sales"), ("kind", "etl"), ("name", "{new}")]),
    ),
    form(
        "test a script",
        "/studio/database/tasks/edit",
        Server("create-etl"),
        Plain(&[("db", "sales"), ("kind", "etl"), ("step", "test"), ("document", "missing")]),
    ),
    form(
        "reset an ETL task",
        "/studio/database/tasks/change",
        Server("reset-etl"),
        Plain(&[("db", "sales"), ("kind", "etl"), ("name", "missing"), ("change", "Reset")]),
    ),
    form(
        "delete a replication",
        "/studio/database/tasks/change",
        Server("delete-external-replication"),
        Plain(&[
            ("db", "sales"),
            ("kind", "replication"),
            ("name", "missing"),
            ("change", "Delete"),
        ]),
    ),
    form(
        "save a server-wide schedule",
        "/studio/backups/schedule",
        Server("configure-server-wide-tasks"),
        OtherFile(&[("name", "{new}")]),
    ),
    form(
        "delete a server-wide schedule",
        "/studio/tasks/action",
        Server("configure-server-wide-tasks"),
        Plain(&[("name", "missing"), ("action", "Delete")]),
    ),
    form(
        "restore a backup",
        "/studio/backups/restore/start",
        Server("restore-database"),
        OtherFile(&[("folder", "nas")]),
    ),
    form(
        "verify a backup",
        "/studio/backups/restore/start",
        Server("restore-database"),
        OtherFile(&[("folder", "nas"), ("verify", "true")]),
    ),
    form(
        "cancel a restore",
        "/studio/backups/restore/cancel",
        Server("restore-database"),
        Plain(&[("id", "999999")]),
    ),
    form("import", "/studio/database/import?db=sales", Server("import-database"), OtherFile(&[])),
    form("migrate", "/studio/databases/migrate", Server("migrate-databases"), OtherFile(&[])),
    form(
        "migrate from RavenDB",
        "/studio/databases/ravendb",
        Server("migrate-databases"),
        OtherFile(&[]),
    ),
    form(
        "preview certificates",
        "/studio/certificates/ravendb",
        Server("migrate-databases"),
        OtherFile(&[]),
    ),
    form(
        "register previewed certificates",
        "/studio/certificates/ravendb/register",
        Server("upload-certificate"),
        Plain(&[("entry-0000", "{}")]),
    ),
    form(
        "import from a folder",
        "/studio/database/import/stored",
        Server("import-from-elsewhere"),
        Plain(&[("db", "sales"), ("kind", "folder"), ("source", "nas"), ("file", "missing")]),
    ),
    form(
        "list the tables of a SQL database",
        "/studio/database/import-sql",
        Database("sales", "migrate-sql"),
        Plain(&[("db", "sales"), ("connection", "missing")]),
    ),
    form(
        "export",
        "/studio/database/export",
        Server("export-database"),
        Plain(&[("db", "sales"), ("format", "jsonl")]),
    ),
    form(
        "attach a file",
        "/studio/document/attachments?db=sales&id=orders/1",
        Database("sales", "write-attachment"),
        OtherFile(&[("replace", "on")]),
    ),
    form(
        "delete an attachment",
        "/studio/document/attachments/delete",
        Database("sales", "write-attachment"),
        Document(&[("name", "file")]),
    ),
    form(
        "create a document",
        "/studio/document",
        Database("sales", "put-document"),
        Plain(&[("db", "sales"), ("id", "{new}"), ("json", "{\"a\":1}")]),
    ),
    form(
        "create a document without a grant",
        "/studio/document",
        Database("other", "put-document"),
        Plain(&[("db", "other"), ("id", "{new}"), ("json", "{\"a\":1}")]),
    ),
    form(
        "change a document",
        "/studio/document",
        Database("sales", "put-document"),
        Document(&[("json", "{\"a\":2}")]),
    ),
    form(
        "delete a document",
        "/studio/document/delete",
        Database("sales", "delete-document"),
        Document(&[]),
    ),
    form(
        "restore a version",
        "/studio/document/restore",
        Database("sales", "revert-revisions"),
        Document(&[]),
    ),
    form(
        "delete a history",
        "/studio/document/history/delete",
        Database("sales", "delete-revisions"),
        Document(&[]),
    ),
    form(
        "add to a counter",
        "/studio/document/counters",
        Database("sales", "batch-write"),
        Document(&[("name", "views"), ("amount", "1")]),
    ),
    form(
        "delete a counter",
        "/studio/document/counters/delete",
        Database("sales", "batch-write"),
        Document(&[("name", "views")]),
    ),
    form(
        "add a revision rule",
        "/studio/database/revisions",
        Database("sales", "configure-revisions"),
        Plain(&[("db", "sales"), ("collection", "{new}"), ("versions", "5")]),
    ),
    form(
        "add a default lifetime",
        "/studio/database/expiration",
        Database("sales", "configure-expiration"),
        Plain(&[("db", "sales"), ("collection", "{new}"), ("duration", "1d")]),
    ),
    form(
        "set the tombstone retention",
        "/studio/database/change-feed",
        Database("sales", "configure-database"),
        Plain(&[("db", "sales"), ("duration", "7d")]),
    ),
    form(
        "add a conflict rule",
        "/studio/database/conflicts",
        Database("sales", "configure-conflicts"),
        Plain(&[("db", "sales"), ("collection", "{new}"), ("strategy", "merge")]),
    ),
    form(
        "resolve a conflict",
        "/studio/database/conflict",
        Database("sales", "configure-conflicts"),
        Plain(&[("db", "sales"), ("id", "missing"), ("keep", "1")]),
    ),
    form(
        "configure the clients of a database",
        "/studio/database/clients",
        Database("sales", "put-client-configuration"),
        Plain(&[("db", "sales"), ("requests", "30")]),
    ),
    form(
        "configure the clients of the cluster",
        "/studio/settings/clients",
        Server("put-cluster-client-configuration"),
        Plain(&[("requests", "30")]),
    ),
    form(
        "identify a server",
        "/studio/cluster/remote",
        Server("view-remote-build"),
        Plain(&[("address", "no-port")]),
    ),
    form(
        "export selected documents",
        "/studio/documents/export",
        Database("sales", "read-document"),
        Plain(&[("db", "sales"), ("row", "1-1-0.61")]),
    ),
    form(
        "delete selected documents",
        "/studio/documents/delete",
        Database("sales", "batch-write"),
        Plain(&[("db", "sales"), ("row", "1-1-0.61"), ("confirmed", "true")]),
    ),
    form(
        "run a query",
        "/studio/query",
        Database("sales", "query-documents"),
        Plain(&[("db", "sales"), ("query", "from orders")]),
    ),
    form(
        "export a query",
        "/studio/query/export",
        Database("sales", "query-documents"),
        Plain(&[("db", "sales"), ("query", "from orders")]),
    ),
    form(
        "create an index",
        "/studio/index/edit",
        Database("sales", "put-index"),
        Plain(&[("db", "sales"), ("name", "{new}"), ("collection", "orders"), ("fields0", "paid")]),
    ),
    form(
        "stop all index builds",
        "/studio/index/action",
        Database("sales", "set-index-state"),
        Plain(&[("db", "sales"), ("action", "Stop")]),
    ),
    form(
        "reset an index",
        "/studio/index/action",
        Database("sales", "tune-index"),
        Plain(&[("db", "sales"), ("name", "ByTotal"), ("action", "Reset")]),
    ),
    form(
        "disable an index",
        "/studio/index/action",
        Database("sales", "set-index-state"),
        Plain(&[("db", "sales"), ("name", "ByTotal"), ("action", "Disable")]),
    ),
    form(
        "delete an index",
        "/studio/index/action",
        Database("sales", "delete-index"),
        Plain(&[("db", "sales"), ("name", "missing"), ("action", "Delete")]),
    ),
    form(
        "create a join token",
        "/studio/cluster/token",
        Server("create-join-token"),
        Plain(&[("minutes", "60")]),
    ),
    form(
        "revoke a join token",
        "/studio/cluster/token/revoke",
        Server("revoke-join-token"),
        Plain(&[("id", "no-such-token")]),
    ),
    form(
        "promote a node",
        "/studio/cluster/node",
        Server("promote-node"),
        ByRight {
            may: &[("node", NO_NODE), ("action", "promote")],
            may_not: &[("node", "3"), ("action", "promote")],
        },
    ),
    form(
        "demote a node",
        "/studio/cluster/node",
        Server("demote-node"),
        ByRight {
            may: &[("node", NO_NODE), ("action", "demote")],
            may_not: &[("node", "3"), ("action", "demote")],
        },
    ),
    form(
        "transfer leadership",
        "/studio/cluster/node",
        Server("transfer-leader"),
        ByRight {
            may: &[("node", NO_NODE), ("action", "transfer")],
            may_not: &[("node", "3"), ("action", "transfer")],
        },
    ),
    form(
        "remove a node",
        "/studio/cluster/node",
        Server("remove-node"),
        ByRight {
            may: &[("node", NO_NODE), ("action", "remove")],
            may_not: &[("node", "3"), ("action", "remove")],
        },
    ),
    form("verify the audit log", "/studio/audit/verify", Server("verify-audit"), Plain(&[])),
    form("export the audit log", "/studio/audit/export", Server("export-audit"), Plain(&[])),
    form(
        "set a log level",
        "/studio/logs/levels",
        Server("configure-admin-logs"),
        Plain(&[("level", "default"), ("duration", "10m")]),
    ),
    form(
        "download the debug package",
        "/studio/logs/package",
        Server("cluster-debug-package"),
        Plain(&[]),
    ),
    form(
        "run a script",
        "/studio/console",
        Server("run-admin-script"),
        Plain(&[("script", "print(1)")]),
    ),
    form(
        "suspend the observer",
        "/studio/observer/suspend",
        Server("suspend-observer"),
        Plain(&[]),
    ),
    form("resume the observer", "/studio/observer/resume", Server("resume-observer"), Plain(&[])),
    form(
        "force an election",
        "/studio/observer/elections",
        Server("force-election"),
        ByRight { may: &[("group", "missing")], may_not: &[("group", "cluster")] },
    ),
    form(
        "set the election timeout",
        "/studio/observer/election-timeout",
        Server("set-election-timeout"),
        Plain(&[("min_ms", "0"), ("max_ms", "0")]),
    ),
    form(
        "add an outbound rule",
        "/studio/settings/outbound",
        Server("set-security-policy"),
        Plain(&[("destination", "{new}.example.com:443")]),
    ),
    form(
        "remove an outbound rule",
        "/studio/settings/outbound/remove",
        Server("set-security-policy"),
        Plain(&[("destination", "logs.example.com:443")]),
    ),
    form(
        "set the minimum backup retention",
        "/studio/settings/backup-retention",
        Server("set-security-policy"),
        Plain(&[("days", "6")]),
    ),
    form(
        "activate a support contract",
        "/studio/settings/licence",
        Server("activate-licence"),
        Plain(&[("holder", "{new}"), ("valid_until", "2099-12-31")]),
    ),
    form(
        "remove the support contract",
        "/studio/settings/licence/remove",
        Server("activate-licence"),
        Plain(&[]),
    ),
    form(
        "set the licence limits",
        "/studio/settings/limits",
        Server("set-licence-limits"),
        Plain(&[("databases", "0"), ("tasks", "0")]),
    ),
    form("purge", "/studio/certificates/purge", Server("purge-certificates"), Plain(&[])),
];

impl Form {
    /// Fills in the form and submits it, as a user with or without permission.
    pub(crate) async fn post(&self, world: &World, site: &mut Site, may: bool) -> Result<Answer> {
        let new = format!("new-{}", uuid::Uuid::new_v4().simple());
        let mut fields: Vec<(String, String)> = Vec::new();
        let mut file = None;
        let plain = match &self.fields {
            Plain(plain) => plain,
            ByRight { may: those, may_not } => {
                if may {
                    those
                } else {
                    may_not
                }
            }
            Certificate(clearance, plain) => {
                let target = target(world, *clearance, &new, may).await?;
                fields.push(("t".into(), target.thumbprint));
                fields.push(("etag".into(), target.etag));
                plain
            }
            Pem(plain) => {
                fields.push(("pem".into(), Identity::new(&new)?.certificate_pem()));
                plain
            }
            Document(plain) => {
                let id = if may { new.clone() } else { "orders/1".to_owned() };
                let admin = world.cluster.admin(0)?;
                let etag = match may {
                    true => put(&admin, "sales", &id, "orders", "{}").await?,
                    false => admin.document("sales", &id).await?.etag,
                };
                fields.push(("db".into(), "sales".into()));
                fields.push(("id".into(), id));
                fields.push(("version".into(), etag.clone()));
                fields.push(("etag".into(), etag));
                plain
            }
            CertificateFile(plain) => {
                file = Some(Identity::new(&new)?.certificate_pem().into_bytes());
                plain
            }
            OtherFile(plain) => {
                file = Some(b"no certificate".to_vec());
                plain
            }
        };
        let filled =
            plain.iter().map(|(name, value)| ((*name).to_owned(), value.replace("{new}", &new)));
        fields.extend(filled);
        let fields: Vec<(&str, &str)> =
            fields.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let answer = match file {
            Some(file) => site.post_file(self.path, &file, &fields).await,
            None => site.post(self.path, &fields).await,
        };
        confirmed(site, self.path, answer.with_context(|| self.name)?).await
    }
}

/// If the page asks for a confirmation, submits it with all hidden fields of the page. Returns any other response
/// unchanged.
pub(crate) async fn confirmed(site: &mut Site, path: &str, answer: Answer) -> Result<Answer> {
    let text = answer.text();
    let hidden = hidden(&text);
    if !hidden.iter().any(|(name, _)| name == "confirmed") {
        return Ok(answer);
    }
    let fields: Vec<(&str, &str)> =
        hidden.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    site.post(path, &fields).await
}

/// Returns the hidden fields of a page's forms.
fn hidden(text: &str) -> Vec<(String, String)> {
    let escapes = [("&#34;", "\""), ("&#39;", "'"), ("&#60;", "<"), ("&#62;", ">"), ("&#38;", "&")];
    let plain = |text: &str| {
        escapes.iter().fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
    };
    let main = text.split_once("<main").map_or(text, |(_, main)| main);
    let inputs = main.split("<input type=\"hidden\" name=\"").skip(1);
    let pair = |input: &str| {
        let (name, rest) = input.split_once("\" value=\"")?;
        Some((plain(name), plain(rest.split_once('"')?.0)))
    };
    inputs.filter_map(pair).collect()
}

/// Returns the certificate that the form changes.
async fn target(
    world: &World,
    clearance: Clearance,
    new: &str,
    may: bool,
) -> Result<rookery_proto::security::v1::Certificate> {
    let standing = match clearance {
        Clearance::Operator => "target-operator",
        Clearance::ClusterAdmin => "target-admin",
        Clearance::Unspecified | Clearance::User | Clearance::ClusterNode => "target-user",
    };
    if !may {
        return world.certificate(standing).await;
    }
    world.cluster.admin(0)?.register(&Identity::new(new)?, clearance, &[]).await?;
    world.certificate(new).await
}
