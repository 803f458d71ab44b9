//! Three node processes on loopback, and what the operating system and their logs tell about them.

use crate::cpu_cap::CpuCap;
use crate::kind::Kind;
use crate::options::Options;
use crate::{etcd, interrupt};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const NODES: u16 = 3;
/// `node.memory_bytes_max`: 80 % of the 512 MiB of a small container.
pub(crate) const MEMORY_LIMIT_MIB: u64 = 409;
/// A node with more anonymous memory is killed, to spare the machine.
const MEMORY_KILL_MIB: u64 = 2_048;
/// What a node logs when it declares another one down.
const DOWN: &str = "does not answer gossip";
/// The unit of the times in `/proc/PID/stat`.
const CLOCK_TICK: Duration = Duration::from_millis(10);
/// The nodes are idle if each uses less than [`IDLE_CPU_TIME`] in this time, on average.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_CPU_TIME: Duration = Duration::from_millis(15);
const IDLE_WAIT_MAX: Duration = Duration::from_secs(20);

#[derive(Debug)]
struct Node {
    id: u16,
    process: Child,
    log: PathBuf,
    cap: Option<CpuCap>,
}

impl Drop for Node {
    fn drop(&mut self) {
        // Both fail only if the process is gone.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Dropping a cluster kills its nodes, and removes their cgroups and their data.
#[derive(Debug)]
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    /// The nodes' addresses for clients.
    pub(crate) addresses: Vec<SocketAddr>,
    mks: PathBuf,
    directory: TempDir,
}

impl Cluster {
    /// Starts the processes without a cap, and does not wait until they serve. Their logs are named after `kind`.
    pub(crate) fn start(options: &Options, kind: Kind) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("mks-overload.").tempdir()?;
        let mks = fs::canonicalize(&options.mks).with_context(|| format!("can't find {}", options.mks.display()))?;
        let mut cluster = Self { nodes: Vec::new(), addresses: Vec::new(), mks, directory };
        cluster.run(&["keygen", "key"])?;
        let logs = options.logs.clone().unwrap_or_else(|| cluster.directory.path().into());
        fs::create_dir_all(&logs).with_context(|| format!("can't create {}", logs.display()))?;
        for id in 1..=NODES {
            cluster.start_node(id, options, kind, logs.join(format!("{}-{id}.log", kind.name())))?;
        }
        Ok(cluster)
    }

    fn start_node(&mut self, id: u16, options: &Options, kind: Kind, log: PathBuf) -> Result<()> {
        let address = |id, port| SocketAddr::from((Ipv4Addr::LOCALHOST, options.port_base + 10 * id + port));
        let ports @ [client, peer, _] = [1, 2, 3].map(|port| address(id, port));
        for port in ports {
            // The load must not reach a server that this benchmark has not started.
            TcpListener::bind(port).with_context(|| format!("{port} is not free; choose another --port-base"))?;
        }
        let mut command = match kind {
            Kind::EtcdPuts => etcd::member(client, peer, &Vec::from_iter((1..=NODES).map(|id| address(id, 2)))),
            _ => self.node_command(id, ports, address(if id == 1 { 2 } else { 1 }, 2))?,
        };
        let cgroup = format!("mks-overload-{}-{id}", std::process::id());
        let cap = (options.cpu_percent > 0).then(|| CpuCap::create(&cgroup)).transpose()?;
        let output = fs::File::options().create(true).append(true).open(&log)?;
        command.current_dir(self.directory.path()).stdout(output.try_clone()?).stderr(output);
        let process = command.spawn().with_context(|| format!("can't start {}", command.get_program().display()))?;
        self.nodes.push(Node { id, process, log, cap });
        self.addresses.push(client);
        Ok(())
    }

    /// Writes the configuration of a node that joins `other`, and returns its command.
    fn node_command(&self, id: u16, [client, peer, http]: [SocketAddr; 3], other: SocketAddr) -> Result<Command> {
        let memory = MEMORY_LIMIT_MIB << 20;
        let config = format!(
            "[node]\nid = {id}\ndata_dir = 'data-{id}'\nmemory_bytes_max = {memory}\n\
             [listen]\nclient = '{client}'\npeer = '{peer}'\nhttp = '{http}'\n\
             [cluster]\nkey_file = 'key'\nbootstrap_node = 1\njoin = ['{other}']\ninitial_nodes = {NODES}\n\
             partition_bits = 4\n"
        );
        let file = self.directory.path().join(format!("{id}.toml"));
        fs::write(&file, config)?;
        let mut command = self.command();
        command.arg("start").arg("--config").arg(file);
        Ok(command)
    }

    /// `mks`, without the user's settings and credentials.
    fn command(&self) -> Command {
        let mut command = Command::new(&self.mks);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"MKS_")) {
            command.env_remove(name);
        }
        let directory = self.directory.path();
        command.env("XDG_CONFIG_HOME", directory.join("config")).env("XDG_STATE_HOME", directory.join("state"));
        command.current_dir(directory).stdin(Stdio::null());
        command
    }

    /// Runs a command of `mks` against the first node.
    pub(crate) fn run(&self, arguments: &[&str]) -> Result<()> {
        let mut command = self.command();
        command.envs(self.addresses.first().map(|address| ("MKS_ADDR", address.to_string())));
        let output = command.args(arguments).output().with_context(|| format!("can't run {}", self.mks.display()))?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`mks {}` failed: {}", arguments.join(" "), error.trim());
        Ok(())
    }

    /// Waits until the nodes have done what an earlier load has left them, such as compactions and hints.
    pub(crate) fn await_idle(&self) -> Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < IDLE_WAIT_MAX {
            let before = self.cpu_time();
            std::thread::sleep(IDLE_INTERVAL);
            interrupt::check()?;
            if self.cpu_time().saturating_sub(before) < IDLE_CPU_TIME {
                break;
            }
        }
        Ok(())
    }

    pub(crate) fn cap_cpu(&self, percent: u32) -> Result<()> {
        for node in &self.nodes {
            if let Some(cap) = &node.cap {
                cap.apply(node.process.id(), percent)?;
            }
        }
        Ok(())
    }

    /// The anonymous memory of the largest node, in MiB. Kills a node that is far above its limit.
    pub(crate) fn check_memory(&mut self) -> u64 {
        let mut largest = 0;
        for node in &mut self.nodes {
            let mib = node.proc_file("status").and_then(|status| anonymous_mib(&status)).unwrap_or(0);
            if mib > MEMORY_KILL_MIB {
                let _ = node.process.kill();
            }
            largest = largest.max(mib);
        }
        largest
    }

    /// The CPU time that a node has used so far, on average.
    fn cpu_time(&self) -> Duration {
        let ticks = self.nodes.iter().filter_map(|node| cpu_ticks(&node.proc_file("stat")?));
        CLOCK_TICK * ticks.sum::<u32>() / u32::from(NODES)
    }

    /// How often a node has declared another one down so far.
    pub(crate) fn times_declared_down(&self) -> usize {
        self.nodes.iter().map(|node| node.log_text().matches(DOWN).count()).sum()
    }

    /// Describes a node whose process has ended, if there is one.
    pub(crate) fn death(&mut self) -> Option<String> {
        self.nodes.iter_mut().find_map(|node| {
            let status = node.process.try_wait().ok()??;
            let log = node.log_text();
            Some(format!("node {} ended ({status}) after: {}", node.id, log.lines().last().unwrap_or_default()))
        })
    }
}

impl Node {
    fn proc_file(&self, name: &str) -> Option<String> {
        fs::read_to_string(format!("/proc/{}/{name}", self.process.id())).ok()
    }

    fn log_text(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }
}

fn anonymous_mib(status: &str) -> Option<u64> {
    let kib: u64 = status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse().ok()?;
    Some(kib >> 10)
}

/// The sum of the fields `utime` and `stime`. The name of the process comes before them, and may contain spaces.
fn cpu_ticks(stat: &str) -> Option<u32> {
    stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2).map(|field| field.parse::<u32>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_cpu_time_are_read_from_the_files_of_a_process() {
        assert_eq!(anonymous_mib("VmRSS:\t  500000 kB\nRssAnon:\t  418816 kB\nRssFile:\t 9 kB\n"), Some(409));
        assert_eq!(anonymous_mib("State:\tZ (zombie)\n"), None);
        assert_eq!(cpu_ticks("7 (a b) S 1 7 7 0 -1 4194304 90 0 0 0 120 30 5 6 20 0"), Some(150));
    }
}
