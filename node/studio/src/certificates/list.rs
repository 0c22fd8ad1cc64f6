//! The certificate list: certificates that need renewal, nodes, well-known admins, search, filters, sorting and
//! pagination.

use askama::Template;
use axum::extract::Query;
use rookery_proto::security::v1::{
    CertificateSort, CertificateState, Clearance, ListCertificatesRequest,
    ListServerCertificatesRequest, ListWellKnownAdminsRequest, ServerCertificate, WellKnownAdmin,
};
use serde::Deserialize;

use super::{
    CertificateView,
    actions::Act,
    due::{self, ExpiryGroup},
    state_class,
};
use crate::{
    answer::{Answer, ErrorPage, page as answer_page},
    visit::{Frame, Visit},
    words,
};

/// Certificates per page.
const PAGE_SIZE: u32 = 50;

/// The query parameters for the list. Empty filters are ignored.
#[derive(Debug, Default, Clone, Deserialize)]
#[serde(default)]
pub(crate) struct ListRequest {
    q: String,
    clearance: String,
    database: String,
    state: String,
    sort: String,
    page: String,
}

impl ListRequest {
    fn request(&self) -> ListCertificatesRequest {
        let (sort, descending) = match self.sort.strip_prefix('-') {
            Some(sort) => (sort, true),
            None => (self.sort.as_str(), false),
        };
        let clearance = match self.clearance.as_str() {
            "user" => Clearance::User,
            "operator" => Clearance::Operator,
            "cluster-admin" => Clearance::ClusterAdmin,
            "cluster-node" => Clearance::ClusterNode,
            _ => Clearance::Unspecified,
        };
        let state = match self.state.as_str() {
            "valid" => CertificateState::Valid,
            "expiring" => CertificateState::Expiring,
            "expired" => CertificateState::Expired,
            "not-yet-valid" => CertificateState::NotYetValid,
            "disabled" => CertificateState::Disabled,
            _ => CertificateState::Unspecified,
        };
        let sort = match sort {
            "expiry" => CertificateSort::Expiry,
            "created" => CertificateSort::Created,
            _ => CertificateSort::Name,
        };
        let words = self.q.trim();
        let digits = super::thumbprint_prefix(words);
        ListCertificatesRequest {
            page_size: PAGE_SIZE,
            page_token: self.page.clone(),
            clearance: clearance.into(),
            database: self.database.trim().to_owned(),
            name_contains: if digits.is_some() { String::new() } else { words.to_owned() },
            thumbprint_prefix: digits.unwrap_or_default(),
            state: state.into(),
            expiring_within_seconds: 0,
            sort: sort.into(),
            descending,
        }
    }

    /// Returns the path of this list with a different sort order or page.
    fn path(&self, sort: &str, page: &str) -> String {
        let pairs = [
            ("q", self.q.as_str()),
            ("clearance", &self.clearance),
            ("database", &self.database),
            ("state", &self.state),
            ("sort", sort),
            ("page", page),
        ];
        format!("/studio/certificates{}", words::query(&pairs))
    }

    /// Returns the path that sorts by a column. If the list is already sorted by it, the order is reversed.
    fn sort_path(&self, column: &str) -> String {
        let sort = match self.order(column) {
            "ascending" => format!("-{column}"),
            _ => column.to_owned(),
        };
        self.path(&sort, "")
    }

    fn order(&self, column: &str) -> &'static str {
        let (sort, way) = match self.sort.strip_prefix('-') {
            Some(sort) => (sort, "descending"),
            None => (self.sort.as_str(), "ascending"),
        };
        let sort = if sort.is_empty() { "name" } else { sort };
        if sort == column { way } else { "none" }
    }

    fn is_filtered(&self) -> bool {
        [&self.q, &self.clearance, &self.database, &self.state].into_iter().any(|it| !it.is_empty())
    }
}

#[derive(Template)]
#[template(path = "certificates/list.html")]
struct List {
    frame: Frame,
    request: ListRequest,
    certificates: Vec<CertificateView>,
    next: String,
    servers: Vec<Server>,
    well_known: Vec<WellKnown>,
    due: Vec<ExpiryGroup>,
}

/// The permission required to view node certificates.
const SEE_SERVERS: &str = "view-server-certificate-replacement";

struct Server {
    it: ServerCertificate,
    now: i64,
}

impl Server {
    fn class(&self) -> &'static str {
        state_class(&self.it.state)
    }

    fn expires(&self) -> String {
        format!(
            "{} · {}",
            words::date(self.it.not_after_unix_ms),
            words::relative(self.it.not_after_unix_ms, self.now)
        )
    }

    fn from(&self) -> String {
        words::date(self.it.not_before_unix_ms)
    }

    fn short(&self) -> &str {
        words::short(&self.it.thumbprint)
    }
}

/// A well-known admin: a Cluster Admin declared in a node's configuration.
struct WellKnown {
    it: WellKnownAdmin,
    now: i64,
}

impl WellKnown {
    fn short(&self) -> &str {
        words::short(&self.it.thumbprint)
    }

    fn nodes(&self) -> String {
        self.it.nodes.join(", ")
    }

    fn last_used(&self) -> String {
        match self.it.last_used_unix_ms {
            0 => words::NONE.to_owned(),
            at => format!("{} on {}", words::relative(at, self.now), self.it.last_used_node),
        }
    }
}

const CLEARANCES: [(&str, &str); 5] = [
    ("", "any"),
    ("user", "User"),
    ("operator", "Operator"),
    ("cluster-admin", "Cluster Admin"),
    ("cluster-node", "Cluster Node"),
];

const STATES: [(&str, &str); 6] = [
    ("", "any"),
    ("valid", "valid"),
    ("expiring", "expiring"),
    ("expired", "expired"),
    ("not-yet-valid", "not yet valid"),
    ("disabled", "disabled"),
];

/// `GET /studio/certificates`.
pub(crate) async fn page(visit: Visit, Query(request): Query<ListRequest>) -> Answer {
    let Visit { calls, frame } = visit;
    let refused = ErrorPage::on(&frame);
    let found =
        calls.security().list_certificates(request.request()).await.map_err(&refused)?.into_inner();
    let servers = match frame.may(SEE_SERVERS) {
        true => {
            let request = ListServerCertificatesRequest {};
            calls
                .server_certificates()
                .list_server_certificates(request)
                .await
                .map_err(&refused)?
                .into_inner()
                .certificates
        }
        false => Vec::new(),
    };
    let asked_for = ListWellKnownAdminsRequest {};
    let well_known =
        calls.trust().list_well_known_admins(asked_for).await.map_err(&refused)?.into_inner();
    let due = due::all(&calls, &frame).await.map_err(&refused)?;
    drop(refused);
    let next = match found.next_page_token.as_str() {
        "" => String::new(),
        token => request.path(&request.sort, token),
    };
    let now = frame.now();
    let members = servers.iter().map(|it| it.thumbprint.clone()).collect();
    let certificates = found.certificates.into_iter();
    Ok(answer_page(&List {
        certificates: certificates
            .map(|it| CertificateView::new(it, &frame).among(&members))
            // Without a filter, the table of the server certificates shows those of the nodes.
            .filter(|it| request.is_filtered() || !it.is_a_members)
            .collect(),
        well_known: well_known.admins.into_iter().map(|it| WellKnown { it, now }).collect(),
        servers: servers.into_iter().map(|it| Server { it, now }).collect(),
        next,
        due,
        request,
        frame,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn column_heading_reverses_the_current_sort_order() {
        let check = |sort: &str, column: &str, expected: &str| {
            let request = ListRequest { sort: sort.to_owned(), ..ListRequest::default() };
            assert_eq!(
                request.sort_path(column),
                format!("/studio/certificates?sort={expected}"),
                "{sort}"
            );
        };
        check("", "name", "-name");
        check("name", "name", "-name");
        check("-name", "name", "name");
        check("", "expiry", "expiry");
        check("expiry", "expiry", "-expiry");
        check("-expiry", "name", "name");
    }
}
