//! The Studio's top-level sections, called areas. To add one, create a module for its pages and add a row here.

use axum::{Router, routing::get};

use super::{
    audit, certificates, cluster, contract::Contract, databases, documents, indexes, overview,
    query,
};

/// The home page path.
pub(crate) const HOME: &str = "/studio";

/// A section of the Studio: a main menu entry and its pages.
pub struct Area {
    /// The menu label.
    pub title: &'static str,
    /// The landing page path.
    pub page: &'static str,
    /// The path prefix shared by all its pages.
    pub begins: &'static str,
    /// The permission (operation name) required to open this section; empty if it is open to all users.
    pub operation: &'static str,
    /// The metrics label for its pages.
    pub label: &'static str,
    routes: fn() -> Router<Contract>,
}

/// All sections in menu order. The overview must be first: its prefix matches every page, and [`of`] searches from the
/// end.
pub(crate) const AREAS: [Area; 8] = [
    Area {
        title: "Overview",
        page: HOME,
        begins: HOME,
        operation: "",
        label: "studio",
        routes: || Router::new().route(HOME, get(overview::page)),
    },
    Area {
        title: "Certificates",
        page: "/studio/certificates",
        begins: "/studio/certificate",
        operation: "list-certificates",
        label: "studio/certificates",
        routes: certificates::routes,
    },
    Area {
        title: "Databases",
        page: "/studio/databases",
        begins: "/studio/database",
        operation: "",
        label: "studio/databases",
        routes: databases::routes,
    },
    Area {
        title: "Documents",
        page: "/studio/documents",
        begins: "/studio/document",
        operation: "",
        label: "studio/documents",
        routes: documents::routes,
    },
    Area {
        title: "Query",
        page: "/studio/query",
        begins: "/studio/query",
        operation: "",
        label: "studio/query",
        routes: query::routes,
    },
    Area {
        title: "Indexes",
        page: "/studio/indexes",
        begins: "/studio/index",
        operation: "",
        label: "studio/indexes",
        routes: indexes::routes,
    },
    Area {
        title: "Cluster",
        page: "/studio/cluster",
        begins: "/studio/cluster",
        operation: "",
        label: "studio/cluster",
        routes: cluster::routes,
    },
    Area {
        title: "Audit",
        page: "/studio/audit",
        begins: "/studio/audit",
        operation: "view-audit",
        label: "studio/audit",
        routes: audit::routes,
    },
];

/// Returns the routes of all sections.
pub(crate) fn routes() -> Router<Contract> {
    AREAS.iter().fold(Router::new(), |router, area| router.merge((area.routes)()))
}

/// Returns the section that a path belongs to, or `None` for paths outside the Studio.
#[must_use]
pub(crate) fn of(path: &str) -> Option<&'static Area> {
    AREAS.iter().rev().find(|area| path.starts_with(area.begins))
}
