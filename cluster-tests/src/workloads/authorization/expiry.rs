//! Certificates that expire while their holder sends requests. Here, access is lost at a fixed time instead of being
//! revoked by an administrator.

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use rand::{RngExt as _, rngs::StdRng};
use rookery_proto::security::v1::Access;
use time::OffsetDateTime;

use super::{
    CertificateHistory, RightsChange, SharedState, administrator,
    requester::Requester,
    rights::{Rights, Subject},
};
use crate::{authorization_history::Moment, identity::Identity};

/// Lifetime of each certificate.
const LIFETIME: Duration = Duration::from_secs(4);
/// Window around the expiry time in which requests may be allowed or denied. Nodes and this process use the same clock,
/// so the window only has to cover the time needed to authorize a request.
const TOLERANCE: Duration = Duration::from_millis(500);
/// How long requests continue after the certificate has expired.
const AFTER: Duration = Duration::from_millis(1_500);

/// Tests one certificate after another until the run ends.
pub(super) async fn work(
    shared: Arc<SharedState>,
    mut dice: StdRng,
) -> Result<Vec<CertificateHistory>> {
    let mut all = Vec::new();
    while !shared.stopped() {
        let number = all.len();
        all.push(one(&shared, number, &mut dice).await?);
        tokio::time::sleep(Duration::from_millis(dice.random_range(0..500))).await;
    }
    Ok(all)
}

async fn one(
    shared: &Arc<SharedState>,
    number: usize,
    dice: &mut StdRng,
) -> Result<CertificateHistory> {
    let database = shared.plan.database.clone();
    // The expiry time in a certificate has a resolution of one second.
    let last = OffsetDateTime::now_utc() + LIFETIME;
    let last = last.replace_nanosecond(0)?;
    let name = format!("{database}-expiring-{number}");
    let identity = Identity::with(&name, |params| params.not_after = last)?;
    let left = last - OffsetDateTime::now_utc();
    let expires = shared.now() + Duration::try_from(left).unwrap_or_default();
    let unknown = RightsChange {
        rights: Rights::NONE,
        invoked: Moment::ZERO,
        acknowledged: Some(Moment::ZERO),
    };
    let mut history = CertificateHistory {
        name,
        database,
        changes: vec![unknown],
        ..CertificateHistory::default()
    };
    let subject =
        Subject { identity: &identity, database: &history.database, makes_database: false };
    let access = Some(Access::ReadWrite);
    let change = subject.register(access);
    let mut requester = Requester::new(shared, &identity)?;
    let invoked = shared.now();
    let registering =
        administrator::make(shared, &change, dice.random_range(0..shared.admins.len()));
    // If the certificate expires before it is registered, the registration is refused, and there is nothing to test.
    let Ok(Ok(acknowledged)) = tokio::time::timeout(LIFETIME, registering).await else {
        return Ok(history);
    };
    let rights = Rights { registered: true, access, ..Rights::NONE };
    history.changes.push(RightsChange { rights, invoked, acknowledged });
    let acknowledged = Some(expires + TOLERANCE);
    let invoked = expires.saturating_sub(TOLERANCE);
    history.changes.push(RightsChange { rights: Rights::NONE, invoked, acknowledged });
    while shared.now() < expires + AFTER && !shared.stopped() {
        let burst = requester.burst(shared, &history.database.clone(), dice);
        tokio::time::sleep(Duration::from_millis(400)).await;
        requester.end(burst, &mut history).await?;
    }
    Ok(history)
}
