//! The list of indexes and the page of one index.

use askama::Template;
use axum::extract::Query;
use rookery_proto::index::v1::{Index, IndexState, ListIndexesRequest};

use super::{Definition, Selection, actions::Action, load_all, name_of, not_found};
use crate::{
    answer::{self, Answer, ErrorPage},
    contract::Calls,
    documents, limits, query,
    rights::Rights,
    visit::{Frame, Visit},
    words,
};

#[derive(Template)]
#[template(path = "indexes/list.html")]
struct List {
    frame: Frame,
    rights: Rights,
    db: String,
    rows: Vec<Row>,
    error: Option<String>,
}

impl List {
    /// Returns the bulk actions (stop all, start all) that apply to at least one index.
    fn bulk_actions(&self) -> Vec<Action> {
        let applies = |action: &Action| self.rows.iter().any(|row| row.actions().contains(action));
        [Action::Stop, Action::Start].into_iter().filter(applies).collect()
    }
}

#[derive(Template)]
#[template(path = "indexes/show.html")]
struct Details {
    frame: Frame,
    rights: Rights,
    db: String,
    name: String,
    rows: Vec<Row>,
}

/// `GET /studio/indexes`.
pub(super) async fn list(visit: Visit, Query(selection): Query<Selection>) -> Answer {
    let Visit { calls, frame } = visit;
    let Selection { db, poll, .. } = selection;
    let mut page = List { frame, rights: Rights::none(), db, rows: Vec::new(), error: None };
    if page.db.is_empty() {
        return Ok(answer::page(&page));
    }
    page.rights = Rights::on(&calls, &page.frame, &page.db).await?;
    match load_all(&calls, &page.db).await {
        Ok(indexes) => page.rows = rows(&indexes),
        Err(status) => {
            page.error = Some(answer::field(&status).1);
            return Ok(answer::page_with(answer::as_http(status.code()).0, &page));
        }
    }
    if !poll {
        // If counting times out, the remaining rows show a link to the index's page instead of a count.
        let counting = count_entries(&calls, &page.db, &mut page.rows);
        let _ = tokio::time::timeout(limits::STUDIO_INDEX_COUNT_TIME_MAX, counting).await;
    }
    Ok(answer::page(&page))
}

/// `GET /studio/index`.
pub(super) async fn details(visit: Visit, Query(selection): Query<Selection>) -> Answer {
    let Visit { calls, frame } = visit;
    let Selection { db, name, poll, .. } = selection;
    let mut rows = rows(&load_all(&calls, &db).await.map_err(ErrorPage::on(&frame))?);
    rows.retain(|row| row.definition.name == name);
    if rows.is_empty() {
        return Err(ErrorPage::on(&frame)(not_found()));
    }
    if !poll {
        count_entries(&calls, &db, &mut rows).await;
    }
    let rights = Rights::on(&calls, &frame, &db).await?;
    Ok(answer::page(&Details { frame, rights, db, name, rows }))
}

/// Counts the entries of the ready indexes, which takes one call each.
async fn count_entries(calls: &Calls, database: &str, rows: &mut [Row]) {
    for row in rows {
        if !row.is_ready() {
            continue;
        }
        let request = ListIndexesRequest {
            database: database.to_owned(),
            name: row.definition.name.clone(),
            stale_ok: false,
        };
        let Ok(response) = calls.indexes().list_indexes(request).await else { return };
        let ready = response.get_ref().indexes.iter().find(|it| it.state() == IndexState::Ready);
        row.entries = ready.map(|index| count(index.entries, index.counts_truncated));
    }
}

fn count(number: u64, is_lower_bound: bool) -> String {
    format!("{}{}", words::count(number), if is_lower_bound { "+" } else { "" })
}

fn rows(indexes: &[Index]) -> Vec<Row> {
    let row = |index: &Index| {
        let is_replaced = !index.replacement
            && indexes.iter().any(|other| other.replacement && name_of(other) == name_of(index));
        Row {
            index: index.clone(),
            definition: Definition::of(index),
            entries: None,
            is_latest: !is_replaced && index.state() != IndexState::Removing,
        }
    };
    indexes.iter().map(row).collect()
}

/// An index, its replacement, or an old version that is being removed.
struct Row {
    index: Index,
    definition: Definition,
    entries: Option<String>,
    /// Whether this is the newest index with its name, which is the one that commands act on.
    is_latest: bool,
}

impl Row {
    /// Returns the label of the state, its CSS class, and its meaning.
    fn state(&self) -> (&'static str, &'static str, &'static str) {
        match self.index.state() {
            IndexState::Ready => ("ready", "good", "Every write keeps the index up to date."),
            IndexState::Building => ("building", "warn", "Queries use it as soon as it is ready."),
            IndexState::Stopped => ("stopped", "warn", "The build is paused until you start it."),
            IndexState::Disabled => ("disabled", "", "Only the definition is kept."),
            IndexState::Removing => ("removing", "", "The old entries are being removed."),
            IndexState::Failed => {
                ("failed", "bad", "The build found documents that it cannot index.")
            }
            IndexState::Unspecified => ("unknown", "", ""),
        }
    }

    fn actions(&self) -> Vec<Action> {
        use Action::{Delete, Disable, Enable, Reset, Start, Stop};
        match self.index.state() {
            IndexState::Ready | IndexState::Failed => vec![Reset, Disable, Delete],
            IndexState::Building => vec![Stop, Disable, Delete],
            IndexState::Stopped => vec![Start, Disable, Delete],
            IndexState::Disabled => vec![Enable, Delete],
            IndexState::Removing | IndexState::Unspecified => Vec::new(),
        }
    }

    fn is_ready(&self) -> bool {
        self.index.state() == IndexState::Ready
    }

    fn has_progress(&self) -> bool {
        matches!(self.index.state(), IndexState::Building | IndexState::Stopped)
    }

    fn total(&self) -> u64 {
        self.index.documents_indexed.saturating_add(self.index.documents_left)
    }

    fn indexed(&self) -> String {
        words::count(self.index.documents_indexed)
    }

    fn progress(&self) -> String {
        format!("{} of {}", self.indexed(), words::several(self.total(), "document"))
    }

    fn large_documents(&self) -> String {
        count(self.index.large_documents, self.index.counts_truncated)
    }

    fn edit_path(&self, database: &str) -> String {
        let query = words::query(&[("db", database), ("name", &self.definition.name)]);
        format!("/studio/index/edit{query}")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn replacement_shows_its_progress_and_has_the_actions() {
        let index = |state: IndexState| Index {
            definition: Some(Definition { name: "a".into(), ..Default::default() }.message()),
            state: state.into(),
            replacement: state == IndexState::Building,
            documents_indexed: 30,
            documents_left: 70,
            ..Index::default()
        };
        let page = List {
            frame: Frame::for_tests(),
            rights: Rights::none(),
            db: "sales".to_owned(),
            rows: rows(&[IndexState::Ready, IndexState::Building, IndexState::Removing].map(index)),
            error: None,
        };
        let html = page.render().unwrap();
        let parts = ["30 of 100 documents", ">Edit<", ">Stop<", ">Stop all builds<", ">Reset<"];
        assert_eq!(parts.map(|part| html.matches(part).count()), [1, 1, 1, 1, 0], "{html}");
    }
}
