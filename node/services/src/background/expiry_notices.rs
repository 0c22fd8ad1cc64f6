//! Logs notices about certificates that expire soon.

use std::sync::Arc;

use rookery_authz::{Clearance, Registration};
use rookery_base::{jobs::every, names::Timestamp};
use rookery_cluster::{Certificate, Registry, expiry_threshold};
use rookery_consensus::{Consensus, Error, Fresh, State};
use rookery_pki::certificates;
use rookery_proto::log::v1::{ClusterCommand, ExpiryNotice, NoteExpiry, cluster_command::Command};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Background;
use crate::limits;

const DAY_MS: i64 = 24 * 3600 * 1000;

/// Logs a notice for each certificate that expires soon, once per threshold, while this node leads the cluster group.
pub(super) async fn tell_regularly(node: Arc<Background>, _: CancellationToken) {
    let consensus = &node.consensus;
    every(limits::EXPIRY_NOTICE_INTERVAL, || record_due_notices(consensus)).await;
}

/// Logs a warning for each of the cluster's CAs that expires within 30 days.
pub(super) async fn warn_of_cas(node: Arc<Background>, _: CancellationToken) {
    loop {
        let (registry, at) = (node.consensus.local.registry(), node.edge.clock.wall());
        for ca in registry.server_cas.iter().filter_map(|der| certificates::parse(der).ok()) {
            if expiry_threshold(ca.not_after, at).is_some() {
                tracing::warn!(
                    thumbprint = %ca.thumbprint,
                    days_left = ca.not_after.0.saturating_sub(at.0).div_euclid(DAY_MS),
                    "a CA of the server certificates is expiring or has expired; clients will refuse the nodes that \
                     use it. Replace it with `rookery cert server ca`"
                );
            }
        }
        tokio::time::sleep(limits::CA_EXPIRY_NOTICE_INTERVAL).await;
    }
}

async fn record_due_notices(consensus: &Consensus) -> Result<(), Error> {
    if consensus.local.state() != State::Member || !consensus.groups.leads_cluster() {
        return Ok(());
    }
    let deadline = Instant::now() + limits::DEADLINE_DEFAULT;
    let Fresh { registry, at } = consensus.freshness.fresh(deadline).await?;
    let due: Vec<(Arc<Certificate>, u32)> =
        due_notices(&registry, at).take(limits::EXPIRY_NOTICES_PER_COMMAND_MAX).collect();
    if due.is_empty() {
        return Ok(());
    }
    let notice = |(certificate, days): &(Arc<Certificate>, u32)| ExpiryNotice {
        thumbprint: certificate.registration.thumbprint.as_bytes().to_vec(),
        days: *days,
    };
    let note = NoteExpiry { notices: due.iter().map(notice).collect() };
    let command = ClusterCommand { command: Some(Command::NoteExpiry(note)) };
    // The cluster records the notice before this node logs it. If leadership is lost in between, the notice may be
    // missing from the log output, but it never appears twice.
    consensus.proposals.propose_as_member(command, deadline).await?;
    due.iter().for_each(|(certificate, days)| {
        log_notice(&registry, &certificate.registration, *days, at)
    });
    Ok(())
}

/// Returns the enabled certificates that have crossed an expiry warning threshold but have no notice recorded for it.
fn due_notices(
    registry: &Registry,
    at: Timestamp,
) -> impl Iterator<Item = (Arc<Certificate>, u32)> + '_ {
    registry.certificates(None).filter_map(move |certificate| {
        let registration = &certificate.registration;
        let days =
            expiry_threshold(registration.not_after, at).filter(|_| !registration.disabled)?;
        let notified =
            registry.last_use(&registration.thumbprint).and_then(|last| last.notified_days);
        notified.is_none_or(|notified| days < notified).then(|| (Arc::clone(certificate), days))
    })
}

fn log_notice(registry: &Registry, registration: &Registration, threshold: u32, at: Timestamp) {
    let Registration { thumbprint, name, clearance, not_after, .. } = registration;
    let days_left = not_after.0.saturating_sub(at.0).div_euclid(DAY_MS);
    if *clearance == Clearance::ClusterNode {
        tracing::warn!(%thumbprint, name, threshold, days_left, "node certificate is expiring or has expired");
    } else {
        tracing::info!(%thumbprint, %clearance, threshold, days_left, "certificate is expiring or has expired");
    }
    let tasks = registry.tasks_by(thumbprint).take(limits::REFUSAL_NAMES_MAX);
    let tasks = Vec::from_iter(tasks.map(|task| registry.task_label(task))).join(", ");
    if !tasks.is_empty() {
        tracing::warn!(%thumbprint, tasks, days_left, "these tasks stop when their author's certificate expires; renew it, or take them over");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_thresholds_are_reached_in_order() {
        let at = Timestamp(1_000 * DAY_MS);
        let check = |left_ms: i64, expected| {
            let not_after = Timestamp(at.0 + left_ms);
            assert_eq!(expiry_threshold(not_after, at), expected, "{left_ms} ms left");
        };
        check(31 * DAY_MS, None);
        check(30 * DAY_MS + 1, None);
        check(30 * DAY_MS, Some(30));
        check(14 * DAY_MS + 1, Some(30));
        check(14 * DAY_MS, Some(14));
        check(3 * DAY_MS, Some(3));
        check(0, Some(3));
        check(-1, Some(0));
    }
}
