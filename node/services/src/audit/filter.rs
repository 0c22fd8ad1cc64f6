//! The filter for audit records.

use rookery_base::names::RequestId;
use rookery_edge::convert;
use rookery_proto::log::v1::{AuditOutcome, AuditRecord};
use tonic::Status;

use super::FilterMessage;
use crate::limits;

/// Minimum length of a thumbprint prefix in hex digits.
const ACTOR_CHARS_MIN: usize = 8;

/// A parsed filter.
#[derive(Debug, Clone, Default)]
pub(super) struct Filter {
    from: Option<i64>,
    to: Option<i64>,
    actor: Option<Actor>,
    operation: Option<String>,
    target: Option<String>,
    outcome: Option<i32>,
    node: Option<u64>,
    request: Option<[u8; 16]>,
}

impl Filter {
    pub(super) fn parse(given: &FilterMessage) -> Result<Self, Status> {
        let outcome = AuditOutcome::try_from(given.outcome)
            .map_err(|_| convert::invalid("filter.outcome", "is not a valid outcome"))?;
        let request = match given.request_id.as_str() {
            "" => None,
            text => {
                let id: RequestId =
                    text.parse().map_err(|why| convert::invalid("filter.request_id", why))?;
                Some(*id.as_bytes())
            }
        };
        Ok(Self {
            from: (given.from_unix_ms != 0).then_some(given.from_unix_ms),
            to: (given.to_unix_ms != 0).then_some(given.to_unix_ms),
            actor: actor(&given.actor)?,
            operation: text("filter.operation", &given.operation)?,
            target: text("filter.target", &given.target.to_lowercase())?,
            outcome: (outcome != AuditOutcome::Unspecified).then_some(given.outcome),
            node: (given.node_id != 0).then_some(given.node_id),
            request,
        })
    }

    pub(super) fn fits(&self, record: &AuditRecord) -> bool {
        let time = record.at_unix_ms;
        self.from.is_none_or(|from| time >= from)
            && self.to.is_none_or(|to| time <= to)
            && self.outcome.is_none_or(|outcome| record.outcome == outcome)
            && self.node.is_none_or(|node| record.node_id == node)
            && self.operation.as_ref().is_none_or(|operation| record.operation == *operation)
            && self.request.is_none_or(|request| record.request_id == request)
            && self.actor.as_ref().is_none_or(|actor| actor.fits(record))
            && self.target.as_ref().is_none_or(|target| {
                record.target.to_lowercase().contains(target)
                    || record.database.to_lowercase().contains(target)
            })
    }
}

fn text(field: &'static str, given: &str) -> Result<Option<String>, Status> {
    if given.len() > 4 * limits::AUDIT_TEXT_CHARS_MAX {
        return Err(convert::invalid(
            field,
            format!("must not be longer than {} bytes", 4 * limits::AUDIT_TEXT_CHARS_MAX),
        ));
    }
    Ok((!given.is_empty()).then(|| given.to_owned()))
}

/// An author filter: a name substring or a thumbprint prefix.
#[derive(Debug, Clone)]
struct Actor {
    name: String,
    thumbprint: Option<String>,
}

impl Actor {
    fn fits(&self, record: &AuditRecord) -> bool {
        let thumbprint = self.thumbprint.as_ref();
        record.actor_name.to_lowercase().contains(&self.name)
            || thumbprint.is_some_and(|it| hex::encode(&record.actor).starts_with(it))
    }
}

fn actor(given: &str) -> Result<Option<Actor>, Status> {
    let Some(name) = text("filter.actor", &given.to_lowercase())? else { return Ok(None) };
    let hex: String = name.chars().filter(|c| *c != ':').collect();
    let is_thumbprint =
        hex.len() >= ACTOR_CHARS_MIN && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    Ok(Some(Actor { name, thumbprint: is_thumbprint.then_some(hex) }))
}
