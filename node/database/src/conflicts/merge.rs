//! The `MergeDocuments` command, which applies versions from other databases.

use std::collections::BTreeSet;

use rookery_authz::DatabaseOperation;
use rookery_proto::{
    document::v1::{ConflictStrategy, ForeignVersion, MergeCounts},
    log::v1::{DatabaseOutcome, LosingVersionRecord, MergeDocuments, Refusal},
};
use rookery_state::results::Stop;

use super::{
    Stamp, current_version, delete, document_version,
    losers::{self, Losers},
    rules::{self, Decision},
    sources, vector,
};
use crate::{
    check::{self, invalid, over_limit},
    commands::Command,
    context::Context,
    documents::{self, Content, StoredDocument},
    indexes, limits,
};

impl Command for MergeDocuments {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::ReceiveReplication)
    }

    fn input_cost(&self) -> usize {
        let cost = |version: &ForeignVersion| {
            limits::COST_WRITE
                + version.vector.len() * limits::COST_VECTOR_PART
                + rookery_json::cost::of_validation(&version.json)
        };
        self.versions.iter().take(limits::MERGE_VERSIONS_MAX).map(cost).sum()
    }

    fn check(&self) -> Result<(), Refusal> {
        sources::check_id("local_source", &self.local_source)?;
        sources::check_thumbprint("sender", &self.sender)?;
        if self.versions.is_empty() {
            return Err(invalid("versions", "the request must contain at least one version"));
        }
        let bytes: usize = self.versions.iter().map(|version| version.json.len()).sum();
        for (count, max, what) in [
            (self.versions.len(), limits::MERGE_VERSIONS_MAX, "versions"),
            (bytes, limits::BATCH_BYTES_MAX, "bytes of documents"),
            (foreign_sources(self).len(), limits::MERGE_SOURCES_MAX, "sources"),
        ] {
            if count > max {
                let why = format!("the request contains more than {max} {what}; split it");
                return Err(over_limit("versions", why));
            }
        }
        let mut ids = BTreeSet::new();
        for (index, version) in self.versions.iter().enumerate() {
            let in_list = |refusal| check::within("versions", index, refusal);
            check_version(version).map_err(in_list)?;
            if !ids.insert(&version.id) {
                return Err(in_list(invalid("id", "the document is listed more than once")));
            }
        }
        Ok(())
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        if context.settings.0.source != self.local_source {
            context.settings.0.source.clone_from(&self.local_source);
            context.settings.save(context.state)?;
        }
        for source in foreign_sources(self) {
            sources::claim(context, source, &self.sender)?;
        }
        let mut counts = MergeCounts::default();
        for (index, version) in self.versions.iter().enumerate() {
            merge(context, version, &mut counts).map_err(|stop| match stop {
                Stop::Refused(refusal) => Stop::Refused(check::within("versions", index, refusal)),
                Stop::Failed(error) => Stop::Failed(error),
            })?;
            context.check_cost()?;
        }
        indexes::check_unique(context)?;
        Ok(DatabaseOutcome { merge_counts: Some(counts), ..DatabaseOutcome::default() })
    }
}

fn foreign_sources(command: &MergeDocuments) -> BTreeSet<&str> {
    let parts = command.versions.iter().flat_map(|version| &version.vector);
    parts
        .map(|part| part.source.as_str())
        .filter(|source| *source != command.local_source)
        .collect()
}

pub(crate) fn check_version(version: &ForeignVersion) -> Result<(), Refusal> {
    check::document_id("id", &version.id)?;
    check::collection(&version.collection)?;
    vector::check(&version.vector)?;
    if version.modified_unix_ms < 0 {
        return Err(invalid("modified_unix_ms", "the time must not be negative"));
    }
    match (version.deleted, version.json.is_empty()) {
        (false, _) => check::document("json", &version.json),
        (true, false) => Err(invalid("json", "a deletion must not contain JSON")),
        (true, true) => Ok(()),
    }
}

/// Refuses a version from the future, which would win against changes that have not happened yet.
fn check_not_ahead(context: &Context<'_, '_>, version: &ForeignVersion) -> Result<(), Refusal> {
    let source = &context.settings.0.source;
    if version.vector.iter().any(|part| part.source == *source && part.index >= context.index) {
        let why = "the vector contains a change that this database has not made; send versions exactly as the feed \
                   reports them";
        return Err(invalid("vector", why));
    }
    if version.modified_unix_ms > context.now.saturating_add(limits::MERGE_CLOCK_SKEW_MS_MAX) {
        let why =
            "the time is more than 5 minutes in the future; check the clocks of both clusters";
        return Err(invalid("modified_unix_ms", why));
    }
    Ok(())
}

fn merge(
    context: &mut Context<'_, '_>,
    foreign: &ForeignVersion,
    counts: &mut MergeCounts,
) -> Result<(), Stop> {
    check_not_ahead(context, foreign)?;
    let id = &foreign.id;
    let mut foreign = foreign.clone();
    foreign.vector.sort_by(|a, b| a.source.cmp(&b.source));
    let old = documents::load_unexpired(context, id)?;
    let settings = &context.settings.0;
    let local = match &old {
        Some(old) => document_version(&settings.source, id, &old.record),
        // Every version contains the default one, whose vector is empty.
        None => current_version(context.state, &settings.source, id)?.unwrap_or_default().0,
    };
    let decision_cost = rules::cost(&settings.conflict_rules, &local, &foreign);
    context.charge(decision_cost)?;
    let Some(decision) = rules::decide(&context.settings.0.conflict_rules, &local, &foreign) else {
        counts.ignored += 1;
        return Ok(());
    };
    vector::check_room(&decision.version.vector, &context.settings.0.source)?;
    let conflicted = if decision.strategy.is_some() {
        counts.conflicts += 1;
        keep_losers(context, &decision, old.as_ref(), [local, foreign])?
    } else {
        counts.applied += 1;
        losers::head(context.state, id)?.open
    };
    store(context, decision.version, old, conflicted)
}

/// Keeps the versions that differ from the result. Returns whether the document has an open conflict.
fn keep_losers(
    context: &mut Context<'_, '_>,
    decision: &Decision,
    old: Option<&StoredDocument>,
    versions: [ForeignVersion; 2],
) -> Result<bool, Stop> {
    let result = &decision.version;
    let mut losers = Losers::new(&result.id, losers::head(context.state, &result.id)?);
    for version in versions.into_iter().filter(|it| !rules::has_same_content(it, result)) {
        // If a deletion wins against a stored document, that document is the only loser.
        let deleted = old.filter(|_| result.deleted);
        let attachments = deleted.map(|old| old.record.attachments.clone()).unwrap_or_default();
        losers.push(context, &LosingVersionRecord { version: Some(version), attachments })?;
    }
    losers.head.open |= decision.strategy == Some(ConflictStrategy::Manual);
    let is_open = losers.head.open;
    losers.save(context)?;
    Ok(is_open)
}

fn store(
    context: &mut Context<'_, '_>,
    version: ForeignVersion,
    old: Option<StoredDocument>,
    conflicted: bool,
) -> Result<(), Stop> {
    let modified_unix_ms = version.modified_unix_ms;
    let stamp = Stamp { modified_unix_ms, vector: version.vector.clone(), conflicted };
    if version.deleted {
        return delete(context, &version, old, stamp);
    }
    let mut content = Content::new(context, version.collection, version.json);
    // A later version acts like a put. Any other version leaves the local expiry and refresh times in place.
    if let Some(old) = old.as_ref().filter(|old| old.record.modified_unix_ms == modified_unix_ms) {
        content.expires_unix_ms = old.record.expires_unix_ms;
        content.refresh_unix_ms = old.record.refresh_unix_ms;
        if content.equals(&old.record) {
            return documents::restamp(context, &version.id, old, stamp);
        }
    }
    documents::store_with_stamp(context, &version.id, old, content, stamp).map(drop)
}
