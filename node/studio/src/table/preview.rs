//! The preview beside the table: one document with colours and links.

use askama::Template;
use axum::extract::Query;
use rookery_proto::document::v1::GetDocumentRequest;
use serde::Deserialize;

use super::{Cell, Row, links, outline::split_token};
use crate::{
    answer::{self, Answer, ErrorPage},
    documents::layout,
    invisible_characters,
    visit::Visit,
};

/// Selects the document.
#[derive(Deserialize)]
pub(crate) struct Source {
    db: String,
    id: String,
}

#[derive(Template)]
#[template(path = "table/preview.html")]
struct Preview {
    database: String,
    row: Row,
    tokens: Vec<Cell>,
}

/// `GET /studio/documents/preview?db=&id=`: a part of a page, which the script inserts.
pub(crate) async fn fragment(visit: Visit, Query(source): Query<Source>) -> Answer {
    let Visit { calls, frame } = visit;
    let request =
        GetDocumentRequest { database: source.db.clone(), id: source.id, stale_ok: false };
    let response = calls.documents().get_document(request).await.map_err(ErrorPage::on(&frame))?;
    let document = response.into_inner().document.unwrap_or_default();
    let mut tokens = tokens(&layout::preview(&document.json));
    links::keep_existing(&calls, &source.db, tokens.iter_mut().collect()).await;
    Ok(answer::page(&Preview { database: source.db, row: Row::new(&document), tokens }))
}

/// Splits JSON text, which may be truncated, into runs of the same colour.
fn tokens(json: &str) -> Vec<Cell> {
    let mut runs: Vec<(&'static str, String)> = Vec::new();
    let mut rest = json;
    while let Some((token, after)) = split_token(rest) {
        let class = match token {
            "." | "+" => "numeral",
            _ if after.starts_with(':') => "member",
            _ => super::class(token),
        };
        match runs.last_mut() {
            Some((last, text)) if *last == class => text.push_str(token),
            _ => runs.push((class, token.to_owned())),
        }
        rest = after;
    }
    let cell = |(class, text): (&'static str, String)| Cell {
        text: invisible_characters::pieces(&text, usize::MAX),
        class,
        id: if class == "text" { links::candidate(&text) } else { String::new() },
    };
    runs.into_iter().map(cell).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_string_values_can_be_links() {
        let json = r#"{"a/1": "b\/2", "n": [-1.5e+3, null], "s": "two words", "cut": "c/"#;
        let tokens = tokens(json);
        let text = |cell: &Cell| cell.text.iter().map(|it| it.text.as_str()).collect::<String>();
        assert_eq!(tokens.iter().map(text).collect::<String>(), json);
        let ids = tokens.iter().map(|cell| cell.id.as_str()).filter(|id| !id.is_empty());
        assert_eq!(ids.collect::<Vec<_>>(), ["b/2"]);
        let numerals = tokens.iter().filter(|cell| cell.class == "numeral");
        assert_eq!(numerals.map(text).collect::<Vec<_>>(), ["-1.5e+3"]);
    }
}
