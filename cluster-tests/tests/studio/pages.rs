//! Every Studio page with all its controls, and the permission that each one requires.
//!
//! The test in `walk` fails if a page shows a control that has no row here, or if a row lists a control that no page
//! shows. When you add or change a page, update this file first.

use anyhow::Result;
use cluster_tests::browser::html;

use crate::world::World;

/// The permission that a page or control requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    /// No permission: a registered certificate is enough, or the control only links to another page.
    Nothing,
    /// Permission to perform this server-level operation.
    Server(&'static str),
    /// Permission to perform this operation on this database.
    Database(&'static str, &'static str),
}

use Needs::{Database, Nothing, Server};

/// A page.
pub(crate) struct Page {
    /// Name in reports and screenshots.
    pub name: &'static str,
    /// Path. `{user}`, `{operator}` and `{admin}` are replaced by the thumbprints of the targets.
    pub path: &'static str,
    /// Permission that is required to open the page.
    pub needs: Needs,
    /// Controls on the page.
    pub controls: &'static [(&'static str, Needs)],
}

const fn page(
    name: &'static str,
    path: &'static str,
    needs: Needs,
    controls: &'static [(&'static str, Needs)],
) -> Page {
    Page { name, path, needs, controls }
}

/// Controls that appear on every form that sets permissions.
const USER: (&str, Needs) = ("(user)", Nothing);
const OPERATOR: (&str, Needs) = ("(operator)", Nothing);
const ADMIN: (&str, Needs) = ("(cluster-admin)", Server("generate-admin-certificate"));
const DOCUMENTS: (&str, Needs) = ("Documents", Nothing);
const CONFIGURE_BACKUP: Needs = Database("sales", "configure-backup");
const SERVER_WIDE: Needs = Server("configure-server-wide-tasks");
const CANCEL: (&str, Needs) = ("Cancel", Nothing);

/// Every page that is opened with GET.
pub(crate) const PAGES: &[Page] = &[
    page("overview", "/studio", Nothing, &[("Apply", Server("view-metrics"))]),
    page(
        "certificates",
        "/studio/certificates?q=target-",
        Server("list-certificates"),
        &[
            ("Generate", Server("generate-certificate")),
            ("Upload", Server("upload-certificate")),
            ("Export server certificates", Server("export-server-certificates")),
            ("Replace server certificate", Server("replace-server-certificate")),
            ("Delete expired", Server("purge-certificates")),
            ("Apply", Nothing),
            ("Clear", Nothing),
            ("Actions target-user", Nothing),
            ("Edit target-user", Server("edit-certificate")),
            ("Clone target-user", Server("generate-certificate")),
            ("Disable target-user", Server("disable-certificate")),
            ("Delete target-user", Server("delete-certificate")),
            ("Actions target-operator", Nothing),
            ("Edit target-operator", Server("edit-certificate")),
            ("Clone target-operator", Server("generate-certificate")),
            ("Disable target-operator", Server("disable-certificate")),
            ("Delete target-operator", Server("delete-certificate")),
            ("Actions target-admin", Nothing),
            ("Edit target-admin", Server("edit-admin-certificate")),
            ("Clone target-admin", Server("generate-admin-certificate")),
            ("Disable target-admin", Server("disable-admin-certificate")),
            ("Delete target-admin", Server("delete-admin-certificate")),
        ],
    ),
    page(
        "certificates-generate",
        "/studio/certificates/generate",
        Nothing,
        &[USER, OPERATOR, ADMIN, ("Generate", Server("generate-certificate")), CANCEL],
    ),
    page(
        "certificates-upload",
        "/studio/certificates/upload",
        Nothing,
        &[("Next", Server("upload-certificate")), CANCEL],
    ),
    page(
        "certificates-export",
        "/studio/certificates/export",
        Nothing,
        &[("Download", Server("export-server-certificates")), ("Back", Nothing)],
    ),
    page(
        "certificates-purge",
        "/studio/certificates/purge",
        Server("list-certificates"),
        &[("Delete expired", Server("purge-certificates")), CANCEL],
    ),
    page(
        "certificates-server",
        "/studio/certificates/server",
        Server("view-server-certificate-replacement"),
        &[("Replace", Server("replace-server-certificate"))],
    ),
    page(
        "certificate",
        "/studio/certificate?t={user}",
        Server("view-certificate"),
        &[
            ("Edit", Server("edit-certificate")),
            ("Clone", Server("generate-certificate")),
            ("Disable", Server("disable-certificate")),
            ("Delete", Server("delete-certificate")),
            ("Close all", Server("close-connections")),
        ],
    ),
    page(
        "certificate-of-an-admin",
        "/studio/certificate?t={admin}",
        Server("view-certificate"),
        &[
            ("Edit", Server("edit-admin-certificate")),
            ("Clone", Server("generate-admin-certificate")),
            ("Disable", Server("disable-admin-certificate")),
            ("Delete", Server("delete-admin-certificate")),
            ("Close all", Server("disable-admin-certificate")),
        ],
    ),
    page(
        "certificate-edit",
        "/studio/certificate/edit?t={user}",
        Server("view-certificate"),
        &[USER, OPERATOR, ADMIN, ("Save", Server("edit-certificate")), CANCEL],
    ),
    page(
        "certificate-edit-of-an-admin",
        "/studio/certificate/edit?t={admin}",
        Server("view-certificate"),
        &[USER, OPERATOR, ADMIN, ("Save", Server("edit-admin-certificate")), CANCEL],
    ),
    page(
        "certificate-clone",
        "/studio/certificate/clone?t={user}",
        Server("view-certificate"),
        &[("Generate", Server("generate-certificate")), CANCEL],
    ),
    page(
        "certificate-clone-of-an-admin",
        "/studio/certificate/clone?t={admin}",
        Server("view-certificate"),
        &[("Generate", Server("generate-admin-certificate")), CANCEL],
    ),
    page(
        "certificate-disable",
        "/studio/certificate/disable?t={user}",
        Server("view-certificate"),
        &[("Disable this certificate", Server("disable-certificate")), CANCEL],
    ),
    page(
        "certificate-disable-of-an-admin",
        "/studio/certificate/disable?t={admin}",
        Server("view-certificate"),
        &[("Disable this certificate", Server("disable-admin-certificate")), CANCEL],
    ),
    page(
        "certificate-delete",
        "/studio/certificate/delete?t={user}",
        Server("view-certificate"),
        &[("Delete this certificate", Server("delete-certificate")), CANCEL],
    ),
    page(
        "certificate-delete-of-an-admin",
        "/studio/certificate/delete?t={admin}",
        Server("view-certificate"),
        &[("Delete this certificate", Server("delete-admin-certificate")), CANCEL],
    ),
    page(
        "second-factor",
        "/studio/second-factor",
        Nothing,
        &[("Set up a second factor", Server("enrol-two-factor"))],
    ),
    page(
        "second-factor-of-a-user",
        "/studio/second-factor?t={user}",
        Server("view-certificate"),
        &[("Set up a second factor", Server("edit-certificate"))],
    ),
    page(
        "second-factor-of-an-admin",
        "/studio/second-factor?t={admin}",
        Server("view-certificate"),
        &[("Set up a second factor", Server("edit-admin-certificate"))],
    ),
    page(
        "databases",
        "/studio/databases",
        Nothing,
        &[
            ("Create", Server("create-database")),
            ("Deleted databases", Server("view-database-record")),
            ("Documents in sales sales", Nothing),
            ("Documents in other other", Nothing),
        ],
    ),
    page("search", "/studio/search?db=sales&find=or", Nothing, &[]),
    page("databases-search", "/studio/databases/search", Nothing, &[("Search", Nothing)]),
    page(
        "databases-create",
        "/studio/databases/create",
        Nothing,
        &[("Create", Server("create-database")), CANCEL],
    ),
    page(
        "databases-migrate",
        "/studio/databases/migrate",
        Nothing,
        &[("Start migration", Server("migrate-databases")), CANCEL],
    ),
    page(
        "databases-ravendb",
        "/studio/databases/ravendb",
        Nothing,
        &[("Start migration", Server("migrate-databases")), CANCEL],
    ),
    page(
        "certificates-ravendb",
        "/studio/certificates/ravendb",
        Nothing,
        &[("Preview", Server("migrate-databases")), CANCEL],
    ),
    page(
        "database",
        "/studio/database?db=sales",
        Database("sales", "view-database"),
        &[
            ("Disable", Server("disable-database")),
            ("Delete", Server("delete-database")),
            ("Save db-admin", Server("edit-certificate")),
            ("Save read", Server("edit-certificate")),
            ("Save read-write", Server("edit-certificate")),
            ("Save target-user", Server("edit-certificate")),
            ("Add a User", Server("edit-certificate")),
        ],
    ),
    page(
        "database-grant",
        "/studio/database/grant?db=sales&q=target-user",
        Server("list-certificates"),
        &[("Search", Nothing), ("Save target-user", Server("edit-certificate"))],
    ),
    page(
        "database-disable",
        "/studio/database/disable?db=sales",
        Database("sales", "view-database"),
        &[("Disable this database", Server("disable-database")), CANCEL],
    ),
    page(
        "database-delete",
        "/studio/database/delete?db=sales",
        Database("sales", "view-database"),
        &[("Delete this database", Server("delete-database")), CANCEL],
    ),
    page(
        "database-revisions",
        "/studio/database/revisions?db=sales",
        Database("sales", "configure-revisions"),
        &[
            ("Edit orders", Database("sales", "configure-revisions")),
            ("Remove orders", Database("sales", "configure-revisions")),
            ("Save rule", Database("sales", "configure-revisions")),
        ],
    ),
    page(
        "database-expiration",
        "/studio/database/expiration?db=sales",
        Database("sales", "configure-expiration"),
        &[
            ("Disable expiration", Database("sales", "configure-expiration")),
            ("Edit sessions", Database("sales", "configure-expiration")),
            ("Remove sessions", Database("sales", "configure-expiration")),
            ("Save lifetime", Database("sales", "configure-expiration")),
        ],
    ),
    page(
        "database-change-feed",
        "/studio/database/change-feed?db=sales",
        Database("sales", "configure-database"),
        &[("Save", Database("sales", "configure-database"))],
    ),
    page(
        "database-conflicts",
        "/studio/database/conflicts?db=sales",
        Database("sales", "read-revisions"),
        &[("Save rule", Database("sales", "configure-conflicts"))],
    ),
    page(
        "database-clients",
        "/studio/database/clients?db=sales",
        Database("sales", "view-configuration"),
        &[("Save", Database("sales", "put-client-configuration"))],
    ),
    page(
        "databases-deleted",
        "/studio/databases/deleted",
        Server("view-database-record"),
        &[
            ("Restore archive", Server("restore-deleted-database")),
            ("Destroy archive", Server("delete-database")),
        ],
    ),
    page(
        "databases-destroy",
        "/studio/databases/deleted/destroy?id={deleted}",
        Server("view-database-record"),
        &[("Destroy this database", Server("delete-database")), CANCEL],
    ),
    page(
        "database-nodes",
        "/studio/database/nodes?db=sales",
        Server("view-database-record"),
        &[
            ("Demote n1", Server("reorder-database-nodes")),
            ("Remove n1", Server("remove-database-node")),
            ("Demote n2", Server("reorder-database-nodes")),
            ("Remove n2", Server("remove-database-node")),
            ("Demote n3", Server("reorder-database-nodes")),
            ("Remove n3", Server("remove-database-node")),
            ("Save replicas", Server("set-database-distribution")),
            ("Save preference", Server("reorder-database-nodes")),
        ],
    ),
    page(
        "database-node-remove",
        "/studio/database/nodes/change?db=sales&action=Remove&node=n3",
        Server("view-database-record"),
        &[("Remove this node", Server("remove-database-node")), CANCEL],
    ),
    page(
        "database-operations",
        "/studio/database/operations?db=sales",
        Database("sales", "view-operations"),
        &[],
    ),
    page(
        "database-operation",
        "/studio/database/operation?db=sales&id={operation}",
        Database("sales", "view-operations"),
        &[DOCUMENTS],
    ),
    page(
        "database-subscriptions",
        "/studio/database/subscriptions?db=sales",
        Database("sales", "consume-subscription"),
        &[
            ("New subscription", Database("sales", "manage-subscription")),
            ("Edit billing", Database("sales", "manage-subscription")),
            ("Disable billing", Database("sales", "manage-subscription")),
            ("Delete billing", Database("sales", "manage-subscription")),
        ],
    ),
    page(
        "database-subscription-create",
        "/studio/database/subscription?db=sales",
        Nothing,
        &[("Save", Database("sales", "manage-subscription")), CANCEL],
    ),
    page(
        "database-subscription-delete",
        "/studio/database/subscription?db=sales&action=Delete&name=billing",
        Database("sales", "consume-subscription"),
        &[("Delete this subscription", Database("sales", "manage-subscription")), CANCEL],
    ),
    page(
        "backups",
        "/studio/database/backups?db=sales",
        Database("sales", "list-tasks"),
        &[
            ("New schedule", CONFIGURE_BACKUP),
            ("Back up now nightly", Database("sales", "back-up")),
            ("Edit nightly", CONFIGURE_BACKUP),
            ("Delete nightly", CONFIGURE_BACKUP),
            ("Back up now global", SERVER_WIDE),
            ("Edit global", SERVER_WIDE),
            ("Delete global", SERVER_WIDE),
        ],
    ),
    page(
        "schedule-create",
        "/studio/database/backups/schedule?db=sales",
        Nothing,
        &[("Save", CONFIGURE_BACKUP), CANCEL],
    ),
    page(
        "schedule-edit",
        "/studio/database/backups/schedule?db=sales&name=nightly",
        Database("sales", "list-tasks"),
        &[("Save", CONFIGURE_BACKUP), CANCEL],
    ),
    page(
        "schedule-run",
        "/studio/database/tasks/action?db=sales&action=Run&name=nightly",
        Nothing,
        &[("Run this task", Database("sales", "back-up")), CANCEL],
    ),
    page(
        "schedule-delete",
        "/studio/database/tasks/action?db=sales&action=Delete&name=nightly",
        Nothing,
        &[("Delete this task", CONFIGURE_BACKUP), CANCEL],
    ),
    page(
        "tasks",
        "/studio/database/tasks?db=sales",
        Database("sales", "list-tasks"),
        &[
            ("New task", Server("create-etl")),
            ("Disable nightly", Server("set-task-state")),
            ("Disable global", SERVER_WIDE),
        ],
    ),
    page(
        "task-create",
        "/studio/database/tasks/new?db=sales&kind=sql-etl",
        Nothing,
        &[
            ("Add table", Nothing),
            ("Add transform", Nothing),
            ("Test script", Server("create-etl")),
            ("Save", Server("create-etl")),
            CANCEL,
        ],
    ),
    page(
        "task-disable",
        "/studio/database/tasks/action?db=sales&action=Disable&name=nightly",
        Nothing,
        &[("Disable this task", Server("set-task-state")), CANCEL],
    ),
    page(
        "cluster-tasks",
        "/studio/tasks",
        Server("list-cluster-tasks"),
        &[("Disable nightly", Server("set-task-state")), ("Disable global", SERVER_WIDE)],
    ),
    page(
        "cluster-task-disable",
        "/studio/tasks/action?action=Disable&name=global",
        Nothing,
        &[("Disable this task", SERVER_WIDE), CANCEL],
    ),
    page(
        "cluster-backups",
        "/studio/backups",
        Server("list-cluster-tasks"),
        &[
            ("New schedule", SERVER_WIDE),
            ("Edit global", SERVER_WIDE),
            ("Delete global", SERVER_WIDE),
        ],
    ),
    page(
        "cluster-schedule-edit",
        "/studio/backups/schedule?db=sales&name=global",
        Server("list-cluster-tasks"),
        &[("Save", SERVER_WIDE), CANCEL],
    ),
    page(
        "restores",
        "/studio/backups/restore",
        Server("list-restore-points"),
        &[("List backups", Nothing)],
    ),
    page(
        "restore-points",
        "/studio/backups/restore/points?folder=nas",
        Server("list-restore-points"),
        &[],
    ),
    page(
        "restore-start",
        "/studio/backups/restore/start?folder=nas&database_id=1",
        Nothing,
        &[("Start restore", Server("restore-database")), CANCEL],
    ),
    page(
        "restore-cancel",
        "/studio/backups/restore/cancel?id=1",
        Nothing,
        &[("Cancel this restore", Server("restore-database")), ("Back", Nothing)],
    ),
    page(
        "connection-strings",
        "/studio/database/connection-strings?db=sales",
        Database("sales", "view-connection-strings"),
        &[
            ("New connection string", Database("sales", "put-connection-string")),
            ("Test vault", Server("test-connection")),
            ("Edit vault", Database("sales", "put-connection-string")),
            ("Delete vault", Database("sales", "delete-connection-string")),
        ],
    ),
    page(
        "connection-string-create",
        "/studio/database/connection-string?db=sales",
        Nothing,
        &[("Save", Database("sales", "put-connection-string")), CANCEL],
    ),
    page(
        "connection-string-edit",
        "/studio/database/connection-string?db=sales&name=vault",
        Database("sales", "view-connection-strings"),
        &[("Save", Database("sales", "put-connection-string")), CANCEL],
    ),
    page(
        "connection-string-delete",
        "/studio/database/connection-string/delete?db=sales&name=vault",
        Database("sales", "view-connection-strings"),
        &[("Delete this connection string", Database("sales", "delete-connection-string")), CANCEL],
    ),
    page(
        "database-storage",
        "/studio/database/storage?db=sales",
        Database("sales", "view-statistics"),
        &[("Compact", Server("compact-database"))],
    ),
    page(
        "database-transactions",
        "/studio/database/transactions?db=sales",
        Database("sales", "view-transactions"),
        &[],
    ),
    page(
        "database-import",
        "/studio/database/import?db=sales",
        Database("sales", "view-database"),
        &[
            ("Preview", Server("import-database")),
            ("Import", Server("import-database")),
            ("Export", Server("export-database")),
        ],
    ),
    page(
        "database-import-stored",
        "/studio/database/import/stored?db=sales",
        Database("sales", "view-database"),
        &[("Start import", Server("import-from-elsewhere")), CANCEL],
    ),
    page(
        "database-import-sql",
        "/studio/database/import-sql?db=sales",
        Database("sales", "view-connection-strings"),
        &[("List tables", Database("sales", "migrate-sql"))],
    ),
    page(
        "documents",
        "/studio/documents?db=sales",
        Database("sales", "query-documents"),
        &[
            ("New document", Database("sales", "put-document")),
            ("Schema", Database("sales", "query-documents")),
            ("Open as query", Database("sales", "query-documents")),
            ("Export selected", Database("sales", "read-document")),
            ("Delete selected", Database("sales", "batch-write")),
            ("Preview", Nothing),
            ("Show columns", Nothing),
            ("Deleted documents", Database("sales", "read-revisions")),
            ("Apply", Nothing),
        ],
    ),
    page(
        "documents-not-granted",
        "/studio/documents?db=other",
        Database("other", "query-documents"),
        &[
            ("New document", Database("other", "put-document")),
            ("Schema", Database("other", "query-documents")),
            ("Open as query", Database("other", "query-documents")),
            ("Export selected", Database("other", "read-document")),
            ("Delete selected", Database("other", "batch-write")),
            ("Preview", Nothing),
            ("Show columns", Nothing),
            ("Deleted documents", Database("other", "read-revisions")),
            ("Apply", Nothing),
        ],
    ),
    page(
        "documents-schema",
        "/studio/documents/schema?db=sales&collection=orders",
        Database("sales", "query-documents"),
        &[DOCUMENTS],
    ),
    page(
        "documents-create",
        "/studio/documents/create?db=sales",
        Nothing,
        &[("Save", Database("sales", "put-document")), CANCEL],
    ),
    page(
        "document",
        "/studio/document?db=sales&id=orders/1",
        Database("sales", "read-document"),
        &[
            ("Save", Database("sales", "put-document")),
            CANCEL,
            ("Dismiss", Nothing),
            ("Download", Nothing),
            ("Clone", Database("sales", "put-document")),
            ("Delete this document", Database("sales", "delete-document")),
        ],
    ),
    page(
        "document-not-granted",
        "/studio/document?db=other&id=orders/1",
        Database("other", "read-document"),
        &[
            ("Save", Database("other", "put-document")),
            CANCEL,
            ("Dismiss", Nothing),
            ("Download", Nothing),
            ("Clone", Database("other", "put-document")),
            ("Delete this document", Database("other", "delete-document")),
        ],
    ),
    page(
        "document-history",
        "/studio/document/history?db=sales&id=orders/2",
        Database("sales", "read-revisions"),
        &[
            ("Delete history", Database("sales", "delete-revisions")),
            ("Download", Database("sales", "read-revisions")),
            ("Compare", Database("sales", "read-revisions")),
        ],
    ),
    page(
        "document-deleted",
        "/studio/document/history?db=sales&id=orders/9",
        Database("sales", "read-revisions"),
        &[
            ("Delete history", Database("sales", "delete-revisions")),
            ("Download", Database("sales", "read-revisions")),
            ("Restore this version", Database("sales", "revert-revisions")),
        ],
    ),
    page(
        "document-restore",
        "/studio/document/restore?db=sales&id=orders/2",
        Database("sales", "read-revisions"),
        &[("Restore", Database("sales", "revert-revisions")), CANCEL],
    ),
    page(
        "document-history-delete",
        "/studio/document/history/delete?db=sales&id=orders/2",
        Database("sales", "read-revisions"),
        &[("Delete history", Database("sales", "delete-revisions")), CANCEL],
    ),
    page(
        "documents-deleted",
        "/studio/documents/deleted?db=sales",
        Database("sales", "read-revisions"),
        &[("Restore orders/9", Database("sales", "revert-revisions"))],
    ),
    page(
        "document-attachments",
        "/studio/document/attachments?db=sales&id=orders/1",
        Database("sales", "read-document"),
        &[
            ("Delete file", Database("sales", "write-attachment")),
            ("Upload", Database("sales", "write-attachment")),
        ],
    ),
    page(
        "document-attachment-delete",
        "/studio/document/attachments/delete?db=sales&id=orders/1&name=file",
        Database("sales", "read-document"),
        &[("Delete this attachment", Database("sales", "write-attachment")), CANCEL],
    ),
    page(
        "document-counters",
        "/studio/document/counters?db=sales&id=orders/1",
        Database("sales", "read-series"),
        &[
            ("Delete views", Database("sales", "batch-write")),
            ("Add", Database("sales", "batch-write")),
        ],
    ),
    page(
        "document-counter-delete",
        "/studio/document/counters/delete?db=sales&id=orders/1&name=views",
        Database("sales", "read-series"),
        &[("Delete this counter", Database("sales", "batch-write")), CANCEL],
    ),
    page(
        "query",
        "/studio/query?db=sales",
        Nothing,
        &[
            ("Run", Database("sales", "query-documents")),
            ("Explain", Database("sales", "query-documents")),
        ],
    ),
    page(
        "query-rows",
        "/studio/query?db=sales&query=from+orders+order+by+customer",
        Database("sales", "query-documents"),
        &[
            ("Run", Database("sales", "query-documents")),
            ("Explain", Database("sales", "query-documents")),
            ("Export selected", Database("sales", "read-document")),
            ("Delete selected", Database("sales", "batch-write")),
            ("Preview", Nothing),
            ("Show columns", Nothing),
            ("Table", Database("sales", "query-documents")),
            ("JSON", Database("sales", "query-documents")),
            ("JSON lines", Database("sales", "query-documents")),
            ("CSV", Database("sales", "query-documents")),
            ("Create it", Database("sales", "put-index")),
        ],
    ),
    page(
        "indexes",
        "/studio/indexes?db=sales",
        Database("sales", "view-indexes"),
        &[
            ("New index", Database("sales", "put-index")),
            ("Edit ByTotal", Database("sales", "put-index")),
            ("Reset ByTotal", Database("sales", "tune-index")),
            ("Disable ByTotal", Database("sales", "set-index-state")),
            ("Delete ByTotal", Database("sales", "delete-index")),
        ],
    ),
    page(
        "indexes-create",
        "/studio/indexes/create?db=sales",
        Nothing,
        &[("Create index", Database("sales", "put-index")), CANCEL],
    ),
    page(
        "index",
        "/studio/index?db=sales&name=ByTotal",
        Database("sales", "view-indexes"),
        &[
            ("Edit", Database("sales", "put-index")),
            ("Reset", Database("sales", "tune-index")),
            ("Disable", Database("sales", "set-index-state")),
            ("Delete", Database("sales", "delete-index")),
        ],
    ),
    page(
        "index-edit",
        "/studio/index/edit?db=sales&name=ByTotal",
        Database("sales", "view-indexes"),
        &[("Save", Database("sales", "put-index")), CANCEL],
    ),
    page(
        "index-delete",
        "/studio/index/action?db=sales&name=ByTotal&action=Delete",
        Database("sales", "view-indexes"),
        &[("Delete this index", Database("sales", "delete-index")), CANCEL],
    ),
    page(
        "cluster",
        "/studio/cluster",
        Nothing,
        &[
            ("Demote n1", Server("demote-node")),
            ("Make leader n1", Server("transfer-leader")),
            ("Remove n1", Server("remove-node")),
            ("Demote n2", Server("demote-node")),
            ("Make leader n2", Server("transfer-leader")),
            ("Remove n2", Server("remove-node")),
            ("Demote n3", Server("demote-node")),
            ("Make leader n3", Server("transfer-leader")),
            ("Remove n3", Server("remove-node")),
            ("Create join token", Server("create-join-token")),
        ],
    ),
    page(
        "cluster-promote",
        "/studio/cluster/node?node=3&action=promote",
        Nothing,
        &[("Promote n3", Server("promote-node")), CANCEL],
    ),
    page(
        "cluster-demote",
        "/studio/cluster/node?node=3&action=demote",
        Nothing,
        &[("Demote n3", Server("demote-node")), CANCEL],
    ),
    page(
        "cluster-remote",
        "/studio/cluster/remote",
        Nothing,
        &[("Connect", Server("view-remote-build"))],
    ),
    page(
        "cluster-transfer",
        "/studio/cluster/node?node=3&action=transfer",
        Nothing,
        &[("Make n3 the leader", Server("transfer-leader")), CANCEL],
    ),
    page(
        "cluster-remove",
        "/studio/cluster/node?node=3&action=remove",
        Nothing,
        &[("Remove n3", Server("remove-node")), CANCEL],
    ),
    page(
        "audit",
        "/studio/audit?operation=upload-certificate",
        Server("view-audit"),
        &[
            ("Verify", Server("verify-audit")),
            ("Export", Server("export-audit")),
            ("Apply", Nothing),
            ("Clear", Nothing),
        ],
    ),
    page(
        "logs",
        "/studio/logs?text=starting+database+group",
        Server("watch-admin-logs"),
        &[("Apply", Nothing), ("Clear", Nothing)],
    ),
    page(
        "logs-levels",
        "/studio/logs/levels",
        Server("watch-admin-logs"),
        &[("Set level", Server("configure-admin-logs"))],
    ),
    page(
        "logs-package",
        "/studio/logs/package",
        Nothing,
        &[("Download", Server("cluster-debug-package"))],
    ),
    page(
        "traffic",
        "/studio/traffic?rpc=PutDocument",
        Server("watch-traffic"),
        &[("Apply", Nothing), ("Clear", Nothing)],
    ),
    page(
        "console",
        "/studio/console",
        Server("view-audit"),
        &[("Run", Server("run-admin-script"))],
    ),
    page(
        "observer",
        "/studio/observer",
        Server("view-observer-decisions"),
        &[("Suspend", Server("suspend-observer"))],
    ),
    page(
        "observer-elections",
        "/studio/observer/elections",
        Server("view-cluster-status"),
        &[
            ("Force election", Server("force-election")),
            ("Save timeout", Server("set-election-timeout")),
        ],
    ),
    page(
        "settings-clients",
        "/studio/settings/clients",
        Server("put-cluster-client-configuration"),
        &[("Save", Server("put-cluster-client-configuration"))],
    ),
    page("settings-monitoring", "/studio/settings/monitoring", Server("view-snmp-oids"), &[]),
    page(
        "settings",
        "/studio/settings",
        Nothing,
        &[
            ("Remove", Server("set-security-policy")),
            ("Add rule", Server("set-security-policy")),
            ("Save minimum", Server("set-security-policy")),
            ("Activate contract", Server("activate-licence")),
            ("Remove contract", Server("activate-licence")),
            ("Save limits", Server("set-licence-limits")),
        ],
    ),
];

/// Downloads and streams, with the permissions that they need. They are not pages, but they also provide access to
/// data.
pub(crate) const FILES: &[(&str, Needs)] = &[
    ("/studio/documents/preview?db=sales&id=orders/1", Database("sales", "read-document")),
    ("/studio/documents/preview?db=other&id=orders/1", Database("other", "read-document")),
    ("/studio/document/download?db=sales&id=orders/1", Database("sales", "read-document")),
    ("/studio/document/download?db=other&id=orders/1", Database("other", "read-document")),
    ("/studio/document/version?db=sales&id=orders/1", Database("sales", "list-documents")),
    (
        "/studio/document/history/download?db=sales&id=orders/1&version={etag}",
        Database("sales", "read-revisions"),
    ),
    (
        "/studio/document/attachments/download?db=sales&id=orders/1&name=file",
        Database("sales", "read-attachment"),
    ),
    ("/studio/query/fields?db=sales&collection=orders", Database("sales", "list-documents")),
    ("/studio/certificates/server/live", Server("view-server-certificate-replacement")),
    ("/studio/audit/live", Server("view-audit")),
    ("/studio/logs/live", Server("watch-admin-logs")),
    ("/studio/traffic/live", Server("watch-traffic")),
    ("/studio/settings/monitoring/mib", Server("view-snmp-oids")),
];

/// Returns a function that replaces the placeholders in a path with thumbprints, an etag and IDs.
pub(crate) async fn paths(world: &World) -> Result<impl Fn(&str) -> String + use<>> {
    let user = world.certificate("target-user").await?.thumbprint;
    let operator = world.certificate("target-operator").await?.thumbprint;
    let admin = world.certificate("target-admin").await?.thumbprint;
    let etag = world.cluster.admin(0)?.document("sales", "orders/1").await?.etag;
    let mut site = world.site("cluster-admin")?;
    let mut first_id = async |list: &str| {
        let link = html::attribute(&site.get(list).await?.text(), "tbody a", "href");
        anyhow::Ok(link.unwrap_or_default().rsplit('=').next().unwrap_or_default().to_owned())
    };
    let operation = first_id("/studio/database/operations?db=sales").await?;
    let deleted = first_id("/studio/databases/deleted").await?;
    Ok(move |path: &str| {
        path.replace("{user}", &user)
            .replace("{operator}", &operator)
            .replace("{admin}", &admin)
            .replace("{etag}", &etag)
            .replace("{operation}", &operation)
            .replace("{deleted}", &deleted)
    })
}
