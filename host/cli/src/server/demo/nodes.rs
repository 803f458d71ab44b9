//! Starts, restarts and ends the processes of a demo.

use super::cut::Cut;
use super::ports::Port;
use super::regions::CUT_NODE;
use super::relay;
use crate::ui::output::remark;
use crate::ui::terminal::shell_word;
use anyhow::{Context as _, anyhow, ensure};
use mks_settings::ClusterKey;
use std::fs::{self, File, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, io};
use tempfile::TempDir;

/// How long a killed node stays down. That is enough to watch the failover.
pub(super) const RESTART_AFTER: Duration = Duration::from_secs(10);
pub(super) const NODES: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const KEY_FILE: &str = "cluster.key";
const CUT_FILE: &str = "cut";
/// The only variables that nodes inherit. Others could configure them, or make them report to a real supervisor.
const INHERITED: [&str; 2] = ["LD_LIBRARY_PATH", "RUST_BACKTRACE"];
/// The directory for temporary files may be small, and three nodes share the machine's memory.
const SETTINGS: [&str; 3] = ["cluster.name=demo", "storage.memory_bytes=64MiB", "storage.reserve_bytes=256MiB"];
/// The number of lines that an error quotes from the end of a node's log.
const QUOTED_LINES: usize = 5;

/// The nodes and their files. A drop removes both.
#[derive(Debug)]
pub(super) struct LocalCluster {
    /// Dropped before the directory, so that no node writes to it during its removal.
    pub(super) nodes: Vec<Node>,
    directory: TempDir,
    program: PathBuf,
    /// The peer ports of the nodes that have not started yet.
    peers: std::vec::IntoIter<Port>,
    /// Only a demo with regions has one.
    cut: Option<Arc<Cut>>,
}

impl LocalCluster {
    /// Creates the files of a cluster, and starts no node.
    pub(super) fn new(program: &Path, has_regions: bool) -> anyhow::Result<Self> {
        let directory =
            tempfile::Builder::new().prefix("mks-demo-").permissions(Permissions::from_mode(0o700)).tempdir();
        let directory = directory.context("can't create a temporary directory; name another place with TMPDIR")?;
        let key = ClusterKey::random().context("the operating system returned no random bytes")?;
        key.write_new(&directory.path().join(KEY_FILE)).context("can't write the cluster key")?;
        let peers: io::Result<Vec<_>> = (0..NODES).map(|_| Port::reserve()).collect();
        let peers = peers.context("can't find a free port")?;
        let cut = Cut { file: directory.path().join(CUT_FILE), node: CUT_NODE, peer: peers[CUT_NODE - 1].address };
        let cut = has_regions.then(|| Arc::new(cut));
        Ok(Self { nodes: Vec::new(), directory, program: program.to_owned(), peers: peers.into_iter(), cut })
    }

    /// Starts processes until there are `count`, and does not wait until they serve.
    pub(super) fn grow_to(&mut self, count: usize) -> anyhow::Result<()> {
        for id in self.nodes.len() + 1..=count {
            let peer = self.peers.next().expect("each of the nodes has a port");
            let node = Node::start(id, peer, self).with_context(|| format!("can't start node {id}"))?;
            self.nodes.push(node);
        }
        Ok(())
    }

    /// The file that cuts a region off while it exists.
    pub(super) fn cut_file(&self) -> Option<&Path> {
        self.cut.as_ref().map(|cut| cut.file.as_path())
    }

    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.client.address.to_string()).collect()
    }

    /// Waits until a node ends, and returns the cause.
    pub(super) async fn first_exit(&mut self) -> anyhow::Error {
        loop {
            for node in &mut self.nodes {
                if let Ok(Some(status)) = node.process.try_wait() {
                    return anyhow!(node.failure_text(status));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Restarts the nodes that a user has killed or stopped. Returns only with an error.
    pub(super) async fn supervise(&mut self) -> anyhow::Result<()> {
        loop {
            for node in &mut self.nodes {
                node.supervise().with_context(|| format!("can't restart node {}, so the demo has ended", node.id))?;
            }
            let has_node = self.nodes.iter().any(|node| node.state != State::Failed);
            ensure!(has_node, "all nodes have failed, so the demo has ended");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends the nodes, and deletes their files. Unlike a drop, it reports files that stay.
    pub(super) fn remove(self) -> anyhow::Result<()> {
        drop(self.nodes);
        match self.directory.close() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.context("the nodes have ended, but their files remain; delete them yourself"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Running,
    DownSince(Instant),
    /// The node has exited with an error, which a restart would repeat.
    Failed,
}

#[derive(Debug)]
pub(super) struct Node {
    id: usize,
    client: Port,
    _peer: Port,
    /// The peer address that other nodes use.
    advertised: SocketAddr,
    pub(super) http: Port,
    log: PathBuf,
    command: Command,
    /// Holds the node's stdin open. The node exits when that closes, so it does not survive a SIGKILL of the demo.
    pub(super) process: Child,
    state: State,
}

impl Node {
    /// Starts a node that joins the first one, or else creates the cluster.
    fn start(id: usize, peer: Port, cluster: &LocalCluster) -> io::Result<Self> {
        let (directory, first) = (cluster.directory(), cluster.nodes.first());
        let client = Port::reserve()?;
        let http = Port::reserve()?;
        // With regions, the first node forms the cluster alone, and becomes the first region.
        let (advertised, expected) = match &cluster.cut {
            Some(cut) => (relay::start(peer.address, cut)?, 1),
            None => (peer.address, NODES),
        };
        let log = directory.join(format!("node-{id}.log"));
        let shown = shell_word(&directory.to_string_lossy());
        let mut command = Command::new(&cluster.program);
        command.arg("demo-node").args(SETTINGS.map(|setting| format!("--set={setting}"))).args([
            format!("--id={id}"),
            format!("--data-dir=node-{id}"),
            format!("--key-file={KEY_FILE}"),
            format!("--expect={expected}"),
            format!("--listen-client={}", client.address),
            format!("--listen-peer={}", peer.address),
            format!("--listen-http={}", http.address),
            format!("--set=listen.advertise_peer={advertised}"),
            first.map_or("--bootstrap".to_owned(), |first| format!("--join={}", first.advertised)),
            // By default, warnings advise commands for the real service on this machine.
            format!("--set=cluster.inspect_command=tail {shown}/node-{{node}}.log"),
        ]);
        command.env_clear().envs(INHERITED.iter().filter_map(|name| Some((name, env::var_os(name)?))));
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(File::create(&log)?);
        // Outside the demo's process group, the node gets no Ctrl-C from the terminal.
        let process = command.current_dir(directory).process_group(0).spawn()?;
        Ok(Self { id, client, _peer: peer, advertised, http, log, command, process, state: State::Running })
    }

    fn supervise(&mut self) -> io::Result<()> {
        let id = self.id;
        match (self.state, self.process.try_wait()?) {
            (State::Running, Some(status)) if status.code().is_some_and(|code| code != 0) => {
                self.state = State::Failed;
                remark(&format!("{}\nThe demo continues without this node", self.failure_text(status)));
            }
            (State::Running, Some(_)) => {
                self.state = State::DownSince(Instant::now());
                remark(&format!("node {id} is down, and starts again in {} s", RESTART_AFTER.as_secs()));
            }
            (State::DownSince(since), _) if since.elapsed() >= RESTART_AFTER => {
                self.process = self.command.spawn()?;
                self.state = State::Running;
                remark(&format!("node {id} starts again, as process {}", self.process.id()));
            }
            _ => {}
        }
        Ok(())
    }

    fn failure_text(&self, status: ExitStatus) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let last = log.lines().skip(log.lines().count().saturating_sub(QUOTED_LINES));
        last.fold(format!("node {} has ended ({status})", self.id), |text, line| text + "\n  " + line)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The data is deleted next, so the node needs no orderly stop. SIGKILL also ends a paused process.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
