//! Transforms in real workers: what scripts can do, and what happens to those that misbehave.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs)]

use std::{convert::Infallible, fs, future::ready, process::Command, time::Duration};

use rookery_script::{BatchError, Console, Document, Error, Outcome, Program, Transformer, limits};

fn program() -> Program {
    Program::at(env!("CARGO_BIN_EXE_rookery"))
}

async fn start(script: &str) -> Transformer {
    Transformer::start(&program(), vec![script.to_owned()]).await.unwrap()
}

fn document(json: &str) -> Document<'_> {
    Document { transform: 0, id: "orders/1", json: json.as_bytes() }
}

fn describe(outcome: &Outcome) -> String {
    match outcome {
        Ok(outputs) => outputs
            .iter()
            .map(|output| format!("{} {}", output.target, String::from_utf8_lossy(&output.json)))
            .collect::<Vec<_>>()
            .join("; "),
        Err(failure) => format!("failed: {failure}"),
    }
}

async fn run(transformer: &mut Transformer, documents: &[Document<'_>]) -> Vec<String> {
    let load = |id: String| {
        ready(Ok::<_, Infallible>((id == "users/1").then(|| br#"{"name":"Ada"}"#.to_vec())))
    };
    transformer.run(documents, load).await.unwrap().iter().map(describe).collect()
}

#[tokio::test]
async fn transforms_reshape_documents() {
    let json = r#"{"user":"users/1","big":9007199254740993,"exact":0.12345678901234567890123}"#;
    let cases = [
        ("", String::new()),
        ("loadToOrders(this) // unchanged", format!("Orders {json}")),
        ("loadTo('A', {id: id(this)}); loadToB({})", r#"A {"id":"orders/1"}; B {}"#.to_owned()),
        (
            "const user = load(this.user); loadToA({user, id: id(user), all: load(['x', null])})",
            r#"A {"user":{"name":"Ada"},"id":"users/1","all":[null,null]}"#.to_owned(),
        ),
        (
            "loadToA({text: String(this.big), next: BigInt(String(this.big)) + 2n, sum: this.big + 0})",
            r#"A {"text":"9007199254740993","next":9007199254740995,"sum":9007199254740992}"#
                .to_owned(),
        ),
        ("const it = {}; it.constructor = 1; loadToA(it)", r#"A {"constructor":1}"#.to_owned()),
        ("loadToA({hour: new Date(0).getHours()})", r#"A {"hour":0}"#.to_owned()),
        ("Promise.resolve().then(() => loadToA({}))", "A {}".to_owned()),
    ];
    let scripts = cases.iter().map(|(script, _)| (*script).to_owned()).collect();
    let mut transformer = Transformer::start(&program(), scripts).await.unwrap();
    let documents: Vec<_> =
        (0..cases.len()).map(|transform| Document { transform, ..document(json) }).collect();
    assert_eq!(run(&mut transformer, &documents).await, cases.map(|(_, expected)| expected));
}

#[tokio::test]
async fn syntax_errors_have_a_position() {
    let too_long = " ".repeat(limits::TRANSFORM_BYTES_MAX + 1);
    for (script, expected) in [
        ("let a = 1;\nlet b = ;", "line 2, column 9: SyntaxError"),
        ("if (this.a) {", "line 1, column 14: SyntaxError"),
        (too_long.as_str(), "the script is longer than 65536 bytes"),
    ] {
        let Err(Error::Script(failure)) = Transformer::check(&program(), script).await else {
            panic!("accepted: {script}")
        };
        assert!(failure.to_string().starts_with(expected), "{failure}");
    }
    assert_eq!(Transformer::check(&program(), "while (true) {}").await, Ok(()));
}

#[tokio::test]
async fn a_bad_document_fails_alone() {
    let cases = [
        ("while (true) {}", "processor time"),
        ("/(a+)+$/.test('a'.repeat(60) + 'b')", "processor time"),
        ("new ArrayBuffer(2 ** 30)", "out of memory"),
        ("'x'.repeat(2 ** 29)", "out of memory"),
        ("(function deeper() { deeper(); })()", "call stack"),
        ("loadToA({}); throw new Error('no price')", "Error: no price"),
        ("(async () => { throw 1; })()", "async function"),
        ("for (;;) load('x')", "100 calls of load"),
        ("for (;;) { for (let n = 0; n < 1e6; n++); load('x'); }", "processor time"),
        ("for (;;) loadTo('', {})", "the name in loadTo is empty"),
        ("load('x'.repeat(513))", "more than 512 bytes"),
        ("for (;;) loadToA({})", "1000 calls of loadTo"),
        ("loadToA([])", "needs a name and an object"),
        ("loadToA({toJSON: () => 1})", "the object in loadTo is invalid"),
        ("loadTo('a\\nb', {})", "control characters"),
        ("rookery.call('x')", "not defined"),
        // Nothing can be left for the next document.
        ("counter = 1", "not defined"),
        ("globalThis.counter = 1", "TypeError"),
        ("Object.prototype.counter = 1", "TypeError"),
        ("Object.prototype.toString = 1", "TypeError"),
        ("JSON.stringify = () => '{}'", "TypeError"),
        ("loadToA.counter = 1", "TypeError"),
    ];
    let mut scripts = vec!["loadToA(this)".to_owned()];
    scripts.extend(cases.iter().map(|(script, _)| (*script).to_owned()));
    let mut transformer = Transformer::start(&program(), scripts).await.unwrap();
    for (index, (script, expected)) in cases.into_iter().enumerate() {
        let bad = Document { transform: index + 1, ..document("{}") };
        let outcomes = run(&mut transformer, &[document("{}"), bad, document("{}")]).await;
        assert_eq!([&outcomes[0], &outcomes[2]], ["A {}", "A {}"], "{script}");
        assert!(outcomes[1].contains(expected), "{script}: {}", outcomes[1]);
    }
}

#[tokio::test]
async fn a_batch_with_large_results_ends_early() {
    let mut transformer = start("loadToA(this); loadToB(this)").await;
    let json = format!(r#"{{"text":"{}"}}"#, "x".repeat(1024 * 1024));
    assert_eq!(run(&mut transformer, &[document(&json); 6]).await.len(), 4);
    assert_eq!(run(&mut transformer, &[document("{}"); 2_000]).await, ["A {}; B {}"; 2_000]);
}

#[tokio::test]
async fn a_batch_with_many_results_ends_after_a_whole_document() {
    let mut transformer = start("for (let n = 0; n < 150; n++) loadToA({})").await;
    let outcomes = run(&mut transformer, &[document("{}"); 100]).await;
    let expected = ["A {}"; 150].join("; ");
    assert_eq!(outcomes, vec![expected; limits::BATCH_OUTPUTS_MAX.div_ceil(150)]);
}

#[tokio::test]
async fn waiting_for_load_costs_no_processor_time() {
    let mut transformer = start("loadToA({user: load('users/1')})").await;
    let slow = |_: String| async {
        tokio::time::sleep(3 * limits::DOCUMENT_TIME_MAX).await;
        Ok::<_, Infallible>(None)
    };
    let outcomes = transformer.run(&[document("{}")], slow).await.unwrap();
    assert_eq!(describe(&outcomes[0]), r#"A {"user":null}"#);

    let failed = transformer.run(&[document("{}")], |_| ready(Err("no quorum"))).await;
    assert_eq!(failed, Err(BatchError::Load("no quorum")));
    assert_eq!(run(&mut transformer, &[document("{}")]).await, [r#"A {"user":{"name":"Ada"}}"#]);
}

#[tokio::test]
async fn printing_does_not_hide_processor_time() {
    let script = "for (;;) { for (let n = 0; n < 2e5; n++); print(1); }";
    let mut console = Console::start(&program(), script).await.unwrap();
    let error = loop {
        if let Err(error) = console.next_event().await {
            break error;
        }
    };
    assert!(error.to_string().contains("processor time"), "{error}");
}

/// Returns the ID and the status of each living child of this process that has the given name.
fn children_named(name: &str) -> Vec<(String, String)> {
    let wanted = [format!("Name:\t{name}\n"), format!("PPid:\t{}\n", std::process::id())];
    let children = fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| {
        let status = fs::read_to_string(entry.path().join("status")).ok()?;
        let is_wanted =
            wanted.iter().all(|line| status.contains(line)) && !status.contains("zombie");
        is_wanted.then(|| (entry.file_name().into_string().unwrap(), status))
    });
    children.collect()
}

async fn wait_for_children(name: &str, count: usize) {
    let reached = async {
        while children_named(name).len() != count {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), reached).await.unwrap();
}

#[tokio::test]
async fn only_a_few_idle_workers_are_kept() {
    let folder = tempfile::tempdir().unwrap();
    let link = folder.path().join("counted");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_rookery"), &link).unwrap();
    let (program, mut transformers) = (Program::at(link), Vec::new());
    for _ in 0..=limits::IDLE_WORKERS_MAX {
        let scripts = vec!["loadToA({})".to_owned()];
        let mut transformer = Transformer::start(&program, scripts).await.unwrap();
        assert_eq!(run(&mut transformer, &[document("{}")]).await, ["A {}"]);
        transformers.push(transformer);
    }
    wait_for_children("counted", limits::IDLE_WORKERS_MAX).await;
    transformers[0].end_worker_if_idle_for(Duration::ZERO);
    wait_for_children("counted", limits::IDLE_WORKERS_MAX - 1).await;
    assert_eq!(run(&mut transformers[0], &[document("{}")]).await, ["A {}"]);
}

/// A worker reports its start only after the filter has refused it a file, a socket and a signal.
#[tokio::test]
async fn a_worker_is_confined_and_is_replaced_after_a_kill() {
    let folder = tempfile::tempdir().unwrap();
    let link = folder.path().join("confined");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_rookery"), &link).unwrap();
    let scripts = vec!["if (this.user) load(this.user); loadToA({})".to_owned()];
    let mut transformer = Transformer::start(&Program::at(link), scripts).await.unwrap();

    let (id, status) = children_named("confined").pop().unwrap();
    for line in ["Seccomp:\t2\n", "NoNewPrivs:\t1\n", "Threads:\t1\n"] {
        assert!(status.contains(line), "{status}");
    }
    let limits = fs::read_to_string(format!("/proc/{id}/limits")).unwrap();
    let memory = limits.lines().find(|line| line.starts_with("Max address space")).unwrap();
    assert!(!memory.contains("unlimited"), "{memory}");
    // Only root can read these files of the worker.
    if let Ok(environment) = fs::read(format!("/proc/{id}/environ")) {
        assert_eq!(environment, b"");
        assert_eq!(fs::read_dir(format!("/proc/{id}/fd")).unwrap().count(), 4);
    }

    let kill = |_: String| {
        let killed = Command::new("sh").args(["-c", &format!("kill -KILL {id}")]).status();
        assert!(killed.unwrap().success());
        ready(Ok::<_, Infallible>(None))
    };
    let documents = [document("{}"), document(r#"{"user":"x"}"#), document("{}")];
    let outcomes = transformer.run(&documents, kill).await.unwrap();
    let outcomes: Vec<_> = outcomes.iter().map(describe).collect();
    assert_eq!(outcomes, ["A {}", "failed: the script's process crashed or was killed", "A {}"]);

    drop(transformer);
    wait_for_children("confined", 0).await;
}
