//! Prints lists that can be as large as a database, page by page and up to a limit.

use clap::Args;
use rookery_base::limits;

use super::{Column, Format, Out, Result, Row};

#[derive(Debug, Clone, Copy, Args)]
pub(super) struct Limit {
    /// Maximum number of results
    #[arg(long, default_value_t = 100, conflicts_with = "all")]
    limit: usize,
    /// List all results
    #[arg(long)]
    all: bool,
}

/// The layout of a list.
pub(super) struct Listing {
    pub(super) columns: &'static [Column],
    /// The field that `-o name` prints.
    pub(super) name: &'static str,
    /// The plural noun for the listed items.
    pub(super) noun: &'static str,
}

impl Listing {
    /// Prints the list. `fetch` takes a page size and a page token, and returns the rows and the next token.
    pub(super) async fn print(
        &self,
        out: &mut Out,
        limit: Limit,
        fetch: impl AsyncFn(u32, String) -> Result<(Vec<Row>, String)>,
    ) -> Result<()> {
        let limit = if limit.all { usize::MAX } else { limit.limit };
        let (mut rows, mut token, mut count, mut more) = (Vec::new(), String::new(), 0, true);
        while more && count < limit {
            let size = (limit - count).min(limits::PAGE_SIZE_MAX);
            let (page, next) =
                fetch(u32::try_from(size).unwrap_or(u32::MAX), token.clone()).await?;
            count += page.len().min(size);
            rows.extend(page.into_iter().take(size));
            more = !next.is_empty() && next != token;
            token = next;
            // Print each page as it arrives, because a whole database may not fit in memory.
            if matches!(out.format, Format::Jsonl | Format::Name) {
                out.list(self.columns, self.name, &rows)?;
                rows.clear();
            }
        }
        out.list(self.columns, self.name, &rows)?;
        if more {
            super::message(&format!(
                "There are more than {limit} {}. Use --limit or --all",
                self.noun
            ));
        }
        Ok(())
    }
}
