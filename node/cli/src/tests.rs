//! Tests for the command tree and the argument parsers.
#![allow(clippy::unwrap_used, clippy::panic)]

use tonic_types::{ErrorDetails, StatusExt as _};

use super::*;

mod reference;

#[test]
fn command_tree_is_valid() {
    Cli::command().debug_assert();
}

/// Returns every command with its path, starting with the root command.
fn commands() -> Vec<(String, clap::Command)> {
    fn below(path: &str, command: &clap::Command, all: &mut Vec<(String, clap::Command)>) {
        all.push((path.to_owned(), command.clone()));
        for subcommand in command.get_subcommands().filter(|it| it.get_name() != "help") {
            below(&format!("{path} {}", subcommand.get_name()), subcommand, all);
        }
    }
    let mut program = examples::add(Cli::command());
    program.build();
    let mut all = Vec::new();
    below("rookery", &program, &mut all);
    all
}

/// Minimal shell-style splitting for the examples: splits at spaces, except within single quotes.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quoted = false;
    for c in line.chars() {
        match c {
            '\'' => quoted = !quoted,
            ' ' if !quoted => words.push(String::new()),
            c => words.last_mut().unwrap().push(c),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// If a command option shares its ID with a global option, clap parses it into both fields. The types must match, or
/// the command panics on every invocation.
#[test]
fn options_that_share_an_id_with_a_global_one_share_its_type() {
    let globals: Vec<clap::Arg> =
        Cli::command().get_arguments().filter(|it| it.is_global_set()).cloned().collect();
    assert!(globals.len() >= 7, "{globals:?}");
    for (path, command) in commands() {
        for argument in command.get_arguments() {
            let Some(global) = globals.iter().find(|it| it.get_id() == argument.get_id()) else {
                continue;
            };
            let id = argument.get_id();
            let types = [global, argument].map(|it| it.get_value_parser().type_id());
            assert!(
                types[0] == types[1],
                "{path}: {id} has a different type from the global option"
            );
            let many = [global, argument].map(|it| it.get_action().takes_values());
            assert!(
                many[0] == many[1],
                "{path}: {id} and the global option disagree on taking a value"
            );
        }
    }
}

#[test]
fn every_command_has_an_example_that_parses() {
    let leaves = commands().into_iter().filter(|(_, command)| !command.has_subcommands());
    for (path, command) in leaves {
        let example = examples::of(&path).unwrap_or_else(|| panic!("{path} has no example"));
        let parsed = parse(words(example));
        assert!(parsed.is_ok(), "{example}: {:?}", parsed.err().map(|e| e.to_string()));
        // Disable wrapping, so that the result does not depend on the terminal width.
        let help = command.clone().term_width(0).render_help().to_string();
        let (own, global) = help.split_once("\nGlobal options:\n").unwrap();
        assert!(global.trim_end().ends_with(&format!("Example: {example}")), "{help}");
        assert!(!own.contains("--timeout") && !own.contains("--yes"), "{help}");
        assert!(global.contains("--timeout"), "{help}");
    }
}

/// Commands in the documentation may omit required arguments and use uppercase placeholders. All commands and options
/// must exist.
#[test]
fn commands_in_the_documents_exist() {
    use clap::error::ErrorKind::{
        InvalidSubcommand, InvalidValue, UnknownArgument, ValueValidation,
    };
    const FILES: &[&str] = &[
        "README.md",
        "SECURITY.md",
        "docs/acme.md",
        "docs/audit.md",
        "docs/backup.md",
        "docs/certificates.md",
        "docs/cluster-settings.md",
        "docs/connections.md",
        "docs/disks.md",
        "docs/documents.md",
        "docs/etl.md",
        "docs/getting-started.md",
        "docs/health.md",
        "docs/keys.md",
        "docs/migrating.md",
        "docs/monitoring.md",
        "docs/nodes.md",
        "docs/performance.md",
        "docs/production.md",
        "docs/replication.md",
        "docs/runbook.md",
        "docs/second-factors.md",
        "docs/server-certificates.md",
        "docs/shell.md",
        "docs/sql.md",
        "docs/studio.md",
        "docs/testing.md",
        "docs/threat-model.md",
        "docs/troubleshooting.md",
        "node/studio/src/templates/cluster/token.html",
    ];
    let value = |word: String| match word.as_str() {
        "HOST:PORT" => "localhost:1".to_owned(),
        "THUMBPRINT" => "ab".repeat(32),
        "UUID" => uuid::Uuid::nil().to_string(),
        "NAME=FILE" => "n1=f".to_owned(),
        _ => word,
    };
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut checked = 0;
    for file in FILES {
        let text = std::fs::read_to_string(root.join(file)).unwrap();
        // Every other segment is inside backticks.
        let spans = text.split('`').skip(1).step_by(2);
        let lines = text.lines().filter(|line| !line.contains('`'));
        let shown = text.split("<pre>").skip(1).filter_map(|it| it.split("</pre>").next());
        let commands = spans.chain(lines).chain(shown).filter(|it| it.starts_with("rookery "));
        for span in commands {
            checked += 1;
            let whole = span
                .split(['…', '|', '#', '>', '$'])
                .next()
                .unwrap()
                .replace("{{ address }}", "n1:7443");
            let mut words: Vec<String> = words(&whole).into_iter().map(value).collect();
            if whole != span && words.last().unwrap().starts_with("--") {
                words.pop(); // The text omits the value of the option.
            }
            if let Err(error) = parse(words) {
                let usage_errors =
                    [InvalidSubcommand, InvalidValue, UnknownArgument, ValueValidation];
                assert!(!usage_errors.contains(&error.kind()), "{file}: `{span}`: {error}");
            }
        }
    }
    assert!(checked > 40, "only {checked} commands were found");
}

#[test]
fn commands_parse_or_are_usage_errors() {
    let check = |line: &str, ok: bool| {
        let parsed = parse(line.split(' '));
        assert_eq!(parsed.is_ok(), ok, "{line}: {:?}", parsed.err().map(|e| e.to_string()));
    };
    check("rookery whoami", true);
    check("rookery -o json whoami", true);
    check("rookery whoami -o yaml --context x --timeout 5s", true);
    check("rookery whoami -o xml", false);
    check("rookery", false);
    check("rookery start --config f.toml --set a.b=c", true);
    check("rookery init --out d --nodes n1=h:1:2,n2=h:3:4", true);
    check("rookery init --out d --node n1=h:1,h:2 --node n2=h:3,h:4", true);
    check("rookery init --out d --name n4 --client h:1 --peer h:2 --ca c", true);
    check("rookery init --out d --name n4", false);
    check("rookery init --out d --name n4 --client h:1 --peer h:2 --nodes n1=h:1:2", false);
    check("rookery init --nodes n1=h:1:2", false);
    check("rookery bootstrap", false);
    check("rookery bootstrap --admin-certificate a.crt", true);
    check("rookery bootstrap --generate-admin root", false);
    check("rookery bootstrap --generate-admin root --out a.zip", true);
    check("rookery cluster bootstrap --socket s --admin-certificate a.crt", true);
    check("rookery bootstrap --generate-admin root --out a.zip --admin-certificate a.crt", false);
    check("rookery join https://h:1 TOKEN", true);
    check("rookery health --config f.toml", true);
    check("rookery config show --origin", true);
    check("rookery context import a.zip --name b", true);
    check("rookery cluster status --watch --interval 1s", true);
    check("rookery cluster join-token create --ttl 10m", true);
    check("rookery cluster transfer-leader n2 --group sales", true);
    // The clearance has no default.
    check("rookery cert generate alice", false);
    check("rookery cert generate alice --clearance user --db sales:rw,hr:r", true);
    check("rookery cert generate alice --clearance user --db sales", false);
    check("rookery cert generate alice --clearance user --db sales:all", false);
    check("rookery cert upload a.crt --name a", false);
    check("rookery cert upload a.crt --name a --clearance cluster-admin", true);
    check("rookery cert generate alice --clearance user --db sales:ReadWrite", false);
    check("rookery cert show alice", true);
    check("rookery cert show", false);
    check(&format!("rookery cert show {}", "ab".repeat(32)), true);
    check(&format!("rookery cert edit {} --no-db --db a:r", "ab".repeat(32)), false);
    check("rookery second-factor enrol", true);
    check(&format!("rookery second-factor enrol {}", "ab".repeat(32)), true);
    check("rookery second-factor confirm 123456 --duration 1h", true);
    check("rookery second-factor login --code-stdin --no-limits --duration 10m", true);
    check("rookery second-factor login --recovery", true);
    check("rookery second-factor login 123456", false);
    check("rookery second-factor remove alice", true);
    check("rookery db create sales --replicas 3", true);
    check("rookery db create sales --replicas 3 --nodes n1", false);
    check("rookery doc put sales a {} --collection C", true);
    check("rookery doc put sales a --etag x --new", false);
    check("rookery doc list sales --prefix a --collection C", false);
    check("rookery doc bulk sales -f f.jsonl --batch 0", false);
    check("rookery doc bulk sales -f f.jsonl", true);
    check("rookery doc get sales a b --revision 7-12-0", false);
    check("rookery doc patch sales a", false);
    check("rookery doc watch sales --after 7-12-0 --from-start", false);
    check("rookery doc watch sales --after=", false);
    check("rookery revisions set sales", false);
    check("rookery revisions set sales --versions 3 --age 500ms", false);
    check("rookery expiration set sales --collection Sessions=0s", false);
    check("rookery bench sales --op mixed --clients 4 --rate 100 --pid 1,2", true);
    check("rookery bench sales --count 5 --duration 1s", false);
    check("rookery dev --nodes 3 --keep", true);
    check("rookery completion bash", true);
    let thumbprint = "ab".repeat(32);
    check(&format!("rookery cert effective {thumbprint}"), true);
    check("rookery cert effective --operation put-document --database sales", true);
    check("rookery cert effective --who-may put-document --database sales", true);
    check(&format!("rookery cert effective {thumbprint} --who-may put-document"), false);
    check("rookery cert effective --who-may put-document --operation read-document", false);
    check("rookery cert unused --for 90d", true);
    check("rookery cert unused", false);
    check("rookery cert list-well-known", true);
    check("rookery cert connections", true);
    check(&format!("rookery cert connections {thumbprint} --local -o json"), true);
    check("rookery cert connections alice", true);
    check("rookery admin delete alice", false);
    check("rookery audit list --request-id 0b5fe7b3-6d3c-4f6e-9c1c-8a7c0d2f5b11", true);
    check("rookery audit list --request-id alice", false);
    check("rookery doc list sales --all --limit 5", false);
    check(&format!("rookery cert cut {thumbprint} --node n1 --id 7"), true);
    check(&format!("rookery cert cut {thumbprint} --id 7"), false);
    check(&format!("rookery cert cut {thumbprint} --node n1 --id 0"), false);
    check("rookery cert cut", false);
    check("rookery metrics --last 5m --local", true);
    check("rookery metrics --last 0m", false);
    check("rookery cert notifications", true);
    check("rookery cert policy show", true);
    check(
        "rookery cert policy set --renewal same-key-same-issuer --second-factor-for operator",
        true,
    );
    check("rookery cert policy set --renewal always", false);
    check("rookery admin trust a.pem --name a --clearance cluster-admin", true);
    check("rookery admin trust a.pem --name a", false);
    check("rookery admin trust a.pem --name a --clearance cluster-node", false);
    check("rookery admin generate a --clearance operator --out a.zip", true);
    check("rookery admin generate a --clearance operator", false);
    check(&format!("rookery admin delete {thumbprint} --force"), true);
    check("rookery admin status", true);
}

#[test]
fn durations_have_units() {
    let check = |text: &str, ms: Option<u64>| {
        assert_eq!(duration(text).ok(), ms.map(Duration::from_millis), "{text}");
    };
    check("500ms", Some(500));
    check("30s", Some(30_000));
    check("30", Some(30_000));
    check("2m", Some(120_000));
    check("1h", Some(3_600_000));
    check("7d", Some(604_800_000));
    for bad in
        ["", "s", "0s", "-1s", "1.5s", "1w", "99999999999999999999s", "18446744073709551615d"]
    {
        check(bad, None);
    }
}

#[test]
fn grants_name_database_and_access() {
    let check = |text: &str, expected: Option<(&str, security::Access)>| {
        let parsed = grant(text).ok().map(|g| (g.database.clone(), g.access()));
        assert_eq!(parsed, expected.map(|(d, a)| (d.to_owned(), a)), "{text}");
    };
    check("sales:r", Some(("sales", security::Access::Read)));
    check("sales:rw", Some(("sales", security::Access::ReadWrite)));
    check("Sales.2:admin", Some(("Sales.2", security::Access::Admin)));
    for bad in ["sales", "sales:", ":r", "sa les:r", "sales:write", "../x:r"] {
        check(bad, None);
    }
}

#[test]
fn destructive_commands_require_yes_without_a_terminal() {
    // Standard input is not a terminal in tests.
    let session = |yes: bool| {
        let cli = parse(["rookery", "whoami"].into_iter().chain(yes.then_some("--yes"))).unwrap();
        Session { out: Out::stdout(cli.global.output), global: cli.global, shared_client: None }
    };
    let refused = session(false).confirm(Action::Delete, "database \"sales\"").unwrap_err();
    assert_eq!(refused.exit, Exit::Usage);
    let words = "Not deleting database \"sales\": confirmation requires a terminal. Use --yes to skip the prompt";
    assert_eq!(refused.to_string(), words);
    session(true).confirm(Action::Delete, "database \"sales\"").unwrap();
}

#[test]
fn errors_have_their_exit_codes() {
    use tonic::{Code, Status};
    let check = |code: Code, exit: Exit| {
        let failed =
            CommandError::from(rookery_client::Error::from_status(&Status::new(code, "words")));
        assert_eq!(failed.exit, exit, "{code:?}");
    };
    check(Code::Unauthenticated, Exit::Refused);
    check(Code::PermissionDenied, Exit::NotAllowed);
    check(Code::NotFound, Exit::NotFound);
    check(Code::AlreadyExists, Exit::Conflict);
    check(Code::Aborted, Exit::Conflict);
    check(Code::FailedPrecondition, Exit::Conflict);
    check(Code::DeadlineExceeded, Exit::TimedOut);
    check(Code::Unavailable, Exit::Unavailable);
    check(Code::ResourceExhausted, Exit::Unavailable);
    check(Code::InvalidArgument, Exit::Usage);
    check(Code::Unimplemented, Exit::Unexpected);
    let unknown = rookery_client::Error::Unknown {
        request_id: uuid::Uuid::nil(),
        last: Box::new(rookery_client::Failure::from_status(&Status::unavailable("gone"))),
    };
    let failed = CommandError::from(unknown);
    assert_eq!(failed.exit, Exit::TimedOut);
    let json = failed.render(Format::Json);
    assert!(json.contains("\"request_id\":\"00000000-0000-0000-0000-000000000000\""), "{json}");
    assert!(json.contains("\"exit_code\":7"), "{json}");
    assert!(json.contains("with --request-id 00000000-"), "what to do next: {json}");
}

#[test]
fn json_errors_keep_their_details() {
    let mut details = ErrorDetails::with_error_info(
        "CONCURRENCY",
        "rookery",
        [("etag".to_owned(), "7".to_owned())],
    );
    details
        .add_bad_request_violation("writes[2]", "Changed.")
        .set_retry_info(Some(Duration::from_millis(40)));
    let status = tonic::Status::with_error_details(tonic::Code::Aborted, "Changed.", details);
    let failed = CommandError::from(rookery_client::Error::from_status(&status)).context("line 3");
    let json: serde_json::Value = serde_json::from_str(&failed.render(Format::Json)).unwrap();
    assert_eq!(json["error"]["metadata"]["etag"], "7");
    assert_eq!(json["error"]["fields"], serde_json::json!(["writes[2]"]));
    assert_eq!(json["error"]["retry_after_ms"], 40);
}

#[test]
fn invalid_field_is_reported_once() {
    // A node repeats the explanation in the message and in the violation.
    let mut details = ErrorDetails::with_error_info("INVALID_ARGUMENT", "rookery", []);
    details.add_bad_request_violation("name", "must not be empty.");
    let status = tonic::Status::with_error_details(
        tonic::Code::InvalidArgument,
        "name: must not be empty.",
        details,
    );
    let failed = CommandError::from(rookery_client::Error::from_status(&status));
    for format in [Format::Table, Format::Json] {
        let printed = failed.render(format);
        assert_eq!(printed.matches("must not be empty").count(), 1, "{printed}");
    }
}

#[test]
fn errors_from_several_nodes_are_reported_once_each() {
    assert!(CommandError::combine(Vec::new()).is_none());
    let errors = vec![
        CommandError::conflict("busy").context("n1"),
        CommandError::usage("bad").context("n2"),
    ];
    let failed = CommandError::combine(errors).unwrap();
    assert_eq!(failed.exit, Exit::Conflict);
    assert_eq!(failed.render(Format::Table), "error: n1: busy\n  n2: bad");
}

#[test]
fn json_fields_are_never_renamed_or_removed() {
    use rookery_client::proto::{cluster::v1 as cluster_proto, document::v1 as document};
    let check = |row: Row, fields: &str| {
        let json = serde_json::to_value(&row).unwrap();
        let found: Vec<&str> = json.as_object().unwrap().keys().map(String::as_str).collect();
        assert_eq!(found.join(" "), fields);
    };
    check(
        whoami_row(security::WhoAmIResponse::default()),
        "registered name clearance databases state valid_from expires days_left well_known thumbprint node cluster_id \
         registry_revision",
    );
    check(
        cert::row(&security::Certificate::default()),
        "name thumbprint short thumbprint_sha1 clearance databases state disabled valid_from expires subject issuer \
         serial key_algorithm generated certificates secondaries note owner created created_by last_used last_used_node etag second_factor",
    );
    check(db::row(Default::default()), "name state access nodes replication size_max created");
    check(
        db::record_row(Default::default()),
        "name id state nodes node_ids replicas replace_after size_max created created_by revision",
    );
    let stored = document::Document { json: b"{}".to_vec(), ..Default::default() };
    check(
        doc::row(&stored, true),
        "id collection etag revision modified created @expires @refresh document",
    );
    check(
        doc::row(&stored, false),
        "id collection etag revision modified created @expires @refresh",
    );
    check(
        cluster::node_row(&cluster_proto::Node::default()),
        "id name role client_address peer_address thumbprint",
    );
    check(
        cluster::status::group_row(
            &cluster_proto::NodeStatus::default(),
            &cluster_proto::GroupStatus::default(),
        ),
        "node node_id reachable fresh group group_id role leader_id term last_log_index committed_index \
         applied_index lag snapshot_index voters learners registry_revision resident_bytes disk_free_bytes disk_full \
         disk_reserve_held certificate_expires version state_hash election_timeout_pending",
    );
}

#[test]
fn values_in_json_have_their_types() {
    let certificate = security::Certificate {
        clearance: security::Clearance::ClusterAdmin.into(),
        grants: vec![grant("sales:rw").unwrap()],
        not_after_unix_ms: 1_800_000_000_000,
        ..Default::default()
    };
    let json = serde_json::to_value(cert::row(&certificate)).unwrap();
    // The values use the format that the command-line options accept.
    assert_eq!(json["clearance"], "cluster-admin");
    assert_eq!(json["databases"], serde_json::json!({"sales": "rw"}));
    assert_eq!(json["expires"], "2027-01-15T08:00:00Z");
    assert_eq!(json["created"], serde_json::Value::Null);
}
