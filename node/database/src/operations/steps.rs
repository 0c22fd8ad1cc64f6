//! Applies one step of an operation.
//!
//! **Invariant:** a step changes documents and the operation's record in the same entry, and only if it was prepared for
//! the current record. No failover or retry can therefore change a document twice.

use std::mem;

use rookery_authz::DatabaseOperation;
use rookery_proto::{
    Reason,
    log::v1::{
        DatabaseOutcome, DocumentWrite, OperationProgress, OperationRecord, Refusal,
        StartOperation, StepOperation, start_operation::Task,
    },
    operation::v1::OperationState,
    refusal::refusal,
};
use rookery_state::results::{Error, Stop};

use super::{
    add_failure, by_query, definition_key, is_final, load, revert, save, set_state, shorten,
};
use crate::{
    check::{self, over_limit},
    commands::Command,
    context::Context,
    due::ItemBudget,
    history, limits,
    records::{Prefix, Records as _},
};

impl Command for StepOperation {
    fn operation(&self) -> Option<DatabaseOperation> {
        None
    }

    fn since(&self) -> u32 {
        self.writes.since()
    }

    fn input_cost(&self) -> usize {
        self.writes.input_cost()
    }

    fn check(&self) -> Result<(), Refusal> {
        if self.matches.len() > limits::OPERATION_STEP_ITEMS_MAX {
            return Err(over_limit("matches", "the step has too many documents"));
        }
        for found in &self.matches {
            check::document_id("matches", &found.id)?;
            check::etag("matches", &found.etag)?;
        }
        check::prefix(self.cursor())?;
        if self.writes.is_empty() { Ok(()) } else { self.writes.check() }
    }

    fn apply(&self, context: &mut Context<'_, '_>) -> Result<DatabaseOutcome, Stop> {
        // A refusal would block the operation. Each write has its own budget, and the step ends when it is full.
        context.lift_cost_limit();
        let mut record = load(context.state, self.id)?;
        let definition: Option<StartOperation> = context.state.record(&definition_key(self.id))?;
        let Some(definition) = definition.filter(|_| record.steps == self.number) else {
            let why = "the operation has advanced or ended since this step was prepared";
            return Err(refusal(Reason::Concurrency, why).into());
        };
        record.steps += 1;
        if definition.task.is_some() {
            record.runner = shorten(&self.runner);
        }
        let progress = record.progress.take().unwrap_or_default();
        let mut step = Step { context, record, progress };
        step.run(self, definition.task.as_ref())?;
        let Step { record, progress, .. } = step;
        save(context, OperationRecord { progress: Some(progress), ..record })?;
        Ok(DatabaseOutcome::default())
    }
}

/// A step that is being applied.
pub(super) struct Step<'c, 'a, 's> {
    pub context: &'c mut Context<'a, 's>,
    pub record: OperationRecord,
    pub progress: OperationProgress,
}

impl Step<'_, '_, '_> {
    fn run(&mut self, command: &StepOperation, task: Option<&Task>) -> Result<(), Error> {
        if !command.writes.is_empty()
            && let Err(refusal) = self.attempt(&command.writes)?
        {
            set_state(
                &mut self.progress,
                OperationState::Failed,
                &refusal.reason,
                &refusal.message,
            );
            return Ok(());
        }
        if let Some(progress) = &command.progress {
            self.progress.clone_from(progress);
        }
        if let Some(cursor) = &command.cursor {
            self.record.cursor.clone_from(cursor);
        }
        match task.filter(|_| !is_final(self.progress.state())) {
            Some(Task::ChangeByQuery(task)) => by_query::step(self, task, command),
            Some(Task::RevertDatabase(task)) => revert::step(self, task),
            Some(Task::TrimHistories(_)) => self.trim_histories(),
            _ => Ok(()),
        }
    }

    /// Changes one document and counts the change. If the write is refused, only this write is rolled back.
    pub(super) fn write(&mut self, write: DocumentWrite) -> Result<Result<(), Refusal>, Error> {
        Ok(self.attempt(&vec![write])?.map(|outcome| {
            let is_changed = outcome.results.iter().any(|result| !result.unchanged);
            self.progress.changed = self.progress.changed.saturating_add(is_changed.into());
        }))
    }

    /// Applies a command as if the operation's author had sent it, with its own budget and size check.
    fn attempt(
        &mut self,
        command: &dyn Command,
    ) -> Result<Result<DatabaseOutcome, Refusal>, Error> {
        let author = self.record.author.clone();
        let outcome = self.context.nested(|context| {
            context.author = author;
            command.apply(context)
        });
        match outcome {
            Ok(outcome) => Ok(Ok(outcome)),
            Err(Stop::Refused(refusal)) => Ok(Err(refusal)),
            Err(Stop::Failed(error)) => Err(error),
        }
    }

    pub(super) fn add_failure(&mut self, id: &str, refusal: &Refusal) {
        add_failure(&mut self.progress, id, &refusal.reason, &refusal.message);
    }

    /// Returns whether the remaining work must wait for the next step.
    pub(super) fn is_full(&self) -> bool {
        self.context.cost() >= limits::STEP_COST_MAX
    }

    /// Moves the cursor to an item that has been examined.
    pub(super) fn advance(&mut self, id: String) {
        self.progress.examined = self.progress.examined.saturating_add(1);
        self.record.cursor = id;
    }

    pub(super) fn finish(&mut self) {
        self.progress.total = self.progress.examined;
        self.progress.set_state(OperationState::Done);
    }

    fn trim_histories(&mut self) -> Result<(), Error> {
        let mut budget = ItemBudget::new(limits::OPERATION_STEP_ITEMS_MAX);
        while !budget.is_exhausted() {
            let Some(id) = Prefix::History.next_name(self.context.state, &self.record.cursor)?
            else {
                self.finish();
                break;
            };
            let before = history::head(self.context.state, &id)?.versions;
            history::clean_up(self.context, &id, &mut budget)?;
            let is_trimmed = history::head(self.context.state, &id)?.versions < before;
            if is_trimmed && budget.is_exhausted() {
                // The next step continues with the same history.
                self.record.is_partly_trimmed = true;
                break;
            }
            let was_trimmed = mem::take(&mut self.record.is_partly_trimmed);
            let changed = u64::from(is_trimmed || was_trimmed);
            self.progress.changed = self.progress.changed.saturating_add(changed);
            self.advance(id);
        }
        Ok(())
    }
}
