//! Lists derived from the registry: unused certificates, well-known admins, notifications.

use rookery_authz::{Access, Clearance, Registration};
use rookery_base::names::{DatabaseId, NodeId, Thumbprint, Timestamp};
use rookery_cluster::expiry_threshold;
use rookery_database::page_token::Binding;
use rookery_edge::{convert, decision::CallContext, expiry::days_left};
use rookery_proto::security::v1::{
    ListNotificationsRequest, ListNotificationsResponse, ListUnusedRequest, ListUnusedResponse,
    ListWellKnownAdminsResponse, Notification, WellKnownAdmin,
};
use rookery_proto::task::v1::TaskState;
use tonic::Status;

use crate::{certificate_view, licence, page_size, page_start};

const DAY_MS: i64 = 24 * 3600 * 1000;
/// Usage is recorded with one-minute resolution: the actual time is anywhere within the recorded minute.
const USE_RESOLUTION_MS: i64 = 60_000;

/// The start and size of a page of certificates.
struct Page {
    binding: Binding,
    after: Option<Thumbprint>,
    size: usize,
}

impl Page {
    fn parse(binding: Binding, token: &str, size: u32) -> Result<Self, Status> {
        let after = page_start(&binding, token)?
            .map(|position| Thumbprint::from_bytes(&position))
            .transpose()
            .map_err(|_| {
                convert::invalid("page_token", "must come from the previous page of this list")
            })?;
        Ok(Self { binding, after, size: page_size(size)? })
    }

    /// Returns one page of the results and the token for the next one.
    fn cut<T>(&self, mut found: impl Iterator<Item = (Thumbprint, T)>) -> (Vec<T>, String) {
        let page: Vec<(Thumbprint, T)> = found.by_ref().take(self.size).collect();
        let last = page.last().map(|(last, _)| *last).filter(|_| found.next().is_some());
        let token = last.map_or_else(String::new, |last| self.binding.encode(last.as_bytes()));
        (page.into_iter().map(|(_, item)| item).collect(), token)
    }
}

/// Lists certificates that have not been used since a given time. Excludes node certificates, because nodes use them to
/// connect to each other.
pub(super) fn unused(
    request: &ListUnusedRequest,
    context: &CallContext,
) -> Result<ListUnusedResponse, Status> {
    let since = Timestamp(request.since_unix_ms);
    if since.0 <= 0 || since > context.at {
        return Err(convert::invalid("since_unix_ms", "must be in the past"));
    }
    let binding = Binding::new(context.thumbprint(), "unused").field(&since.0.to_be_bytes());
    let page = Page::parse(binding, &request.page_token, request.page_size)?;
    let registry = &context.registry;
    let is_unused = |found: &&std::sync::Arc<rookery_cluster::Certificate>| {
        let uses = registry.entry(found).map(|it| registry.last_use(&it.registration.thumbprint));
        let last = uses.flatten().max_by_key(|last| last.at);
        found.registration.clearance != Clearance::ClusterNode
            && !found.is_secondary()
            && found.entry.created < since
            && last.is_none_or(|last| last.at.0.saturating_add(USE_RESOLUTION_MS) <= since.0)
    };
    let found = registry.certificates(page.after).filter(is_unused).filter_map(|found| {
        let shown =
            certificate_view::without_bytes(certificate_view::entry(found, registry, context.at)?);
        Some((found.registration.thumbprint, shown))
    });
    let (certificates, next_page_token) = page.cut(found);
    Ok(ListUnusedResponse { certificates, next_page_token })
}

/// Lists the well-known admins that members declare. The list is bounded, so it is not paginated.
pub(super) fn well_known(context: &CallContext) -> ListWellKnownAdminsResponse {
    let registry = &context.registry;
    let name = |id: &NodeId| registry.node(*id).map(|node| node.name.clone());
    let shown = |admin: rookery_cluster::WellKnownAdmin| {
        let last = registry.last_use(&admin.thumbprint).unwrap_or_default();
        WellKnownAdmin {
            thumbprint: admin.thumbprint.to_string(),
            nodes: admin.nodes.iter().filter_map(name).collect(),
            in_force: admin.in_force,
            last_used_unix_ms: last.at.0,
            last_used_node: name(&last.node).unwrap_or_default(),
        }
    };
    let admins = registry.well_known_admins().into_iter().map(shown).collect();
    ListWellKnownAdminsResponse { admins }
}

/// Lists enabled certificates that have expired or expire within 30 days. Users see only their own. For Cluster
/// Admins, the end of the support contract comes first. Stopped tasks and failed ACME orders follow it.
pub(super) fn notifications(
    request: &ListNotificationsRequest,
    context: &CallContext,
) -> Result<ListNotificationsResponse, Status> {
    let binding = Binding::new(context.thumbprint(), "notifications");
    let page = Page::parse(binding, &request.page_token, request.page_size)?;
    let all = context.clearance().covers(Clearance::Operator);
    let own = context.thumbprint();
    let found = context.registry.certificates(page.after).filter_map(|found| {
        let who = &found.registration;
        let visible = all || own == Some(who.thumbprint);
        let threshold = expiry_threshold(who.not_after, context.at)?;
        (visible && !who.disabled)
            .then(|| (who.thumbprint, notification(who, threshold, context.at)))
    });
    let is_cluster_admin = context.clearance().covers(Clearance::ClusterAdmin);
    let contract = context.registry.licence().contract.as_ref().filter(|_| is_cluster_admin);
    let ending = contract.and_then(|contract| licence::notification(contract, context.at));
    let orders = failed_orders(context).filter(|_| is_cluster_admin);
    let general =
        (0u8..).zip([ending, stopped_tasks(context), orders]).filter_map(|(number, notice)| {
            // These positions sort before all certificates.
            let mut bytes = [0u8; 32];
            bytes[31] = number;
            Thumbprint::from_bytes(&bytes).ok().filter(|it| page.after < Some(*it)).zip(notice)
        });
    let (notifications, next_page_token) = page.cut(general.chain(found));
    Ok(ListNotificationsResponse { notifications, next_page_token })
}

/// Returns one notice for all blocked and failed tasks that the caller administers.
fn stopped_tasks(context: &CallContext) -> Option<Notification> {
    let (registry, caller) = (&context.registry, context.registration()?);
    let databases = registry.databases().filter(|it| {
        it.deletion.is_none() && caller.access(DatabaseId(it.id)) == Some(Access::Admin)
    });
    let mut stopped = databases.flat_map(|it| registry.instances_of(it)).filter(|instance| {
        matches!(instance.state(context.at).0, TaskState::Blocked | TaskState::Failed)
    });
    let first = stopped.next()?;
    let name = format!("{}/{}", first.database.name, first.task.name());
    let message = match stopped.count() {
        0 => format!("The task “{name}” is blocked or has failed."),
        more => format!("The task “{name}” and {more} more are blocked or have failed."),
    };
    let (kind, severity) = ("TASKS_STOPPED".to_owned(), "error".to_owned());
    Some(Notification { kind, severity, message, name, ..Notification::default() })
}

/// Returns one notice for all nodes whose last ACME order has failed.
fn failed_orders(context: &CallContext) -> Option<Notification> {
    let registry = &context.registry;
    let failed = registry.nodes().filter(|node| {
        registry.acme_node(NodeId(node.id)).result.is_some_and(|result| result.failures > 0)
    });
    let name = Vec::from_iter(failed.map(|node| node.name.as_str())).join(", ");
    if name.is_empty() {
        return None;
    }
    let message = format!("The last ACME order has failed on {name}. The ACME status shows why.");
    let (kind, severity) = ("ACME_ORDER_FAILED".to_owned(), "warning".to_owned());
    Some(Notification { kind, severity, message, name, ..Notification::default() })
}

fn notification(who: &Registration, threshold: u32, at: Timestamp) -> Notification {
    let days_left = days_left(who.not_after, at);
    let (kind, message) = if threshold == 0 {
        ("CERTIFICATE_EXPIRED", format!("The certificate “{}” has expired.", who.name))
    } else {
        let days = if days_left == 1 { "day" } else { "days" };
        let left = format!("The certificate “{}” expires in {days_left} {days}.", who.name);
        ("CERTIFICATE_EXPIRES", left)
    };
    let severity = match threshold {
        30 => "info",
        14 => "warning",
        _ => "error",
    };
    Notification {
        kind: kind.to_owned(),
        severity: severity.to_owned(),
        message,
        thumbprint: who.thumbprint.to_string(),
        name: who.name.clone(),
        clearance: who.clearance.into(),
        not_after_unix_ms: who.not_after.0,
        days_left,
        since_unix_ms: who.not_after.0.saturating_sub(i64::from(threshold) * DAY_MS),
    }
}
