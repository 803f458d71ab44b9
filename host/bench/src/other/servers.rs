//! The server processes of another store.

use crate::cpu::Process;
use anyhow::{Context as _, bail};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// How long the servers may take to start and begin replicating.
const START_MAX: Duration = Duration::from_secs(60);
const START_POLL: Duration = Duration::from_millis(100);
/// Lines of a server's log that an error shows.
const LOG_LINES: usize = 5;

/// Running servers. Dropping this kills them and removes their data.
#[derive(Debug)]
pub(crate) struct Servers {
    store: &'static str,
    children: Vec<Child>,
    directory: TempDir,
    /// Where clients connect, in the order in which the servers were started.
    pub(crate) addresses: Vec<String>,
}

impl Servers {
    pub(super) const fn new(store: &'static str, directory: TempDir) -> Self {
        Self { store, children: Vec::new(), directory, addresses: Vec::new() }
    }

    /// Starts a server in a new working directory.
    pub(super) fn spawn(&mut self, command: &mut Command, client_port: u16) -> anyhow::Result<()> {
        let home = self.home(self.children.len());
        let log = fs::create_dir(&home).and_then(|()| File::create(home.join("log")));
        let log = log.with_context(|| format!("can't write to {}", home.display()))?;
        let child = command.current_dir(&home).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn();
        self.children.push(child.with_context(|| format!("can't start {}", self.store))?);
        self.addresses.push(format!("127.0.0.1:{client_port}"));
        Ok(())
    }

    /// Waits until `is_ready` is true for the client addresses.
    pub(super) async fn ready(mut self, is_ready: impl AsyncFn(&[String]) -> bool) -> anyhow::Result<Self> {
        let begun = Instant::now();
        while !tokio::time::timeout(START_POLL * 20, is_ready(&self.addresses)).await.unwrap_or(false) {
            let ended = self.children.iter_mut().position(|child| !matches!(child.try_wait(), Ok(None)));
            if let Some(index) = ended {
                bail!("a server of {} ended at its start. Its log ends with:\n{}", self.store, self.log_tail(index));
            }
            if begun.elapsed() > START_MAX {
                bail!("{} did not start in {START_MAX:?}. Its log ends with:\n{}", self.store, self.log_tail(0));
            }
            tokio::time::sleep(START_POLL).await;
        }
        Ok(self)
    }

    pub(crate) fn processes(&self) -> Vec<Process> {
        let process =
            |(child, address): (&Child, &String)| Process { pid: child.id(), address: address.clone(), forks: true };
        self.children.iter().zip(&self.addresses).map(process).collect()
    }

    fn home(&self, index: usize) -> PathBuf {
        self.directory.path().join(index.to_string())
    }

    fn log_tail(&self, index: usize) -> String {
        let log = fs::read(self.home(index).join("log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for child in &mut self.children {
            // Both fail only for a process that has ended.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Different loopback ports that were free a moment ago.
pub(super) fn free_ports<const N: usize>() -> anyhow::Result<[u16; N]> {
    let mut ports = [0; N];
    let mut held = Vec::new();
    for port in &mut ports {
        let listener = TcpListener::bind("127.0.0.1:0").context("can't find a free port")?;
        *port = listener.local_addr()?.port();
        held.push(listener);
    }
    Ok(ports)
}

/// The version that `program --version` prints.
pub(super) fn version(program: &str, package: &str) -> anyhow::Result<String> {
    match Command::new(program).arg("--version").stdin(Stdio::null()).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            bail!("--against needs the program {program} in PATH; on Debian and Ubuntu it is in the package {package}")
        }
        Err(error) => bail!("can't run {program}: {error}"),
        Ok(output) if !output.status.success() => {
            bail!("`{program} --version` failed: {}", String::from_utf8_lossy(&output.stderr).trim())
        }
        Ok(output) => Ok(version_in(&String::from_utf8_lossy(&output.stdout)).to_owned()),
    }
}

fn version_in(text: &str) -> &str {
    let mut words = text.split(|character: char| character.is_whitespace() || character == '=');
    words.find(|word| word.starts_with(|first: char| first.is_ascii_digit())).unwrap_or("unknown")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_found_in_what_the_servers_print() {
        assert_eq!(version_in("etcd Version: 3.4.23\nGit SHA: Not provided\nGo Version: go1.19.8\n"), "3.4.23");
        assert_eq!(version_in("Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.3.0 bits=64"), "7.0.15");
        assert_eq!(version_in(""), "unknown");
    }

    #[tokio::test]
    async fn a_server_that_ends_is_reported_with_its_log_and_leaves_no_files() {
        let directory = TempDir::new().unwrap();
        let path = directory.path().to_owned();
        let mut servers = Servers::new("sh", directory);
        servers.spawn(Command::new("sh").args(["-c", "echo unknown flag >&2"]), 1).unwrap();
        let error = servers.ready(async |_| false).await.unwrap_err().to_string();
        assert!(error.contains("ended at its start") && error.ends_with("unknown flag"), "{error}");
        assert!(!path.exists());
    }
}
