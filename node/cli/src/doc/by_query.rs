//! `rookery doc patch --where` and `rookery doc delete --where`.

use std::collections::BTreeMap;

use clap::Args;
use rookery_client::proto::document::v1::{DeleteByQueryRequest, Patch, PatchByQueryRequest};
use serde_json::value::RawValue;

use super::query::{locate, parameter};
use crate::{
    Action, CommandError, Result, Session,
    operation::{self, Follow},
};

#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Change all documents that match a query, such as 'from Orders where Total > 100'
    #[arg(long = "where", value_name = "QUERY", conflicts_with = "etag")]
    pub(super) query: Option<String>,
    /// Set $NAME in the query (repeatable). VALUE is JSON; any other text is a string
    #[arg(long = "param", value_name = "NAME=VALUE", value_parser = parameter)]
    parameters: Vec<(String, Box<RawValue>)>,
    /// Only count the matching documents
    #[arg(long)]
    dry_run: bool,
    /// Stop at the first document that cannot be changed
    #[arg(long)]
    stop_on_failure: bool,
    #[command(flatten)]
    follow: Follow,
}

impl Selection {
    /// Refuses these options for a single document. clap's `requires` would let `--dry-run` through whenever another
    /// argument conflicts with `--where`.
    pub(super) fn check_unused(&self) -> Result<()> {
        if self.dry_run
            || self.stop_on_failure
            || self.follow.no_wait
            || !self.parameters.is_empty()
        {
            let why = "--dry-run, --stop-on-failure, --no-wait and --param require --where";
            return Err(CommandError::usage(why));
        }
        Ok(())
    }

    /// Patches the documents. `convert` handles errors that do not point into the query.
    pub(super) async fn patch(
        self,
        session: &mut Session,
        database: &str,
        patch: Patch,
        convert: impl FnOnce(rookery_client::Error) -> CommandError,
    ) -> Result<()> {
        let (client, query) = (session.client()?, self.query.as_deref().unwrap_or_default());
        let request = PatchByQueryRequest {
            database: database.to_owned(),
            query: query.to_owned(),
            parameters: self.parameters()?,
            patch: Some(patch),
            dry_run: self.dry_run,
            stop_on_failure: self.stop_on_failure,
            request_id: String::new(),
        };
        let started = client.patch_by_query(request).await.map_err(|error| {
            let is_in_query = error
                .failure()
                .is_some_and(|it| it.violations.iter().any(|it| it.field == "query"));
            if is_in_query { locate(error, query) } else { convert(error) }
        })?;
        self.follow.run(session, &client, database, &started.operation_id).await
    }

    pub(super) async fn delete(self, session: &mut Session, database: &str) -> Result<()> {
        let (client, query) = (session.client()?, self.query.as_deref().unwrap_or_default());
        let start = async |dry_run, request_id| -> Result<String> {
            let request = DeleteByQueryRequest {
                database: database.to_owned(),
                query: query.to_owned(),
                parameters: self.parameters()?,
                dry_run,
                stop_on_failure: self.stop_on_failure,
                request_id,
            };
            Ok(client
                .delete_by_query(request)
                .await
                .map_err(|error| locate(error, query))?
                .operation_id)
        };
        if !self.dry_run && !session.global.yes {
            // The count must not use up the ID from `--request-id`.
            let id = start(true, uuid::Uuid::now_v7().to_string()).await?;
            let count = operation::wait(&client, database, &id).await?;
            operation::outcome(&count)?;
            let noun = if count.changed == 1 { "document" } else { "documents" };
            session.confirm(Action::Delete, &format!("{} matching {noun}", count.changed))?;
        }
        let id = start(self.dry_run, String::new()).await?;
        self.follow.run(session, &client, database, &id).await
    }

    fn parameters(&self) -> Result<Vec<u8>> {
        let object: BTreeMap<_, _> = self.parameters.iter().cloned().collect();
        serde_json::to_vec(&object).map_err(|error| CommandError::unexpected(error.to_string()))
    }
}
