//! The log service: the recent log events and the log levels of all nodes.

use std::{sync::Arc, time::Duration};

use rookery_authz::ServerOperation;
use rookery_base::{
    names::DatabaseId,
    telemetry::{
        levels::{self, Target},
        recent,
    },
};
use rookery_cluster::Registry;
use rookery_edge::{convert, decision::Call};
use rookery_proto::{
    monitoring::v1::{
        Cursor, ListLogLevelsRequest, ListLogLevelsResponse, LogEvent, LogField, LogLevelChange,
        NodeAnswer, NodeLogLevels, NodeProgress, SetLogLevelRequest, SetLogLevelResponse,
        TailLogsRequest, TailLogsResponse,
    },
    peer::v1::{DiagnosticAnswer, diagnostic_call::Call as NodeCall},
};
use tonic::Status;
use tracing::Level;

use crate::{
    Services,
    contract::Answers,
    diagnostics::{
        Nodes,
        feed::{self, Feed},
        filter_text,
        stream::{self, Record},
    },
    limits,
    monitoring::name_of,
    request_id,
};

service! {
    /// The log service.
}

impl Service {
    pub(crate) async fn tail_logs(
        &self,
        call: Call<TailLogsRequest>,
    ) -> Result<Answers<TailLogsResponse>, Status> {
        Filter::parse(&call.message)?;
        let mut request = call.message.clone();
        let nodes = Nodes::parse(&std::mem::take(&mut request.nodes), &call.context.registry)?;
        let after = std::mem::take(&mut request.after);
        // The filter is not recorded, because an Operator may search for a secret.
        let record = Record {
            operation: ServerOperation::WatchAdminLogs,
            target: nodes.audit_target(),
            details: String::new(),
        };
        stream::open(&self.0, call, record, move |sink| feed::follow(request, nodes, after, sink))
            .await
    }

    pub(crate) async fn set_log_level(
        &self,
        call: Call<SetLogLevelRequest>,
    ) -> Result<SetLogLevelResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let id = request_id(&request.request_id)?;
        let details = Change::parse(&request)?.description;
        let nodes = match request.node.as_str() {
            "" => Nodes::default(),
            _ => Nodes::parse(std::slice::from_ref(&request.node), &context.registry)?,
        };
        let operation = ServerOperation::ConfigureAdminLogs;
        self.0.audited_as(&context, Some(id), operation, &nodes.audit_target(), &details).await?;
        let (nodes, call) = (nodes.members(&context.registry), NodeCall::SetLogLevel(request));
        let answers = self.0.diagnose_all(&permit, nodes, call, limits::DIAGNOSTIC_TIMEOUT).await;
        Ok(SetLogLevelResponse { nodes: answers.into_iter().map(node_levels).collect() })
    }

    pub(crate) async fn list_log_levels(
        &self,
        call: Call<ListLogLevelsRequest>,
    ) -> Result<ListLogLevelsResponse, Status> {
        let Call { message, permit, context, .. } = call;
        let (nodes, call) =
            (Nodes::default().members(&context.registry), NodeCall::LogLevels(message));
        let answers = self.0.diagnose_all(&permit, nodes, call, limits::DIAGNOSTIC_TIMEOUT).await;
        Ok(ListLogLevelsResponse {
            nodes: answers.into_iter().map(node_levels).collect(),
            targets: levels::TARGETS.iter().map(|target| (*target).to_owned()).collect(),
        })
    }
}

fn node_levels((node, answer): (NodeAnswer, DiagnosticAnswer)) -> NodeLogLevels {
    NodeLogLevels { node: Some(node), ..answer.levels.unwrap_or_default() }
}

impl Feed for TailLogsRequest {
    type Item = LogEvent;
    type Response = TailLogsResponse;

    fn follows(&self) -> bool {
        self.follow
    }

    fn call(&self, after: Option<Cursor>) -> NodeCall {
        NodeCall::Logs(Self { after: Vec::from_iter(after), ..self.clone() })
    }

    fn items(page: DiagnosticAnswer, node: &str, registry: &Registry) -> Vec<LogEvent> {
        let mut events = page.events;
        for event in &mut events {
            event.node = node.to_owned();
            let names: Vec<_> = event.fields.iter().filter_map(|it| name(it, registry)).collect();
            event.fields.extend(names);
        }
        events
    }

    fn time(event: &LogEvent) -> i64 {
        event.at_unix_ms
    }

    fn response(events: Vec<LogEvent>, nodes: Vec<NodeProgress>) -> TailLogsResponse {
        TailLogsResponse { events, nodes }
    }
}

/// Returns a field with the name of the database or certificate that `field` identifies. The log itself has only IDs.
fn name(field: &LogField, registry: &Registry) -> Option<LogField> {
    let value = match field.name.as_str() {
        "database" => registry.database_by_id(DatabaseId(field.value.parse().ok()?))?.name.clone(),
        "certificate" => name_of(&field.value, registry),
        _ => return None,
    };
    (!value.is_empty()).then(|| LogField { name: format!("{}_name", field.name), value })
}

/// Returns a page of this node's events.
pub(crate) fn read_here(request: &TailLogsRequest) -> Result<DiagnosticAnswer, Status> {
    let filter = Filter::parse(request)?;
    let mut unread = recent::events(feed::position(&request.after));
    if let Some(last) = request.last.filter(|_| request.after.is_empty()) {
        let newest = unread.items.iter().enumerate().rev().filter(|(_, it)| filter.matches(it));
        let first = newest.take(last as usize).map(|(index, _)| index).min();
        let first = first.unwrap_or(unread.items.len());
        unread.items.drain(..first);
    }
    let select = |event: &recent::LogEvent| filter.matches(event).then(|| message(event));
    let (events, answer) = feed::page(&unread, select);
    Ok(DiagnosticAnswer { events, ..answer })
}

fn message(event: &recent::LogEvent) -> LogEvent {
    let fields = event.fields.iter();
    let fields =
        fields.map(|(name, value)| LogField { name: (*name).to_owned(), value: value.clone() });
    LogEvent {
        at_unix_ms: event.at.0,
        node: String::new(),
        level: level_name(event.level),
        target: event.target.to_owned(),
        place: format!("{}:{}", event.file, event.line),
        message: event.message.clone(),
        fields: fields.collect(),
    }
}

pub(crate) fn level_name(level: Level) -> String {
    level.as_str().to_ascii_lowercase()
}

/// Returns the log levels of this node.
pub(crate) fn levels_here(services: &Services) -> DiagnosticAnswer {
    let changes = levels::changes().into_iter().map(|(target, level, left)| LogLevelChange {
        target: target.to_owned(),
        level: level_name(level),
        left_seconds: left.as_secs() + u64::from(left.subsec_nanos() > 0),
    });
    let levels = NodeLogLevels {
        node: None,
        configured: services.consensus.local.configuration().log.level.clone(),
        changes: changes.collect(),
    };
    DiagnosticAnswer { levels: Some(levels), ..DiagnosticAnswer::default() }
}

/// Changes a log level of this node.
pub(crate) fn set_level_here(
    services: &Services,
    request: &SetLogLevelRequest,
) -> Result<DiagnosticAnswer, Status> {
    let Change { target, level, duration, description } = Change::parse(request)?;
    // This comes first, because the new level may suppress it.
    tracing::info!(change = description, "an administrator changed a log level");
    levels::set(target, level, duration);
    Ok(levels_here(services))
}

/// A validated filter for events.
struct Filter {
    level: Level,
    target: String,
    text: String,
}

impl Filter {
    fn parse(request: &TailLogsRequest) -> Result<Self, Status> {
        let level = match request.level.as_str() {
            "" => Some(Level::DEBUG),
            name => levels::parse(name),
        };
        let invalid = || convert::invalid("level", "must be error, warn, info or debug");
        Ok(Self {
            level: level.ok_or_else(invalid)?,
            target: filter_text("target", &request.target)?,
            text: filter_text("text", &request.text)?,
        })
    }

    fn matches(&self, event: &recent::LogEvent) -> bool {
        let has_text = |text: &str| text.to_lowercase().contains(&self.text);
        event.level <= self.level
            && event.target.starts_with(&self.target)
            && (self.text.is_empty()
                || has_text(&event.message)
                || event.fields.iter().any(|(name, value)| has_text(&format!("{name}={value}"))))
    }
}

/// A validated change of a log level.
struct Change {
    target: Target,
    /// `None` restores the configured level.
    level: Option<Level>,
    duration: Duration,
    description: String,
}

impl Change {
    fn parse(request: &SetLogLevelRequest) -> Result<Self, Status> {
        let refuse = |field: &str| {
            let why = format!(
                "is not allowed. Use the level error, warn, info, debug or default, and one of the targets {}",
                levels::TARGETS.join(", ")
            );
            convert::invalid(field, why)
        };
        let name = match request.target.as_str() {
            "" => levels::ALL_TARGETS,
            name => name,
        };
        let target = Target::named(name).ok_or_else(|| refuse("target"))?;
        let level = match request.level.as_str() {
            "default" => None,
            level => Some(levels::parse(level).ok_or_else(|| refuse("level"))?),
        };
        let duration = match request.seconds {
            0 => limits::LOG_LEVEL_TIME_DEFAULT,
            seconds => Duration::from_secs(seconds.into()),
        };
        if duration > limits::LOG_LEVEL_TIME_MAX {
            return Err(convert::invalid("seconds", "must not be more than 24 hours"));
        }
        let description = match level {
            Some(level) => format!("{name}={} for {} s", level_name(level), duration.as_secs()),
            None => format!("{name}=default"),
        };
        Ok(Self { target, level, duration, description })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rookery_base::names::Timestamp;

    use super::*;

    #[test]
    fn event_matches_if_level_target_and_text_match() {
        let event = recent::LogEvent {
            at: Timestamp(1),
            level: Level::INFO,
            target: "rookery_raft::channel",
            file: "channel.rs",
            line: 1,
            message: "Channel open".to_owned(),
            fields: vec![("peer", "2".to_owned())],
        };
        for (level, target, text, expected) in [
            ("", "", "", true),
            ("info", "rookery_raft", "channel OPEN", true),
            ("debug", "", "peer=2", true),
            ("warn", "", "", false),
            ("", "rookery_edge", "", false),
            ("", "", "peer=3", false),
        ] {
            let request = TailLogsRequest {
                level: level.to_owned(),
                target: target.to_owned(),
                text: text.to_owned(),
                ..TailLogsRequest::default()
            };
            assert_eq!(Filter::parse(&request).unwrap().matches(&event), expected, "{request:?}");
        }
    }
}
