//! A child process that reads and writes lines.

use std::{process::Stdio, time::Duration};

use anyhow::{Context as _, Result, ensure};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::timeout,
};

/// How long a program may be silent. A library needs up to 25 seconds to notice a frozen node.
const SILENCE_LIMIT: Duration = Duration::from_secs(90);

/// A running program, which is killed on drop. Its standard error goes to the output of the test.
pub(super) struct Program {
    pub(super) name: String,
    child: Child,
    input: Option<ChildStdin>,
    output: Lines<BufReader<ChildStdout>>,
}

impl Program {
    pub(super) fn start(name: &str, mut command: Command) -> Result<Self> {
        // The nodes are on loopback, so a proxy of the machine must not apply.
        command.env("no_proxy", "*").env("no_grpc_proxy", "127.0.0.1");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().with_context(|| format!("starting {name}"))?;
        let output = BufReader::new(child.stdout.take().context("no standard output")?).lines();
        Ok(Self { name: name.to_owned(), input: child.stdin.take(), child, output })
    }

    pub(super) async fn send(&mut self, line: &str) -> Result<()> {
        let input = self.input.as_mut().context("no standard input")?;
        let line = format!("{line}\n");
        let written = timeout(SILENCE_LIMIT, input.write_all(line.as_bytes())).await;
        ensure!(matches!(written, Ok(Ok(()))), "{} does not read its input", self.name);
        Ok(())
    }

    pub(super) async fn receive(&mut self) -> Result<String> {
        self.next_line().await?.with_context(|| format!("{} has ended", self.name))
    }

    /// Closes the input, and returns the remaining output. The program must exit with 0.
    pub(super) async fn finish(mut self) -> Result<Vec<String>> {
        self.input = None;
        let mut lines = Vec::new();
        while let Some(line) = self.next_line().await? {
            lines.push(line);
        }
        let status = timeout(SILENCE_LIMIT, self.child.wait()).await??;
        ensure!(status.success(), "{} ended with {status} after {lines:?}", self.name);
        Ok(lines)
    }

    async fn next_line(&mut self) -> Result<Option<String>> {
        let line = timeout(SILENCE_LIMIT, self.output.next_line()).await;
        Ok(line.with_context(|| format!("{} is silent", self.name))??)
    }
}
