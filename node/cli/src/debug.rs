//! `rookery debug`: the processes of the nodes, and the debug package.

use std::{
    io::Write as _,
    path::{Path, PathBuf},
};

use clap::Subcommand;
use rookery_client::{Error, proto::monitoring::v1 as proto};
use serde_json::{Value, json};

use super::{
    Column, CommandError, Result, Row, Session,
    audit::new_file,
    monitoring::all_answered,
    output::{column, wide},
};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Save the state of all nodes in a zip file for support (exits with code 8 if a node does not respond)
    Package {
        /// Output file (must not exist), created with mode 0600
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// Include only these nodes
        #[arg(long, value_name = "NAME", value_delimiter = ',')]
        node: Vec<String>,
        /// Include names, addresses and the text of log events
        #[arg(long)]
        with_names: bool,
    },
    /// Show memory, processor time, threads and open files (exits with code 8 if a node does not respond)
    Process {
        /// Show only these nodes
        #[arg(long, value_name = "NAME", value_delimiter = ',')]
        node: Vec<String>,
    },
}

const PROCESSES: &[Column] = &[
    column("node"),
    column("version"),
    column("uptime_seconds"),
    column("resident_bytes"),
    column("user_cpu_ms"),
    column("system_cpu_ms"),
    column("threads"),
    column("open_files"),
    wide("open_files_max"),
    wide("resident_peak_bytes"),
    wide("swapped_bytes"),
    wide("usable_memory_bytes"),
    wide("cores"),
    wide("pid"),
];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        match self {
            Self::Package { out, node, with_names } => {
                let request = proto::CollectPackageRequest { nodes: node, with_names };
                save_package(session, request, &out).await
            }
            Self::Process { node } => list_processes(session, node).await,
        }
    }
}

async fn save_package(
    session: &mut Session,
    request: proto::CollectPackageRequest,
    path: &Path,
) -> Result<()> {
    let with_names = request.with_names;
    let mut stream = session.client()?.collect_package(request).await?;
    // The file is created last, so that a failure leaves no incomplete package.
    let (mut data, mut nodes) = (Vec::<u8>::new(), Vec::new());
    while let Some(part) = stream.message().await.map_err(|status| Error::from(&status))? {
        data.extend(part.data);
        nodes = part.nodes;
    }
    new_file(path)?.write_all(&data).map_err(|error| CommandError::file(path, &error))?;
    let row = Row::new()
        .with("file", path.display().to_string())
        .with("bytes", data.len())
        .with("with_names", with_names);
    session.out.one("file", &row)?;
    all_answered(&nodes)
}

async fn list_processes(session: &mut Session, nodes: Vec<String>) -> Result<()> {
    let response = session.client()?.get_process(proto::GetProcessRequest { nodes }).await?;
    let (mut rows, mut answers) = (Vec::new(), Vec::new());
    for proto::NodeProcess { node, process } in response.nodes {
        let node = node.unwrap_or_default();
        rows.extend(process.map(|process| row(&node.node, process)));
        answers.push(node);
    }
    session.out.list(PROCESSES, "node", &rows)?;
    all_answered(&answers)
}

fn row(node: &str, process: proto::Process) -> Row {
    let groups = process.threads.iter();
    let groups =
        groups.map(|it| json!({ "name": it.name, "count": it.count, "cpu_ms": it.cpu_ms }));
    Row::new()
        .with("node", node)
        .with("version", process.version.as_str())
        .with("pid", process.pid)
        .with("uptime_seconds", process.uptime_seconds)
        .with("resident_bytes", process.resident_bytes)
        .with("resident_peak_bytes", process.resident_peak_bytes)
        .with("swapped_bytes", process.swapped_bytes)
        .with("usable_memory_bytes", process.usable_memory_bytes)
        .with("cores", process.cores)
        .with("user_cpu_ms", process.user_cpu_ms)
        .with("system_cpu_ms", process.system_cpu_ms)
        .with("open_files", process.open_files)
        .with("open_files_max", process.open_files_max)
        .with("threads", process.threads.iter().map(|it| it.count).sum::<u64>())
        .with("thread_groups", groups.collect::<Value>())
}
