//! Measures CPU time: of the nodes, of the load generator, and of all other processes on the machine.
//!
//! Only `/proc` has the time of ended children and of the machine, and the owners of ports. Without it, the user names
//! the processes with `--pids`.

use mks_os::processes;
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::time::Duration;

/// `/proc` counts in ticks of 1/100 s on every architecture that Rust runs Linux on (USER_HZ).
const TICK_US: u64 = 10_000;

/// A node on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: u32,
    /// The listen address by which the process was found. Empty if the process was given by its id.
    pub(super) address: String,
    /// Whether it may work in child processes, as Redis does to rewrite its log. Finding them lists all processes.
    pub(super) forks: bool,
}

/// The cumulative CPU times at one moment, in microseconds.
#[derive(Clone, Debug)]
pub(super) struct CpuSample {
    servers: Vec<Option<u64>>,
    own: u64,
    machine: u64,
    /// Whether a server has a child process.
    pub(super) has_children: bool,
}

impl CpuSample {
    /// Reads the current CPU times. A server that can't be read, such as a node that has died, gets `None`.
    pub(super) fn take(servers: &[Process]) -> Self {
        let children = children_of(servers);
        Self {
            servers: servers.iter().map(|server| family_us(server.pid, &children)).collect(),
            has_children: !children.is_empty(),
            own: process_us(std::process::id()).unwrap_or(0),
            machine: read("/proc/stat").as_deref().and_then(machine_us).unwrap_or(0),
        }
    }

    /// The CPU time that was spent since the sample `earlier`, which was taken `elapsed` ago.
    pub(super) fn since(&self, earlier: &Self, elapsed: Duration) -> CpuUsage {
        let pairs = self.servers.iter().zip(&earlier.servers);
        let servers: Vec<_> = pairs.map(|(now, then)| Some((*now)?.saturating_sub((*then)?))).collect();
        let client = self.own.saturating_sub(earlier.own);
        let ours = client + servers.iter().flatten().sum::<u64>();
        let foreign = self.machine.saturating_sub(earlier.machine).saturating_sub(ours);
        CpuUsage { servers, client, foreign, elapsed }
    }
}

/// CPU time of an interval, microseconds.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct CpuUsage {
    /// One entry for each node, in the order of the sample. `None` if either sample lacks the node.
    pub(super) servers: Vec<Option<u64>>,
    /// The CPU time of the load generator.
    pub(super) client: u64,
    /// The CPU time of all other processes.
    pub(super) foreign: u64,
    pub(super) elapsed: Duration,
}

impl CpuUsage {
    /// The average number of cores that other processes kept busy. Above 0.2, the results are unreliable.
    pub(super) fn foreign_cores(&self) -> f64 {
        self.foreign as f64 / self.elapsed.as_micros().max(1) as f64
    }

    /// Adds another interval of the same servers.
    pub(super) fn merge(&mut self, other: &Self) {
        for (total, more) in self.servers.iter_mut().zip(&other.servers) {
            *total = total.zip(*more).map(|(total, more)| total + more);
        }
        self.client += other.client;
        self.foreign += other.foreign;
        self.elapsed += other.elapsed;
    }

    /// The total CPU time of all nodes. `None` if there are no nodes, or the time of one is unknown.
    pub(super) fn all_servers(&self) -> Option<u64> {
        if self.servers.is_empty() { None } else { self.servers.iter().copied().sum() }
    }
}

/// The CPU and memory use of one server process, for the report.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct ServerCpu {
    pub(super) pid: u32,
    pub(super) address: String,
    pub(super) cpu_us_per_op: Option<f64>,
    pub(super) resident_bytes: Option<u64>,
}

struct Child {
    pid: u32,
    parent: u32,
}

/// The children of the servers that fork.
fn children_of(servers: &[Process]) -> Vec<Child> {
    let parents: Vec<u32> = servers.iter().filter(|server| server.forks).map(|server| server.pid).collect();
    if parents.is_empty() {
        return Vec::new();
    }
    let child = |one: processes::Process| Child { pid: one.id.cast_unsigned(), parent: one.parent.cast_unsigned() };
    processes::all().into_iter().map(child).filter(|child| parents.contains(&child.parent)).collect()
}

/// The CPU time of a process and of its children, whether they run or have ended.
fn family_us(pid: u32, children: &[Child]) -> Option<u64> {
    let total = || {
        let running = children.iter().filter(|child| child.parent == pid).filter_map(|child| process_us(child.pid));
        Some(process_us(pid)? + running.sum::<u64>())
    };
    // A child's time moves to its parent when it ends. One reading misses it if that happens between the two files.
    total().max(total())
}

fn process_us(pid: u32) -> Option<u64> {
    read(format!("/proc/{pid}/stat")).map_or_else(|| Some(processes::cpu_ms(pid)? * 1_000), |stat| stat_us(&stat))
}

/// User and system time of a process with all its threads, and of its children that have ended.
fn stat_us(stat: &str) -> Option<u64> {
    // The process name may contain `)` and spaces, so the fields start after the last `)`.
    let (_, fields) = stat.rsplit_once(')')?;
    let ticks: Vec<u64> = fields.split_whitespace().skip(11).take(4).map_while(|field| field.parse().ok()).collect();
    (ticks.len() == 4).then(|| ticks.iter().sum::<u64>() * TICK_US)
}

/// The total busy time of all cores, from `/proc/stat`.
fn machine_us(stat: &str) -> Option<u64> {
    let line = stat.lines().next()?.strip_prefix("cpu ")?;
    let ticks: Vec<u64> = line.split_whitespace().map_while(|field| field.parse().ok()).collect();
    // user nice system idle iowait irq softirq steal; guest time is part of user.
    let [user, nice, system, _idle, _iowait, irq, softirq, steal, ..] = ticks[..] else { return None };
    Some((user + nice + system + irq + softirq + steal) * TICK_US)
}

fn read(path: impl AsRef<Path>) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// Finds the local processes that listen on these addresses. Remote addresses are skipped.
pub(super) fn listeners(addresses: &[String]) -> Vec<Process> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(|path| read(path).unwrap_or_default());
    let sockets: Vec<_> = tables.iter().flat_map(|table| listening(table)).collect();
    let mut wanted = BTreeMap::new();
    for address in addresses {
        let Ok(targets) = address.to_socket_addrs() else { continue };
        let socket = targets.into_iter().find_map(|target| sockets.iter().find(|(bound, _)| serves(*bound, target)));
        if let Some((_, inode)) = socket {
            wanted.insert(format!("socket:[{inode}]"), address.clone());
        }
    }
    socket_owners(&wanted)
}

/// Whether a listener bound to `bound` is the one that a connection to `target` reaches.
fn serves(bound: SocketAddr, target: SocketAddr) -> bool {
    bound.port() == target.port()
        && (bound.ip() == target.ip() || (bound.ip().is_unspecified() && target.ip().is_loopback()))
}

/// Local address and inode of every listening socket of a `/proc/net/tcp` table.
fn listening(table: &str) -> Vec<(SocketAddr, u64)> {
    const LISTEN: &str = "0A";
    table
        .lines()
        .skip(1)
        .filter_map(|line| {
            let fields: Vec<_> = line.split_whitespace().collect();
            let local = fields.get(1)?;
            let state = fields.get(3)?;
            let inode = fields.get(9)?;
            if *state == LISTEN { Some((socket_address(local)?, inode.parse().ok()?)) } else { None }
        })
        .collect()
}

/// Parses an address such as `0100007F:1CE8`. The kernel prints each 32-bit word in native byte order.
fn socket_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let port = u16::from_str_radix(port, 16).ok()?;
    let mut bytes = Vec::with_capacity(16);
    for at in (0..ip.len()).step_by(8) {
        let word = u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?;
        bytes.extend_from_slice(&word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(octets) => IpAddr::V4(Ipv4Addr::from(octets)),
        Err(_) => IpAddr::V6(Ipv6Addr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?)),
    };
    Some(SocketAddr::new(ip, port))
}

/// Finds the processes that hold these sockets. Processes of other users can't be inspected, and are skipped.
fn socket_owners(wanted: &BTreeMap<String, String>) -> Vec<Process> {
    let mut found = BTreeMap::new();
    for process in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        for file in std::fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten() {
            let Ok(target) = std::fs::read_link(file.path()) else { continue };
            if let Some(address) = target.to_str().and_then(|name| wanted.get(name)) {
                found.insert(pid, address.clone());
            }
        }
    }
    found.into_iter().map(|(pid, address)| Process { pid, address, forks: false }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_brackets_does_not_shift_the_fields() {
        let stat = "77 (a) b (c)) S 1 77 77 0 -1 4194304 100 0 0 0 250 50 7 7 20 0 4 0 100 1 1";
        assert_eq!(stat_us(stat), Some(3_140_000));
        assert_eq!(stat_us("77 (mks"), None);
    }

    #[test]
    fn a_child_counts_while_it_runs() {
        use std::io::Read as _;
        use std::process::{Command, Stdio};
        // The child works until the kernel has counted 10 ticks, and then waits for the end of its input.
        let script = r#"(until read -r s </proc/self/stat; set -- $s; [ $((${14} + ${15})) -ge 10 ]; do :; done
            echo; read -r end); true"#;
        let mut parent =
            Command::new("sh").args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        parent.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let sample = |forks| CpuSample::take(&[Process { pid: parent.id(), address: String::new(), forks }]);
        let (alone, family) = (sample(false), sample(true));
        parent.wait().unwrap();
        assert!(family.has_children && family.since(&alone, Duration::ZERO).all_servers() >= Some(10 * TICK_US));
    }

    #[test]
    fn idle_and_iowait_do_not_count_as_busy() {
        assert_eq!(machine_us("cpu  1 2 3 400 500 6 7 8 9 10\ncpu0 1\n"), Some((1 + 2 + 3 + 6 + 7 + 8) * TICK_US));
        assert_eq!(machine_us("intr 1 2 3"), None);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn the_socket_tables_of_the_kernel_are_parsed() {
        let table = "  sl  local_address rem_address   st\n   0: 0100007F:1CE8 00000000:0000 0A 00000000:00000000 \
                     00:00000000 00000000     0        0 1234 1\n   1: 0100007F:1CE9 00000000:0000 01 0:0 0:0 0 0 0 \
                     99 1\n";
        assert_eq!(listening(table), [("127.0.0.1:7400".parse().unwrap(), 1_234)]);
        let v6 = socket_address("00000000000000000000000001000000:1CE8").unwrap();
        assert_eq!(v6, "[::1]:7400".parse().unwrap());
        assert_eq!(socket_address("zz:1"), None);
    }

    #[test]
    fn the_owner_of_a_port_is_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let found = listeners(std::slice::from_ref(&address));
        assert_eq!(found, [Process { pid: std::process::id(), address, forks: false }]);
    }

    #[test]
    fn a_node_that_cannot_be_read_makes_the_sum_unknown() {
        let spent = |servers| CpuUsage { servers, client: 0, foreign: 0, elapsed: Duration::ZERO };
        assert_eq!(spent(vec![Some(1), Some(2)]).all_servers(), Some(3));
        assert_eq!(spent(vec![Some(1), None]).all_servers(), None);
        assert_eq!(spent(vec![]).all_servers(), None);
    }
}
