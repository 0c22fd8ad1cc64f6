//! Many concurrent requests that are small on the wire but would need a lot of memory after decoding, sent to a real
//! node.

use std::{fs, io::Write as _, net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use cluster_tests::{
    connection::{self, Tls},
    identity::Identity,
    node::Node,
};
use flate2::{Compression, write::GzEncoder};
use futures::future::join_all;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::{body::Frame, client::conn::http2::SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tonic::{Code, Status};

/// Maximum growth of a node's memory across all requests of one kind.
const GROWTH_BYTES_MAX: u64 = 50_000_000;
/// Number of concurrent requests.
const REQUESTS: usize = 100;
/// Number of connections for these requests. A connection without a registered certificate may have at most 32 streams.
const CONNECTIONS: usize = 4;
/// Maximum message size allowed by the API.
const MESSAGE_BYTES: usize = 16 * 1024 * 1024;
const PATH: &str = "/rookery.document.v1.DocumentService/BatchWrite";

type Body = http_body_util::combinators::BoxBody<Bytes, std::convert::Infallible>;

/// Sends [`REQUESTS`] concurrent batches of eight million empty writes, from a client without a certificate and from a
/// `writer` with write access to a database. Then sends the same number of requests that never end. The node's peak
/// memory usage must barely increase.
pub(crate) async fn stays_bounded(node: &Node, writer: &Identity) -> Result<()> {
    let writes = [0x12_u8, 0].repeat(MESSAGE_BYTES / 2 - 32);
    let (plain, packed) = (frame(0, &writes), frame(1, &gzip(&writes)?));
    anyhow::ensure!(packed.len() < 20_000, "the compressed message has {} bytes", packed.len());
    for (who, identity, codes) in [
        ("a stranger", None, [Code::Unauthenticated; 2]),
        ("a writer", Some(writer), [Code::InvalidArgument, Code::ResourceExhausted]),
    ] {
        for (what, message, encoding) in
            [("plain", &plain, "identity"), ("packed", &packed, "gzip")]
        {
            let row = format!("{what} batches of {who}");
            let before = reset_peak(node)?;
            let senders = connect(node, identity).await?;
            let calls = senders.iter().cycle().take(REQUESTS).map(|sender| {
                let body = Full::new(message.clone()).boxed();
                call(sender.clone(), node.addresses.client, encoding, body)
            });
            for answer in join_all(calls).await {
                let status = answer.with_context(|| row.clone())?;
                anyhow::ensure!(codes.contains(&status.code()), "{row}: {status:?}");
            }
            grew_little(node, before, &row)?;
        }
    }
    let before = reset_peak(node)?;
    let senders = connect(node, None).await?;
    let calls = senders.iter().cycle().take(REQUESTS).map(|sender| {
        let beginning = plain.slice(..plain.len() - 1);
        let frames = futures::stream::iter([Ok(Frame::data(beginning))]);
        let body = BodyExt::boxed(StreamBody::new(futures::StreamExt::chain(
            frames,
            futures::stream::pending(),
        )));
        call(sender.clone(), node.addresses.client, "identity", body)
    });
    for answer in join_all(calls).await {
        let status = answer.context("an upload that never ends")?;
        anyhow::ensure!(
            status.code() == Code::Unauthenticated,
            "an upload that never ends: {status:?}"
        );
    }
    grew_little(node, before, "uploads of a stranger that never end")
}

fn frame(flag: u8, message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
    [&[flag], length.as_slice(), message].concat().into()
}

fn gzip(message: &[u8]) -> Result<Vec<u8>> {
    let mut packing = GzEncoder::new(Vec::new(), Compression::best());
    packing.write_all(message)?;
    Ok(packing.finish()?)
}

async fn connect(node: &Node, identity: Option<&Identity>) -> Result<Vec<SendRequest<Body>>> {
    let config = Arc::new(Tls::default().config(node.certificate(), identity)?);
    let mut senders = Vec::new();
    for _ in 0..CONNECTIONS {
        let stream = connection::connect(node.addresses.client, config.clone()).await?;
        let (sender, serving) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
                .await?;
        tokio::spawn(serving);
        senders.push(sender);
    }
    Ok(senders)
}

async fn call(
    mut sender: SendRequest<Body>,
    address: SocketAddr,
    encoding: &str,
    body: Body,
) -> Result<Status> {
    let request = http::Request::post(format!("https://{address}{PATH}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-encoding", encoding)
        .body(body)?;
    let answering = tokio::time::timeout(Duration::from_secs(60), sender.send_request(request));
    let answer = answering.await.context("no answer within a minute")??;
    Status::from_header_map(answer.headers()).context("an answer without a status")
}

/// Resets the peak memory usage that the kernel reports for the process, and returns the new value. Only root can reset
/// it. Without root, the earlier peak remains.
fn reset_peak(node: &Node) -> Result<u64> {
    let pid = node.pid().context("the node does not run")?;
    let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
    peak(node)
}

fn peak(node: &Node) -> Result<u64> {
    let pid = node.pid().context("the node does not run")?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM")?;
    let kib: u64 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(kib * 1024)
}

#[allow(clippy::print_stderr)] // Prints a measurement.
fn grew_little(node: &Node, before: u64, row: &str) -> Result<()> {
    let growth = peak(node)?.saturating_sub(before);
    eprintln!("{row}: {} took {:.1} MB for {REQUESTS} requests", node.name, growth as f64 / 1e6);
    anyhow::ensure!(growth < GROWTH_BYTES_MAX, "{row}: {} grew by {growth} bytes", node.name);
    Ok(())
}
