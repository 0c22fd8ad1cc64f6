//! `rookery recover export`: writes a database from the data folder of a stopped node to a file.

use std::path::PathBuf;

use clap::Args;
use rookery_base::names::DatabaseName;
use rookery_state::recovery::DatabaseView;

use super::{CurrentKeyArgs, check};
use crate::{
    CommandError, Node, Result, Row, Session,
    exchange::{FileFormat, format_of, warn_of_omissions, with_counts},
    message,
    output::time,
    partial_file::PartialFile,
};

/// Arguments for `rookery recover export`.
#[derive(Debug, Args)]
pub(crate) struct Export {
    /// Database name
    name: String,
    /// Data folder of the stopped node
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    with: CurrentKeyArgs,
    /// File to create; it is not encrypted
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// File format [default: rookery if the file name ends in .rookery, otherwise jsonl]
    #[arg(long)]
    format: Option<FileFormat>,
}

impl Export {
    pub(super) fn run(self, session: &mut Session, node: Node) -> Result<()> {
        let view = self.open(node)?;
        let row = self.write(node, &view)?;
        let row = row
            .with("index", view.index)
            .with("last_write", time(view.last_write_unix_ms))
            .with("cluster_id", view.cluster_id)
            .with("database_id", view.id.0);
        session.out.one("file", &row)
    }

    fn open(&self, node: Node) -> Result<DatabaseView> {
        let name =
            DatabaseName::parse(&self.name).map_err(|e| CommandError::usage(e.to_string()))?;
        let keyring = self.with.open(&self.data)?;
        let view = (node.view_database)(&self.data, &keyring, &name).map_err(|e| check(&e))?;
        let missing = || CommandError::not_found(format!("this node knows no database {name}"));
        let view = view.ok_or_else(missing)?;
        if view.is_incomplete {
            message(
                "warning: this node was joining or leaving the database, so it may lack many writes",
            );
        }
        Ok(view)
    }

    fn write(&self, node: Node, view: &DatabaseView) -> Result<Row> {
        let mut partial = PartialFile::create(&self.out)?;
        let format = format_of(self.format, Some(self.out.as_path()));
        let summary = (node.export)(view, format, &mut partial.file)
            .map_err(|e| CommandError::unexpected(format!("cannot export the database: {e:#}")))?;
        partial.publish()?;
        warn_of_omissions(&summary);
        let row = Row::new().with("file", self.out.display().to_string());
        Ok(with_counts(row, summary.exported))
    }
}
