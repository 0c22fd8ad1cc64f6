#![allow(clippy::unwrap_used)]
use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    os::unix::fs::MetadataExt as _,
    process::{Child, Command, Stdio},
    time::Duration,
};

use super::*;

const PORT: u16 = 7000;

/// An echo server that is killed on drop.
struct Echo(Child);

impl Drop for Echo {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns whether a process in namespace `from` can send a line to the echo server in namespace `to` and receive it
/// back.
fn heard(network: &Network, from: usize, to: usize) -> bool {
    let launcher = network.launcher(from);
    let target = network.address(to).to_string();
    let script =
        format!("exec 3<>/dev/tcp/{target}/{PORT} && echo hello >&3 && read -t 1 line <&3");
    let status = Command::new(&launcher[0])
        .args(&launcher[1..])
        .args(["timeout", "2", "bash", "-c", &script])
        .stderr(Stdio::null())
        .status();
    status.is_ok_and(|status| status.success())
}

fn echo(network: &Network, place: usize) -> Echo {
    let launcher = network.launcher(place);
    let program = "import socketserver as s\n\
        class H(s.StreamRequestHandler):\n    def handle(self): self.wfile.write(self.rfile.readline())\n\
        s.ThreadingTCPServer.allow_reuse_address = True\n\
        s.ThreadingTCPServer(('0.0.0.0', 7000), H).serve_forever()";
    let child = Command::new(&launcher[0])
        .args(&launcher[1..])
        .args(["python3", "-c", program])
        .spawn()
        .unwrap();
    Echo(child)
}

fn reached_by_the_test(network: &Network, place: usize) -> bool {
    let address = SocketAddr::new(network.address(place), PORT);
    let Ok(mut stream) = TcpStream::connect_timeout(&address, Duration::from_secs(1)) else {
        return false;
    };
    stream.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    let mut back = [0; 3];
    stream.write_all(b"hi\n").is_ok() && stream.read_exact(&mut back).is_ok()
}

#[test]
fn partitions_affect_only_the_cut_links_and_never_the_test_client() {
    if let Err(why) = available() {
        crate::machine::not_run("network namespaces", &format!("{why:#}"));
        return;
    }
    let network = Network::new(2).unwrap();
    let _echoes = [echo(&network, 0), echo(&network, 1)];
    let mut tries = 0;
    while !(reached_by_the_test(&network, 0) && reached_by_the_test(&network, 1)) {
        std::thread::sleep(Duration::from_millis(50));
        tries += 1;
        assert!(tries < 200, "the places never answered");
    }
    assert!(heard(&network, 0, 1) && heard(&network, 1, 0), "before");
    network.impair(0, 1, Fate::Drop).unwrap();
    // TCP needs both directions, so cutting one breaks connections both ways.
    assert!(!heard(&network, 0, 1) && !heard(&network, 1, 0), "cut one way");
    assert!(reached_by_the_test(&network, 1), "clients are not cut");
    network.mend(0, 1).unwrap();
    assert!(heard(&network, 0, 1), "mended");
    network.impair(1, 0, Fate::Reset).unwrap();
    assert!(!heard(&network, 1, 0), "reset");
    network.heal().unwrap();
    assert!(heard(&network, 1, 0), "healed");
}

#[test]
fn network_of_a_killed_run_is_removed_by_the_next_run() {
    if let Err(why) = available() {
        crate::machine::not_run("network namespaces", &format!("{why:#}"));
        return;
    }
    let network = Network::new(1).unwrap();
    let (namespace, bridge) = (network.namespace_file(0), network.block.bridge());
    let launcher = network.launcher(0);
    let mut child =
        Command::new(&launcher[0]).args(&launcher[1..]).args(["sleep", "60"]).spawn().unwrap();
    // Wait for the launcher to move the process from the test's namespace into the target namespace.
    let is_inside = || {
        let of_child = std::fs::metadata(format!("/proc/{}/ns/net", child.id())).unwrap().ino();
        of_child == std::fs::metadata(&namespace).unwrap().ino()
    };
    for _ in 0..200 {
        if is_inside() {
            break;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(is_inside(), "the launcher did not enter the namespace");
    // Simulate a test run killed with SIGKILL: the lock is released, but the network is not cleaned up.
    let Network { block, .. } = &network;
    block.unlock_for_tests();
    std::mem::forget(network);
    // A concurrent test may get the lock first, and then needs a moment to remove the network.
    for _ in 0..200 {
        block::remove_leftovers();
        if !namespace.exists() {
            break;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(!namespace.exists(), "the namespace is still there");
    assert!(!std::path::Path::new("/sys/class/net").join(bridge).exists());
    let ended = child.wait().unwrap();
    assert!(!ended.success(), "its process was ended");
}
