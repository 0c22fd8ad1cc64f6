//! Compiles the .proto files into client and server code, using protox instead of protoc.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    error::Error,
    fmt::Write as _,
    fs,
    path::PathBuf,
};

use prost::Message as _;
use prost_types::{
    DescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};
use protox::prost_reflect::{
    DescriptorPool, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor, ServiceDescriptor,
    Value,
};

/// The protobuf packages. Each one becomes a module of this crate.
const AREAS: &[&str] = &[
    "admin",
    "audit",
    "backup",
    "cluster",
    "config",
    "console",
    "database",
    "document",
    "exchange",
    "index",
    "log",
    "monitoring",
    "operation",
    "peer",
    "security",
    "task",
];
/// The packages in the folder `internal`. Only nodes and the command line use them.
const INTERNAL_AREAS: &[&str] = &["admin", "log", "peer"];
/// The options that this build script reads. They are not part of the descriptors for clients.
const OPTIONS: &str = "rookery/options/v1/options.proto";
/// Messages that are read from files. They are checked like requests.
const FROM_FILES: &[&str] = &[".rookery.log.v1.BackupItem", ".rookery.log.v1.BackupManifest"];
/// Default maximum request size, in KiB.
const REQUEST_KIB: u32 = 64;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let mut files = Vec::new();
    for area in AREAS {
        let root = if INTERNAL_AREAS.contains(area) { "internal/" } else { "" };
        let folder = PathBuf::from(format!("{root}rookery/{area}/v1"));
        println!("cargo:rerun-if-changed={}", folder.display());
        for entry in fs::read_dir(&folder)? {
            files.push(entry?.path());
        }
    }
    println!("cargo:rerun-if-changed={OPTIONS}");
    files.sort_by_key(|path| path.strip_prefix("internal").unwrap_or(path).to_owned());
    // A file is named after the first of these folders that contains it.
    let mut compiler = protox::Compiler::new(["internal", "."])?;
    compiler.include_source_info(true).open_files(&files)?;
    let contract = Contract { pool: compiler.descriptor_pool() };
    let mut descriptors = compiler.file_descriptor_set();
    for file in &mut descriptors.file {
        file.dependency.retain(|import| import != OPTIONS);
    }
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    fs::write(out.join("shapes.rs"), shapes(&contract, &descriptors)?)?;
    fs::write(out.join("rpcs.rs"), rpcs(&contract)?)?;
    fs::write(
        out.join("commands.rs"),
        commands(&contract, "cluster")? + &commands(&contract, "database")?,
    )?;
    let secret = contract.secret_messages();
    fs::write(out.join("secret.rs"), secret_messages(&secret))?;
    tonic_prost_build::configure()
        .codec_path("crate::codec::CountingCodec")
        .btree_map(".")
        .bytes(".rookery.log.v1.Entry")
        .skip_debug(secret.iter().map(|name| format!(".{name}")))
        .compile_fds(descriptors)?;
    Ok(())
}

/// The protobuf definitions, including custom options.
struct Contract {
    pool: DescriptorPool,
}

impl Contract {
    fn services(&self) -> impl Iterator<Item = ServiceDescriptor> {
        self.pool.services().filter(|service| service.package_name().starts_with("rookery."))
    }

    fn field_option(&self, field: &FieldDescriptor, name: &str) -> Option<Value> {
        let option = self.pool.get_extension_by_name(&format!("rookery.options.v1.{name}"))?;
        let options = field.options();
        options.has_extension(&option).then(|| options.get_extension(&option).into_owned())
    }

    /// Returns the full names of the messages that contain a password, a key or a token.
    fn secret_messages(&self) -> BTreeSet<String> {
        let secret = |message: &MessageDescriptor| {
            message.fields().any(|field| self.field_option(&field, "secret").is_some())
        };
        let messages = self.pool.all_messages().filter(secret);
        messages.map(|message| message.full_name().to_owned()).collect()
    }
}

/// The declared options of an RPC.
struct Options {
    /// The list in the `rpcs` macro that this RPC belongs to; one of [`LISTS`].
    list: &'static str,
    /// Variant of `ServerOperation` or `DatabaseOperation`.
    operation: String,
    /// Variant of `RpcRule`, in the lists that allow both. Otherwise empty.
    rule: &'static str,
    request_bytes_max: u32,
}

impl Options {
    fn of(contract: &Contract, rpc: &MethodDescriptor) -> Result<Self> {
        let missing = || format!("{} needs the option rookery.options.v1.rpc", rpc.full_name());
        let option = contract.pool.get_extension_by_name("rookery.options.v1.rpc");
        let (option, options) = (option.ok_or_else(missing)?, rpc.options());
        let value = options.get_extension(&option);
        let declared = value.as_message().ok_or_else(missing)?;
        let text = |name: &str| {
            let value = declared.get_field_by_name(name)?;
            value.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
        };
        let is = |name: &str| {
            declared.get_field_by_name(name).is_some_and(|it| it.as_bool() == Some(true))
        };
        let (list, operation) = match (text("server"), text("database")) {
            (None, Some(database)) if rpc.is_client_streaming() => ("duplex", database),
            (Some(server), _) if rpc.is_client_streaming() => ("duplex", server),
            (Some(server), _) if is("on_database") => ("database_streams", server),
            (Some(server), _) if is("always") => ("always", server),
            (Some(server), _) if rpc.is_server_streaming() => ("streams", server),
            (Some(server), _) => ("server", server),
            (None, Some(database)) if rpc.is_server_streaming() => ("database_streams", database),
            (None, Some(database)) if is("read") => ("reads", database),
            (None, Some(database)) => ("database", database),
            (None, None) if is("owner") => ("owner", "none".to_owned()),
            (None, None) if is("peer") => ("peer", "peer-call".to_owned()),
            (None, None) => return Err(missing().into()),
        };
        let rule = match list {
            "database_streams" | "duplex" if text("server").is_some() => "Server",
            "database_streams" | "duplex" => "Database",
            _ => "",
        };
        let kib = declared.get_field_by_name("request_kib").and_then(|it| it.as_u32());
        let kib = kib.filter(|kib| *kib != 0).unwrap_or(REQUEST_KIB);
        Ok(Self { list, operation: camel(&operation), rule, request_bytes_max: kib * 1024 })
    }
}

/// The lists of RPCs that the `rpcs` macro contains for each service.
const LISTS: [&str; 9] = [
    "server",
    "database",
    "reads",
    "always",
    "streams",
    "database_streams",
    "duplex",
    "owner",
    "peer",
];

/// Generates the `rpcs` macro and the request traits.
fn rpcs(contract: &Contract) -> Result<String> {
    let mut rows = String::new();
    let mut requests = String::new();
    let mut names = BTreeSet::new();
    for service in contract.services() {
        let area = service.package_name().split('.').nth(1).unwrap_or_default().to_owned();
        let module = snake(service.name().trim_end_matches("Service"));
        let (name, snake_name) = (service.name(), snake(service.name()));
        writeln!(
            rows,
            "{area} {module} {name} {snake_name}_server {name}Server {snake_name}_client {name}Client {{"
        )?;
        let rpcs = service.methods().map(|rpc| Ok((Options::of(contract, &rpc)?, rpc)));
        let rpcs = rpcs.collect::<Result<Vec<_>>>()?;
        for list in LISTS {
            writeln!(rows, "{list} {{")?;
            for (options, rpc) in rpcs.iter().filter(|(options, _)| options.list == list) {
                if !names.insert(rpc.name().to_owned()) {
                    return Err(format!("two RPCs have the name {}", rpc.name()).into());
                }
                rows += &row(contract, options, rpc);
                if list != "peer" {
                    requests += &request(&area, options, rpc)?;
                }
            }
            writeln!(rows, "}}")?;
        }
        writeln!(rows, "}}")?;
    }
    Ok(format!(
        "/// Hands all RPCs to a macro, by service and by who may call them. Columns: comment, method, request, response,\n\
         /// operation, type of its stream, full name, largest request in bytes, whether the response holds a secret.\n\
         /// In `database_streams` and `duplex`, the kind of rule precedes the method.\n\
         #[macro_export]\nmacro_rules! rpcs {{ ($callback:ident) => {{ $callback! {{\n{rows}}} }} }}\n{requests}"
    ))
}

fn row(contract: &Contract, options: &Options, rpc: &MethodDescriptor) -> String {
    let secret = contract.secret_messages().contains(rpc.output().full_name());
    format!(
        "#[doc = {:?}] {} {} {} {} {} {}Stream {:?} {} {secret};\n",
        comment(rpc),
        options.rule,
        snake(rpc.name()),
        rpc.input().name(),
        rpc.output().name(),
        options.operation,
        rpc.name(),
        format!("{}/{}", rpc.parent_service().full_name(), rpc.name()),
        options.request_bytes_max,
    )
}

/// Generates the trait implementations for a request type: its request ID, its page token and its database.
fn request(area: &str, options: &Options, rpc: &MethodDescriptor) -> Result<String> {
    let input = rpc.input();
    let path = format!("{area}::v1::{}", input.name());
    let body = match input.get_field_by_name("request_id") {
        Some(_) => "fn request_id(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }",
        None => "",
    };
    let mut code = format!("impl Request for {path} {{ {body} }}\n");
    if input.get_field_by_name("page_token").is_some() && !rpc.is_server_streaming() {
        let page = format!("{area}::v1::{}", rpc.output().name());
        writeln!(
            code,
            "impl PageRequest for {path} {{ fn page_token(&mut self) -> &mut String {{ &mut self.page_token }} }}\n\
             impl Page for {page} {{ fn next_page_token(&mut self) -> &mut String {{ &mut self.next_page_token }} }}"
        )?;
    }
    if matches!(options.list, "database" | "reads" | "database_streams" | "duplex") {
        let name = database_name(area, &input);
        let name = name.ok_or_else(|| format!("{} has no database field", input.full_name()))?;
        let stale = match input.get_field_by_name("stale_ok") {
            Some(_) => "fn allows_stale(&self) -> bool { self.stale_ok }",
            None => "",
        };
        writeln!(
            code,
            "impl DatabaseRequest for {path} {{ fn database(&self) -> &str {{ {name} }} {stale} }}"
        )?;
    }
    if rpc.is_client_streaming() {
        writeln!(
            code,
            "impl DuplexRequest for {path} {{ type Response = {area}::v1::{}; const PATH: &'static str = \"/{}/{}\"; }}",
            rpc.output().name(),
            rpc.parent_service().full_name(),
            rpc.name(),
        )?;
    }
    Ok(code)
}

/// Returns the expression for the database name in a request: a field of its own, or a field of the header that is
/// the first case of its oneof.
fn database_name(area: &str, input: &MessageDescriptor) -> Option<String> {
    let field = ["database", "name"].into_iter().find(|it| input.get_field_by_name(it).is_some());
    if let Some(field) = field {
        return Some(format!("&self.{field}"));
    }
    let oneof = input.oneofs().next()?;
    let header = oneof.fields().next()?;
    Some(format!(
        "if let Some({area}::v1::{}::{}::{}(header)) = &self.{} {{ &header.database }} else {{ \"\" }}",
        snake(input.name()),
        camel(&oneof.name().replace('_', "-")),
        camel(&header.name().replace('_', "-")),
        oneof.name(),
    ))
}

/// Generates the `cluster_commands` or the `database_commands` macro.
fn commands(contract: &Contract, group: &str) -> Result<String> {
    let name = format!("rookery.log.v1.{}Command", camel(group));
    let message = contract.pool.get_message_by_name(&name).ok_or(format!("{name} is missing"))?;
    let mut rows = String::new();
    for field in message
        .fields()
        .filter(|it| it.containing_oneof().is_some_and(|oneof| oneof.name() == "command"))
    {
        let Kind::Message(command) = field.kind() else {
            return Err(format!("{} is not a message", field.full_name()).into());
        };
        writeln!(rows, "{} {};", camel(&field.name().replace('_', "-")), command.name())?;
    }
    Ok(format!(
        "/// Hands all commands of a {group} group to a macro: variant and message.\n\
         #[macro_export]\nmacro_rules! {group}_commands {{ ($callback:ident) => {{ $callback! {{\n{rows}}} }} }}\n"
    ))
}

/// Returns an RPC's comment as a single line.
fn comment(rpc: &MethodDescriptor) -> String {
    let file = rpc.parent_file();
    let info = file.file_descriptor_proto().source_code_info.as_ref();
    let locations = info.map_or(&[][..], |info| &info.location);
    let found = locations.iter().find(|location| location.path == rpc.path());
    let text = found.map_or("", |location| location.leading_comments());
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Generates `Debug` for messages with a secret. It prints only the name of the message, so that no log line, error or
/// failed test contains the secret.
fn secret_messages(names: &BTreeSet<String>) -> String {
    let implementation = |name: &String| {
        let path = name.trim_start_matches("rookery.").replace('.', "::");
        let short = name.rsplit('.').next().unwrap_or(name);
        format!(
            "impl std::fmt::Debug for crate::{path} {{ fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {{ \
             f.debug_struct({short:?}).finish_non_exhaustive() }} }}\n"
        )
    };
    names.iter().map(implementation).collect()
}

/// Converts `set-database-limit` to `SetDatabaseLimit`.
fn camel(name: &str) -> String {
    let word = |word: &str| word[..1].to_uppercase() + &word[1..];
    name.split('-').filter(|it| !it.is_empty()).map(word).collect()
}

/// Converts `WhoAmI` to `who_am_i`, matching tonic's method names.
fn snake(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.extend(letter.to_lowercase());
    }
    snake
}

/// Generates a `Shape` for each request type, and a list of all requests. `codec.rs` uses the shapes to count elements.
fn shapes(contract: &Contract, descriptors: &FileDescriptorSet) -> Result<String> {
    let mut messages = BTreeMap::new();
    for file in &descriptors.file {
        collect(&format!(".{}", file.package()), &file.message_type, &mut messages);
    }
    let mut requests = BTreeMap::new();
    let mut received = BTreeMap::new();
    for file in &descriptors.file {
        let among_members = file.package() == "rookery.peer.v1";
        for service in &file.service {
            for method in &service.method {
                received.entry(method.output_type()).or_insert(false);
                *received.entry(method.input_type()).or_default() |= !among_members;
                if !among_members {
                    let rpc = format!("{}.{}/{}", file.package(), service.name(), method.name());
                    requests.insert(rpc, method.input_type());
                }
            }
        }
    }
    received.extend(FROM_FILES.iter().map(|name| (*name, true)));
    let mut code = String::new();
    let mut open: Vec<&str> = requests.values().chain(FROM_FILES).copied().collect();
    let mut written = BTreeSet::new();
    while let Some(name) = open.pop() {
        if written.insert(name) {
            let message = messages.get(name).ok_or_else(|| format!("{name} is not declared"))?;
            writeln!(
                code,
                "static {}: Shape = Shape(&[{}]);",
                constant(name),
                fields(contract, name, message)?
            )?;
            open.extend(
                message
                    .field
                    .iter()
                    .map(|it| it.type_name())
                    .filter(|it| messages.contains_key(*it)),
            );
        }
    }
    for (name, is_request) in &received {
        let shape =
            if *is_request { format!("Some(&{})", constant(name)) } else { "None".to_owned() };
        let path = name.trim_start_matches(".rookery.").replace('.', "::");
        writeln!(
            code,
            "impl Received for crate::{path} {{ const SHAPE: Option<&'static Shape> = {shape}; }}"
        )?;
    }
    writeln!(code, "pub static REQUESTS: &[(&str, &Shape)] = &[")?;
    for (rpc, name) in &requests {
        writeln!(code, "({rpc:?}, &{}),", constant(name))?;
    }
    writeln!(code, "];")?;
    Ok(code)
}

fn collect<'a>(
    scope: &str,
    from: &'a [DescriptorProto],
    messages: &mut BTreeMap<String, &'a DescriptorProto>,
) {
    for message in from {
        let name = format!("{scope}.{}", message.name());
        collect(&name, &message.nested_type, messages);
        messages.insert(name, message);
    }
}

fn constant(name: &str) -> String {
    name.trim_start_matches('.').replace('.', "_").to_uppercase()
}

/// Returns the fields of a message that can contain many elements.
fn fields(contract: &Contract, name: &str, message: &DescriptorProto) -> Result<String> {
    let mut code = String::new();
    let mut bounds = 0;
    for field in &message.field {
        let repeated = field.label() == Label::Repeated;
        let kind = match field.r#type() {
            Type::Message => format!("Kind::Message(&{})", constant(field.type_name())),
            Type::Group => return Err(format!("{name}.{} is a group", field.name()).into()),
            _ if !repeated => continue,
            Type::String | Type::Bytes => continue,
            Type::Fixed32 | Type::Sfixed32 | Type::Float => "Kind::Fixed(4)".to_owned(),
            Type::Fixed64 | Type::Sfixed64 | Type::Double => "Kind::Fixed(8)".to_owned(),
            _ => "Kind::Varints".to_owned(),
        };
        let described = contract.pool.get_message_by_name(name.trim_start_matches('.'));
        let described = described.and_then(|message| message.get_field_by_name(field.name()));
        let bound =
            described.and_then(|field| contract.field_option(&field, "items_max")?.as_u32());
        let bound = bound.map(|most| (field.name(), most));
        bounds += usize::from(bound.is_some());
        write!(code, "Field {{ number: {}, kind: {kind}, bound: {bound:?} }},", field.number())?;
    }
    if bounds > 1 {
        return Err(
            format!("{name} has two fields with limits of their own; codec.rs counts one").into()
        );
    }
    Ok(code)
}
