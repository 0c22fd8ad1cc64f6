//! `rookery shell` in a pseudo-terminal, used with the keys that a person presses.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    sync::Arc,
};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{
    binary,
    cluster::{Cluster, START_LIMIT},
    golden,
    wait::eventually,
};
use parking_lot::Mutex;
use rustix::{
    fs::{Mode, OFlags},
    pty::{self, OpenptFlags},
    termios::{Winsize, tcsetwinsize},
};
use tokio::{
    net::{TcpListener, TcpStream},
    process::Child,
    sync::watch,
};

/// The editor switches bracketed paste on when it starts to read keys, and off when it has read a statement.
const READING: &str = "\x1b[?2004h";
const RUNNING: &str = "\x1b[?2004l";
const UP: &str = "\x1b[A";
const CTRL_C: &str = "\x03";
const CTRL_D: &str = "\x04";

#[tokio::test(flavor = "multi_thread")]
async fn shell_works_in_a_terminal() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let (sample, numbers) =
        (golden::path("../../docs/sample.jsonl"), cluster.folder().join("numbers"));
    let line =
        |n: u32| format!("{{\"id\":\"n/{n:02}\",\"collection\":\"Numbers\",\"document\":{{}}}}\n");
    fs::write(
        &numbers,
        fs::read_to_string(sample)? + (0..60).map(line).collect::<String>().as_str(),
    )?;
    for line in ["db create shop", "doc bulk shop --file numbers"] {
        let output = cluster.run(0, line).await?;
        ensure!(output.code == 0, "{line}: {output:?}");
    }
    let (address, is_stalled) = relay(cluster.nodes[0].addresses.client).await?;
    let mut terminal = Terminal::start(&cluster, address, &[]).await?;
    queries_span_lines_and_pages(&mut terminal).await?;
    tab_completes_collections_and_fields(&mut terminal).await?;
    documents_cannot_control_the_terminal(&mut terminal).await?;
    ctrl_c_cancels_only_the_statement(&mut terminal, &is_stalled).await?;
    history_is_private_and_optional(terminal, &cluster, address).await?;
    cluster.finish().await
}

async fn queries_span_lines_and_pages(terminal: &mut Terminal) -> Result<()> {
    let table = ["ID        Freight\norders/6  81.75\n", "1 row in "];
    terminal.check("from Orders\rorder by Freight desc\rselect Freight limit 1;\r", &table).await?;
    terminal.check("from Numbers\r\r", &["n/49\n", "50 rows in ", "Type `more`"]).await?;
    terminal.check("more\r", &["n/50\n", "10 rows in "]).await?;
    terminal.check("explain from Orders;\r", &["documents_read", "Done in "]).await?;
    terminal.check("collections\r", &["Numbers", "120 B"]).await?;
    terminal.check("from Orders where;\r", &["error: expected", "^"]).await?;
    let orders = terminal.check("from Orders;\r", &["orders/1", "6 rows in "]).await?;
    let mut rows = orders.lines().filter(|line| line.starts_with("orders/"));
    ensure!(rows.all(|row| row.chars().count() <= 80), "{orders}");
    Ok(())
}

async fn tab_completes_collections_and_fields(terminal: &mut Terminal) -> Result<()> {
    // Tab offers nothing if the node is slow.
    eventually("the completion", START_LIMIT, async || {
        terminal.check("from ord\t sel\t ShipTo.Ci\t limit 1;\r", &["orders/1  São Paulo"]).await
    })
    .await
    .map(drop)
}

async fn documents_cannot_control_the_terminal(terminal: &mut Terminal) -> Result<()> {
    // JSON allows C1 controls without an escape. This one starts a control sequence, like ESC [.
    let document = "{\"x\\u001b]0;a\": \"\\u001b[41m\", \"x\u{9b}\": \"\u{9b}41m\"}";
    let file = terminal.folder.join("hostile.json");
    fs::write(file, document)?;
    terminal.check("put h/1 --file hostile.json --collection Hostile\r", &["etag"]).await?;
    terminal.check("patch h/1 {\"total\":\r 1.10}\r", &["changed  yes"]).await?;
    terminal.check("get h/1\r", &["\\u009b41m", "1.10"]).await?;
    terminal.check("from Hostile;\r", &["\u{fffd}[41m"]).await?;
    terminal.check("format json; from Hostile; format table\r", &["\\u009b41m"]).await?;
    terminal.check("from Hostile select x\t;\r", &["h/1"]).await?;
    let screen = terminal.screen();
    for control in ["\u{9b}", "\x1b]0", "\x1b[41m"] {
        ensure!(!screen.contains(control), "{screen:?}");
    }
    Ok(())
}

async fn ctrl_c_cancels_only_the_statement(
    terminal: &mut Terminal,
    is_stalled: &watch::Sender<bool>,
) -> Result<()> {
    terminal.check(&format!("delete orders/1{CTRL_C}"), &[]).await?;
    is_stalled.send(true)?;
    terminal.press("from Orders;\r", "Still running").await?;
    terminal.check(CTRL_C, &["Cancelled"]).await?;
    is_stalled.send(false)?;
    terminal.check("get orders/1\r", &["65.10"]).await.map(drop)
}

async fn history_is_private_and_optional(
    mut terminal: Terminal,
    cluster: &Cluster,
    address: SocketAddr,
) -> Result<()> {
    terminal.check(" get secret\r", &["error: "]).await?;
    terminal.leave(CTRL_D).await?;
    let file = cluster.folder().join("shell/history");
    let saved = fs::read_to_string(&file)?;
    ensure!(saved.contains("from Numbers") && !saved.contains("secret"), "{saved}");
    ensure!(fs::metadata(&file)?.permissions().mode() & 0o777 == 0o600);

    let mut terminal = Terminal::start(cluster, address, &["--no-history"]).await?;
    terminal.check("get orders/6\r", &["81.75"]).await?;
    terminal.leave("exit\r").await?;
    ensure!(fs::read_to_string(&file)? == saved, "the history was written");

    let mut terminal = Terminal::start(cluster, address, &[]).await?;
    terminal.check(&format!("{UP}\r"), &["65.10"]).await?;
    terminal.leave(CTRL_D).await
}

struct Terminal {
    shell: Child,
    folder: std::path::PathBuf,
    keyboard: File,
    received: Arc<Mutex<Vec<u8>>>,
}

impl Terminal {
    /// Starts the shell, and waits for its prompt.
    async fn start(cluster: &Cluster, address: SocketAddr, options: &[&str]) -> Result<Self> {
        let master = pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
        pty::grantpt(&master)?;
        pty::unlockpt(&master)?;
        tcsetwinsize(&master, Winsize { ws_row: 24, ws_col: 80, ws_xpixel: 0, ws_ypixel: 0 })?;
        let (name, flags) =
            (pty::ptsname(&master, Vec::new())?, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC);
        let device = File::from(rustix::fs::open(name.as_c_str(), flags, Mode::empty())?);
        let folder = cluster.folder().to_owned();
        // Ctrl-C sends a signal only from the controlling terminal of a session.
        let shell = binary::launched(&["setsid", "--ctty"].map(str::to_owned))?
            .args(["shell", "shop", "--timeout", "60s", "--address", &address.to_string()])
            .args(options)
            .current_dir(&folder)
            .env("ROOKERY_CONTEXT_FILE", &cluster.package)
            .env("ROOKERY_CONFIG", folder.join("shell"))
            .env("TERM", "xterm")
            .stdin(device.try_clone()?)
            .stdout(device.try_clone()?)
            .stderr(device)
            .kill_on_drop(true)
            .spawn()?;
        let (keyboard, received) = (File::from(master), Arc::new(Mutex::new(Vec::new())));
        let (mut output, sink) = (keyboard.try_clone()?, Arc::clone(&received));
        std::thread::spawn(move || {
            let mut buffer = [0_u8; 4096];
            while let Ok(length @ 1..) = output.read(&mut buffer) {
                sink.lock().extend_from_slice(&buffer[..length]);
            }
        });
        let terminal = Self { shell, folder, keyboard, received };
        terminal.wait_for(0, READING).await?;
        Ok(terminal)
    }

    /// Presses keys and waits for the next prompt. Returns the output of the statement, which must contain `texts`.
    async fn check(&mut self, keys: &str, texts: &[&str]) -> Result<String> {
        let screen = self.press(keys, READING).await?;
        let output = screen.rsplit(RUNNING).next().unwrap_or_default().replace('\r', "");
        ensure!(
            texts.iter().all(|text| output.contains(text)),
            "{keys:?} lacks {texts:?}: {screen:?}"
        );
        Ok(output)
    }

    async fn press(&mut self, keys: &str, until: &str) -> Result<String> {
        let start = self.received.lock().len();
        self.keyboard.write_all(keys.as_bytes())?;
        self.wait_for(start, until).await
    }

    /// Returns the output from the offset `start` on, once it contains `text`.
    async fn wait_for(&self, start: usize, text: &str) -> Result<String> {
        eventually("the output of the shell", START_LIMIT, async || {
            let screen = String::from_utf8_lossy(&self.received.lock()[start..]).into_owned();
            ensure!(screen.contains(text), "{text:?} is missing: {screen:?}");
            Ok(screen)
        })
        .await
    }

    fn screen(&self) -> String {
        String::from_utf8_lossy(&self.received.lock()).into_owned()
    }

    async fn leave(mut self, keys: &str) -> Result<()> {
        self.keyboard.write_all(keys.as_bytes())?;
        let ended = tokio::time::timeout(START_LIMIT, self.shell.wait()).await;
        let status = ended.with_context(|| self.screen())??;
        ensure!(status.success(), "{status}: {}", self.screen());
        Ok(())
    }
}

/// Forwards connections to a node. Returns its address, and a switch that holds back all bytes.
async fn relay(node: SocketAddr) -> Result<(SocketAddr, watch::Sender<bool>)> {
    let listener = TcpListener::bind((node.ip(), 0)).await?;
    let (address, (switch, is_stalled)) = (listener.local_addr()?, watch::channel(false));
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client, node, is_stalled.clone()));
        }
    });
    Ok((address, switch))
}

async fn forward(
    mut client: TcpStream,
    node: SocketAddr,
    mut is_stalled: watch::Receiver<bool>,
) -> Result<()> {
    let mut server = TcpStream::connect(node).await?;
    let mut copying = std::pin::pin!(tokio::io::copy_bidirectional(&mut client, &mut server));
    loop {
        let is_open = !*is_stalled.borrow_and_update();
        tokio::select! {
            biased;
            changed = is_stalled.changed() => changed?,
            _ = &mut copying, if is_open => return Ok(()),
        }
    }
}
