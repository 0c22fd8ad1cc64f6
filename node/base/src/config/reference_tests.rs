//! Generates `docs/reference/configuration.md` from the fields of [`Config`], their comments and their defaults.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::{collections::BTreeSet, fs, path::Path};

use super::{Config, ENV_PREFIX, ENV_SEPARATOR, typed, walk};
use crate::markdown;

const INTRODUCTION: &str = "
A node reads `rookery.toml` when it starts. An environment variable overrides a key of the file, and \
`--set section.key=value` overrides both. There, write a list as in TOML: `[\"a\", \"b\"]`. Unknown keys are refused. \
Relative paths start at the folder of the file. Keys that end in `_ms` are in milliseconds. A change needs a restart, \
unless this page says otherwise.

`rookery config check` reports errors. `rookery config show --origin` shows each value and where it comes from.
";

/// The chapters of the page: heading, sections of the file, and introduction.
const CHAPTERS: &[(&str, &str, &str)] = &[
    (
        "Node and addresses",
        "node listen advertise formation peers",
        "A node registers changed `advertise` addresses by itself; see \
         [Forming, joining, leaving](../nodes.md#forming-joining-leaving).",
    ),
    (
        "Certificate",
        "tls",
        "Set `certificate` and `key`, or `pfx`, or `certificate_exec`. A running node notices when the files are \
         [replaced](../server-certificates.md). See also [Changing the CA](../changing-the-ca.md) and \
         [ACME](../acme.md).",
    ),
    (
        "Master key",
        "encryption",
        "Set exactly one of these keys. `[encryption.next]` takes the same keys and names the new master key of a \
         [rotation](../keys.md#rotation); it is read without a restart.",
    ),
    ("Storage", "storage", "See also [A full disk](../disks.md#a-full-disk)."),
    (
        "Raft",
        "raft",
        "Use the same values on all nodes. The defaults suit round trips of up to 100 ms; see \
         [The network between nodes](../nodes.md#the-network-between-nodes). A \
         [stored election timeout](../cluster-settings.md#the-election-timeout) replaces the two that are set here.",
    ),
    (
        "Authorization and clients",
        "authorization clients",
        "See also [Lost access](../certificates.md#lost-access) and [Clocks](../clocks.md).",
    ),
    (
        "Backup folders",
        "tasks",
        "Each section `[tasks.folders.NAME]` defines a folder for [backups](../backup.md). Give it the same name on \
         all nodes.",
    ),
    ("Monitoring", "snmp telemetry", "See [Monitoring](../monitoring.md)."),
    ("Log", "log", "See also [Slow queries](../troubleshooting.md#slow-queries)."),
];

/// A key of the configuration, as its field declares it.
struct Key {
    name: String,
    rust_type: String,
    comment: String,
}

#[test]
fn reference_of_configuration_is_current() {
    let keys = keys(&sources(), "Config", "");
    let mut defaults = toml::Table::new();
    walk("", &toml::Table::try_from(Config::default()).unwrap(), &mut |name, value| {
        assert!(keys.iter().any(|key| key.name == name), "the field of {name} was not found");
        defaults.insert(name.to_owned(), value.clone());
    });
    let mut page = markdown::page("Configuration", "node/base/src/config.rs") + INTRODUCTION;
    let mut missing: BTreeSet<&str> = keys.iter().map(|key| key.name.as_str()).collect();
    for (heading, sections, introduction) in CHAPTERS {
        page += &format!("\n## {heading}\n\n{introduction}\n");
        for key in &keys {
            if sections.split(' ').any(|section| key.name.split('.').next() == Some(section)) {
                page += &describe(key, defaults.get(&key.name));
                missing.remove(key.name.as_str());
            }
        }
    }
    assert!(missing.is_empty(), "add the section of {missing:?} to CHAPTERS");
    expect_test::expect_file!["../../../../docs/reference/configuration.md"].assert_eq(&page);
}

fn describe(key: &Key, default: Option<&toml::Value>) -> String {
    let Key { name, rust_type, comment } = key;
    let (kind, example) = match rust_type.as_str() {
        "bool" => ("boolean", "true"),
        "u8" | "u16" | "u32" | "u64" | "usize" => ("integer", "1"),
        "String" | "LogFormat" => ("string", "json"),
        "PathBuf" => ("path", "file"),
        "SocketAddr" => ("IP address and port", "127.0.0.1:1"),
        "Vec<String>" => ("list of strings", "[\"a\"]"),
        other => panic!("{name}: add the type {other} to this table"),
    };
    assert!(typed(name, example).is_ok(), "a node does not accept {name}={example}");
    let (meaning, default) = if let Some(meaning) = comment.strip_suffix(" Required.") {
        (meaning, "Required.".to_owned())
    } else if let Some((meaning, default)) = comment.split_once(" Default: ") {
        (meaning, format!("Default: {default}"))
    } else if let Some(value) = default.filter(|value| value.as_str() != Some("")) {
        (comment.as_str(), format!("Default: `{value}`."))
    } else {
        (comment.as_str(), "Not set by default.".to_owned())
    };
    let variable = name.replace('.', ENV_SEPARATOR).to_ascii_uppercase();
    format!(
        "\n### `{name}`\n\n{}\n\nType: {kind}. {default} Environment variable: `{ENV_PREFIX}{variable}`.\n",
        markdown::line(meaning)
    )
}

/// Returns the source code of the module `config`, because comments do not exist at run time.
fn sources() -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/config");
    let files = fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path());
    let files = files.filter(|path| path.is_file()).chain([folder.with_extension("rs")]);
    files.map(|path| fs::read_to_string(path).unwrap()).collect()
}

/// Returns the keys of a struct and of the structs in it, or nothing if `sources` has no such struct.
fn keys(sources: &str, name: &str, prefix: &str) -> Vec<Key> {
    let body = sources.split(&format!("\npub struct {name} {{\n")).nth(1).unwrap_or_default();
    let (mut found, mut comment) = (Vec::new(), String::new());
    for line in body.lines().take_while(|line| *line != "}").map(str::trim) {
        comment += line.strip_prefix("///").unwrap_or_default();
        let field = line.strip_prefix("pub ").and_then(|it| it.strip_suffix(',')?.split_once(": "));
        let Some((field, rust_type)) = field else { continue };
        let (name, comment) = (format!("{prefix}{field}"), std::mem::take(&mut comment));
        // The first is not a key. The second repeats the keys of its section.
        if name == "loaded_from" || name == "encryption.next" {
            continue;
        }
        let inside = |wrapper: &str| rust_type.strip_prefix(wrapper)?.strip_suffix('>');
        let rust_type = inside("Option<").unwrap_or(rust_type);
        let nested = match inside("BTreeMap<String, ") {
            Some(entry) => keys(sources, entry, &format!("{name}.NAME.")),
            None => keys(sources, rust_type, &format!("{name}.")),
        };
        if nested.is_empty() {
            found.push(Key { name, rust_type: rust_type.to_owned(), comment });
        }
        found.extend(nested);
    }
    found
}
