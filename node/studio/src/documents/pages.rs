//! Pagination for document lists: the query parameters, and the links to the next and previous page.
//!
//! A page token leads only to the next page. Each link therefore also carries the previous pages' tokens, so the server
//! keeps no state between requests. A token grants no access; it is bound to its caller and query.

use rookery_proto::document::v1::ListDocumentsRequest;
use serde::Deserialize;

use crate::words;

/// Documents per page.
const PAGE_SIZE: u32 = 50;
/// Maximum number of previous page tokens in a link.
const BACK_MAX: usize = 16;
/// Maximum total size of the page tokens in a link, in bytes. This keeps the URL within the request size limit.
const BACK_BYTES_MAX: usize = 8 * 1024;
/// The placeholder for the first page, which has no token. Real tokens never contain a dot.
const FIRST: &str = ".";

/// The query parameters for a list.
#[derive(Debug, Default, Clone, Deserialize)]
#[serde(default)]
pub(crate) struct PageRequest {
    /// The database.
    pub db: String,
    /// The ID prefix.
    pub prefix: String,
    /// The collection; empty for all.
    pub collection: String,
    /// Field names, separated by commas; empty for the most frequent fields.
    pub columns: String,
    /// The page token; empty for the first page.
    pub page: String,
    /// Comma-separated tokens for the previous pages, most recent last.
    pub back: String,
    /// For an export: the digest of the displayed rows.
    pub rows: String,
}

impl PageRequest {
    /// Builds a link to another page of results, keeping the current filters and columns.
    fn at(&self, path: &str, page: &str, back: &str, rows: &str) -> String {
        let pairs = [
            ("db", self.db.as_str()),
            ("prefix", &self.prefix),
            ("collection", &self.collection),
            ("columns", &self.columns),
            ("page", page),
            ("back", back),
            ("rows", rows),
        ];
        format!("{path}{}", words::query(&pairs))
    }

    /// Returns the link to the first page of a collection, or of all documents if `collection` is empty.
    #[must_use]
    pub(crate) fn of_collection(&self, collection: &str) -> String {
        let request = Self { collection: collection.to_owned(), ..self.clone() };
        request.first()
    }

    /// Returns the path of the first page.
    #[must_use]
    pub(crate) fn first(&self) -> String {
        self.at("/studio/documents", "", "", "")
    }

    /// Returns the link to the database's first page, without filters or custom columns.
    #[must_use]
    pub(crate) fn unfiltered(&self) -> String {
        Self { db: self.db.clone(), ..Self::default() }.first()
    }

    /// Returns the path of the next page; empty on the last page.
    #[must_use]
    pub(crate) fn next(&self, token: &str) -> String {
        if token.is_empty() {
            return String::new();
        }
        let here = if self.page.is_empty() { FIRST } else { &self.page };
        let mut back: Vec<&str> = self.before().collect();
        back.push(here);
        let skipped = back.len().saturating_sub(BACK_MAX);
        let mut back: Vec<&str> = back.into_iter().skip(skipped).collect();
        while back.iter().map(|it| it.len() + 1).sum::<usize>() > BACK_BYTES_MAX {
            back.remove(0);
        }
        self.at("/studio/documents", token, &back.join(","), "")
    }

    /// Returns the path of the previous page; empty on the first page, or if the link does not contain its token.
    #[must_use]
    pub(crate) fn previous(&self) -> String {
        let mut back: Vec<&str> = self.before().collect();
        match back.pop() {
            Some(FIRST) => self.first(),
            Some(token) => self.at("/studio/documents", token, &back.join(","), ""),
            None => String::new(),
        }
    }

    fn before(&self) -> impl Iterator<Item = &str> {
        self.back.split(',').filter(|it| !it.is_empty())
    }

    /// Returns the export link for this page. The export fails if the rows have changed.
    #[must_use]
    pub(crate) fn export(&self, rows: &str) -> String {
        self.at("/studio/documents/export", &self.page, "", rows)
    }

    /// Returns the link to the new document form.
    #[must_use]
    pub(crate) fn create(&self) -> String {
        let pairs = [("db", self.db.as_str()), ("collection", &self.collection)];
        format!("/studio/documents/create{}", words::query(&pairs))
    }

    /// Returns whether any filters or custom columns are set.
    #[must_use]
    pub(crate) fn is_filtered(&self) -> bool {
        [&self.prefix, &self.collection, &self.columns].into_iter().any(|it| !it.is_empty())
    }

    /// Returns the request for this page.
    #[must_use]
    pub(crate) fn request(&self) -> ListDocumentsRequest {
        ListDocumentsRequest {
            database: self.db.clone(),
            prefix: self.prefix.clone(),
            collection: self.collection.clone(),
            page_size: PAGE_SIZE,
            page_token: self.page.clone(),
            stale_ok: false,
            ids_only: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page_request(page: &str, back: &str) -> PageRequest {
        let (page, back) = (page.to_owned(), back.to_owned());
        PageRequest {
            db: "sales".to_owned(),
            prefix: "a&b".to_owned(),
            page,
            back,
            ..PageRequest::default()
        }
    }

    #[test]
    fn pagination_links_go_forward_and_back() {
        const HERE: &str = "/studio/documents?db=sales&prefix=a%26b";
        for (page, back, next, expected_next, expected_previous) in [
            ("", "", "t1", "&page=t1&back=.", ""),
            ("t1", ".", "t2", "&page=t2&back=.%2Ct1", HERE),
            ("t2", ".,t1", "", "", "&page=t1&back=."),
            // A link without the tokens of its previous pages.
            ("t2", "", "t3", "&page=t3&back=t2", ""),
            ("t2", ",,", "t3", "&page=t3&back=t2", ""),
        ] {
            let request = page_request(page, back);
            let full =
                |it: &str| if it.starts_with('&') { format!("{HERE}{it}") } else { it.to_owned() };
            assert_eq!(request.next(next), full(expected_next), "{page} {back}");
            assert_eq!(request.previous(), full(expected_previous), "{page} {back}");
        }
    }

    #[test]
    fn page_history_is_bounded() {
        let many: Vec<String> = (0..40).map(|n| format!("t{n}")).collect();
        let next = page_request("here", &many.join(",")).next("after");
        assert!(
            next.ends_with(&format!(
                "&back={}",
                [&many[25..], &["here".to_owned()]].concat().join("%2C")
            )),
            "{next}"
        );
        let long = vec!["x".repeat(2_000); 8].join(",");
        assert!(page_request("here", &long).next("after").len() < BACK_BYTES_MAX + 200);
    }

    #[test]
    fn links_preserve_only_the_requested_parameters() {
        let request = PageRequest {
            columns: "name,address.city".to_owned(),
            collection: "Ö \"<".to_owned(),
            rows: "r".to_owned(),
            ..page_request("t1", ".")
        };
        let query = "db=sales&prefix=a%26b&collection=%C3%96%20%22%3C&columns=name%2Caddress.city";
        assert_eq!(request.first(), format!("/studio/documents?{query}"));
        assert_eq!(
            request.export("abc"),
            format!("/studio/documents/export?{query}&page=t1&rows=abc")
        );
        let other = query.replace("%C3%96%20%22%3C", "X");
        assert_eq!(request.of_collection("X"), format!("/studio/documents?{other}"));
        assert_eq!(
            request.create(),
            "/studio/documents/create?db=sales&collection=%C3%96%20%22%3C"
        );
    }
}
