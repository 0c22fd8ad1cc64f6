//! Repository rules that the compiler does not check, such as the imports between layers and the use of libraries.

#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stderr, missing_docs)]

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use syn::visit::Visit;

/// The modules of `node/src` from bottom to top, with their imports. The test fails if an import is missing here or is
/// not used any more. ARCHITECTURE.md lists the modules from top to bottom.
const IMPORTS: &[(&str, &str)] = &[
    ("fault", ""),
    ("jobs", ""),
    ("limits", ""),
    ("os", ""),
    ("names", "limits"),
    ("cpu", "limits names os"),
    ("authz", "names"),
    ("clock", "names"),
    ("config", "limits names os"),
    ("crypto", "fault limits names os"),
    ("second_factor", "names"),
    ("tls", "limits names os"),
    ("audit", "limits names tls"),
    ("certificates", "crypto limits names"),
    ("storage", "crypto fault limits names os"),
    ("telemetry", "config limits"),
    ("results", "limits names storage"),
    ("studio", "certificates limits"),
    ("cluster", "audit authz certificates limits names results storage"),
    ("database", "authz limits names results storage"),
    ("exchange", "database limits storage"),
    ("query", "cpu database limits names results storage"),
    (
        "consensus",
        "audit authz certificates clock cluster config cpu database exchange fault jobs limits names os query results storage tls",
    ),
    ("own_certificate", "certificates clock cluster config consensus crypto limits names tls"),
    (
        "edge",
        "authz certificates clock cluster config consensus cpu crypto database limits names own_certificate query second_factor storage studio telemetry tls",
    ),
    ("cluster_secret", "cluster consensus crypto edge limits names"),
    (
        "background",
        "authz certificates cluster cluster_secret config consensus edge jobs limits names",
    ),
    (
        "services",
        "audit authz certificates clock cluster cluster_secret config consensus cpu crypto database edge exchange limits names own_certificate query results second_factor storage tls",
    ),
    (
        "server",
        "authz background certificates clock cluster config consensus cpu crypto database edge fault jobs limits names os own_certificate query services storage studio telemetry tls",
    ),
    (
        "cli",
        "audit certificates config cpu crypto limits names os own_certificate server storage telemetry",
    ),
];

/// The imports between the submodules of `consensus`. All of them may use the definitions in its `mod.rs`.
const CONSENSUS: &[(&str, &str)] = &[
    ("disk_space", ""),
    ("error", ""),
    ("freshness", ""),
    ("jobs", ""),
    ("own_commands", ""),
    ("status", ""),
    ("types", ""),
    ("handover", "types"),
    ("identity", "types"),
    ("peers", "identity types"),
    ("groups", "identity peers types"),
    ("membership", "peers types"),
    ("reads", "peers"),
    ("replica_calls", "groups peers"),
    ("queries", "groups peers"),
    ("duties", "membership"),
    ("placement", "groups membership peers types"),
    ("mod", "freshness groups peers"),
    ("peer_calls", "groups peers queries types"),
    ("proposals", "peer_calls peers types"),
    ("audit", "disk_space proposals"),
    ("operations", "proposals"),
    ("leader_calls", "peers proposals"),
    (
        "lifecycle",
        "audit disk_space freshness groups handover jobs membership peers proposals queries",
    ),
];

/// Files that exceed the line limit (excluding tests), and the reason.
const LONG_FILES: &[(&str, &str)] = &[
    ("config.rs", "all settings with their defaults and checks"),
    ("consensus/groups/peer_service.rs", "one session from its first frame to its end"),
    ("storage/rocks.rs", "all code that uses the engine's options and handles"),
];

/// Libraries that only some modules may use, and the reason.
const FENCES: &[(&str, &[&str], &str)] = &[
    // The `telemetry` module mentions openraft only to set its log level.
    ("openraft", &["consensus", "telemetry"], "only consensus may depend on the Raft library"),
    ("rocksdb", &["storage"], "only storage may depend on the storage engine"),
    ("rookery_aead", &["crypto"], "only crypto may use the AEAD"),
    ("chacha20poly1305", &[], "the crate rookery-aead compiles it, optimised in every profile"),
    ("pkcs5", &["crypto"], "only crypto may use a cipher"),
    ("rc2", &["crypto"], "only crypto may use a cipher"),
    ("hpke", &["crypto"], "only crypto may use a cipher"),
    ("openssl", &[], "one TLS implementation: rustls"),
    ("native_tls", &[], "one TLS implementation: rustls"),
];

/// Files that may contain `unsafe` code, for calls to C functions.
const UNSAFE: &[&str] =
    &["storage/env.rs", "crypto/memory.rs", "clock.rs", "os.rs", "os/allocator.rs"];

fn sources() -> BTreeMap<PathBuf, String> {
    fn walk(folder: &Path, found: &mut BTreeMap<PathBuf, String>) {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                walk(&path, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.insert(path.clone(), fs::read_to_string(&path).unwrap());
            }
        }
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut found = BTreeMap::new();
    walk(&root, &mut found);
    found
        .into_iter()
        .map(|(path, text)| (path.strip_prefix(&root).unwrap().to_owned(), text))
        .collect()
}

/// Returns the top-level module of a file.
fn module(path: &Path) -> String {
    let first = path.components().next().unwrap().as_os_str().to_str().unwrap();
    first.trim_end_matches(".rs").to_owned()
}

/// Returns the code of a file without comments and unit tests.
fn code(text: &str) -> String {
    let text = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    text.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

fn is_test(path: &Path) -> bool {
    path.components().any(|part| {
        let name = part.as_os_str().to_str().unwrap_or_default();
        // The `fuzzing` module counts as test code, because it is compiled only for tests and fuzz targets.
        name == "tests" || name == "tests.rs" || name.ends_with("_tests.rs") || name == "fuzzing"
    })
}

/// Collects all paths in a file that start with `crate`, `super` or `self`, from `use` items and from the code, and
/// resolves them.
struct Paths {
    module: Vec<String>,
    found: Vec<Vec<String>>,
}

impl Paths {
    fn of(path: &Path, text: &str) -> Vec<Vec<String>> {
        let mut module: Vec<String> =
            path.with_extension("").iter().map(|part| part.to_str().unwrap().to_owned()).collect();
        if module.last().is_some_and(|last| last == "mod") {
            module.pop();
        }
        let mut paths = Self { module, found: Vec::new() };
        paths.visit_file(&syn::parse_file(text).unwrap());
        paths.found
    }

    fn add(&mut self, segments: &[String]) {
        let ups = segments.iter().take_while(|segment| *segment == "super").count();
        let base = match segments[0].as_str() {
            "crate" => Vec::new(),
            "self" | "super" => self.module[..self.module.len() - ups].to_vec(),
            _ => return,
        };
        let rest = segments.iter().skip(ups.max(1));
        self.found.push(base.into_iter().chain(rest.cloned()).collect());
    }

    fn add_tree(&mut self, before: &[String], tree: &syn::UseTree) {
        let with = |name: &syn::Ident| [before, &[name.to_string()]].concat();
        match tree {
            syn::UseTree::Path(path) => self.add_tree(&with(&path.ident), &path.tree),
            syn::UseTree::Name(name) => self.add(&with(&name.ident)),
            syn::UseTree::Rename(rename) => self.add(&with(&rename.ident)),
            syn::UseTree::Glob(_) => self.add(before),
            syn::UseTree::Group(group) => {
                group.items.iter().for_each(|tree| self.add_tree(before, tree));
            }
        }
    }
}

impl<'ast> Visit<'ast> for Paths {
    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        self.add_tree(&[], &item.tree);
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let segments: Vec<String> = path.segments.iter().map(|it| it.ident.to_string()).collect();
        self.add(&segments);
        syn::visit::visit_path(self, path);
    }

    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        let is_test = item.attrs.iter().any(|attribute| attribute.path().is_ident("cfg"));
        if !is_test {
            self.module.push(item.ident.to_string());
            syn::visit::visit_item_mod(self, item);
            self.module.pop();
        }
    }
}

/// Returns the imports between the submodules of `of`, each with an example file in which it occurs.
fn imports(of: &[&str]) -> BTreeMap<String, BTreeMap<String, String>> {
    let mut found: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    for (path, text) in sources() {
        let inside = of.iter().all(|part| path.iter().any(|it| it == *part));
        if is_test(&path) || !inside || matches!(path.to_str(), Some("lib.rs" | "main.rs")) {
            continue;
        }
        let from = path.iter().nth(of.len()).unwrap().to_str().unwrap().trim_end_matches(".rs");
        let imports = found.entry(from.to_owned()).or_default();
        for to in Paths::of(&path, &text) {
            let is_module = to.len() > of.len()
                && to.iter().zip(of).all(|(a, b)| a == b)
                && to[of.len()].chars().all(|letter| letter.is_lowercase() || letter == '_');
            if is_module && to[of.len()] != from {
                imports.insert(to[of.len()].clone(), path.display().to_string());
            }
        }
    }
    found
}

fn check_imports(of: &[&str], allowed: &[(&str, &str)]) {
    let mut wrong = Vec::new();
    let found = imports(of);
    let order: Vec<&str> = allowed.iter().map(|(module, _)| *module).collect();
    for (module, imports) in &found {
        let Some((place, (_, to))) =
            allowed.iter().enumerate().find(|(_, (name, _))| name == module)
        else {
            wrong.push(format!("`{module}` has no row"));
            continue;
        };
        let to: Vec<&str> = to.split(' ').filter(|name| !name.is_empty()).collect();
        for (import, file) in imports.iter().filter(|(import, _)| !to.contains(&import.as_str())) {
            wrong.push(format!("{file}: `{module}` may not import `{import}`"));
        }
        for unused in to.iter().filter(|name| !imports.contains_key(**name)) {
            wrong.push(format!(
                "`{module}` does not import `{unused}` any more: remove it from the row"
            ));
        }
        for up in to.iter().filter(|name| !order[..place].contains(name)) {
            wrong.push(format!("`{module}` imports `{up}`, which must come earlier in the table"));
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn modules_import_only_lower_layers() {
    check_imports(&[], IMPORTS);
}

#[test]
fn consensus_has_no_import_cycles() {
    check_imports(&["consensus"], CONSENSUS);
}

fn architecture() -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    fs::read_to_string(root.join("ARCHITECTURE.md")).unwrap()
}

#[test]
fn the_architecture_lists_modules_from_the_top_down() {
    let text = architecture();
    let blocks: Vec<&str> = text.split("\n```\n").collect();
    let [modules, consensus] = [blocks[1].split("node/src/").nth(1).unwrap(), blocks[3]];
    for (listing, rows) in [(modules, IMPORTS), (consensus, CONSENSUS)] {
        let names = listing.lines().filter_map(|line| line.trim().split("  ").next());
        let names = names.flat_map(|names| names.split(", "));
        let names: Vec<&str> =
            names.map(|name| name.split(['/', ' ']).next().unwrap_or(name)).collect();
        let place = |module: &str| names.iter().position(|name| *name == module);
        for (module, imports) in rows.iter().filter(|(module, _)| *module != "mod") {
            let from = place(module).unwrap_or_else(|| panic!("`{module}` is not listed"));
            for import in imports.split(' ').filter(|it| !it.is_empty() && *it != "mod") {
                assert!(place(import) > Some(from), "`{module}` is listed below `{import}`");
            }
        }
    }
}

#[test]
fn files_and_functions_of_the_architecture_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let text = architecture();
    let quoted: Vec<&str> = text.split('`').collect();
    let mut files = 0;
    for (place, path) in quoted.iter().enumerate().skip(1).step_by(2) {
        if !path.ends_with(".rs") || path.contains(' ') {
            continue;
        }
        files += 1;
        let file = [root.join("node/src").join(path), root.join(path)];
        let Some(file) = file.iter().find(|file| file.is_file()) else {
            panic!("ARCHITECTURE.md names {path}, which does not exist")
        };
        let function = quoted[place - 2].strip_suffix("()");
        if let Some(function) = function.filter(|_| matches!(quoted[place - 1], " in " | " of ")) {
            let code = fs::read_to_string(file).unwrap();
            let declared =
                ["(", "<"].iter().any(|next| code.contains(&format!("fn {function}{next}")));
            assert!(declared, "ARCHITECTURE.md: {path} has no function `{function}`");
        }
    }
    assert!(
        files > 40,
        "only {files} files were found: has the format of ARCHITECTURE.md changed?"
    );
}

#[test]
fn services_and_pages_do_not_import_their_neighbours() {
    const SHARED: &[&str] = &[
        "bulk",
        "uploads",
        "certificate_view",
        "contract",
        "database_commands",
        "database_group",
        "node_keys",
        "operation",
        "parse",
        "server_cas",
    ];
    let services = imports(&["services"]);
    for (service, imports) in &services {
        let other = imports
            .keys()
            .find(|import| services.contains_key(*import) && !SHARED.contains(&import.as_str()));
        assert!(
            SHARED.contains(&service.as_str()) || service == "mod" || other.is_none(),
            "{service} imports {other:?}"
        );
    }
}

#[test]
fn files_are_short_enough_to_read() {
    const LINES_MAX: usize = 700;
    for (path, text) in sources() {
        let lines = code(&text).lines().count();
        let reason = LONG_FILES.iter().find(|(file, _)| path.to_str() == Some(*file));
        assert!(
            lines <= LINES_MAX || reason.is_some() || is_test(&path),
            "{}: {lines} lines",
            path.display()
        );
        assert!(
            lines > LINES_MAX || reason.is_none(),
            "{}: remove it from LONG_FILES",
            path.display()
        );
    }
}

#[test]
fn restricted_libraries_are_used_only_in_their_modules() {
    let mut wrong = Vec::new();
    for (path, text) in sources() {
        for (library, folders, why) in FENCES.iter().filter(|_| !is_test(&path)) {
            let inside = folders.contains(&module(&path).as_str());
            let code = code(&text);
            let named =
                code.contains(&format!("{library}::")) || code.contains(&format!("use {library}"));
            if named && !inside {
                wrong.push(format!("{}: uses `{library}`: {why}", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn unsafe_code_is_confined_and_has_safety_comments() {
    for (path, text) in sources() {
        let place = path.to_str().unwrap();
        let allows = code(&text).contains("allow(unsafe_code)");
        assert!(!allows || UNSAFE.contains(&place), "{place}: unsafe code outside {UNSAFE:?}");
        if allows {
            let blocks = text.matches("unsafe {").count() + text.matches("unsafe impl").count();
            let reasons = text.matches("SAFETY").count();
            assert!(
                reasons >= blocks,
                "{place}: {blocks} unsafe blocks, {reasons} SAFETY comments"
            );
        }
    }
}

#[test]
fn every_file_has_a_module_comment() {
    for (path, text) in sources() {
        assert!(text.starts_with("//!"), "{}: begins without a `//!` line", path.display());
    }
}

/// Phrases that make text hard to read, each with better alternatives. See also docs/glossary.md.
const BANNED_PHRASES: &[(&str, &str)] = &[
    ("anew", "again, re-create, rejoin"),
    ("are none", "do not exist, are invalid"),
    ("gives back", "returns"),
    ("is none", "does not exist, is invalid"),
    ("is told", "receives, is notified"),
    ("nobody", "no node, no client, no user"),
    ("stands in", "is in"),
    ("stands still", "is paused, is stalled"),
    ("stands under", "is stored under"),
    ("waited out", "waited for"),
    ("was told", "received, was notified"),
    ("whoever", "the caller, anyone who"),
    ("whose sake", "on behalf of"),
];

/// Returns the first banned phrase in a line. Matches whole words case-insensitively, including inside `snake_case`
/// names.
fn banned_phrase(line: &str) -> Option<(&'static str, &'static str)> {
    // Methods named `is_none` are not prose.
    let line = line.replace(".is_none", ".").replace("::is_none", "::").replace("`is_none", "`");
    let line = line.replace("fn is_none(", "fn (").to_ascii_lowercase().replace('_', " ");
    BANNED_PHRASES.iter().copied().find(|&(phrase, _)| {
        line.match_indices(phrase).any(|(start, _)| {
            !line[..start].ends_with(char::is_alphanumeric)
                && !line[start + phrase.len()..].starts_with(char::is_alphanumeric)
        })
    })
}

/// Collects the sources, templates, protos, scripts and documents below `folder`.
fn text_files(folder: &Path, found: &mut Vec<PathBuf>) {
    const SKIPPED: &[&str] = &["target", "image", "corpus", "artifacts", "coverage"];
    const EXTENSIONS: &str = "cc css html js md proto py rs session sh toml yml";
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap_or_default();
        let extension = path.extension().unwrap_or_default();
        if path.is_dir() {
            let is_hidden = name.starts_with('.') && !matches!(name, ".ci" | ".config");
            if !is_hidden && !SKIPPED.contains(&name) {
                text_files(&path, found);
            }
        } else if EXTENSIONS.split(' ').any(|known| extension == known)
            || matches!(name, "dev" | "run")
            || name.starts_with("Dockerfile")
        {
            found.push(path);
        }
    }
}

#[test]
fn no_file_contains_a_banned_phrase() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut files = Vec::new();
    text_files(root, &mut files);
    assert!(files.len() > 500, "found only {} files in {}", files.len(), root.display());
    files.sort();
    let mut wrong = Vec::new();
    // Skip this file, because it lists the banned phrases.
    for path in files.iter().filter(|path| !path.ends_with("node/tests/tidy.rs")) {
        let file = path.strip_prefix(root).unwrap().display();
        let text = fs::read_to_string(path).unwrap();
        for (index, line) in text.lines().enumerate() {
            if let Some((phrase, better)) = banned_phrase(line) {
                wrong.push(format!("{file}:{}: avoid {phrase:?} (try: {better})", index + 1));
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn banned_phrases_match_only_whole_words() {
    for (line, expected) in [
        ("// Nobody reads it.", Some("nobody")),
        ("A record that is none.", Some("is none")),
        ("fn a_record_that_is_none() {", Some("is none")),
        ("fn node_joins_anew() {", Some("anew")),
        ("if leader.is_none() || term.is_none_or(is_old) {", None),
        ("fn is_none(&self) -> bool {", None),
        ("all(Option::is_none)", None),
        ("/// The leader is `None`, see `is_none()`.", None),
        ("The list is nonempty, and this told us so.", None),
    ] {
        assert_eq!(banned_phrase(line).map(|(phrase, _)| phrase), expected, "{line}");
    }
}

#[test]
fn pinned_libraries_include_their_security_fixes() {
    let lock =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../Cargo.lock")).unwrap();
    let least = [
        ("rustls", [0, 23, 45]),
        ("rustls-webpki", [0, 103, 13]),
        ("h2", [0, 4, 16]),
        ("tonic", [0, 14, 0]),
    ];
    for (name, least) in least {
        let found = lock
            .split("[[package]]")
            .find(|package| package.contains(&format!("\nname = \"{name}\"\n")))
            .and_then(|package| package.split("version = \"").nth(1))
            .and_then(|rest| rest.split('"').next())
            .unwrap_or_else(|| panic!("{name} is not in Cargo.lock"));
        let numbers: Vec<u32> = found.split('.').map(|n| n.parse().unwrap_or(0)).collect();
        assert!(numbers.as_slice() >= least.as_slice(), "{name} {found} is older than {least:?}");
    }
}

#[test]
fn release_builds_have_no_fault_points() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let manifest = fs::read_to_string(root.join("node/Cargo.toml")).unwrap();
    assert!(!manifest.contains("\ndefault = "), "node/Cargo.toml: a default feature");
    let mut scripts: Vec<_> =
        fs::read_dir(root.join("deploy")).unwrap().map(|entry| entry.unwrap().path()).collect();
    scripts.push(root.join("dev"));
    let mut releases = 0;
    for path in scripts.iter().filter(|path| path.is_file()) {
        let text = fs::read_to_string(path).unwrap().replace("\\\n", " ");
        for line in text.lines().filter(|line| line.contains("--release")) {
            releases += 1;
            let with = line.contains("--features") || line.contains("debug_features");
            assert!(!with, "{}: a release build with features: {line}", path.display());
        }
    }
    assert!(releases >= 3, "found {releases} release builds: have the build scripts moved?");
}
