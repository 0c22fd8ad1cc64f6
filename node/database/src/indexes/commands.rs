//! The commands that create, change and delete indexes. They only change the catalog; `steps` does the work.

use rookery_authz::DatabaseOperation;
use rookery_proto::{
    Reason,
    index::v1::{IndexAction, IndexDefinition, IndexState},
    log::v1::{
        DatabaseOutcome, DeleteIndex, IndexRecord, PutIndex, Refusal, ResetIndex, SetIndexState,
    },
    refusal::{refusal_at, with},
};
use rookery_state::results::Stop;

use super::{
    Layout,
    catalog::{self, Catalog, name_of},
    definition::check_name,
};
use crate::{
    check::{invalid, over_limit},
    commands::Command,
    context::Context,
    limits,
};

impl Command for PutIndex {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::PutIndex)
    }

    fn check(&self) -> Result<(), Refusal> {
        Layout::parse(definition_of(self)?).map(drop)
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        let name = &definition_of(self)?.name;
        change(context, name, |context, catalog| {
            let existing = catalog.named(name);
            let revision = existing.last().map_or(0, |index| index.revision);
            if self.expected_revision.is_some_and(|expected| expected != revision) {
                let why = "the index has changed since you read it; read it again and retry";
                let refusal = refusal_at(Reason::Concurrency, "expected_revision", why);
                return Err(with(refusal, "current_revision", revision).into());
            }
            let identical = existing.iter().rfind(|index| {
                index.definition == self.definition && index.state() != IndexState::Failed
            });
            match identical {
                // Reverting to the definition of the ready index cancels its replacement.
                Some(index) => {
                    Ok(catalog.retire(context.state, name, |other| other.id > index.id)?)
                }
                None => start_build(context, catalog, self.definition.clone()),
            }
        })
    }
}

fn definition_of(command: &PutIndex) -> Result<&IndexDefinition, Refusal> {
    command.definition.as_ref().ok_or_else(|| invalid("definition", "the definition is missing"))
}

impl Command for DeleteIndex {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::DeleteIndex)
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        change(context, &self.name, |context, catalog| {
            catalog.latest(&self.name)?;
            Ok(catalog.retire(context.state, &self.name, |_| true)?)
        })
    }
}

impl Command for ResetIndex {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::TuneIndex)
    }

    fn check(&self) -> Result<(), Refusal> {
        check_name(&self.name)
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        change(context, &self.name, |context, catalog| {
            let index = catalog.latest(&self.name)?;
            // A reset needs less access than stopping or disabling, so it must not restart a stopped or disabled index.
            if matches!(index.state(), IndexState::Stopped | IndexState::Disabled) {
                let why = "a stopped or disabled index cannot be reset; start or enable it first";
                return Err(refusal_at(Reason::IndexNotReady, "name", why).into());
            }
            // Otherwise, repeated resets could keep a build from ever finishing.
            if index.state() == IndexState::Building {
                return Ok(());
            }
            start_build(context, catalog, index.definition)
        })
    }
}

impl Command for SetIndexState {
    fn operation(&self) -> Option<DatabaseOperation> {
        Some(DatabaseOperation::SetIndexState)
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.action() == IndexAction::Unspecified {
            return Err(invalid("action", "the action must be start, stop, enable or disable"));
        }
        let allows_all = matches!(self.action(), IndexAction::Start | IndexAction::Stop);
        if allows_all && self.name.is_empty() { Ok(()) } else { check_name(&self.name) }
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        change(context, &self.name, |context, catalog| {
            let indexes: Vec<IndexRecord> = match self.name.as_str() {
                "" => catalog.indexes.values().cloned().collect(),
                name => vec![catalog.latest(name)?],
            };
            indexes
                .into_iter()
                .try_for_each(|index| set_state(context, catalog, index, self.action()))
        })
    }
}

fn set_state(
    context: &mut Context<'_, '_>,
    catalog: &mut Catalog,
    mut index: IndexRecord,
    action: IndexAction,
) -> Result<(), Stop> {
    match (action, index.state()) {
        (IndexAction::Start, IndexState::Stopped) => index.set_state(IndexState::Building),
        (IndexAction::Stop, IndexState::Building) => index.set_state(IndexState::Stopped),
        (IndexAction::Enable, IndexState::Disabled) => {
            return start_build(context, catalog, index.definition);
        }
        (IndexAction::Disable, _) => {
            catalog.retire(context.state, name_of(&index), |other| other.id != index.id)?;
            index.duplicates.clear();
            index.expensive_document_id.clear();
            return Ok(catalog.deactivate(context.state, index, IndexState::Disabled)?);
        }
        _ => {}
    }
    catalog.indexes.insert(index.id, index);
    Ok(())
}

/// Edits the catalog, and gives a new revision to each name whose indexes have changed.
fn change(
    context: &mut Context<'_, '_>,
    name: &str,
    edit: impl FnOnce(&mut Context<'_, '_>, &mut Catalog) -> Result<(), Stop>,
) -> Result<DatabaseOutcome, Stop> {
    let mut catalog = Catalog::load(context.state)?;
    let before = catalog.indexes.clone();
    edit(context, &mut catalog)?;
    let changed_names: Vec<String> = before
        .values()
        .chain(catalog.indexes.values())
        .filter(|index| before.get(&index.id) != catalog.indexes.get(&index.id))
        .map(|index| name_of(index).to_owned())
        .collect();
    for index in catalog.indexes.values_mut() {
        if changed_names.iter().any(|name| name == name_of(index)) {
            index.revision = context.index;
        }
    }
    let index_revision = catalog.latest(name).map_or(0, |index| index.revision);
    let index_changed = !changed_names.is_empty();
    if index_changed {
        catalog.save(context)?;
    }
    Ok(DatabaseOutcome { index_revision, index_changed, ..DatabaseOutcome::default() })
}

/// Starts a build under a new ID. Of the other indexes with the same name, only a ready one is kept.
fn start_build(
    context: &mut Context<'_, '_>,
    catalog: &mut Catalog,
    definition: Option<IndexDefinition>,
) -> Result<(), Stop> {
    let id = context.settings.0.last_index_id.checked_add(1);
    let id = id.ok_or_else(|| over_limit("", "the database has used up its index IDs"))?;
    context.settings.0.last_index_id = id;
    let index = IndexRecord {
        id,
        definition,
        state: IndexState::Building.into(),
        ..IndexRecord::default()
    };
    catalog.retire(context.state, name_of(&index), |other| other.state() != IndexState::Ready)?;
    catalog.indexes.insert(id, index.clone());
    check_limits(catalog)?;
    // An index on an empty collection is ready immediately, so uniqueness is enforced from the first write.
    if catalog::document_count(context.state, &index)? == 0 {
        catalog.finish(context.state, index)?;
    }
    Ok(())
}

fn check_limits(catalog: &Catalog) -> Result<(), Refusal> {
    let definitions = catalog.indexes.values().filter_map(|index| index.definition.as_ref());
    let with_text = definitions.filter(|it| it.fields.iter().any(|field| field.text)).count();
    for (count, max, what) in [
        (catalog.indexes.len(), limits::INDEXES_MAX, "indexes"),
        (with_text, limits::TEXT_INDEXES_MAX, "full-text indexes"),
    ] {
        if count > max {
            let why = format!(
                "a database can have at most {max} {what}, and one that is being replaced counts twice; delete one first"
            );
            return Err(over_limit("", why));
        }
    }
    Ok(())
}
