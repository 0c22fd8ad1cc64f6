//! Follows the log or the traffic of several nodes. Each round polls all nodes and sends one batch, sorted by time.
//!
//! The polled nodes keep no state for a reader, so a stream can continue on any node with the cursors of its last batch.

use std::collections::BTreeMap;

use futures::future::join_all;
use prost::Message;
use rookery_authz::Permit;
use rookery_base::{
    cpu,
    ring::{self, Unread},
};
use rookery_cluster::Registry;
use rookery_proto::{
    monitoring::v1::{Cursor, NodeAnswer, NodeProgress},
    peer::v1::{DiagnosticAnswer, diagnostic_call::Call},
};
use tokio::time::sleep;
use tonic::Status;

use super::{Nodes, stream::Sink};
use crate::{Services, limits};

/// A request for items that each node keeps in a [`Ring`](ring::Ring).
pub(crate) trait Feed: Send + Sync + 'static {
    type Item: Message + 'static;
    type Response: Send + 'static;

    fn follows(&self) -> bool;

    /// Returns the call for the next page of one node.
    fn call(&self, after: Option<Cursor>) -> Call;

    /// Returns the items of a page, with the names of their node, certificates and databases.
    fn items(page: DiagnosticAnswer, node: &str, registry: &Registry) -> Vec<Self::Item>;

    fn time(item: &Self::Item) -> i64;

    fn response(items: Vec<Self::Item>, nodes: Vec<NodeProgress>) -> Self::Response;
}

/// Sends the first batch, and then a batch whenever there are new items or a node starts or stops responding.
pub(crate) async fn follow<F: Feed>(
    feed: F,
    nodes: Nodes,
    after: Vec<Cursor>,
    sink: Sink<F::Response>,
) -> Result<(), Status> {
    let mut cursors: BTreeMap<u64, Cursor> = after.into_iter().map(|it| (it.node_id, it)).collect();
    let mut reported = None;
    loop {
        let (permit, context) = sink.decide().await?;
        let mut polls = Vec::new();
        for node in nodes.members(&context.registry) {
            let cursor = cursors.get(&node.node_id).copied();
            polls.push(poll(&feed, &sink.services, &permit, &context.registry, node, cursor));
        }
        let polled = join_all(polls).await;
        let (items, progress): (Vec<Vec<F::Item>>, Vec<NodeProgress>) = polled.into_iter().unzip();
        for cursor in progress.iter().filter_map(|it| it.cursor) {
            cursors.insert(cursor.node_id, cursor);
        }
        let states: Option<Vec<_>> = Some(progress.iter().map(|it| it.node.clone()).collect());
        let has_news =
            items.iter().any(|it| !it.is_empty()) || progress.iter().any(|it| it.left_out > 0);
        if has_news || states != reported {
            reported = states;
            cpu::heavy_step().await;
            for message in batch::<F>(items, progress) {
                sink.send(message).await?;
            }
        }
        if !feed.follows() {
            return Ok(());
        }
        sleep(limits::DIAGNOSTIC_POLL_INTERVAL).await;
    }
}

/// Reads the pages of one node, at most about as much as its ring holds.
async fn poll<F: Feed>(
    feed: &F,
    services: &Services,
    permit: &Permit,
    registry: &Registry,
    mut node: NodeAnswer,
    mut cursor: Option<Cursor>,
) -> (Vec<F::Item>, NodeProgress) {
    let (mut items, mut left_out, mut bytes) = (Vec::new(), 0_u64, 0);
    while bytes < 2 * limits::RECENT_BYTES_MAX {
        let call = feed.call(cursor);
        let page = services.diagnose(permit, &mut node, call, limits::DIAGNOSTIC_TIMEOUT).await;
        bytes += page.encoded_len().max(limits::DIAGNOSTIC_PAGE_BYTES);
        cursor = page.cursor.map(|next| Cursor { node_id: node.node_id, ..next }).or(cursor);
        left_out = left_out.saturating_add(page.left_out);
        let has_more = page.has_more;
        items.extend(F::items(page, &node.node, registry));
        if !has_more {
            break;
        }
    }
    (items, NodeProgress { node: Some(node), left_out, cursor })
}

/// Merges the items of all nodes by time, and splits them into messages. The last message has the cursors.
fn batch<F: Feed>(items: Vec<Vec<F::Item>>, nodes: Vec<NodeProgress>) -> Vec<F::Response> {
    let mut items: Vec<F::Item> = items.into_iter().flatten().collect();
    items.sort_by_key(F::time);
    let (mut messages, mut current, mut bytes) = (Vec::new(), Vec::new(), 0);
    for item in items {
        if bytes >= limits::DIAGNOSTIC_MESSAGE_BYTES {
            messages.push(F::response(std::mem::take(&mut current), Vec::new()));
            bytes = 0;
        }
        bytes += item.encoded_len();
        current.push(item);
    }
    messages.push(F::response(current, nodes));
    messages
}

/// Returns the position that a call from [`Feed::call`] asks for.
pub(crate) fn position(after: &[Cursor]) -> Option<ring::Cursor> {
    after.first().map(|it| ring::Cursor { ring: it.ring, added: it.added, skipped: it.skipped })
}

/// Returns one page of the items that `select` accepts, and an answer with the position after that page.
pub(crate) fn page<T, M: Message>(
    unread: &Unread<T>,
    select: impl Fn(&T) -> Option<M>,
) -> (Vec<M>, DiagnosticAnswer) {
    let (mut items, mut bytes, mut read) = (Vec::new(), 0, 0);
    for item in &unread.items {
        if bytes >= limits::DIAGNOSTIC_PAGE_BYTES {
            break;
        }
        read += 1;
        if let Some(item) = select(item.as_ref()) {
            bytes += item.encoded_len();
            items.push(item);
        }
    }
    let ring::Cursor { ring, added, skipped } = unread.cursor_after(read);
    let answer = DiagnosticAnswer {
        cursor: Some(Cursor { node_id: 0, ring, added, skipped }),
        left_out: unread.left_out,
        has_more: read < unread.items.len(),
        ..DiagnosticAnswer::default()
    };
    (items, answer)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_proto::monitoring::v1::{LogEvent, TailLogsRequest};

    use super::*;

    fn event(at_unix_ms: i64) -> LogEvent {
        LogEvent { at_unix_ms, message: "x".repeat(2_000), ..LogEvent::default() }
    }

    #[test]
    fn pages_and_messages_contain_each_item_once_in_the_order_of_time() {
        let mut buffer = ring::Ring::new(1_000, usize::MAX);
        for at in 0..1_000_i64 {
            buffer.push(at, 8);
        }
        let (mut pages, mut after) = (Vec::new(), Vec::new());
        loop {
            let even = |at: &i64| (at % 2 == 0).then(|| event(*at));
            let (events, answer) = page(&buffer.after(position(&after)), even);
            pages.push(events);
            after = vec![answer.cursor.unwrap()];
            if !answer.has_more {
                break;
            }
        }
        assert!(pages.len() > 1);
        pages.push((0..500).map(|at| event(2 * at + 1)).collect());
        let messages = batch::<TailLogsRequest>(pages, vec![NodeProgress::default()]);
        let times = messages.iter().flat_map(|it| &it.events).map(|it| it.at_unix_ms);
        assert!(times.eq(0..1_000));
        assert!(messages.iter().all(|it| it.encoded_len() < 2 * limits::DIAGNOSTIC_MESSAGE_BYTES));
        assert_eq!(messages.iter().position(|it| !it.nodes.is_empty()), Some(messages.len() - 1));
    }
}
