//! Controls one `mks start` process: its files, its ports, and starting and stopping it.

use crate::disk::Disk;
use crate::shared::native_code;
use mks_client::Client;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// How long a test waits for a condition. Only a failing test takes this long, even on a busy machine.
pub const WAIT_MAX: Duration = Duration::from_secs(180);
/// The deadline of requests that must succeed, and the default of [`Node::client`].
pub const DEADLINE: Duration = Duration::from_secs(30);
/// The deadline of requests that must or may fail. No test relies on the success of a single such request.
pub const SHORT_DEADLINE: Duration = Duration::from_secs(1);
/// The polling interval.
const POLL: Duration = Duration::from_millis(40);
/// Lines of a node's log that a failed test shows.
const LOG_LINES_SHOWN: usize = 40;

/// All nodes use the same ports, on different IP addresses.
const CLIENT_PORT: u16 = 7401;
const PEER_PORT: u16 = 7402;
const HTTP_PORT: u16 = 7403;

/// The binary under test.
///
/// # Panics
/// If the binary does not exist.
#[must_use]
pub fn mks_binary() -> PathBuf {
    if let Some(path) = std::env::var_os("MKS_BIN") {
        return path.into();
    }
    let beside = crate::shared::profile_directory().join("mks");
    assert!(beside.is_file(), "there is no {}: run ./dev test, or name a binary in MKS_BIN", beside.display());
    beside
}

/// A node, running or stopped. Dropping it kills the process.
#[derive(Debug)]
pub struct Node {
    id: u64,
    address: Ipv4Addr,
    directory: PathBuf,
    arguments: Vec<String>,
    /// A command that runs the binary, such as `env NAME=value`.
    wrapper: Vec<String>,
    /// The binary to run; `None`: [`mks_binary`].
    binary: Option<PathBuf>,
    /// The node's network namespace; `None`: the namespace of the test process.
    namespace: Option<String>,
    disk: Option<Disk>,
    child: Option<Child>,
}

impl Node {
    /// Creates a stopped node that listens on `address` and keeps its config, log and data in `directory`.
    pub(crate) fn new(id: u64, address: Ipv4Addr, directory: PathBuf) -> Self {
        std::fs::create_dir_all(&directory).expect("the test's directory is writable");
        Self {
            id,
            address,
            directory,
            arguments: Vec::new(),
            wrapper: Vec::new(),
            binary: None,
            namespace: None,
            disk: None,
            child: None,
        }
    }

    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The gRPC address for clients.
    #[must_use]
    pub fn client_address(&self) -> SocketAddr {
        (IpAddr::V4(self.address), CLIENT_PORT).into()
    }

    /// The address for gRPC and gossip between nodes.
    #[must_use]
    pub fn peer_address(&self) -> SocketAddr {
        (IpAddr::V4(self.address), PEER_PORT).into()
    }

    #[must_use]
    pub fn http_address(&self) -> SocketAddr {
        (IpAddr::V4(self.address), HTTP_PORT).into()
    }

    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.directory.join("data")
    }

    #[must_use]
    pub fn config_path(&self) -> PathBuf {
        self.directory.join("mks.toml")
    }

    fn log_path(&self) -> PathBuf {
        self.directory.join("log")
    }

    /// The node's whole log, across all restarts.
    #[must_use]
    pub fn log(&self) -> String {
        let bytes = std::fs::read(self.log_path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The last lines of [`Node::log`], for failure messages.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    }

    /// Replaces the config file. The change applies from the next start.
    pub fn configure(&mut self, text: &str) {
        std::fs::write(self.config_path(), text).expect("the test's directory is writable");
    }

    /// Sets the flags that follow `--config` from the next start on.
    pub fn set_arguments(&mut self, arguments: &[&str]) {
        self.arguments = arguments.iter().map(ToString::to_string).collect();
    }

    /// Sets a command that runs the binary from the next start on. It must `exec`, so that signals reach the node.
    pub fn set_wrapper(&mut self, command: &[&str]) {
        self.wrapper = command.iter().map(ToString::to_string).collect();
    }

    /// Sets the binary for the next starts, such as that of a release; `None`: the binary under test.
    pub fn set_binary(&mut self, binary: Option<&Path>) {
        self.binary = binary.map(Path::to_path_buf);
    }

    /// Sets the network namespace for the next starts.
    pub(crate) fn set_namespace(&mut self, name: String) {
        self.namespace = Some(name);
    }

    /// Sets the disk for the next starts.
    pub fn set_disk(&mut self, disk: Option<Disk>) {
        self.disk = disk;
    }

    /// Starts the process and returns at once.
    pub fn start(&mut self) {
        // Only the first start gets the plugin cache. At later starts, a missing data directory simulates a lost disk.
        if self.binary.is_none() && !self.log_path().exists() {
            native_code::provide(&self.data_dir());
        }
        self.start_with_own_log();
    }

    fn start_with_own_log(&mut self) {
        let log = OpenOptions::new().create(true).append(true).open(self.log_path());
        let log: File = log.expect("the test's directory is writable");
        self.start_logging_to(log.into());
    }

    /// Like [`Node::start`], but the node logs to `stderr`.
    pub fn start_logging_to(&mut self, stderr: Stdio) {
        assert!(!self.running(), "node {} is already running", self.id);
        let binary = self.binary.clone().unwrap_or_else(mks_binary);
        self.child = Some(self.spawn_on_host(|command| {
            command.args(&self.wrapper).arg(binary);
            command.arg("start").arg("--config").arg(self.config_path()).args(&self.arguments).stderr(stderr);
        }));
    }

    /// Starts a program in this node's network namespace, and on its disk. `add_program` appends the program's name and
    /// arguments to the command.
    pub fn spawn_on_host(&self, add_program: impl FnOnce(&mut Command)) -> Child {
        // `env` and `ip` exec the command, so signals reach the program itself.
        let mut command = Command::new("env");
        command.env_remove("LD_LIBRARY_PATH");
        command.args(self.namespace.iter().flat_map(|name| ["ip", "netns", "exec", name]));
        // The developer's own `MKS_` variables must not affect the test.
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("MKS_")) {
            command.env_remove(name);
        }
        add_program(command.stdin(Stdio::null()).stdout(Stdio::null()));
        let child = match &self.disk {
            Some(disk) => disk.spawn(&mut command),
            None => command.spawn(),
        };
        child.expect("coreutils' env can be run")
    }

    pub fn running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// The process id.
    ///
    /// # Panics
    /// If the node was not started.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.as_ref().expect("the node was started").id()
    }

    /// Sends `SIGKILL`, and waits until the process has exited.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // An error means that the process has already exited.
            drop(child.kill());
            drop(child.wait());
        }
    }

    /// Sends a signal by its name, such as `TERM`.
    ///
    /// # Panics
    /// If the process is not running.
    pub fn signal(&self, name: &str) {
        let status = Command::new("kill").arg(format!("-{name}")).arg(self.pid().to_string()).status();
        assert!(status.expect("there is a kill command").success(), "sending node {} SIG{name} failed", self.id);
    }

    /// Waits for the process to end by itself.
    ///
    /// # Panics
    /// If the process still runs after [`WAIT_MAX`].
    pub fn wait_exit(&mut self) -> ExitStatus {
        let begin = Instant::now();
        let child = self.child.as_mut().expect("the node was started");
        while begin.elapsed() < WAIT_MAX {
            if let Some(status) = child.try_wait().expect("a child can be waited for") {
                self.child = None;
                return status;
            }
            std::thread::sleep(POLL);
        }
        panic!("node {} still runs after {WAIT_MAX:?}; its log ends with\n{}", self.id, self.log_tail());
    }

    /// Sends `SIGTERM`, and waits until the process has exited.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal("TERM");
        self.wait_exit()
    }

    /// Starts the process and expects it to exit with an error. Returns the log of this run.
    ///
    /// # Panics
    /// If the process keeps running, exits successfully, or dies of a signal.
    pub fn start_refused(&mut self) -> String {
        let before = self.log().len();
        self.start_with_own_log();
        let status = self.wait_exit();
        let log = self.log()[before..].to_owned();
        assert!(!status.success(), "node {} ended with success instead of an error:\n{log}", self.id);
        assert!(status.code().is_some(), "node {} died of a signal instead of an error:\n{log}", self.id);
        log
    }

    /// Whether `/ready` returns 200.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.http_get("/ready").is_ok_and(|answer| answer.split(' ').nth(1) == Some("200"))
    }

    /// The whole response to a GET. Tests poll with it, and starting curl for each poll would take a whole core.
    fn http_get(&self, path: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&self.http_address(), DEADLINE)?;
        stream.set_read_timeout(Some(DEADLINE))?;
        // In HTTP/1.0, the body has no chunks and ends with the connection.
        stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n", self.http_address()).as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).map(|_| answer)
    }

    /// Waits until the node serves clients.
    ///
    /// # Panics
    /// If the node exits, or is not ready within [`WAIT_MAX`].
    pub fn wait_ready(&mut self) {
        let begin = Instant::now();
        while !self.is_ready() {
            assert!(self.running(), "node {} stopped; its log ends with\n{}", self.id, self.log_tail());
            assert!(
                begin.elapsed() < WAIT_MAX,
                "node {} is not ready after {WAIT_MAX:?}; its log ends with\n{}",
                self.id,
                self.log_tail()
            );
            std::thread::sleep(POLL);
        }
    }

    /// The HTTP URL of a path on this node.
    #[must_use]
    pub fn url(&self, path_and_query: &str) -> String {
        format!("http://{}{path_and_query}", self.http_address())
    }

    /// The body of `/metrics`.
    #[must_use]
    pub fn metrics(&self) -> String {
        let answer = self.http_get("/metrics").unwrap_or_default();
        answer.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default()
    }

    /// A gRPC client of this node, connected when it is first used.
    #[must_use]
    pub fn client(&self) -> Client {
        let client = Client::new([self.client_address().to_string()]).expect("the address is valid");
        client.with_deadline(DEADLINE)
    }

    /// Copies the data directory like a file system snapshot: a running node is paused during the copy.
    ///
    /// # Panics
    /// If the copy fails.
    pub fn copy_data_dir(&mut self, to: &Path) {
        let runs = self.running();
        if runs {
            self.signal("STOP");
        }
        copy_directory(&self.data_dir(), to);
        if runs {
            self.signal("CONT");
        }
    }

    /// Moves the data directory away, to simulate a lost disk.
    pub fn take_data_dir(&mut self, to: &Path) {
        std::fs::rename(self.data_dir(), to).expect("both paths are in the test's directory");
    }
}

/// # Panics
/// If the copy fails.
pub fn copy_directory(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-r").arg(from).arg(to).status();
    assert!(status.expect("there is a cp command").success(), "{} was not copied", from.display());
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}
