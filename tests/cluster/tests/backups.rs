//! Backups and restores, as operators use them: with commands in a shell.

mod costs;
mod creating;
mod incomplete;
mod large;
mod losses;
mod manual;
mod parameters;
mod restoring;
mod schedules;
mod shapes;
mod undoing;

use mks_tests_cluster::{Cluster, NodeSetup, Output, SMALL_BITCASK, mks_binary, run_slow};
use serde_json::Value;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// Starts a cluster with 2^`partition_bits` partitions. Few partitions keep a backup short.
pub(crate) fn cluster(count: u32, partition_bits: u8, setup: impl Fn(NodeSetup) -> NodeSetup) -> Cluster {
    Cluster::empty().formed(count, |_, usual| NodeSetup { partition_bits: Some(partition_bits), ..setup(usual) })
}

const KEYS: u32 = 200;

/// Starts a cluster, and backs it up as `monday`. `default` has one key, and `orders` has [`KEYS`]. All nodes but the
/// first have the engine `bitcask`.
async fn backed_up(count: u32) -> (Shell, Cluster) {
    let mixed = |setup: NodeSetup| if setup.bootstrap { setup } else { setup.with_adapter(SMALL_BITCASK) };
    let (mut shell, cluster) = (Shell::new(), cluster(count, 3, mixed));
    shell.connect(&cluster);
    shell.succeeds("mks keyspace create orders; mks put greeting hello");
    cluster.wait_same_epoch().await;
    shell.fill("orders", KEYS, "old");
    shell.succeeds("mks backup create monday $TO_REPO");
    (shell, cluster)
}

/// An operator's shell, in a directory that outlives clusters. `$REPO` has the options of the repository `repo`.
pub(crate) struct Shell {
    home: TempDir,
    pub(crate) addresses: String,
}

/// A command in the background. Dropping it kills the process.
pub(crate) struct Running(Child);

impl Shell {
    pub(crate) fn new() -> Self {
        let shell = Self { home: TempDir::with_prefix("mks-test-").unwrap(), addresses: String::new() };
        shell.succeeds("mks keygen backup.key");
        shell
    }

    /// Sends all further commands to this cluster.
    pub(crate) fn connect(&mut self, cluster: &Cluster) {
        self.addresses = cluster.addresses();
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn script(&self, commands: &str) -> String {
        format!(
            "set -e -o pipefail; cd {:?}; export XDG_CONFIG_HOME=$PWD MKS_ADDR={}\n\
             MKS={:?}; mks() {{ \"$MKS\" \"$@\"; }}; REPO='--from repo --key-file backup.key'
             TO_REPO='--to repo --key-file backup.key'\n{commands}",
            self.home.path(),
            if self.addresses.is_empty() { "none" } else { &self.addresses },
            std::path::absolute(mks_binary()).unwrap(),
        )
    }

    pub(crate) fn run(&self, commands: &str) -> Output {
        // A restore waits until each node has compiled the plugins, which is slow on a busy machine.
        run_slow("bash", &["-c", &self.script(commands)])
    }

    /// Returns what the commands have printed on stdout.
    #[track_caller]
    pub(crate) fn succeeds(&self, commands: &str) -> String {
        let output = self.run(commands);
        assert_eq!(output.status, 0, "$ {commands}\n{}{}", output.text(), output.stderr);
        output.text().trim().to_owned()
    }

    /// Runs `mks --json ARGUMENTS`, and parses its output.
    #[track_caller]
    pub(crate) fn json(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.succeeds(&format!("mks --json {arguments}"))).unwrap()
    }

    /// Asserts that a command exits with `status`, and prints one line that has all of `parts`.
    #[track_caller]
    pub(crate) fn fails(&self, command: &str, status: i32, parts: &[&str]) {
        let output = self.run(command);
        let printed = output.text() + &output.stderr;
        let is_as_expected = printed.lines().count() == 1 && parts.iter().all(|part| printed.contains(part));
        assert!(output.status == status && is_as_expected, "$ {command}\nexit code {}: {printed}", output.status);
    }

    /// Runs `mks --json ARGUMENTS`, which must end as incomplete. Returns its result.
    #[track_caller]
    fn incomplete(&self, arguments: &str) -> Value {
        let output = self.run(&format!("mks --json {arguments}"));
        assert_eq!(output.status, 11, "$ {arguments}\n{}{}", output.text(), output.stderr);
        serde_json::Deserializer::from_slice(&output.stdout).into_iter().next().unwrap().unwrap()
    }

    /// The file and the partition of the last object of a keyspace in the latest backup.
    fn last_object(&self, keyspace: &str) -> (String, u64) {
        // A copy of the repository with damage reveals them.
        let report = self.run(
            "rm -rf empty; cp -r repo empty; rm -r empty/objects; mks --json backup verify --from empty --key-file backup.key",
        );
        let report: Value = serde_json::from_slice(&report.stdout).unwrap();
        let damage = report["damage"].as_array().unwrap().iter().filter(|one| one["affected"]["keyspace"] == keyspace);
        let place =
            |one: &Value| (one["file"].as_str().unwrap().to_owned(), one["affected"]["partition"].as_u64().unwrap());
        damage.map(place).max_by_key(|(_, partition)| *partition).unwrap()
    }

    /// Starts `mks ARGUMENTS`, and returns at once.
    pub(crate) fn start(&self, arguments: &str) -> Running {
        let mut command = Command::new("bash");
        command.args(["-c", &self.script(&format!("exec \"$MKS\" {arguments}"))]).env_clear();
        Running(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap())
    }

    /// Writes the keys `k1` to `kCOUNT`. Each value begins with `label`, and has about 100 bytes.
    pub(crate) fn fill(&self, keyspace: &str, count: u32, label: &str) {
        let line = |number| format!("{{\"key\":\"k{number}\",\"value\":\"{label} {number:0100}\"}}\n");
        std::fs::write(self.path("keys.jsonl"), (1..=count).map(line).collect::<String>()).unwrap();
        self.succeeds(&format!("mks import keys.jsonl --keyspace {keyspace}"));
    }

    /// The sorted lines of `mks export ARGUMENTS`.
    #[track_caller]
    pub(crate) fn export(&self, arguments: &str) -> Vec<String> {
        let mut lines: Vec<String> =
            self.succeeds(&format!("mks export {arguments}")).lines().map(Into::into).collect();
        lines.sort();
        lines
    }

    /// The names in one list of `mks backup list`: `backups` or `unfinished`. Empty if there is no repository yet.
    pub(crate) fn listed(&self, list: &str) -> Vec<String> {
        let listing: Value =
            serde_json::from_slice(&self.run("mks backup list $REPO --json").stdout).unwrap_or_default();
        let names = listing[list].as_array().into_iter().flatten();
        names.map(|backup| backup["name"].as_str().unwrap().to_owned()).collect()
    }

    /// Inverts the byte in the middle of a file. Doing it twice repairs the file.
    fn flip_byte(&self, file: &str) {
        let mut bytes = std::fs::read(self.path(file)).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 0xff;
        std::fs::write(self.path(file), bytes).unwrap();
    }
}

impl Running {
    fn has_ended(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }

    pub(crate) async fn succeeds(mut self, cluster: &Cluster) -> bool {
        cluster.eventually("the command ends", async |_| self.has_ended()).await;
        self.0.wait().unwrap().success()
    }

    async fn assert_succeeds(self, cluster: &Cluster) {
        assert!(self.succeeds(cluster).await, "the command failed");
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
