//! Generates `docs/reference/rpcs.md` and `errors.md`. This crate sees the contract, its access rules and its routes.

use std::path::Path;

use prost_reflect::{DescriptorPool, FieldDescriptor, FileDescriptor, Kind, MethodDescriptor};
use rookery_authz::RpcRule;
use rookery_base::markdown;
use rookery_edge::metrics::code_name;
use rookery_proto::Reason;
use tonic::Code;

use crate::routes::{Action, ROUTES};

const RPCS_INTRODUCTION: &str = "
These are the gRPC services of the client port, from the files in `proto/rookery`. \
[Writing a client](../writing-a-client.md) explains how to call them, and [HTTP](../http.md) how their routes take \
parameters. [Errors](errors.md) lists the reasons of failures.

Each method names the least that its caller needs. Operators and Cluster Admins have access to all databases. Some \
requests need more, such as those that change a Cluster Admin; see [Clearances](../clearances.md).
";

const ERRORS_INTRODUCTION: &str = "
Every error of a node has a stable reason. Tasks, operations and the audit log use the same reasons. Later versions may \
add reasons, so handle an unknown one by its gRPC code. [Writing a client](../writing-a-client.md#read-errors) says \
where a program finds the reason.

The column \"retry\" says whether to send the same request again, **with the same request ID** and on another node if \
possible. The client libraries do this for you; see [Retry calls](../writing-a-client.md#retry-calls).
";

/// The path of the `package` statement in a `FileDescriptorProto`.
const PACKAGE: &[i32] = &[2];

#[test]
fn reference_of_errors_is_current() {
    let mut page = markdown::page("Errors", "proto/src/reason.rs") + ERRORS_INTRODUCTION;
    page += &markdown::table(&["reason", "gRPC code", "retry", "meaning"]);
    let mut reasons = Reason::DESCRIPTIONS.to_vec();
    reasons.sort_by_key(|(reason, ..)| reason.as_str());
    for (reason, code, meaning) in reasons {
        assert!(!meaning.is_empty(), "{reason} needs a comment in proto/src/reason.rs");
        let (name, meaning) = (format!("`{reason}`"), markdown::line(meaning));
        page += &markdown::row(&[&name, code_name(code), retry(reason, code), &meaning]);
    }
    expect_test::expect_file!["../../../docs/reference/errors.md"].assert_eq(&page);
}

/// Applies the retry rules of `docs/writing-a-client.md`.
fn retry(reason: Reason, code: Code) -> &'static str {
    if reason == Reason::NotFormed {
        "on other nodes"
    } else if reason == Reason::RightsChanged {
        "resume the stream"
    } else if code == Code::DeadlineExceeded {
        "yes, except queries"
    } else if code == Code::ResourceExhausted {
        "if it has `RetryInfo`"
    } else if code == Code::Unavailable && !reason.as_str().starts_with("DESTINATION_") {
        "yes"
    } else {
        "no"
    }
}

#[test]
fn reference_of_rpcs_is_current() {
    let pool = DescriptorPool::decode(rookery_proto::DESCRIPTORS).unwrap();
    // The other files are below `proto/internal`.
    let public = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto");
    let mut files: Vec<_> = pool.files().filter(|it| public.join(it.name()).is_file()).collect();
    files.sort_by_key(|file| file.name().to_owned());

    let mut page = markdown::page("RPCs", "the .proto files") + RPCS_INTRODUCTION;
    page += &markdown::table(&["service", "package", "methods"]);
    for service in files.iter().flat_map(|file| file.services()) {
        let methods: Vec<String> = service.methods().map(|rpc| link(rpc.name())).collect();
        let package = format!("`{}`", service.package_name());
        page += &markdown::row(&[&link(service.name()), &package, &methods.join(", ")]);
    }
    page.extend(files.iter().map(describe_file));

    let headings = page.lines().filter(|line| line.starts_with("###"));
    let mut anchors: Vec<_> =
        headings.map(|line| line.trim_start_matches('#').to_lowercase()).collect();
    anchors.sort();
    for pair in anchors.windows(2) {
        assert_ne!(pair[0], pair[1], "two elements have the same name, so links are ambiguous");
    }
    expect_test::expect_file!["../../../docs/reference/rpcs.md"].assert_eq(&page);
}

fn describe_file(file: &FileDescriptor) -> String {
    let mut text = section(file, PACKAGE, "##", file.name());
    for service in file.services() {
        text += &section(file, service.path(), "###", service.name());
        text.extend(service.methods().map(|rpc| describe_rpc(&rpc)));
    }
    let pool = file.parent_pool();
    for message in pool.all_messages().filter(|it| it.parent_file() == *file && !it.is_map_entry())
    {
        text += &section(file, message.path(), "###", message.name());
        let rows: String = message.fields().map(|field| field_row(&field)).collect();
        if rows.is_empty() {
            text += "\nNo fields.\n";
        } else {
            text += &markdown::table(&["field", "number", "type", "meaning"]);
            text += &rows;
        }
    }
    for kind in pool.all_enums().filter(|it| it.parent_file() == *file) {
        text += &section(file, kind.path(), "###", kind.name());
        text += &markdown::table(&["value", "number", "meaning"]);
        for value in kind.values() {
            let (name, number) = (format!("`{}`", value.name()), value.number().to_string());
            text += &markdown::row(&[&name, &number, &markdown::line(comment(file, value.path()))]);
        }
    }
    text
}

fn describe_rpc(rpc: &MethodDescriptor) -> String {
    let name = format!("{}/{}", rpc.parent_service().full_name(), rpc.name());
    let declared = rookery_authz::rpcs().find(|it| it.name == name).unwrap();
    let (needs, operation) = match declared.rule {
        RpcRule::Server(operation) => (operation.rule().words(), operation.name()),
        RpcRule::Database(operation) => (operation.rule().words(), operation.name()),
        RpcRule::AdminSocket => panic!("{name} belongs in proto/internal"),
    };
    let stream = |is_stream: bool| if is_stream { "a stream of " } else { "" };
    let mut text = section(&rpc.parent_file(), rpc.path(), "####", rpc.name());
    text += &format!(
        "\n- Request: {}{}, at most {} KiB a message\n- Response: {}{}\n- Requires: {needs} (operation `{operation}`)\n",
        stream(rpc.is_client_streaming()),
        link(rpc.input().name()),
        declared.request_bytes_max / 1024,
        stream(rpc.is_server_streaming()),
        link(rpc.output().name()),
    );
    for (path, routes) in ROUTES.iter() {
        for route in routes {
            // The route of the OpenAPI description borrows only the access rule of its RPC.
            if route.rpc.full_name() == rpc.full_name() && route.action != Action::Describe {
                text += &format!("- HTTP: `{} {path}`\n", route.method);
            }
        }
    }
    text
}

fn field_row(field: &FieldDescriptor) -> String {
    let (file, kind) = (field.parent_file(), field.kind());
    let kind = if let Some(entry) = kind.as_message().filter(|_| field.is_map()) {
        let (key, value) = (entry.map_entry_key_field(), entry.map_entry_value_field());
        format!("map from {} to {}", type_name(&key.kind()), type_name(&value.kind()))
    } else if field.is_list() {
        format!("repeated {}", type_name(&kind))
    } else if field.field_descriptor_proto().proto3_optional() {
        format!("optional {}", type_name(&kind))
    } else {
        type_name(&kind)
    };
    let mut meaning = comment(&file, field.path()).to_owned();
    if let Some(oneof) = field.containing_oneof().filter(|oneof| oneof.fields().len() > 1) {
        meaning += &format!(" A case of `{}`. {}", oneof.name(), comment(&file, oneof.path()));
    }
    let (name, number) = (format!("`{}`", field.name()), field.number().to_string());
    markdown::row(&[&name, &number, &kind, &markdown::line(&meaning)])
}

fn type_name(kind: &Kind) -> String {
    let name = kind.as_message().map(|it| it.name()).or(kind.as_enum().map(|it| it.name()));
    name.map_or_else(|| format!("{kind:?}"), link)
}

fn link(name: &str) -> String {
    format!("[{name}](#{})", name.to_lowercase())
}

/// Returns a heading, and the comment of the element at `path` below it.
fn section(file: &FileDescriptor, path: &[i32], level: &str, title: &str) -> String {
    let mut text = format!("\n{level} {title}\n");
    for paragraph in comment(file, path).split("\n\n").filter(|it| !it.trim().is_empty()) {
        text += &format!("\n{}\n", markdown::line(paragraph));
    }
    text
}

fn comment<'a>(file: &'a FileDescriptor, path: &[i32]) -> &'a str {
    let info = file.file_descriptor_proto().source_code_info.iter();
    let location = info.flat_map(|info| &info.location).find(|location| location.path == path);
    location.map_or("", |location| location.leading_comments())
}
