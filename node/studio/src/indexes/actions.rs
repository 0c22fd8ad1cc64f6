//! Stops, starts, disables, enables, resets and deletes indexes.

use axum::extract::Query;
use rookery_proto::index::v1::{
    DeleteIndexRequest, IndexAction, ResetIndexRequest, SetIndexStateRequest,
};
use serde::Deserialize;
use tonic::Status;

use super::{Definition, load_all, name_of, not_found, path};
use crate::{
    answer::{self, Answer, ErrorPage},
    confirm::Confirm,
    contract::Calls,
    form_body::FormBody,
    notice::{self, Notice},
    rights::Rights,
    visit::Visit,
};

/// An action on an index. Forms submit its label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(super) enum Action {
    Stop,
    Start,
    Disable,
    Enable,
    Reset,
    Delete,
}

impl Action {
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Stop => "Stop",
            Self::Start => "Start",
            Self::Disable => "Disable",
            Self::Enable => "Enable",
            Self::Reset => "Reset",
            Self::Delete => "Delete",
        }
    }

    pub(super) fn operation(self) -> &'static str {
        match self {
            Self::Stop | Self::Start | Self::Disable | Self::Enable => "set-index-state",
            Self::Reset => "tune-index",
            Self::Delete => "delete-index",
        }
    }

    /// Returns what the user must confirm; empty if the action needs no confirmation.
    pub(super) fn consequences(self) -> &'static [&'static str] {
        const SLOWER: &str = "Queries that use the index may become much slower.";
        match self {
            Self::Stop | Self::Start | Self::Enable => &[],
            Self::Disable => &["The entries are removed. Enabling the index rebuilds it.", SLOWER],
            Self::Reset => &[
                "The index is rebuilt from all documents in its collection.",
                "A ready index stays in use until the new one is ready.",
            ],
            Self::Delete => {
                &["The definition and entries are deleted. Documents are kept.", SLOWER]
            }
        }
    }
}

/// An action and its target.
#[derive(Clone, Deserialize)]
pub(super) struct Form {
    db: String,
    /// Empty to stop or start all builds.
    #[serde(default)]
    name: String,
    action: Action,
    #[serde(default)]
    request_id: String,
}

/// `GET /studio/index/action`.
pub(super) async fn confirm(visit: Visit, Query(form): Query<Form>) -> Answer {
    let (Visit { calls, frame }, Form { db, name, action, .. }) = (visit, form);
    if action.consequences().is_empty() {
        return Ok(answer::see(&path(&db, &name)));
    }
    let mut indexes = load_all(&calls, &db).await.map_err(ErrorPage::on(&frame))?;
    indexes.retain(|index| name_of(index) == name);
    if indexes.is_empty() {
        return Err(ErrorPage::on(&frame)(not_found()));
    }
    let rights = Rights::on(&calls, &frame, &db).await?;
    let is_destructive = action != Action::Reset;
    let mut consequences = action.consequences().to_vec();
    if is_destructive && indexes.iter().any(|index| Definition::of(index).unique) {
        consequences.push("The index no longer prevents duplicate values.");
    }
    if is_destructive && indexes.iter().any(|index| index.replacement) {
        consequences.push(
            "This affects both the ready index and its replacement. To cancel only the replacement, edit the index and \
             save its previous definition.",
        );
    }
    Ok(answer::page(&Confirm {
        above: vec![
            (crate::databases::path(&db), db.clone()),
            (path(&db, ""), "Indexes".to_owned()),
            (path(&db, &name), name.clone()),
        ],
        title: format!("{} {name}", action.label()),
        consequences: consequences.into_iter().map(str::to_owned).collect(),
        error: None,
        action: "/studio/index/action",
        button: format!("{} this index", action.label()),
        is_destructive,
        why_not: rights.why_not(action.operation()).map(str::to_owned),
        back: path(&db, &name),
        fields: vec![
            ("db", db),
            ("name", name),
            ("action", action.label().to_owned()),
            ("request_id", frame.request_id()),
        ],
        frame,
    }))
}

/// `POST /studio/index/action`.
pub(super) async fn submit(visit: Visit, FormBody(form): FormBody<Form>) -> Answer {
    let notice = apply(&visit.calls, form.clone()).await;
    let notice = notice.map_err(ErrorPage::of_form(&visit.frame, &form.request_id))?;
    Ok(notice::done(&path(&form.db, ""), notice, &form.name))
}

async fn apply(calls: &Calls, form: Form) -> Result<Notice, Status> {
    let Form { db: database, name, action, request_id } = form;
    let (action, notice) = match action {
        Action::Reset => {
            calls.indexes().reset_index(ResetIndexRequest { database, name, request_id }).await?;
            return Ok(Notice::IndexReset);
        }
        Action::Delete => {
            calls.indexes().delete_index(DeleteIndexRequest { database, name, request_id }).await?;
            return Ok(Notice::IndexDeleted);
        }
        Action::Stop if name.is_empty() => (IndexAction::Stop, Notice::IndexesStopped),
        Action::Start if name.is_empty() => (IndexAction::Start, Notice::IndexesStarted),
        Action::Stop => (IndexAction::Stop, Notice::IndexStopped),
        Action::Start => (IndexAction::Start, Notice::IndexStarted),
        Action::Disable => (IndexAction::Disable, Notice::IndexDisabled),
        Action::Enable => (IndexAction::Enable, Notice::IndexEnabled),
    };
    let request = SetIndexStateRequest { database, name, action: action.into(), request_id };
    let changed = calls.indexes().set_index_state(request).await?.into_inner().changed;
    Ok(if changed { notice } else { Notice::IndexUnchanged })
}
