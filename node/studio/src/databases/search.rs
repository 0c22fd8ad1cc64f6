//! The search of the database switcher, for users with more databases than the switcher lists.

use askama::Template;
use axum::extract::Query;
use serde::Deserialize;

use crate::{
    answer::{self, Answer, ErrorPage},
    limits,
    menu::{self, Link},
    overview,
    visit::{Frame, Visit},
};

/// The fields of the search form.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Search {
    /// A part of the name.
    q: String,
    /// The page to open for the database that the user selects.
    to: String,
}

#[derive(Template)]
#[template(path = "databases/search.html")]
struct Page {
    frame: Frame,
    search: Search,
    links: Vec<Link>,
    has_more: bool,
}

/// `GET /studio/databases/search?q=&to=`. Opens the database if only one matches.
pub(super) async fn page(visit: Visit, Query(search): Query<Search>) -> Answer {
    let Visit { calls, frame } = visit;
    let (databases, _) = overview::databases(&calls).await.map_err(ErrorPage::on(&frame))?;
    let (part, target) = (search.q.trim().to_ascii_lowercase(), menu::switch_target(&search.to));
    let mut matches = databases.iter().filter(|it| it.name.to_ascii_lowercase().contains(&part));
    let shown = matches.by_ref().take(limits::STUDIO_FOUND_DATABASES_MAX);
    let links: Vec<Link> = shown.map(|it| Link::for_database(target, &it.name)).collect();
    let has_more = matches.next().is_some();
    if let [only] = links.as_slice()
        && !part.is_empty()
    {
        return Ok(answer::see(&only.path));
    }
    Ok(answer::page(&Page { frame, search, links, has_more }))
}
