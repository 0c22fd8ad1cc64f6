//! The subscription service. `consumer` runs the stream of a worker, `hold` keeps its claim on the subscription, and
//! `scan` finds its documents.

mod consumer;
mod hold;
mod scan;

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use rookery_edge::{
    convert,
    database_streams::{Messages, resumable},
    decision::DatabaseCall,
    request_streams::Requests,
};
use rookery_proto::{
    document::v1::{
        ConsumeRequest, ConsumeResponse, CreateSubscriptionRequest, CreateSubscriptionResponse,
        DeleteSubscriptionRequest, DeleteSubscriptionResponse, UpdateSubscriptionRequest,
        UpdateSubscriptionResponse,
    },
    log::v1::{self as log, database_command::Command, subscription_command::Action},
};
use rookery_query::Filter;
use tonic::Status;

use self::consumer::Consumer;
use super::Services;

service! {
    /// Manages subscriptions and serves their workers.
}

impl Service {
    pub(super) async fn create_subscription(
        &self,
        call: DatabaseCall<CreateSubscriptionRequest>,
    ) -> Result<CreateSubscriptionResponse, Status> {
        let CreateSubscriptionRequest { name, query, after, from_start, .. } = call.message.clone();
        parse_query(&query)?;
        let details = format!("create subscription {name}: {query:?}");
        let action = Action::Create(log::CreateSubscription { query, after, from_start });
        let (_, position) =
            self.0.administer_database(call, command(name, action), details).await?;
        Ok(CreateSubscriptionResponse { position })
    }

    pub(super) async fn update_subscription(
        &self,
        call: DatabaseCall<UpdateSubscriptionRequest>,
    ) -> Result<UpdateSubscriptionResponse, Status> {
        let UpdateSubscriptionRequest { name, query, disabled, .. } = call.message.clone();
        let verb =
            disabled.map_or("update", |disabled| if disabled { "disable" } else { "enable" });
        let mut details = format!("{verb} subscription {name}");
        if let Some(query) = &query {
            parse_query(query)?;
            details = format!("{details}: {query:?}");
        }
        let action = Action::Update(log::UpdateSubscription { query, disabled });
        let (_, position) =
            self.0.administer_database(call, command(name, action), details).await?;
        Ok(UpdateSubscriptionResponse { position })
    }

    pub(super) async fn delete_subscription(
        &self,
        call: DatabaseCall<DeleteSubscriptionRequest>,
    ) -> Result<DeleteSubscriptionResponse, Status> {
        let name = call.message.name.clone();
        let details = format!("delete subscription {name}");
        let action = Action::Delete(log::DeleteSubscription {});
        let (_, position) =
            self.0.administer_database(call, command(name, action), details).await?;
        Ok(DeleteSubscriptionResponse { position })
    }

    pub(super) async fn consume(
        &self,
        call: DatabaseCall<ConsumeRequest>,
        requests: Requests<ConsumeRequest>,
    ) -> Result<Messages<ConsumeResponse>, Status> {
        let consumer = Consumer::open(&self.0, call).await?;
        let messages =
            stream::try_unfold((consumer, requests), |(mut consumer, mut requests)| async move {
                let message = consumer.next(&mut requests).await.map_err(resumable)?;
                Ok::<_, Status>(message.map(|message| (message, (consumer, requests))))
            });
        Ok(messages.boxed())
    }
}

fn command(name: String, action: Action) -> Command {
    Command::Subscription(log::SubscriptionCommand { name, action: Some(action) })
}

fn parse_query(query: &str) -> Result<Filter, Status> {
    Filter::parse(query, &[]).map_err(convert::refusal)
}
