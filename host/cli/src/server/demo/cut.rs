//! Decides which traffic of a demo crosses the cut between one node and all others.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;
use std::{fs, io};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

/// The caller's port of a loopback connection, and the called one.
pub(super) type Ports = (u16, u16);

/// The links between one node and all others. They are cut while a file exists.
#[derive(Debug)]
pub(super) struct Cut {
    pub(super) file: PathBuf,
    /// The address on which the node listens for other nodes, and from which it sends gossip.
    pub(super) peer: SocketAddr,
    process: AtomicU32,
    sockets: Mutex<SocketTable>,
}

impl Cut {
    pub(super) fn new(file: PathBuf, peer: SocketAddr) -> Self {
        Self { file, peer, process: AtomicU32::new(0), sockets: Mutex::default() }
    }

    /// Names the node's process. It must be called after each start.
    pub(super) fn set_process(&self, id: u32) {
        self.process.store(id, Ordering::Relaxed);
    }

    /// It is checked for each message, so nothing crosses once the user's `touch` has returned.
    pub(super) fn is_on(&self) -> bool {
        self.file.exists()
    }

    /// Whether the node has opened a connection. All nodes share one IP address, so only the kernel's table of sockets
    /// tells them apart.
    ///
    /// On a busy machine, nodes reconnect faster than that table can be read. So one reading answers for all
    /// connections that were `accepted` before it.
    pub(super) async fn has_opened(&self, ports: Ports, accepted: Instant) -> io::Result<bool> {
        let mut sockets = self.sockets.lock().await;
        if sockets.read_at.is_none_or(|read_at| read_at <= accepted) {
            let process = self.process.load(Ordering::Relaxed);
            *sockets = spawn_blocking(move || SocketTable::read(process)).await??;
        }
        Ok(*sockets.is_of_process.get(&ports).ok_or(io::ErrorKind::NotFound)?)
    }
}

/// The open TCP connections of this machine.
#[derive(Debug, Default)]
struct SocketTable {
    read_at: Option<Instant>,
    is_of_process: HashMap<Ports, bool>,
}

impl SocketTable {
    fn read(process: u32) -> io::Result<Self> {
        let read_at = Some(Instant::now());
        // The files come first. A socket that closes in between is then missing, and not taken for another node's.
        let files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
        let files: HashSet<PathBuf> = files.filter_map(|file| fs::read_link(file.path()).ok()).collect();
        let table = fs::read_to_string("/proc/net/tcp")?;
        let open = table.lines().filter_map(open_connection);
        Ok(Self { read_at, is_of_process: open.map(|(ports, socket)| (ports, files.contains(&socket))).collect() })
    }
}

/// Parses a line of `/proc/net/tcp`. Returns the name that the socket has among the files of its process.
fn open_connection(line: &str) -> Option<(Ports, PathBuf)> {
    const ESTABLISHED: &str = "01";
    let port = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();
    let mut fields = line.split_ascii_whitespace().skip(1);
    let (local, remote, ESTABLISHED) = (fields.next()?, fields.next()?, fields.next()?) else { return None };
    Some(((port(local)?, port(remote)?), format!("socket:[{}]", fields.nth(5)?).into()))
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn one_reading_of_the_sockets_answers_for_all_earlier_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let connect = || (TcpStream::connect(address).unwrap(), Instant::now());
        let cut = Cut::new(PathBuf::new(), address);
        let has_opened = async |(caller, accepted): &(TcpStream, Instant)| {
            cut.has_opened((caller.local_addr().unwrap().port(), address.port()), *accepted).await.unwrap()
        };
        let (first, second) = (connect(), connect());
        cut.set_process(std::process::id());
        assert!(has_opened(&first).await);

        cut.set_process(0);
        assert!(has_opened(&second).await, "a new reading would not find the process");
        assert!(!has_opened(&connect()).await, "a later connection gets a new reading");
    }
}
