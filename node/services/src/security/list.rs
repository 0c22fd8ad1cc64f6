//! Lists certificates: converts the request to a query and returns a page.

use rookery_authz::Clearance;
use rookery_base::names::{DatabaseId, DatabaseName, ThumbprintPrefix};
use rookery_cluster::list::{Position, Query, Sort, State};
use rookery_database::page_token::Binding;
use rookery_edge::{convert, decision::CallContext};
use rookery_proto::security::v1::{
    CertificateSort, CertificateState, Clearance as ClearanceNumber, ListCertificatesRequest,
    ListCertificatesResponse,
};
use tonic::Status;

use crate::{certificate_view, limits, page_size, page_start, parse};

pub(super) fn page(
    request: &ListCertificatesRequest,
    context: &CallContext,
) -> Result<ListCertificatesResponse, Status> {
    let query = query(request, context)?;
    let binding = binding(&query, context);
    let after = match page_start(&binding, &request.page_token)? {
        None => None,
        Some(bytes) => Some(Position::from_bytes(&bytes, query.sort).ok_or_else(|| {
            convert::invalid("page_token", "must come from the previous page of this list")
        })?),
    };
    let page = context.registry.list(&query, after.as_ref(), page_size(request.page_size)?);
    let certificates = page
        .certificates
        .iter()
        .filter_map(|found| certificate_view::entry(found, &context.registry, context.at))
        .map(certificate_view::without_bytes)
        .collect();
    let next = page.next.map(|last| binding.encode(&last.to_bytes()));
    Ok(ListCertificatesResponse { certificates, next_page_token: next.unwrap_or_default() })
}

fn query(request: &ListCertificatesRequest, context: &CallContext) -> Result<Query, Status> {
    let clearance = match ClearanceNumber::try_from(request.clearance) {
        Ok(ClearanceNumber::Unspecified) => None,
        Ok(_) | Err(_) => Some(parse::clearance(request.clearance)?),
    };
    if request.name_contains.chars().count() > limits::CERTIFICATE_NAME_CHARS_MAX {
        return Err(convert::invalid(
            "name_contains",
            format!("must not be longer than {} characters", limits::CERTIFICATE_NAME_CHARS_MAX),
        ));
    }
    let within = i64::try_from(request.expiring_within_seconds).ok();
    let within_ms = within.and_then(|seconds| seconds.checked_mul(1000));
    let within_ms = within_ms.ok_or_else(|| {
        convert::invalid("expiring_within_seconds", format!("must be at most {}", i64::MAX / 1000))
    })?;
    Ok(Query {
        at: context.at,
        clearance,
        database: database(&request.database, context)?,
        name_contains: request.name_contains.to_lowercase(),
        prefix: prefix(&request.thumbprint_prefix)?,
        state: state(request.state)?,
        expires_within_ms: (within_ms > 0).then_some(within_ms),
        sort: sort(request.sort)?,
        descending: request.descending,
    })
}

fn database(text: &str, context: &CallContext) -> Result<Option<DatabaseId>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    let name = DatabaseName::parse(text).map_err(|why| convert::invalid("database", why))?;
    let record = context.registry.database(&name);
    let record = record.ok_or_else(|| convert::not_found("database", &name))?;
    Ok(Some(DatabaseId(record.id)))
}

fn prefix(text: &str) -> Result<Option<ThumbprintPrefix>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|why| convert::invalid("thumbprint_prefix", why))
}

fn state(number: i32) -> Result<Option<State>, Status> {
    match CertificateState::try_from(number) {
        Ok(CertificateState::Unspecified) => Ok(None),
        Ok(CertificateState::Valid) => Ok(Some(State::Valid)),
        Ok(CertificateState::Expiring) => Ok(Some(State::Expiring)),
        Ok(CertificateState::Expired) => Ok(Some(State::Expired)),
        Ok(CertificateState::NotYetValid) => Ok(Some(State::NotYetValid)),
        Ok(CertificateState::Disabled) => Ok(Some(State::Disabled)),
        Err(_) => Err(convert::invalid("state", "is not a valid certificate state")),
    }
}

fn sort(number: i32) -> Result<Sort, Status> {
    match CertificateSort::try_from(number) {
        Ok(CertificateSort::Unspecified | CertificateSort::Name) => Ok(Sort::Name),
        Ok(CertificateSort::Expiry) => Ok(Sort::Expiry),
        Ok(CertificateSort::Created) => Ok(Sort::Created),
        Err(_) => Err(convert::invalid("sort", "is not a valid sort order")),
    }
}

/// Binds page tokens to this query and this caller.
fn binding(query: &Query, context: &CallContext) -> Binding {
    let Query { clearance, database, name_contains, prefix, state, expires_within_ms, .. } = query;
    let prefix = prefix.as_ref().map_or("", ThumbprintPrefix::as_str);
    Binding::new(context.thumbprint(), "certificates")
        .field(&clearance.map_or(0, Clearance::number).to_be_bytes())
        .field(&database.map_or(0, |id| id.0).to_be_bytes())
        .field(name_contains.as_bytes())
        .field(prefix.as_bytes())
        .field(state.map_or("", State::word).as_bytes())
        .field(&expires_within_ms.unwrap_or_default().to_be_bytes())
        .field(format!("{:?} {}", query.sort, query.descending).as_bytes())
}
