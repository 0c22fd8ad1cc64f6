//! Source IDs, and the certificates that may send the changes of each source.
//!
//! Without this binding, any writer could send a vector with a huge index for another source. All later changes from the
//! real source would then be ignored.

use prost::Message as _;
use rookery_authz::DatabaseOperation;
use rookery_base::names::DatabaseId;
use rookery_proto::{
    Reason,
    log::v1::{AcceptSource, DatabaseOutcome, Refusal, SourceRecord},
    refusal::{refusal, with},
};
use rookery_state::results::{Error, Stop};
use sha2::{Digest as _, Sha256};

use crate::{
    Size,
    check::{invalid, over_limit},
    commands::Command,
    context::Context,
    limits,
    records::{Prefix, Records as _},
};

/// Returns the ID of a database in version vectors.
#[must_use]
pub fn source_id(cluster_id: &str, database: DatabaseId) -> String {
    let hash = Sha256::new().chain_update(cluster_id).chain_update(database.0.to_be_bytes());
    hex::encode(&hash.finalize()[..16])
}

pub(super) fn check_id(field: &str, source: &str) -> Result<(), Refusal> {
    check_hex(field, "source ID", source, 32)
}

pub(super) fn check_thumbprint(field: &str, thumbprint: &str) -> Result<(), Refusal> {
    check_hex(field, "thumbprint", thumbprint, 64)
}

fn check_hex(field: &str, what: &str, text: &str, digits: usize) -> Result<(), Refusal> {
    if text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
        return Ok(());
    }
    Err(invalid(field, format!("the {what} must consist of {digits} lowercase hex digits")))
}

/// Binds a new source to the sender. Refuses a source that is bound to other certificates.
pub(super) fn claim(context: &mut Context<'_, '_>, source: &str, sender: &str) -> Result<(), Stop> {
    let thumbprints = load(context, source)?;
    if thumbprints.is_empty() {
        return Ok(save(context, source, vec![sender.to_owned()])?);
    }
    if thumbprints.iter().any(|thumbprint| thumbprint == sender) {
        return Ok(());
    }
    let message = format!(
        "source {source} is bound to another certificate; ask an Admin of the database to accept \
         certificate {sender} for it"
    );
    Err(with(with(refusal(Reason::SourceInUse, message), "source", source), "sender", sender)
        .into())
}

impl Command for AcceptSource {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::ConfigureConflicts)
    }

    fn check(&self) -> Result<(), Refusal> {
        check_id("source", &self.source)?;
        check_thumbprint("thumbprint", &self.thumbprint)
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        let mut thumbprints = load(context, &self.source)?;
        thumbprints.retain(|thumbprint| *thumbprint != self.thumbprint);
        thumbprints.extend((!self.revoke).then(|| self.thumbprint.clone()));
        let max = limits::SOURCE_CERTIFICATES_MAX;
        if thumbprints.len() > max {
            let why =
                format!("the source already has {max} certificates; revoke one of them first");
            return Err(over_limit("thumbprint", why).into());
        }
        save(context, &self.source, thumbprints.clone())?;
        Ok(DatabaseOutcome { source_thumbprints: thumbprints, ..DatabaseOutcome::default() })
    }
}

fn load(context: &Context<'_, '_>, source: &str) -> Result<Vec<String>, Error> {
    let record = context.state.record::<SourceRecord>(&Prefix::Source.key(source))?;
    Ok(record.unwrap_or_default().thumbprints)
}

fn save(
    context: &mut Context<'_, '_>,
    source: &str,
    thumbprints: Vec<String>,
) -> Result<(), Error> {
    let key = Prefix::Source.key(source);
    let old = context.state.get(&key)?;
    let new = (!thumbprints.is_empty()).then(|| SourceRecord { thumbprints }.encode_to_vec());
    let size = |record: &Vec<u8>| Size::of_one(record.len() as u64);
    context.sizes.others.remove(old.as_ref().map(size).unwrap_or_default())?;
    context.sizes.others.add(new.as_ref().map(size).unwrap_or_default())?;
    context.state.replace(&key, old.as_deref(), new);
    Ok(())
}
