//! Repository rules that the compiler does not check, such as the length of files and the places of `unsafe` code.

#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stderr, missing_docs)]

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// Files that exceed the line limit (excluding tests), and the reason.
const LONG_FILES: &[(&str, &str)] = &[
    ("base/src/config.rs", "all settings with their defaults and checks"),
    ("raft/src/peer_service.rs", "one session from its first frame to its end"),
    ("storage/src/rocks.rs", "all code that uses the engine's options and handles"),
];

/// Files that may contain `unsafe` code, for calls to C functions.
const UNSAFE: &[&str] = &[
    "storage/src/env.rs",
    "crypto/src/memory.rs",
    "base/src/clock.rs",
    "base/src/os.rs",
    "base/src/os/allocator.rs",
];

/// Returns the root of the repository.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// Returns the folders of the node's crates. `fuzz` is not part of the node.
fn crates() -> Vec<PathBuf> {
    let folders = fs::read_dir(root().join("node")).unwrap().map(|entry| entry.unwrap().path());
    let crates: Vec<PathBuf> =
        folders.filter(|it| it.join("Cargo.toml").is_file() && !it.ends_with("fuzz")).collect();
    assert!(crates.len() > 15, "found only {} crates", crates.len());
    crates
}

/// Returns the source files of all crates, by their path below `node`.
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
    let root = root().join("node");
    let mut found = BTreeMap::new();
    for folder in crates() {
        walk(&folder.join("src"), &mut found);
    }
    found
        .into_iter()
        .map(|(path, text)| (path.strip_prefix(&root).unwrap().to_owned(), text))
        .collect()
}

/// Returns the code of a file without comments and unit tests.
fn code(text: &str) -> String {
    let text = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    text.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n")
}

fn is_test(path: &Path) -> bool {
    path.components().any(|part| {
        let name = part.as_os_str().to_str().unwrap_or_default();
        // The `fuzzing` modules count as test code, because they are compiled only for tests and fuzz targets.
        matches!(name.trim_end_matches(".rs"), "tests" | "fuzzing") || name.ends_with("_tests.rs")
    })
}

fn architecture() -> String {
    let root = root();
    fs::read_to_string(root.join("ARCHITECTURE.md")).unwrap()
}

#[test]
fn the_architecture_describes_every_crate() {
    let text = architecture();
    for folder in crates() {
        let name = folder.file_name().unwrap().to_str().unwrap();
        assert!(
            text.contains(&format!("**`{name}`**")),
            "ARCHITECTURE.md has no paragraph for {name}"
        );
    }
}

#[test]
fn files_and_functions_of_the_architecture_exist() {
    let root = root();
    let text = architecture();
    let quoted: Vec<&str> = text.split('`').collect();
    let mut files = 0;
    for (place, path) in quoted.iter().enumerate().skip(1).step_by(2) {
        if !path.ends_with(".rs") || path.contains(' ') {
            continue;
        }
        files += 1;
        let file = [root.join("node").join(path.replacen('/', "/src/", 1)), root.join(path)];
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
fn crates_without_unsafe_code_forbid_it() {
    for folder in crates() {
        let has_unsafe =
            UNSAFE.iter().any(|file| root().join("node").join(file).starts_with(&folder));
        let text = fs::read_to_string(folder.join("src/lib.rs")).unwrap();
        let forbids = text.contains("\n#![forbid(unsafe_code)]");
        assert!(has_unsafe || forbids, "{}: must forbid unsafe code", folder.display());
    }
}

#[test]
fn only_the_outbound_crate_connects_outside_the_cluster() {
    const CONNECTING: &[&str] = &[
        "TcpStream::connect",
        "TcpSocket",
        "UdpSocket",
        "lookup_host",
        "ToSocketAddrs",
        "transport::Endpoint",
        "Endpoint::from",
        "hyper::client",
        "client::conn",
        "client::legacy",
        "object_store",
        "reqwest",
    ];
    /// Files that listen, or that reach only members of the cluster.
    const INSIDE: &[&str] = &[
        "edge/src/listener.rs",
        "raft/src/connection.rs",
        "services/src/background/connections.rs",
    ];
    let mut connecting = Vec::new();
    for (path, text) in sources() {
        // The command line is a client, and runs with the permissions of its user.
        let is_exempt = path.starts_with("outbound") || path.starts_with("cli") || is_test(&path);
        let code = code(&text);
        if !is_exempt && CONNECTING.iter().any(|word| code.contains(word)) {
            connecting.push(path.to_str().unwrap().to_owned());
        }
    }
    assert_eq!(connecting, INSIDE, "connect to other servers through the outbound crate");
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
    // Methods named `is_none`, and Python's `is None`, are not prose.
    let line = line.replace(" is None", " ");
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
    const SKIPPED: &[&str] =
        &["target", "image", "corpus", "artifacts", "coverage", "node_modules", "dist"];
    const EXTENSIONS: &str = "cc css html js md mjs mts proto py rs session sh toml ts yml";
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
    let root = root();
    let mut files = Vec::new();
    text_files(root, &mut files);
    assert!(files.len() > 500, "found only {} files in {}", files.len(), root.display());
    files.sort();
    let mut problems = Vec::new();
    // Skip this file, because it lists the banned phrases.
    for path in files.iter().filter(|path| !path.ends_with("node/rookery/tests/tidy.rs")) {
        let file = path.strip_prefix(root).unwrap().display();
        let text = fs::read_to_string(path).unwrap();
        for (index, line) in text.lines().enumerate() {
            if let Some((phrase, better)) = banned_phrase(line) {
                problems.push(format!("{file}:{}: avoid {phrase:?} (try: {better})", index + 1));
            }
        }
    }
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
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
        ("if leader is None:", None),
        ("/// The leader is `None`, see `is_none()`.", None),
        ("The list is nonempty, and this told us so.", None),
    ] {
        assert_eq!(banned_phrase(line).map(|(phrase, _)| phrase), expected, "{line}");
    }
}

/// The link targets and the heading anchors of a Markdown file.
#[derive(Default)]
struct Page {
    links: Vec<String>,
    anchors: Vec<String>,
}

impl Page {
    fn parse(text: &str) -> Self {
        let mut page = Self::default();
        let mut title = String::new();
        for event in Parser::new_ext(text, Options::ENABLE_TABLES) {
            if let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) = &event {
                page.links.push(dest_url.to_string());
            } else if let Event::Text(words) | Event::Code(words) = &event {
                title.push_str(words);
            } else if matches!(event, Event::Start(Tag::Heading { .. })) {
                title.clear();
            } else if matches!(event, Event::End(TagEnd::Heading(_))) {
                page.add_anchor(&title);
            }
        }
        page
    }

    /// Derives an anchor as GitHub and mdBook do. A repeated title gets a number.
    fn add_anchor(&mut self, title: &str) {
        let mut base = title.to_lowercase().replace(' ', "-");
        base.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
        let mut anchor = base.clone();
        let mut repeats = 0;
        while self.anchors.contains(&anchor) {
            repeats += 1;
            anchor = format!("{base}-{repeats}");
        }
        self.anchors.push(anchor);
    }
}

/// Returns all Markdown files, by their canonical path.
fn pages() -> BTreeMap<PathBuf, Page> {
    let mut files = Vec::new();
    text_files(root(), &mut files);
    files.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    assert!(files.len() > 100, "found only {} Markdown files", files.len());
    let mut pages = BTreeMap::new();
    for path in files {
        let page = Page::parse(&fs::read_to_string(&path).unwrap());
        pages.insert(path.canonicalize().unwrap(), page);
    }
    pages
}

#[test]
fn markdown_links_lead_to_existing_files_and_headings() {
    let pages = pages();
    let mut checked = 0;
    let mut problems = Vec::new();
    for (path, page) in &pages {
        for link in page.links.iter().filter(|link| !link.contains("://")) {
            checked += 1;
            let (file, anchor) = link.split_once('#').unwrap_or((link.as_str(), ""));
            let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            let Ok(target) = target.canonicalize() else {
                problems.push(format!("{}: {link}: no such file", path.display()));
                continue;
            };
            let has_anchor = |page: &Page| page.anchors.iter().any(|it| it == anchor);
            if !anchor.is_empty() && !pages.get(&target).is_some_and(has_anchor) {
                problems.push(format!("{}: {link}: no such heading", path.display()));
            }
        }
    }
    assert!(checked > 400, "found only {checked} links");
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

#[test]
fn the_summary_lists_every_page_of_the_book() {
    let docs = root().join("docs").canonicalize().unwrap();
    let summary = docs.join("SUMMARY.md");
    let pages = pages();
    let listed: Vec<PathBuf> = pages[&summary].links.iter().map(|link| docs.join(link)).collect();
    for path in pages.keys().filter(|path| path.starts_with(&docs) && **path != summary) {
        assert!(listed.contains(path), "add {} to docs/SUMMARY.md", path.display());
    }
}

#[test]
fn guides_that_messages_and_comments_name_exist() {
    let mut files = Vec::new();
    text_files(root(), &mut files);
    let mut checked = 0;
    for path in files {
        let text = fs::read_to_string(&path).unwrap();
        let words = text.split(|c: char| !c.is_alphanumeric() && !"/-_.".contains(c));
        for word in words.map(|word| word.trim_end_matches('.')) {
            if word.starts_with("docs/") && word.ends_with(".md") {
                checked += 1;
                assert!(root().join(word).is_file(), "{}: {word} is missing", path.display());
            }
        }
    }
    assert!(checked > 50, "found only {checked} names of guides");
}

#[test]
fn pinned_libraries_include_their_security_fixes() {
    let lock = fs::read_to_string(root().join("Cargo.lock")).unwrap();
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
fn licence_texts_cover_the_libraries_of_the_binary() {
    // Cargo.lock cannot tell the libraries of the binary from those of tests and other systems.
    let tree = std::process::Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--package=rookery", "--edges=normal,no-proc-macro"])
        .args(["--prefix=none", "--color=never"])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let texts = fs::read_to_string(root().join("node/cli/src/licence/libraries.txt")).unwrap();
    let tree = String::from_utf8(tree.stdout).unwrap();
    let libraries: Vec<&str> = tree.lines().filter(|line| !line.starts_with("rookery")).collect();
    assert!(libraries.len() > 200, "found only {} libraries", libraries.len());
    for line in libraries {
        let (name, version) = line.trim_end_matches(" (*)").split_once(" v").unwrap();
        let is_listed = texts.contains(&format!("\n{name} {version}: "));
        assert!(is_listed, "the licence of {name} {version} is missing: run `./dev licences`");
    }
}

#[test]
fn licence_texts_cover_the_libraries_of_the_editor() {
    let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
    let texts = read("node/cli/src/licence/libraries.txt");
    let lock: serde_json::Value =
        serde_json::from_str(&read("node/studio/package-lock.json")).unwrap();
    let mut libraries = 0;
    for (path, package) in lock["packages"].as_object().unwrap() {
        let Some((_, name)) = path.rsplit_once("node_modules/") else { continue };
        if package["dev"] != true {
            libraries += 1;
            // deny.toml does not apply to npm packages.
            assert_eq!(package["license"], "MIT", "check the licence of {name}");
            let line = format!("\n{name} {}: ", package["version"].as_str().unwrap());
            assert!(
                texts.contains(&line),
                "the licence of {name} is missing: run `./dev licences`"
            );
        }
    }
    assert!(libraries > 10, "found only {libraries} libraries");
}

#[test]
fn release_builds_have_no_fault_points() {
    let root = root();
    for path in crates().iter().map(|folder| folder.join("Cargo.toml")) {
        let manifest = fs::read_to_string(&path).unwrap();
        assert!(!manifest.contains("\ndefault = "), "{}: a default feature", path.display());
        let dependencies = manifest.split("\n[").find(|it| it.starts_with("dependencies]"));
        for feature in ["\"fault-points\"", "\"testing\""] {
            let is_enabled = dependencies.is_some_and(|it| it.contains(feature));
            assert!(!is_enabled, "{}: a dependency always has {feature}", path.display());
        }
    }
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
