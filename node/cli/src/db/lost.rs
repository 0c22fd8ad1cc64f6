//! The commands for databases that a recovery or a rebuild of the cluster has lost.

use rookery_client::{Client, proto::backup::v1 as proto};

use crate::{
    Action, Column, Result, Row, Session,
    output::{column, size},
};

const COLUMNS: &[Column] =
    &[column("id"), column("name"), column("cluster_id"), column("grants"), column("size_max")];

pub(super) async fn list(session: &mut Session) -> Result<()> {
    let row = |lost: proto::LostDatabase| {
        let shown = super::limit(lost.size_bytes_max).map_or_else(|| "none".to_owned(), size);
        Row::new()
            .with("id", lost.id)
            .with("name", lost.name)
            .with("cluster_id", lost.cluster_id)
            .with("grants", lost.grants)
            .with("size_max", super::size_text(lost.size_bytes_max))
            .shown_as("size_max", &shown)
    };
    let mut rows = Vec::new();
    let add =
        |page: proto::ListLostDatabasesResponse| rows.extend(page.databases.into_iter().map(row));
    let request = proto::ListLostDatabasesRequest::default();
    session.client()?.all_pages(request, Client::list_lost_databases, add).await?;
    session.out.list(COLUMNS, "id", &rows)
}

pub(super) async fn forget(session: &mut Session, id: u64) -> Result<()> {
    session.confirm(Action::Delete, &format!("the grants and settings of lost database {id}"))?;
    let request = proto::ForgetLostDatabaseRequest { id, request_id: String::new() };
    session.client()?.forget_lost_database(request).await?;
    session.out.one("id", &Row::new().with("id", id).with("forgotten", true))
}
