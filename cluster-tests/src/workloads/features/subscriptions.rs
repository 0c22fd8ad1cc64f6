//! A subscription that the workload's clients take from each other.

use rookery_proto::document::v1::{
    consume_request::Message, subscription_service_client::SubscriptionServiceClient, *,
};
use tonic::{Code, Status};

use crate::{caller::Caller, request};

/// Creates the subscription to a collection if necessary, takes it over, acknowledges all changes so far, and releases
/// it.
pub(super) async fn advance(
    caller: &Caller,
    database: &str,
    collection: &str,
) -> Result<(), Status> {
    let mut client = SubscriptionServiceClient::new(caller.channel.clone());
    let get = request!(database, GetSubscriptionRequest { name: collection });
    if let Err(status) = client.get_subscription(get).await {
        if status.code() != Code::NotFound {
            return Err(status);
        }
        let query = format!("from {collection}");
        let create =
            request!(database, CreateSubscriptionRequest { name: collection, query: query });
        client.create_subscription(create).await?;
    }
    let now = caller.changes().read_changes(request!(database, ReadChangesRequest {})).await?;
    let worker = uuid::Uuid::new_v4().to_string();
    let open = request!(
        database,
        ConsumeOpen { name: collection, worker: worker, mode: ConsumeMode::TakeOver }
    );
    let messages = [Message::Open(open), Message::Acknowledge(now.into_inner().cursor)];
    let requests = messages.map(|message| ConsumeRequest { message: Some(message) });
    let mut responses = client.consume(futures::stream::iter(requests)).await?.into_inner();
    while responses.message().await?.is_some() {}
    Ok(())
}
