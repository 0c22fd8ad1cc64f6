//! Tests of each toxic on a real connection, through the HTTP API.
//!
//! The tests of how connections end also run against the real Toxiproxy if it is on the `PATH`.

use std::{
    io::ErrorKind,
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::Result;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    process::{Child, Command},
    time::timeout,
};

use super::{Attributes, Kind, Proxies, Stream, Toxic, Toxiproxy, cut, healed, real_server, serve};
use crate::{cluster::START_LIMIT, ports::Ports, wait::eventually};

/// An echo server, a proxy in front of it, and the API.
struct Fixture {
    toxiproxy: Toxiproxy,
    address: String,
    /// The process of the real Toxiproxy, and the ports that include that of its API.
    real: Option<(Child, Ports)>,
}

impl Fixture {
    async fn start() -> Result<Self> {
        let api = TcpListener::bind("127.0.0.1:0").await?;
        let toxiproxy = Toxiproxy::at(api.local_addr()?);
        tokio::spawn(serve(api, Proxies::new(7)));
        Self::with(toxiproxy, None).await
    }

    /// Returns a fixture with this crate's proxy, and one with the real Toxiproxy if it is installed.
    async fn start_both() -> Result<Vec<Self>> {
        let mut fixtures = vec![Self::start().await?];
        let mut ports = Ports::claim()?;
        let api = ports.take()?;
        if let Some(line) = real_server(api) {
            let mut command = Command::new(&line[0]);
            command.args(&line[1..]).stdout(Stdio::null()).kill_on_drop(true);
            let (process, toxiproxy) = (command.spawn()?, Toxiproxy::at(api));
            eventually("Toxiproxy responds", START_LIMIT, async || toxiproxy.version().await)
                .await?;
            fixtures.push(Self::with(toxiproxy, Some((process, ports))).await?);
        }
        Ok(fixtures)
    }

    async fn with(toxiproxy: Toxiproxy, real: Option<(Child, Ports)>) -> Result<Self> {
        let echo = TcpListener::bind("127.0.0.1:0").await?;
        let upstream = echo.local_addr()?.to_string();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = echo.accept().await {
                tokio::spawn(async move {
                    let (mut from, mut to) = stream.split();
                    let _ = tokio::io::copy(&mut from, &mut to).await;
                });
            }
        });
        let made = toxiproxy.create("echo", "127.0.0.1:0", &upstream).await?;
        Ok(Self { toxiproxy, address: made.listen, real })
    }

    fn name(&self) -> &'static str {
        if self.real.is_some() { "Toxiproxy" } else { "fault-proxy" }
    }

    async fn connect(&self) -> Result<TcpStream> {
        Ok(TcpStream::connect(&self.address).await?)
    }

    async fn add(&self, kind: Kind, stream: Stream, attributes: Attributes) -> Result<()> {
        self.toxiproxy.add("echo", &Toxic::new(kind, stream, attributes)).await
    }
}

/// Sends `bytes` and returns the time until the server has sent all of them back.
async fn echoed(stream: &mut TcpStream, bytes: &[u8]) -> Result<Duration> {
    let start = Instant::now();
    stream.write_all(bytes).await?;
    let mut back = vec![0; bytes.len()];
    stream.read_exact(&mut back).await?;
    anyhow::ensure!(back == bytes, "other bytes came back");
    Ok(start.elapsed())
}

#[tokio::test]
async fn a_proxy_without_toxics_changes_nothing() -> Result<()> {
    let fixture = Fixture::start().await?;
    assert_eq!(fixture.toxiproxy.version().await?, "2.12.0");
    let mut stream = fixture.connect().await?;
    let bytes: Vec<u8> = (0..300_000_u32).map(|at| at.to_le_bytes()[0]).collect();
    let (mut from, mut to) = stream.split();
    let sent = bytes.clone();
    let writing = async { to.write_all(&sent).await };
    let mut back = vec![0; bytes.len()];
    let (written, read) = tokio::join!(writing, from.read_exact(&mut back));
    written?;
    read?;
    assert_eq!(back, bytes);
    Ok(())
}

#[tokio::test]
async fn latency_delays_open_connections_until_it_is_removed() -> Result<()> {
    let fixture = Fixture::start().await?;
    let mut stream = fixture.connect().await?;
    assert!(echoed(&mut stream, b"quick").await? < Duration::from_millis(150));
    let slow = Attributes { latency: 200, jitter: 20, ..Attributes::default() };
    fixture.add(Kind::Latency, Stream::Upstream, slow).await?;
    assert!(echoed(&mut stream, b"slow").await? >= Duration::from_millis(180));
    fixture.toxiproxy.remove("echo", "latency_upstream").await?;
    assert!(echoed(&mut stream, b"quick").await? < Duration::from_millis(150));
    Ok(())
}

/// Waits until a connection ends, and returns the bytes that arrived first.
async fn read_rest(stream: &mut TcpStream) -> Result<Result<Vec<u8>, ErrorKind>> {
    let mut rest = Vec::new();
    let ended = timeout(Duration::from_secs(5), stream.read_to_end(&mut rest)).await?;
    Ok(ended.map(|_| rest).map_err(|error| error.kind()))
}

/// Returns whether a connection stays open and silent for a while.
async fn is_silent(stream: &mut TcpStream) -> bool {
    let mut byte = [0];
    timeout(Duration::from_millis(300), stream.read(&mut byte)).await.is_err()
}

#[tokio::test]
async fn cut_link_drops_data_and_closes_when_it_is_healed() -> Result<()> {
    for fixture in Fixture::start_both().await? {
        let mut stream = fixture.connect().await?;
        echoed(&mut stream, b"before").await?;
        fixture.toxiproxy.add("echo", &cut(Stream::Downstream)).await?;
        stream.write_all(b"lost").await?;
        assert!(is_silent(&mut stream).await, "{}", fixture.name());
        fixture.toxiproxy.remove("echo", &healed(Stream::Downstream)).await?;
        assert_eq!(read_rest(&mut stream).await?, Ok(Vec::new()), "{}", fixture.name());
        echoed(&mut fixture.connect().await?, b"after").await?;
    }
    Ok(())
}

#[tokio::test]
async fn timeout_and_data_limit_count_from_their_addition() -> Result<()> {
    for fixture in Fixture::start_both().await? {
        let mut stream = fixture.connect().await?;
        echoed(&mut stream, b"before").await?;
        assert!(is_silent(&mut stream).await, "{}", fixture.name());
        let (added, soon) = (Instant::now(), Attributes { timeout: 200, ..Attributes::default() });
        fixture.add(Kind::Timeout, Stream::Downstream, soon).await?;
        assert_eq!(read_rest(&mut stream).await?, Ok(Vec::new()), "{}", fixture.name());
        assert!(added.elapsed() >= Duration::from_millis(200), "{}", fixture.name());
        fixture.toxiproxy.reset().await?;

        let mut stream = fixture.connect().await?;
        echoed(&mut stream, b"before").await?;
        let limit = Attributes { bytes: 3, ..Attributes::default() };
        fixture.add(Kind::LimitData, Stream::Downstream, limit).await?;
        stream.write_all(b"after").await?;
        assert_eq!(read_rest(&mut stream).await?, Ok(b"aft".to_vec()), "{}", fixture.name());
    }
    Ok(())
}

#[tokio::test]
async fn reset_waits_for_data_and_closes_older_connections_normally() -> Result<()> {
    for fixture in Fixture::start_both().await? {
        let mut older = fixture.connect().await?;
        echoed(&mut older, b"before").await?;
        let soon = Attributes { timeout: 50, ..Attributes::default() };
        fixture.add(Kind::ResetPeer, Stream::Downstream, soon).await?;
        let newer = fixture.connect().await?;
        for (mut stream, end) in [(older, Ok(Vec::new())), (newer, Err(ErrorKind::ConnectionReset))]
        {
            assert!(is_silent(&mut stream).await, "{}", fixture.name());
            stream.write_all(b"lost").await?;
            assert_eq!(read_rest(&mut stream).await?, end, "{}", fixture.name());
        }
    }
    Ok(())
}

#[tokio::test]
async fn slicer_bandwidth_and_data_limit_toxics_take_effect() -> Result<()> {
    let fixture = Fixture::start().await?;
    let slices =
        Attributes { average_size: 10, size_variation: 5, delay: 100, ..Default::default() };
    fixture.add(Kind::Slicer, Stream::Upstream, slices).await?;
    let mut stream = fixture.connect().await?;
    echoed(&mut stream, &[7; 1_000]).await?;
    fixture.toxiproxy.reset().await?;

    let narrow = Attributes { rate: 20, ..Default::default() };
    fixture.add(Kind::Bandwidth, Stream::Downstream, narrow).await?;
    let took = echoed(&mut stream, &[8; 10_000]).await?;
    assert!(took >= Duration::from_millis(150), "10 KB at 20 KB/s took {took:?}");
    fixture.toxiproxy.reset().await?;

    let limit = Attributes { bytes: 100, ..Default::default() };
    fixture.add(Kind::LimitData, Stream::Downstream, limit).await?;
    let mut stream = fixture.connect().await?;
    stream.write_all(&[9; 500]).await?;
    let mut back = Vec::new();
    let _ = timeout(Duration::from_secs(5), stream.read_to_end(&mut back)).await?;
    assert_eq!(back.len(), 100);
    Ok(())
}

#[tokio::test]
async fn a_disabled_proxy_refuses_and_comes_back_at_its_address() -> Result<()> {
    let fixture = Fixture::start().await?;
    let mut stream = fixture.connect().await?;
    echoed(&mut stream, b"before").await?;
    fixture.toxiproxy.set_enabled("echo", false).await?;
    let mut byte = [0];
    let ended = timeout(Duration::from_secs(5), stream.read(&mut byte)).await?;
    assert!(matches!(ended, Ok(0) | Err(_)), "{ended:?}");
    fixture.toxiproxy.set_enabled("echo", true).await?;
    let mut stream = fixture.connect().await?;
    echoed(&mut stream, b"after").await?;
    assert!(fixture.toxiproxy.proxies().await?["echo"].enabled);
    Ok(())
}

#[tokio::test]
async fn invalid_api_requests_return_the_right_status() -> Result<()> {
    let fixture = Fixture::start().await?;
    let check = |outcome: Result<()>, status: &str| {
        let message = outcome.map_err(|error| format!("{error:#}")).err().unwrap_or_default();
        assert!(message.contains(&format!("answered {status}")), "{message}");
    };
    check(fixture.toxiproxy.remove("echo", "nothing").await, "404");
    check(fixture.toxiproxy.remove("missing", "nothing").await, "404");
    let address = &fixture.address;
    check(fixture.toxiproxy.create("echo", "127.0.0.1:0", address).await.map(drop), "409");
    let twice = Toxic::new(Kind::Latency, Stream::Upstream, Attributes::default());
    fixture.toxiproxy.add("echo", &twice).await?;
    check(fixture.toxiproxy.add("echo", &twice).await, "409");
    Ok(())
}
