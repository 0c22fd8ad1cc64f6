//! A private PostgreSQL server in a temporary folder, and a client for its simple query protocol.

use std::{
    fs::{self, File},
    os::unix::{fs::chown, process::CommandExt as _},
    path::PathBuf,
    process::{Child, Command},
};

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Buf as _;
use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::UnixStream,
};

use crate::{cluster::START_LIMIT, logs, wait::eventually};

/// PostgreSQL refuses to run as root, so root starts it with this user and group ID.
const UNPRIVILEGED_ID: u32 = 65_534;

/// The columns of a row as text. `None` is NULL.
pub type Row = Vec<Option<String>>;

/// A server that uses the C locale and listens only on a Unix socket. It stops when dropped.
pub struct Postgres {
    process: Child,
    folder: TempDir,
}

impl Postgres {
    /// Starts a server with settings such as `fsync=off`.
    ///
    /// # Errors
    /// Fails if PostgreSQL is not installed or does not start.
    pub async fn start(settings: &[&str]) -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("rookery-postgres-").tempdir()?;
        let owner = geteuid().is_root().then_some(UNPRIVILEGED_ID);
        chown(folder.path(), owner, owner)?;
        let command = |name: &str| {
            let mut command = Command::new(program(name));
            command.current_dir(folder.path()).args(["-D", "data"]);
            if let Some(id) = owner {
                command.uid(id).gid(id);
            }
            command
        };
        let output = command("initdb")
            .args([
                "--locale=C",
                "--encoding=UTF8",
                "--auth=trust",
                "--username=postgres",
                "--no-sync",
            ])
            .output()
            .context("cannot run initdb; install PostgreSQL 14 or later")?;
        ensure!(output.status.success(), "initdb: {}", String::from_utf8_lossy(&output.stderr));
        let log = folder.path().join("log");
        let process = command("postgres")
            .args(["--listen_addresses=", "--port=5432", "--unix_socket_permissions=0700", "-k"])
            .arg(folder.path())
            .args(settings.iter().map(|setting| format!("--{setting}")))
            .stderr(File::create(&log)?)
            .spawn()?;
        let server = Self { process, folder };
        eventually("PostgreSQL starts", START_LIMIT, async || server.connect().await)
            .await
            .with_context(|| logs::tail(&log, 10))?;
        Ok(server)
    }

    /// Returns a `psql` command that connects to this server.
    #[must_use]
    pub fn psql(&self) -> Command {
        let mut command = Command::new(program("psql"));
        command
            .args(["--no-psqlrc", "--username=postgres", "--port=5432", "--host"])
            .arg(self.folder.path());
        command
    }

    /// Opens a connection.
    ///
    /// # Errors
    /// Fails if the server refuses the connection.
    pub async fn connect(&self) -> Result<Connection> {
        let stream = UnixStream::connect(self.folder.path().join(".s.PGSQL.5432")).await?;
        let mut connection = Connection(BufReader::new(stream));
        // The startup message has no type, and begins with the protocol version 3.0.
        connection.exchange(b"", b"\0\x03\0\0user\0postgres\0").await?;
        Ok(connection)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // Unlike SIGKILL, SIGQUIT also ends the child processes and frees the shared memory.
        let _ = kill_process(Pid::from_child(&self.process), Signal::QUIT);
        let _ = self.process.wait();
    }
}

/// Finds a server program in Debian's folders, falling back to `PATH`.
fn program(name: &str) -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let paths = versions.map(|version| version.path().join("bin").join(name));
    paths.filter(|path| path.is_file()).max().unwrap_or_else(|| name.into())
}

/// A connection to [`Postgres`].
pub struct Connection(BufReader<UnixStream>);

impl Connection {
    /// Runs one or more statements and returns their rows.
    ///
    /// # Errors
    /// Returns an error if a statement fails or the connection breaks.
    pub async fn query(&mut self, sql: &str) -> Result<Vec<Row>> {
        self.exchange(b"Q", sql.as_bytes()).await
    }

    /// Sends a NUL-terminated message, and reads until the server is ready again.
    async fn exchange(&mut self, kind: &[u8], body: &[u8]) -> Result<Vec<Row>> {
        let length = u32::try_from(body.len() + 5)?.to_be_bytes();
        self.0.write_all(&[kind, &length, body, &[0]].concat()).await?;
        let (mut rows, mut error) = (Vec::new(), None);
        loop {
            let kind = self.0.read_u8().await?;
            let mut body = vec![0; (self.0.read_u32().await? as usize).saturating_sub(4)];
            self.0.read_exact(&mut body).await?;
            match (kind, &error) {
                (b'D', _) => rows.push(parse_row(&body)?),
                (b'E', _) => error = Some(String::from_utf8_lossy(&body).replace('\0', " ")),
                (b'Z', None) => return Ok(rows),
                (b'Z', Some(error)) => bail!("PostgreSQL: {error}"),
                _ => {}
            }
        }
    }
}

fn parse_row(mut body: &[u8]) -> Result<Row> {
    let mut row = Vec::new();
    for _ in 0..body.try_get_u16()? {
        // NULL has the length -1.
        let length = usize::try_from(body.try_get_i32()?).ok();
        let text = body.split_off(..length.unwrap_or(0)).context("truncated row")?;
        row.push(length.and(Some(String::from_utf8(text.to_vec())?)));
    }
    Ok(row)
}

/// Returns a string literal for SQL.
#[must_use]
pub fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
