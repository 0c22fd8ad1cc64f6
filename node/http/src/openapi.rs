//! The OpenAPI 3.1 description, generated from the routes and from the `.proto` files with their comments.

use std::{collections::BTreeMap, sync::LazyLock};

use axum::{body::Body, response::Response};
use http::{Method, StatusCode};
use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use rookery_base::cpu;
use rookery_edge::json::Style;
use serde_json::{Map, Value, json};

use crate::{
    attachments,
    calls::Call,
    problem::{self, Problem},
    routes::{Action, ROUTES, Route, parameter_name},
    streams, unary,
};

/// The parts of the description that do not come from the `.proto` files.
const FRAME: &str = include_str!("openapi.json");

static DESCRIPTION: LazyLock<String> = LazyLock::new(|| describe().to_string());

/// Returns the description if the call of the route is permitted.
pub(crate) async fn answer(call: Call<'_>) -> Result<Response, Problem> {
    let (reply, _) = call.finish(call.with_message(&[])).await?;
    cpu::heavy_step().await;
    Ok(reply.respond(StatusCode::OK, unary::MEDIA_TYPE, Body::from(DESCRIPTION.as_str())))
}

fn describe() -> Value {
    let mut description: Value = serde_json::from_str(FRAME).unwrap_or_default();
    let mut schemas = Schemas::default();
    for (path, routes) in ROUTES.iter() {
        for route in routes {
            let method = route.method.as_str().to_ascii_lowercase();
            description["paths"][path.as_str()][method.as_str()] =
                operation(&mut schemas, path, route);
        }
    }
    for (name, schema) in schemas.components {
        description["components"]["schemas"][name.as_str()] = schema;
    }
    description["info"]["version"] = json!(env!("CARGO_PKG_VERSION"));
    description
}

fn operation(schemas: &mut Schemas, path: &str, route: &Route) -> Value {
    let rpc = &route.rpc;
    let id = match route.action == Action::Rpc {
        true => format!("Call{}", rpc.name()),
        false => format!("{:?}", route.action),
    };
    let text = match explanation(route.action) {
        Some(text) => text.to_owned(),
        None => schemas.comment(&rpc.parent_file(), rpc.path()),
    };
    let service = rpc.parent_service();
    let tag = if route.action == Action::Rpc { service.name() } else { "Resources" };
    let mut operation = json!({ "operationId": id, "tags": [tag], "description": text });
    operation["parameters"] = Value::Array(parameters(schemas, path, route));
    for &(media_type, field) in route.bodies() {
        operation["requestBody"]["content"][media_type]["schema"] = match field {
            "" => schemas.message(&route.input, route.style()),
            "patch.json_patch" => reference("schemas", "JsonPatch"),
            _ => json!({ "type": "object" }),
        };
    }
    if route.action == Action::PutAttachment {
        operation["requestBody"]["content"][attachments::MEDIA_TYPE] = json!({});
    }
    if let Some(body) = operation.get_mut("requestBody") {
        body["required"] = json!(true);
    }
    operation["responses"] = responses(schemas, route);
    operation
}

/// Returns the description of a route that differs from its RPC.
fn explanation(action: Action) -> Option<&'static str> {
    match action {
        Action::CreateDocument => {
            Some("Stores a new document. Its ID is `id`, a slash and the next number.")
        }
        Action::Query => Some(
            "Runs a query. Each line of the response is an object with one member: `row` or `included` (a `Document`), \
             and at the end `summary` (a `QuerySummary`) or `error` (a `Problem`).",
        ),
        Action::WatchChanges => Some(
            "Streams changes as server-sent events: `change` (a `Change`), `cursor` (with `cursor` and `current`), and \
             `error` (a `Problem`) if the stream fails. The ID of an event resumes the feed after it.",
        ),
        Action::GetAttachment => Some("Downloads a file or a part of it. Its etag is its SHA-256."),
        Action::PutAttachment => Some("Uploads a file of up to 256 MiB, with any media type."),
        Action::Describe => Some("Returns this description."),
        Action::GetDocument
        | Action::ListDocuments
        | Action::PutDocument
        | Action::PatchDocument
        | Action::DeleteDocument
        | Action::DeleteAttachment
        | Action::Batch
        | Action::Rpc => None,
    }
}

fn parameters(schemas: &mut Schemas, path: &str, route: &Route) -> Vec<Value> {
    let variables = path.split('/').filter_map(|it| it.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters: Vec<Value> = variables.map(|name| reference("parameters", name)).collect();
    for path in route.query {
        if let Some(field) = find_field(&route.input, path) {
            let schema = schemas.field(&field, Style::Plain);
            parameters
                .push(json!({ "name": parameter_name(path), "in": "query", "schema": schema }));
        }
    }
    let is_download = route.action == Action::GetAttachment;
    let is_conditional =
        route.has_precondition() || is_download || route.action == Action::GetDocument;
    let has_request_id = route.input.get_field_by_name("request_id").is_some();
    for (header, applies) in [
        ("Idempotency-Key", has_request_id && route.method != Method::GET),
        ("If-Match", is_conditional),
        ("If-None-Match", is_conditional),
        ("Range", is_download),
        ("If-Range", is_download),
        ("Last-Event-ID", route.action == Action::WatchChanges),
    ] {
        if applies {
            parameters.push(reference("parameters", header));
        }
    }
    parameters
}

fn find_field(message: &MessageDescriptor, path: &str) -> Option<FieldDescriptor> {
    match path.split_once('.') {
        Some((name, rest)) => {
            find_field(message.get_field_by_name(name)?.kind().as_message()?, rest)
        }
        None => message.get_field_by_name(path),
    }
}

fn responses(schemas: &mut Schemas, route: &Route) -> Value {
    let output = route.rpc.output();
    let (media_type, content) = match route.action {
        Action::GetDocument | Action::Describe => {
            (unary::MEDIA_TYPE, json!({ "schema": { "type": "object" } }))
        }
        Action::GetAttachment => (attachments::MEDIA_TYPE, json!({})),
        Action::Query | Action::WatchChanges => {
            // OpenAPI 3.1 cannot describe the items of a stream. The text of the operation names their schemas.
            for field in output.fields() {
                schemas.field(&field, Style::Plain);
            }
            (
                if route.action == Action::Query { streams::LINES } else { streams::EVENTS },
                json!({}),
            )
        }
        Action::ListDocuments
        | Action::PutDocument
        | Action::CreateDocument
        | Action::PatchDocument
        | Action::DeleteDocument
        | Action::PutAttachment
        | Action::DeleteAttachment
        | Action::Batch
        | Action::Rpc => {
            let schema = schemas.message(&output, route.style());
            (unary::MEDIA_TYPE, json!({ "schema": schema }))
        }
    };
    let action = route.action;
    let is_read = matches!(action, Action::GetDocument | Action::GetAttachment);
    let is_put = matches!(action, Action::PutDocument | Action::CreateDocument);
    let mut responses = json!({});
    for (status, applies) in [
        (StatusCode::OK, action != Action::CreateDocument),
        (StatusCode::CREATED, is_put),
        (StatusCode::PARTIAL_CONTENT, action == Action::GetAttachment),
        (StatusCode::NOT_MODIFIED, is_read),
    ] {
        if !applies {
            continue;
        }
        let mut response = json!({ "description": status.canonical_reason() });
        if status != StatusCode::NOT_MODIFIED {
            response["content"][media_type] = content.clone();
        }
        for (header, applies) in [
            ("ETag", is_read || is_put || action == Action::PatchDocument),
            ("Location", action == Action::CreateDocument),
            ("Content-Range", status == StatusCode::PARTIAL_CONTENT),
            ("Rookery-Collection", action == Action::GetDocument),
            ("Rookery-Content-Type", action == Action::GetAttachment),
        ] {
            if applies {
                response["headers"][header] = reference("headers", header);
            }
        }
        responses[status.as_str()] = response;
    }
    for (class, text) in [("4XX", "The request was refused."), ("5XX", "The request failed.")] {
        responses[class]["description"] = json!(text);
        responses[class]["content"][problem::MEDIA_TYPE]["schema"] =
            reference("schemas", "Problem");
    }
    responses
}

fn reference(kind: &str, name: &str) -> Value {
    let target = format!("#/components/{kind}/{name}");
    json!({ "$ref": target })
}

/// The schemas of the messages that the routes use.
#[derive(Default)]
struct Schemas {
    components: BTreeMap<String, Value>,
    /// The comments of each file, by the path of their element.
    comments: BTreeMap<String, BTreeMap<Vec<i32>, String>>,
}

impl Schemas {
    /// Adds the schema of a message, and returns a reference to it. Only the standard style has the package in its name.
    fn message(&mut self, message: &MessageDescriptor, style: Style) -> Value {
        let name = if style == Style::Plain { message.name() } else { message.full_name() };
        if !self.components.contains_key(name) {
            self.components.insert(name.to_owned(), Value::Null); // Messages can be recursive.
            let mut properties = Map::new();
            for field in message.fields() {
                properties.insert(style.name(&field).to_owned(), self.field(&field, style));
            }
            let schema = json!({ "type": "object", "properties": properties, "additionalProperties": false });
            let text = self.comment(&message.parent_file(), message.path());
            self.components.insert(name.to_owned(), described(schema, &text));
        }
        reference("schemas", name)
    }

    fn field(&mut self, field: &FieldDescriptor, style: Style) -> Value {
        let kind = field.kind();
        let schema = if let Some(entry) = kind.as_message().filter(|_| field.is_map()) {
            let values = self.value(&entry.map_entry_value_field(), style);
            json!({ "type": "object", "additionalProperties": values })
        } else if field.is_list() {
            let items = self.value(field, style);
            json!({ "type": "array", "items": items })
        } else {
            self.value(field, style)
        };
        let mut text = self.comment(&field.parent_file(), field.path());
        if let Some(oneof) = field.containing_oneof().filter(|oneof| oneof.fields().len() > 1) {
            text += &format!(" Excludes the other cases of `{}`.", oneof.name());
        }
        described(schema, text.trim())
    }

    fn value(&mut self, field: &FieldDescriptor, style: Style) -> Value {
        let is_plain = style == Style::Plain;
        match field.kind() {
            Kind::Message(message) => self.message(&message, style),
            Kind::Enum(kind) => {
                let names: Vec<String> = kind.values().map(|it| it.name().to_owned()).collect();
                json!({ "type": "string", "enum": names })
            }
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes if style.nests(field) => json!({}),
            Kind::Bytes => json!({ "type": "string", "format": "byte" }),
            Kind::Float | Kind::Double => json!({ "type": "number" }),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
                json!({ "type": "integer", "format": "int32" })
            }
            Kind::Uint32 | Kind::Fixed32 => {
                json!({ "type": "integer", "minimum": 0, "maximum": u32::MAX })
            }
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 if is_plain => {
                json!({ "type": "integer", "format": "int64" })
            }
            Kind::Uint64 | Kind::Fixed64 if is_plain => json!({ "type": "integer", "minimum": 0 }),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
                json!({ "type": "string", "pattern": "^-?[0-9]{1,19}$" })
            }
            Kind::Uint64 | Kind::Fixed64 => json!({ "type": "string", "pattern": "^[0-9]{1,20}$" }),
        }
    }

    /// Returns the comment above an element of a file, as one line.
    fn comment(&mut self, file: &FileDescriptor, path: &[i32]) -> String {
        let comments = self.comments.entry(file.name().to_owned()).or_insert_with(|| {
            let info = file.file_descriptor_proto().source_code_info.iter();
            let locations = info.flat_map(|info| &info.location);
            locations
                .filter_map(|it| Some((it.path.clone(), it.leading_comments.clone()?)))
                .collect()
        });
        let words = comments.get(path).into_iter().flat_map(|text| text.split_whitespace());
        words.collect::<Vec<&str>>().join(" ")
    }
}

fn described(mut schema: Value, text: &str) -> Value {
    if !text.is_empty() {
        schema["description"] = json!(text);
    }
    schema
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_has_all_references_parameters_and_comments() {
        let description = describe();
        let text = description.to_string();
        for rest in text.split(r##""$ref":"#"##).skip(1) {
            let (target, _) = rest.split_once('"').unwrap();
            assert!(description.pointer(target).is_some_and(Value::is_object), "{target}");
        }
        for route in ROUTES.values().flatten() {
            for path in route.query {
                assert!(find_field(&route.input, path).is_some(), "{path}");
            }
        }
        assert_eq!(description["openapi"], "3.1.0");
        let schemas = &description["components"]["schemas"];
        let plain = &schemas["Document"]["properties"];
        assert_eq!(
            plain["json"],
            json!({ "description": "The JSON object, exactly as it was written." })
        );
        let standard = &schemas["rookery.document.v1.Document"]["properties"];
        assert_eq!(standard["createdUnixMs"]["type"], "string");
        assert!(!text.contains("PeerService") && !text.contains("/rookery.admin."));
    }
}
