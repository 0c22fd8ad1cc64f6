//! The Studio's groups of routes, called areas. To add one, create a module for its pages and add a row here.

use axum::{Router, routing::get};

use super::{
    audit, backups, certificates, cluster, contract::Contract, databases, documents, indexes,
    overview, query, tasks,
};

/// The home page path.
pub(crate) const HOME: &str = "/studio";

/// A group of pages with a common path prefix.
pub(crate) struct Area {
    /// The path prefix shared by all its pages.
    begins: &'static str,
    /// The metrics label for its pages.
    pub label: &'static str,
    routes: fn() -> Router<Contract>,
}

/// All areas. The overview must be first: its prefix matches every page, and [`of`] searches from the end.
const AREAS: &[Area] = &[
    Area {
        begins: HOME,
        label: "studio",
        routes: || Router::new().route(HOME, get(overview::page)),
    },
    Area {
        begins: "/studio/certificate",
        label: "studio/certificates",
        routes: certificates::routes,
    },
    Area { begins: "/studio/database", label: "studio/databases", routes: databases::routes },
    Area { begins: "/studio/document", label: "studio/documents", routes: documents::routes },
    Area { begins: "/studio/query", label: "studio/query", routes: query::routes },
    Area { begins: "/studio/index", label: "studio/indexes", routes: indexes::routes },
    Area { begins: "/studio/backups", label: "studio/backups", routes: backups::routes },
    Area { begins: "/studio/tasks", label: "studio/tasks", routes: tasks::routes },
    Area { begins: "/studio/cluster", label: "studio/cluster", routes: cluster::routes },
    Area { begins: "/studio/audit", label: "studio/audit", routes: audit::routes },
    Area { begins: "/studio/logs", label: "studio/logs", routes: crate::logs::routes },
    Area { begins: "/studio/traffic", label: "studio/traffic", routes: crate::traffic::routes },
    Area { begins: "/studio/observer", label: "studio/observer", routes: crate::observer::routes },
    Area { begins: "/studio/console", label: "studio/console", routes: crate::console::routes },
    Area {
        begins: "/studio/search",
        label: "studio/search",
        routes: || Router::new().route("/studio/search", get(crate::search::page)),
    },
    Area { begins: "/studio/settings", label: "studio/settings", routes: crate::settings::routes },
];

/// Returns the routes of all areas.
pub(crate) fn routes() -> Router<Contract> {
    AREAS.iter().fold(Router::new(), |router, area| router.merge((area.routes)()))
}

/// Returns the area that a path belongs to, or `None` for paths outside the Studio.
#[must_use]
pub(crate) fn of(path: &str) -> Option<&'static Area> {
    AREAS.iter().rev().find(|area| path.starts_with(area.begins))
}
