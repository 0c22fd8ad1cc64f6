//! The parameters of the Documents page, the query that they describe, and the links to the next and previous page.
//!
//! A page token leads only to the next page. Each link therefore also carries the previous pages' tokens, so the server
//! keeps no state between requests. A token grants no access; it is bound to its caller and query.

use std::collections::BTreeMap;

use rookery_proto::document::v1::QueryDocumentsRequest;
use serde::Deserialize;

use crate::{
    schema,
    table::{View, columns},
    words,
};

/// Documents per page.
const PAGE_SIZE: u32 = 50;
/// Maximum number of previous page tokens in a link.
const BACK_MAX: usize = 16;
/// Maximum total size of the page tokens in a link, in bytes. This keeps the URL within the request size limit.
const BACK_BYTES_MAX: usize = 8 * 1024;
/// The placeholder for the first page, which has no token.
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
    /// A condition in the query language.
    pub filter: String,
    /// What follows `order by`; empty for the order of the IDs.
    pub sort: String,
    /// Paths, separated by commas; empty for the top-level fields.
    pub columns: String,
    /// The page token, with the number of earlier rows and a dot before it; empty for the first page.
    pub page: String,
    /// Comma-separated tokens for the previous pages, most recent last.
    pub back: String,
    /// Whether to wait for the total count.
    pub count: bool,
    /// The checkboxes of the column chooser.
    #[serde(flatten)]
    pub others: BTreeMap<String, String>,
}

impl PageRequest {
    /// Applies the column chooser.
    #[must_use]
    pub(crate) fn normalized(self) -> Self {
        let columns = columns::checked(&self.columns, &self.others);
        Self { columns, filter: self.filter.trim().to_owned(), ..self }
    }

    fn settings(&self) -> [(&'static str, &str); 6] {
        [
            ("db", self.db.as_str()),
            ("prefix", &self.prefix),
            ("collection", &self.collection),
            ("filter", &self.filter),
            ("sort", &self.sort),
            ("columns", &self.columns),
        ]
    }

    /// Returns the hidden fields of a form that sets the parameters in `changed`, which are separated by spaces.
    #[must_use]
    pub(crate) fn kept(&self, changed: &str) -> Vec<(&'static str, &str)> {
        let mut settings = self.settings().to_vec();
        settings
            .retain(|(name, value)| !value.is_empty() && !changed.split(' ').any(|it| it == *name));
        settings
    }

    /// Builds a link to another page of results, keeping the current filters and columns.
    fn at(&self, page: &str, back: &str) -> String {
        let mut pairs = self.settings().to_vec();
        pairs.extend([("page", page), ("back", back)]);
        format!("/studio/documents{}", words::query(&pairs))
    }

    /// Returns the path of the first page.
    #[must_use]
    pub(crate) fn first(&self) -> String {
        self.at("", "")
    }

    /// Returns the link to this page with its total count.
    #[must_use]
    pub(crate) fn counted(&self) -> String {
        format!("{}&count=true", self.at(&self.page, &self.back))
    }

    /// Returns the link to the collection without filters, order or custom columns.
    #[must_use]
    pub(crate) fn unfiltered(&self) -> String {
        self.for_collection("")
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
        self.at(token, &back.join(","))
    }

    /// Returns the path of the previous page; empty on the first page, or if the link does not contain its token.
    #[must_use]
    pub(crate) fn previous(&self) -> String {
        let mut back: Vec<&str> = self.before().collect();
        match back.pop() {
            Some(FIRST) => self.first(),
            Some(token) => self.at(token, &back.join(",")),
            None => String::new(),
        }
    }

    fn before(&self) -> impl Iterator<Item = &str> {
        self.back.split(',').filter(|it| !it.is_empty())
    }

    /// Returns the link to the new document form.
    #[must_use]
    pub(crate) fn create(&self) -> String {
        self.for_collection("/create")
    }

    /// Returns the link to the schema of the collection.
    #[must_use]
    pub(crate) fn schema(&self) -> String {
        self.for_collection("/schema")
    }

    fn for_collection(&self, suffix: &str) -> String {
        let pairs = [("db", self.db.as_str()), ("collection", &self.collection)];
        format!("/studio/documents{suffix}{}", words::query(&pairs))
    }

    /// Returns whether a filter, an order or custom columns are set.
    #[must_use]
    pub(crate) fn is_customized(&self) -> bool {
        [&self.prefix, &self.filter, &self.sort, &self.columns].into_iter().any(|it| !it.is_empty())
    }

    /// Returns whether this is the first page of all documents.
    #[must_use]
    pub(crate) fn is_everything(&self) -> bool {
        [&self.prefix, &self.filter, &self.collection, &self.page].into_iter().all(String::is_empty)
    }

    /// Returns the `from` clause for the collection.
    #[must_use]
    pub(crate) fn source(&self) -> String {
        match self.collection.as_str() {
            "" => "from @all_docs".to_owned(),
            name => format!("from {}", schema::quote(name)),
        }
    }

    /// Returns the query that the table shows.
    #[must_use]
    pub(crate) fn query(&self) -> String {
        let prefix = format!("startsWith(id(), {})", serde_json::Value::from(self.prefix.as_str()));
        let condition = match (self.prefix.is_empty(), self.filter.as_str()) {
            (true, "") => String::new(),
            (true, filter) => format!(" where {filter}"),
            (false, "") => format!(" where {prefix}"),
            (false, filter) => format!(" where {prefix} and ({filter})"),
        };
        let order = if self.sort.is_empty() { "" } else { "\norder by " };
        format!("{}{condition}{order}{}", self.source(), self.sort)
    }

    /// Returns the number of rows before this page, and its token.
    fn position(&self) -> (u64, &str) {
        let (rows, token) = self.page.split_once('.').unwrap_or(("", self.page.as_str()));
        (rows.parse().unwrap_or(0), token)
    }

    /// Returns the request for this page.
    #[must_use]
    pub(crate) fn request(&self) -> QueryDocumentsRequest {
        QueryDocumentsRequest {
            database: self.db.clone(),
            query: self.query(),
            page_size: PAGE_SIZE,
            page_token: self.position().1.to_owned(),
            ..QueryDocumentsRequest::default()
        }
    }

    /// Returns the settings of the table.
    #[must_use]
    pub(crate) fn view(&self) -> View<'_> {
        let rows_before = self.position().0;
        View { rows_before, columns: &self.columns, is_json: false, waits_for_total: self.count }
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
            ..page_request("t1", ".")
        };
        let query = "db=sales&prefix=a%26b&collection=%C3%96%20%22%3C&columns=name%2Caddress.city";
        assert_eq!(request.first(), format!("/studio/documents?{query}"));
        assert_eq!(
            request.create(),
            "/studio/documents/create?db=sales&collection=%C3%96%20%22%3C"
        );
    }

    #[test]
    fn filter_and_order_become_a_query() {
        for (collection, prefix, filter, sort, expected) in [
            ("", "", "", "", "from @all_docs"),
            ("Order", "", "a = 1", "b desc", "from `Order` where a = 1\norder by b desc"),
            ("A", "\"", "", "", r#"from A where startsWith(id(), "\"")"#),
            ("A", "a/", "b or c", "", r#"from A where startsWith(id(), "a/") and (b or c)"#),
        ] {
            let [collection, prefix, filter, sort] =
                [collection, prefix, filter, sort].map(str::to_owned);
            let request =
                PageRequest { collection, prefix, filter, sort, ..PageRequest::default() };
            assert_eq!(request.query(), expected);
        }
    }
}
