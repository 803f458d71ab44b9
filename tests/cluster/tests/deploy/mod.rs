//! Integration with other programs: supervisors, proxies, Prometheus, trace collectors, browsers and containers.

mod browser;
mod monitoring;
mod packages;
mod supervisor;
mod traces;

use mks_tests_cluster::{Cluster, run, skipped};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

/// Whether a program is missing. The summary of `./dev test` then lists the test as skipped.
fn lacks(test: &str, programs: &[&str]) -> bool {
    let missing = programs.iter().find(|program| run("sh", &["-c", "command -v \"$0\"", program], b"").status != 0);
    missing.inspect(|program| skipped(test, &format!("{program} is not installed"))).is_some()
}

/// A free address in the loopback network of a cluster.
fn beside(cluster: &Cluster, port: u16) -> SocketAddr {
    SocketAddr::new(cluster.node(1).client_address().ip(), port)
}

/// A server process that is killed on drop.
struct Server(Child);

impl Server {
    fn start(command: &mut Command) -> Self {
        Self(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}
