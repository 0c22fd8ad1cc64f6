//! Reads of subscriptions.

use std::ops::ControlFlow;

use rookery_base::names::DatabaseId;
use rookery_proto::{
    document::v1::{
        GetSubscriptionRequest, GetSubscriptionResponse, ListSubscriptionsRequest,
        ListSubscriptionsResponse, Subscription,
    },
    log::v1::{Refusal, SubscriptionRecord},
};
use rookery_state::results::{Error, Stop};

use super::{Paging, ReadRequest, Reader, View};
use crate::{
    position::Position,
    records::{self, Prefix, Records as _},
    subscriptions,
};

impl ReadRequest for GetSubscriptionRequest {
    type Query = String;
    type Response = GetSubscriptionResponse;
    const LIGHT: bool = true;
    const CONSISTENT: bool = false;

    fn stale_ok(&self) -> bool {
        self.stale_ok
    }

    fn query(&self, _: Reader) -> Result<Self::Query, Refusal> {
        subscriptions::check_name(&self.name).map(|()| self.name.clone())
    }

    fn answer(name: &Self::Query, reader: Reader, view: &View<'_>) -> Result<Self::Response, Stop> {
        let record = view.records().record::<SubscriptionRecord>(&subscriptions::key(name))?;
        let record = record.ok_or_else(subscriptions::not_found)?;
        Ok(GetSubscriptionResponse {
            query_revision: record.query_revision,
            scan_cursor: Position::decode(&record.scanned)?.etag(reader.database),
            subscription: Some(subscription(reader.database, name.clone(), record)?),
            position: Some(view.position),
        })
    }
}

impl ReadRequest for ListSubscriptionsRequest {
    type Query = Paging;
    type Response = ListSubscriptionsResponse;

    fn stale_ok(&self) -> bool {
        self.stale_ok
    }

    fn query(&self, reader: Reader) -> Result<Paging, Refusal> {
        Paging::new(reader, "subscriptions", "", self.page_size, &self.page_token)
    }

    fn answer(paging: &Paging, reader: Reader, view: &View<'_>) -> Result<Self::Response, Stop> {
        let mut page =
            ListSubscriptionsResponse { position: Some(view.position), ..Default::default() };
        let from = Prefix::Subscription.key(&paging.start);
        view.records().each(&subscriptions::key(""), &from, |key, record| {
            let name = records::name_in(key)?;
            if page.subscriptions.len() == paging.size {
                page.next_page_token = paging.binding.encode(name.as_bytes());
                return Ok(ControlFlow::Break(()));
            }
            page.subscriptions.push(subscription(reader.database, name, records::parse(&record)?)?);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(page)
    }
}

fn subscription(
    database: DatabaseId,
    name: String,
    record: SubscriptionRecord,
) -> Result<Subscription, Error> {
    let is_held = record.held_until_unix_ms.is_some();
    let (worker, worker_node) =
        if is_held { (record.worker, record.worker_node) } else { Default::default() };
    Ok(Subscription {
        name,
        query: record.query,
        cursor: Position::decode(&record.scanned)?.etag(database),
        disabled: record.disabled,
        worker: subscriptions::worker_uuid(&worker).to_owned(),
        worker_node,
        acknowledged_unix_ms: record.acknowledged_unix_ms,
    })
}
