//! Completes statements, collections and fields. Names are fetched for each Tab, so they are always current.

use std::{collections::BTreeSet, time::Duration};

use rookery_base::text::is_misleading;
use rookery_client::{Client, proto::database::v1::GetDatabaseStatisticsRequest};
use rookery_json::paths::{is_name_part, is_name_start, is_reserved};
use serde_json::Value;

use super::{STATEMENTS, syntax};

/// How long Tab waits for names. The prompt accepts no keys meanwhile.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of documents whose fields are offered.
const SAMPLE_DOCUMENTS: u32 = 20;
const NAMES_MAX: u32 = 1000;
const KEYWORDS: &str = "where group order by select include limit offset and or not between desc";

pub(super) struct Names {
    pub(super) client: Client,
    pub(super) database: String,
}

impl Names {
    /// Returns the offset of the word before the cursor, and its completions.
    pub(super) async fn completions(&self, input: &str, cursor: usize) -> (usize, Vec<String>) {
        let before = input.get(..cursor).unwrap_or_default();
        let statement = syntax::split(before).pop().unwrap_or_default();
        let head = statement.trim_end_matches(|c| is_name_part(c) || ".[]@`".contains(c));
        let word = &statement[head.len()..];
        let names: Vec<String> = match head.split_whitespace().next_back() {
            None => STATEMENTS.iter().map(|it| it.0.to_owned()).collect(),
            Some(_) if !syntax::is_query(statement) => Vec::new(),
            Some(last) if last.eq_ignore_ascii_case("explain") => vec!["from".to_owned()],
            Some(last) if last.eq_ignore_ascii_case("from") => {
                self.collections().await.unwrap_or_default()
            }
            Some(_) => {
                let mut names = self.fields(head).await.unwrap_or_default();
                names.extend(KEYWORDS.split(' ').filter(|_| !word.is_empty()).map(str::to_owned));
                names
            }
        };
        (before.len() - word.len(), matching(names, word))
    }

    async fn collections(&self) -> Option<Vec<String>> {
        let request = GetDatabaseStatisticsRequest {
            name: self.database.clone(),
            page_size: NAMES_MAX,
            page_token: String::new(),
            stale_ok: true,
        };
        let statistics =
            self.client.with_timeout(FETCH_TIMEOUT).get_database_statistics(request).await.ok()?;
        let names = statistics.collections.iter().filter(|it| !it.name.is_empty());
        Some(names.map(|it| quoted(&it.name)).collect())
    }

    async fn fields(&self, query: &str) -> Option<Vec<String>> {
        let text = format!("from {} limit {SAMPLE_DOCUMENTS}", collection_of(query)?);
        let client = self.client.with_timeout(FETCH_TIMEOUT);
        let page = client.query(&self.database, &text).stale_ok(true).next_page().await.ok()??;
        let mut paths = BTreeSet::new();
        for document in
            page.rows.iter().filter_map(|row| serde_json::from_slice::<Value>(&row.json).ok())
        {
            add_paths(&document, "", &mut paths);
        }
        Some(paths.into_iter().collect())
    }
}

/// Returns the names that start with the word, ignoring case and quotes. The editor prints them unchanged, so names
/// with control characters are left out.
fn matching(mut names: Vec<String>, word: &str) -> Vec<String> {
    let plain = |text: &str| text.replace('`', "").to_lowercase();
    let word = plain(word);
    names.retain(|name| plain(name).starts_with(&word) && !is_misleading(name));
    names
}

/// Returns the collection of a query as it is written there.
fn collection_of(query: &str) -> Option<&str> {
    let start = query.to_ascii_lowercase().find("from")? + "from".len();
    let rest = query[start..].trim_start();
    let mut is_quoted = false;
    let is_end = |c: char| {
        is_quoted ^= c == '`';
        !is_quoted && c.is_whitespace()
    };
    rest.split(is_end).next()
}

/// Adds the paths below a value, such as `Lines[].Product`. The JSON parser bounds the depth.
fn add_paths(value: &Value, path: &str, paths: &mut BTreeSet<String>) {
    for item in value.as_array().into_iter().flatten() {
        add_paths(item, &format!("{path}[]"), paths);
    }
    for (name, member) in value.as_object().into_iter().flatten() {
        if paths.len() >= NAMES_MAX as usize {
            return;
        }
        let path = format!("{path}{}{}", if path.is_empty() { "" } else { "." }, quoted(name));
        add_paths(member, &path, paths);
        paths.insert(path);
    }
}

/// Returns a name as a query must write it.
fn quoted(name: &str) -> String {
    if name.starts_with(is_name_start) && name.chars().all(is_name_part) && !is_reserved(name) {
        return name.to_owned();
    }
    format!("`{}`", name.replace('`', "``"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_are_quoted_paths_without_control_characters() {
        let document =
            json!({"Order": {"a`b": 1}, "Lines": [{"Product": 1}], "L\u{1b}[2J": 1, "L\u{9b}": 1});
        let mut paths = BTreeSet::new();
        add_paths(&document, "", &mut paths);
        let complete = |word: &str| matching(paths.iter().cloned().collect(), word);
        assert_eq!(complete("l"), ["Lines", "Lines[].Product"]);
        assert_eq!(complete("Order."), ["`Order`.`a``b`"]);
    }

    #[test]
    fn collection_is_the_name_after_from() {
        assert_eq!(collection_of("explain FROM\nOrders where "), Some("Orders"));
        assert_eq!(collection_of("from `Old orders` select "), Some("`Old orders`"));
        assert_eq!(collection_of("explain x "), None);
    }
}
