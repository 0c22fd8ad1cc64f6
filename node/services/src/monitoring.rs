//! The monitoring service: open connections and the metrics for the last hour, for all nodes.
//!
//! Each node reports its own data. The other nodes are called on behalf of the caller, and each one checks the caller's
//! access again (`consensus::peers::node_calls`). The response lists the nodes that did not respond.

use std::sync::Arc;

use rookery_authz::{
    Permit, ServerOperation,
    certificates_rules::{Action, Target},
};
use rookery_base::names::{DatabaseName, NodeId, Thumbprint};
use rookery_cluster::Registry;
use rookery_consensus::peers::node_calls::{self, Silence};
use rookery_database::page_token::Binding;
use rookery_edge::{
    convert,
    decision::{Call, CallContext},
};
use rookery_proto::{
    monitoring::v1::{
        CloseConnectionsRequest, CloseConnectionsResponse, Connection, GetMetricsRequest,
        GetMetricsResponse, ListConnectionsRequest, ListConnectionsResponse, NodeAnswer,
        NodeMetrics,
    },
    peer::v1::{
        LocalCall, LocalConnections, LocalConnectionsAnswer, LocalCut, LocalMetrics,
        local_answer::Answer, local_call::Call as Ask,
    },
};
use tonic::Status;

use crate::{Services, page_size, page_start, parse, request_id};

service! {
    /// The monitoring service.
}

impl Service {
    pub(crate) async fn list_connections(
        &self,
        call: Call<ListConnectionsRequest>,
    ) -> Result<ListConnectionsResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let whose = match request.thumbprint.as_str() {
            "" => Vec::new(),
            text => entry(&parse::thumbprint(text)?, &context.registry),
        };
        let size = page_size(request.page_size)?;
        let binding = Binding::new(context.thumbprint(), "connections")
            .field(whose.first().map_or(&[][..], |first| &first.as_bytes()[..]))
            .field(&[u8::from(request.local_only)]);
        let after = page_start(&binding, &request.page_token)?;
        let after = after.map_or(Ok(Place::default()), |place| Place::parse(&place))?;
        let nodes = self.nodes(&context, request.local_only);
        let nodes = nodes.into_iter().filter(|node| *node >= after.node).collect();
        let listing = |node| LocalConnections {
            thumbprints: whose.iter().map(|it| it.as_bytes().to_vec()).collect(),
            after: if node == after.node { after.connection } else { 0 },
            limit: u32::try_from(size + 1).unwrap_or(u32::MAX),
        };
        let asking = |node| Ask::Connections(listing(node));
        let response = self.ask(&permit, &context, nodes, asking).await;
        let mut page = Page { size, ..Page::default() };
        for (node, response) in response {
            page.add(self.node_answer(node, &context.registry), response, &context.registry);
        }
        Ok(page.finish(&binding))
    }

    /// Closes connections. The action and the number of open connections are recorded in the audit log first, and each
    /// node checks the caller's access again.
    pub(crate) async fn close_connections(
        &self,
        call: Call<CloseConnectionsRequest>,
    ) -> Result<CloseConnectionsResponse, Status> {
        let operation = ServerOperation::CloseConnections;
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let thumbprint = parse::thumbprint(&request.thumbprint)?;
        self.0.allowed(&context, Action::Cut, &self.target(&thumbprint, &context))?;
        let nodes = self.nodes_of(&request, &context)?;
        let whose = entry(&thumbprint, &context.registry);
        let details = self.open(&permit, &context, &nodes, &whose, request.connection_id).await;
        let target = format!("certificate {thumbprint}"); // The same format as in the audit records of commands.
        self.0.audited_as(&context, Some(id), operation, &target, &details).await?;
        let cut = |_| {
            Ask::Cut(LocalCut {
                thumbprints: whose.iter().map(|it| it.as_bytes().to_vec()).collect(),
                connection_id: request.connection_id,
            })
        };
        let response =
            self.ask(&permit, &context, nodes, cut).await.into_iter().map(|(node, response)| {
                let answer = self.node_answer(node, &context.registry);
                match response {
                    Ok(Answer::Cut(done)) => NodeAnswer { connections: done.cut, ..answer },
                    Ok(Answer::Connections(_) | Answer::Metrics(_)) => {
                        silent(answer, &Silence::Failed)
                    }
                    Err(silence) => silent(answer, &silence),
                }
            });
        let note = note(&thumbprint, &context);
        Ok(CloseConnectionsResponse { nodes: response.collect(), note: note.to_owned() })
    }

    pub(crate) async fn get_metrics(
        &self,
        call: Call<GetMetricsRequest>,
    ) -> Result<GetMetricsResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let nodes = self.nodes(&context, request.local_only);
        let database_id = match request.database.as_str() {
            "" => 0,
            name => {
                let name =
                    DatabaseName::parse(name).map_err(|why| convert::invalid("database", why))?;
                let record = context.registry.database(&name);
                record.ok_or_else(|| convert::not_found("database", &request.database))?.id
            }
        };
        let asking = |_| Ask::Metrics(LocalMetrics { database_id });
        let response = self.ask(&permit, &context, nodes, asking).await;
        let nodes = response.into_iter().map(|(node, response)| {
            let answer = self.node_answer(node, &context.registry);
            let (answer, samples) = match response {
                Ok(Answer::Metrics(response)) => (answer, response.samples),
                Ok(Answer::Connections(_) | Answer::Cut(_)) => {
                    (silent(answer, &Silence::Failed), Vec::new())
                }
                Err(silence) => (silent(answer, &silence), Vec::new()),
            };
            NodeMetrics { node: Some(answer), samples }
        });
        Ok(GetMetricsResponse { nodes: nodes.collect() })
    }
}

impl Service {
    /// Returns all members, or only this node, sorted by ID.
    fn nodes(&self, context: &CallContext, local_only: bool) -> Vec<NodeId> {
        if local_only {
            return vec![self.0.consensus.local.node_id()];
        }
        context.registry.nodes().map(|node| NodeId(node.id)).collect()
    }

    /// Returns the nodes on which to close connections.
    fn nodes_of(
        &self,
        request: &CloseConnectionsRequest,
        context: &CallContext,
    ) -> Result<Vec<NodeId>, Status> {
        if request.node.is_empty() {
            return match request.connection_id {
                0 => Ok(self.nodes(context, false)),
                _ => Err(convert::invalid("node", "is required when connection_id is set")),
            };
        }
        let node = context.registry.node_by_name(&request.node);
        let node = node.ok_or_else(|| convert::not_found("node", &request.node))?;
        Ok(vec![NodeId(node.id)])
    }

    /// Calls these nodes, including this one, and returns their responses in the same order.
    async fn ask(
        &self,
        permit: &Permit,
        context: &CallContext,
        nodes: Vec<NodeId>,
        call: impl Fn(NodeId) -> Ask,
    ) -> Vec<(NodeId, Result<Answer, Silence>)> {
        let own = self.0.consensus.local.node_id();
        let others = nodes.iter().filter(|node| **node != own);
        let others = others.map(|node| (*node, LocalCall { call: Some(call(*node)) })).collect();
        let response = self.0.consensus.peers.ask_nodes(permit, others, context.deadline).await;
        let mut response = response.into_iter();
        let answer = |node: NodeId| {
            let response = match node == own {
                true => node_calls::serve(&*self.0.live, permit, &call(node)).ok(),
                false => match response.next() {
                    Some(Err(silence)) => return (node, Err(silence)),
                    response => response.and_then(Result::ok),
                },
            };
            (node, response.and_then(|response| response.answer).ok_or(Silence::Failed))
        };
        nodes.into_iter().map(answer).collect()
    }

    /// Describes the certificate as a target, so that the certificate rules can decide whether the caller may close its
    /// connections.
    fn target(&self, thumbprint: &Thumbprint, context: &CallContext) -> Target {
        let target = context.registry.target_of(thumbprint, context.thumbprint(), context.at);
        let loaded = *thumbprint == self.0.node.identity.load().thumbprint();
        Target { is_current_member: target.is_current_member || loaded, ..target }
    }

    /// Describes the connections that are about to be closed, for the audit log.
    async fn open(
        &self,
        permit: &Permit,
        context: &CallContext,
        nodes: &[NodeId],
        whose: &[Thumbprint],
        only: u64,
    ) -> String {
        let named = whose.first().and_then(|first| context.registry.identity(first));
        let of = named.map_or_else(String::new, |named| format!(" of {}", named.name));
        if only != 0 {
            let on = self.names(nodes, &context.registry);
            return format!("connection {only}{of} on {on}");
        }
        let counting = |_| {
            Ask::Connections(LocalConnections {
                thumbprints: whose.iter().map(|it| it.as_bytes().to_vec()).collect(),
                after: 0,
                limit: 0,
            })
        };
        let mut total = 0;
        let mut silent = Vec::new();
        for (node, response) in self.ask(permit, context, nodes.to_vec(), counting).await {
            match response {
                Ok(Answer::Connections(open)) => total += open.total,
                Ok(Answer::Cut(_) | Answer::Metrics(_)) | Err(_) => silent.push(node),
            }
        }
        let on = match nodes.len() {
            1 => format!(" on {}", self.names(nodes, &context.registry)),
            _ => String::new(),
        };
        let unknown = match silent.is_empty() {
            true => String::new(),
            false => format!("; not counted on {}", self.names(&silent, &context.registry)),
        };
        format!("{total} open{of}{on}{unknown}")
    }

    fn names(&self, nodes: &[NodeId], registry: &Registry) -> String {
        let names = nodes.iter().map(|node| self.node_answer(*node, registry).node);
        names.collect::<Vec<_>>().join(", ")
    }

    /// Returns the entry for a node that responded.
    fn node_answer(&self, id: NodeId, registry: &Registry) -> NodeAnswer {
        let record = registry.node(id);
        NodeAnswer {
            node_id: id.0,
            node: record.map_or_else(|| self.0.node.name.clone(), |node| node.name.clone()),
            answered: true,
            ..NodeAnswer::default()
        }
    }
}

fn silent(answer: NodeAnswer, why: &Silence) -> NodeAnswer {
    NodeAnswer { answered: false, why: why.to_string(), ..answer }
}

/// Returns the certificates whose connections match a thumbprint. A primary matches itself and its secondaries; any
/// other certificate matches only itself.
pub(crate) fn entry(thumbprint: &Thumbprint, registry: &Registry) -> Vec<Thumbprint> {
    let named = registry.certificate_details(thumbprint);
    match named.filter(|named| !named.is_secondary()) {
        Some(named) => registry.entry(named).map(|it| it.registration.thumbprint).collect(),
        None => vec![*thumbprint],
    }
}

/// Returns a message that says whether the holder can connect again.
fn note(thumbprint: &Thumbprint, context: &CallContext) -> &'static str {
    match context.registry.identity(thumbprint) {
        Some(holder) if !holder.disabled => {
            "The certificate keeps its permissions, so its holder may connect again immediately. To prevent this, \
             disable the certificate."
        }
        Some(_) | None => {
            "The certificate grants no access. If its holder reconnects, all calls are refused."
        }
    }
}

/// A pagination cursor: the node and connection after which the next page starts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Place {
    node: NodeId,
    connection: u64,
}

impl Place {
    fn parse(bytes: &[u8]) -> Result<Self, Status> {
        let bytes = <[u8; 16]>::try_from(bytes).map(u128::from_be_bytes);
        let both = bytes.map_err(|_| {
            convert::invalid("page_token", "must come from the previous page of this list")
        })?;
        let [node, connection] = [both >> 64, both & u128::from(u64::MAX)]
            .map(|half| u64::try_from(half).unwrap_or_default());
        Ok(Self { node: NodeId(node), connection })
    }

    fn bytes(self) -> [u8; 16] {
        (u128::from(self.node.0) << 64 | u128::from(self.connection)).to_be_bytes()
    }
}

/// A page that is filled node by node.
#[derive(Default)]
struct Page {
    size: usize,
    connections: Vec<Connection>,
    nodes: Vec<NodeAnswer>,
}

impl Page {
    fn add(&mut self, node: NodeAnswer, response: Result<Answer, Silence>, registry: &Registry) {
        let response: LocalConnectionsAnswer = match response {
            Ok(Answer::Connections(response)) => response,
            Ok(Answer::Cut(_) | Answer::Metrics(_)) => {
                return self.nodes.push(silent(node, &Silence::Failed));
            }
            Err(silence) => return self.nodes.push(silent(node, &silence)),
        };
        let named = response.connections.into_iter().map(|connection| Connection {
            node_id: node.node_id,
            node: node.node.clone(),
            name: name_of(&connection.thumbprint, registry),
            ..connection
        });
        self.connections.extend(named);
        self.nodes.push(NodeAnswer { connections: response.total, ..node });
    }

    fn finish(mut self, binding: &Binding) -> ListConnectionsResponse {
        let more = self.connections.len() > self.size;
        self.connections.truncate(self.size);
        let last = self.connections.last().filter(|_| more);
        let next = last.map(|last| Place { node: NodeId(last.node_id), connection: last.id });
        ListConnectionsResponse {
            next_page_token: next.map_or_else(String::new, |place| binding.encode(&place.bytes())),
            connections: self.connections,
            nodes: self.nodes,
        }
    }
}

/// Returns the registered name of a certificate, or an empty string if it is unknown.
pub(crate) fn name_of(thumbprint: &str, registry: &Registry) -> String {
    let known = thumbprint.parse().ok().and_then(|it: Thumbprint| registry.identity(&it).cloned());
    known.map_or_else(String::new, |known| known.name.clone())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn answer(id: u64) -> NodeAnswer {
        NodeAnswer { node_id: id, node: format!("n{id}"), answered: true, ..Default::default() }
    }

    fn open(ids: &[u64], total: u64) -> Result<Answer, Silence> {
        let connections =
            ids.iter().map(|id| Connection { id: *id, ..Connection::default() }).collect();
        Ok(Answer::Connections(LocalConnectionsAnswer { connections, total }))
    }

    #[test]
    fn next_page_starts_after_a_full_page() {
        let binding = Binding::new(None, "connections");
        let check = |size, nodes: &[&[u64]], expected: &[(u64, u64)], next: Option<(u64, u64)>| {
            let mut page = Page { size, ..Page::default() };
            for (at, ids) in (1..).zip(nodes) {
                page.add(answer(at), open(ids, ids.len() as u64), &Registry::default());
            }
            let page = page.finish(&binding);
            let listed: Vec<_> = page.connections.iter().map(|it| (it.node_id, it.id)).collect();
            assert_eq!(listed, expected);
            let token = Some(page.next_page_token).filter(|token| !token.is_empty());
            let place = token.map(|it| Place::parse(&binding.decode(&it).unwrap()).unwrap());
            let next = next.map(|(node, connection)| Place { node: NodeId(node), connection });
            assert_eq!(place, next);
        };
        check(3, &[], &[], None);
        check(3, &[&[4, 7], &[5]], &[(1, 4), (1, 7), (2, 5)], None);
        check(2, &[&[4, 7], &[5]], &[(1, 4), (1, 7)], Some((1, 7)));
        check(2, &[&[4, 7, 9], &[5]], &[(1, 4), (1, 7)], Some((1, 7)));
        check(3, &[&[], &[5], &[1, 2, 3]], &[(2, 5), (3, 1), (3, 2)], Some((3, 2)));
        check(3, &[&[u64::MAX]], &[(1, u64::MAX)], None);
    }

    #[test]
    fn unreachable_nodes_are_listed_with_the_reason() {
        let mut page = Page { size: 9, ..Page::default() };
        page.add(answer(1), open(&[4], 1), &Registry::default());
        page.add(answer(2), Err(Silence::Late), &Registry::default());
        let page = page.finish(&Binding::new(None, "connections"));
        let response: Vec<_> = page
            .nodes
            .iter()
            .map(|it| (it.node.as_str(), it.answered, it.connections, it.why.as_str()))
            .collect();
        assert_eq!(
            response,
            [("n1", true, 1, ""), ("n2", false, 0, "the node did not respond in time")]
        );
    }

    #[test]
    fn page_tokens_of_other_lists_are_refused() {
        for bytes in [&[][..], &[1; 8], &[1; 17]] {
            assert!(Place::parse(bytes).is_err());
        }
        let place = Place { node: NodeId(7), connection: u64::MAX };
        assert_eq!(Place::parse(&place.bytes()).unwrap(), place);
    }
}
