//! The debug service: information about the processes, and the debug package.

mod files;
mod process;

use std::{
    io::{Cursor, Write as _},
    sync::Arc,
};

use rookery_authz::ServerOperation;
use rookery_base::cpu;
use rookery_edge::{convert, decision::Call};
use rookery_proto::{
    monitoring::v1::{
        CollectPackageRequest, CollectPackageResponse, GetProcessRequest, GetProcessResponse,
        NodeAnswer, NodeProcess,
    },
    peer::v1::{DiagnosticAnswer, diagnostic_call::Call as NodeCall},
};
use tonic::Status;
use zip::{CompressionMethod, ZipWriter, result::ZipResult, write::SimpleFileOptions};

use self::files::{CLUSTER_FILES, NODE_FILES, Source};
use crate::{
    Services,
    contract::Answers,
    diagnostics::{
        Nodes,
        stream::{self, Record, Sink},
    },
    limits,
};

service! {
    /// The debug service.
}

impl Service {
    pub(crate) async fn get_process(
        &self,
        call: Call<GetProcessRequest>,
    ) -> Result<GetProcessResponse, Status> {
        let Call { message: request, permit, context, .. } = call;
        let nodes = Nodes::parse(&request.nodes, &context.registry)?.members(&context.registry);
        let call = NodeCall::Process(GetProcessRequest::default());
        let answers = self.0.diagnose_all(&permit, nodes, call, limits::DIAGNOSTIC_TIMEOUT).await;
        let nodes = answers
            .into_iter()
            .map(|(node, answer)| NodeProcess { node: Some(node), process: answer.process });
        Ok(GetProcessResponse { nodes: nodes.collect() })
    }

    pub(crate) async fn collect_package(
        &self,
        call: Call<CollectPackageRequest>,
    ) -> Result<Answers<CollectPackageResponse>, Status> {
        let nodes = Nodes::parse(&call.message.nodes, &call.context.registry)?;
        let with_names = call.message.with_names;
        let record = Record {
            operation: ServerOperation::ClusterDebugPackage,
            target: nodes.audit_target(),
            details: if with_names { "with names" } else { "without names" }.to_owned(),
        };
        stream::open(&self.0, call, record, move |sink| send_package(nodes, with_names, sink)).await
    }
}

async fn send_package(
    nodes: Nodes,
    with_names: bool,
    sink: Sink<CollectPackageResponse>,
) -> Result<(), Status> {
    let (permit, context) = sink.decide().await?;
    let call = NodeCall::DebugPackage(CollectPackageRequest { nodes: Vec::new(), with_names });
    let (members, timeout) = (nodes.members(&context.registry), limits::DEBUG_PACKAGE_TIMEOUT);
    let answers = sink.services.diagnose_all(&permit, members, call, timeout).await;
    let nodes: Vec<NodeAnswer> = answers.iter().map(|(node, _)| node.clone()).collect();
    cpu::heavy_step().await;
    let entries = entries(&Source::new(&sink.services, with_names), &nodes, answers);
    let archive = archive(entries).await;
    let archive =
        archive.map_err(|error| convert::internal("Could not create the debug package", error))?;
    for data in archive.chunks(limits::DIAGNOSTIC_MESSAGE_BYTES) {
        sink.send(CollectPackageResponse { data: data.to_vec(), nodes: Vec::new() }).await?;
    }
    sink.send(CollectPackageResponse { data: Vec::new(), nodes }).await
}

/// Returns the paths and contents of all files. Another node cannot choose a path, because only known files are taken.
fn entries(
    source: &Source<'_>,
    nodes: &[NodeAnswer],
    answers: Vec<(NodeAnswer, DiagnosticAnswer)>,
) -> Vec<(String, String)> {
    let mut entries = vec![("manifest.json".to_owned(), files::manifest(source, nodes))];
    entries.extend(CLUSTER_FILES.iter().map(|(name, write)| ((*name).to_owned(), write(source))));
    for (node, mut answer) in answers {
        for (name, _) in NODE_FILES {
            if let Some(content) = answer.files.remove(*name) {
                entries.push((format!("node-{}/{name}", node.node_id), content));
            }
        }
    }
    entries
}

async fn archive(entries: Vec<(String, String)>) -> ZipResult<Vec<u8>> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (path, content) in entries {
        cpu::heavy_step().await;
        let options = SimpleFileOptions::default()
            .unix_permissions(0o600)
            .compression_method(CompressionMethod::Deflated)
            .last_modified_time(zip::DateTime::default());
        archive.start_file(path, options)?;
        archive.write_all(content.as_bytes())?;
    }
    Ok(archive.finish()?.into_inner())
}

/// Returns this node's files for a package.
pub(crate) fn files_here(services: &Services, with_names: bool) -> DiagnosticAnswer {
    let source = Source::new(services, with_names);
    let files = NODE_FILES.iter().map(|(name, write)| ((*name).to_owned(), write(&source)));
    DiagnosticAnswer { files: files.collect(), ..DiagnosticAnswer::default() }
}

/// Returns information about this process.
pub(crate) fn process_here() -> DiagnosticAnswer {
    DiagnosticAnswer { process: Some(process::read()), ..DiagnosticAnswer::default() }
}
