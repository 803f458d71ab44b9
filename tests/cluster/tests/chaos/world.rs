//! The cluster of a run, with the actions of its operator and its faults.

use super::model::KEYSPACES;
use crate::backups::Shell;
use crate::inspectors::wait_latest_level;
use crate::rebuilds::{files_below, wait_complete};
use crate::upgrades::next_random;
use mks_tests_cluster::{Cluster, Disk, NodeSetup};
use serde_json::Value;
use std::time::{Duration, Instant};

/// This node never fails. It gets the commands, and shows whether a process leaks.
pub(super) const STEADY: u64 = 3;
/// The default caches take hours to fill under this load, which would look like a leak.
const SMALL_CACHES: &str = r#"options = { cache = "2 MiB", memtable = "512 KiB" }
[limits]
request_ids_max = 4096
change_log_bytes_max = "256 KiB""#;
/// The exit code of a node that its cluster has removed.
const REMOVED: i32 = 7;
/// After this time, the leader no longer tells a replaced node of its removal.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    /// Grows three members to four, or shrinks four to three.
    Resize,
    /// Replaces a killed or paused member, which returns some rounds later.
    Replace,
    /// Changes N of a keyspace between two and three.
    Copies,
    Backup,
    Restore,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    Kill,
    KillTwo,
    Pause,
    /// No packet passes between a node and the others. Clients still reach it.
    Isolate,
    /// The packets of the others don't reach a node, while its own arrive.
    CutOneWay,
    NewDisk,
    /// A node is killed, and then can't read a sector of one file of its engine.
    BadSector,
}

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) shell: Shell,
    /// The members that are meant to run, apart from [`STEADY`].
    others: Vec<u64>,
    last_id: u64,
    disk: Disk,
    /// The node that the current action removes.
    leaving: Option<u64>,
    /// The replaced nodes that have not returned yet, with the time of their removal.
    replaced: Vec<(u64, Instant)>,
    /// The value of the key `marker` in the last backup.
    marker: u64,
    rng: u64,
}

impl World {
    /// Starts three nodes, on a network with room for `spares` more.
    pub(super) async fn start(seed: u64, spares: u8) -> Result<Self, String> {
        let disk = Disk::worn()?;
        let setup = |id, usual: NodeSetup| if id == STEADY { usual.with(SMALL_CACHES) } else { usual };
        let (mut cluster, mut shell) = (Cluster::empty_on_hosts(3 + spares)?.formed(3, setup), Shell::new());
        wait_latest_level(&cluster).await;
        cluster.reconfigure(1, &NodeSetup::joiner(&[STEADY]));
        cluster.reconfigure(2, &NodeSetup::joiner(&[STEADY]));
        shell.addresses = cluster.node(STEADY).client_address().to_string();
        for (name, flags) in KEYSPACES {
            shell.succeeds(&format!("mks keyspace create {name} {flags}"));
        }
        cluster.wait_same_epoch().await;
        shell.succeeds("mks put marker 0; mks backup create $TO_REPO");
        let rng = (seed.wrapping_mul(0x9E37_79B9_7F4A_7C15)) | 1;
        let (others, replaced) = (vec![1, 2], Vec::new());
        Ok(Self { cluster, shell, others, last_id: 3, disk, leaving: None, replaced, marker: 0, rng })
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[(next_random(&mut self.rng) >> 32) as usize % choices.len()]
    }

    fn take_other(&mut self) -> u64 {
        let id = self.pick(&self.others.clone());
        self.others.retain(|other| *other != id);
        id
    }

    /// The report of `mks doctor`, or null if the command has none.
    pub(super) fn doctor(&self) -> Value {
        let report = self.shell.run("mks --json doctor").stdout;
        serde_json::Deserializer::from_slice(&report).into_iter().next().and_then(Result::ok).unwrap_or_default()
    }

    async fn is_member(&self, id: u64) -> Option<bool> {
        Some(self.cluster.node(STEADY).client().members().await.ok()?.iter().any(|member| member.node == id))
    }

    async fn start_new_node(&mut self) -> u64 {
        self.last_id += 1;
        self.cluster.add(self.last_id, &NodeSetup::joiner(&[STEADY])).start();
        self.cluster.eventually("a node has joined", async |_| self.is_member(self.last_id).await == Some(true)).await;
        self.others.push(self.last_id);
        self.last_id
    }

    /// Prepares an action, and returns the arguments of its command. That may be repeated.
    pub(super) async fn prepare(&mut self, action: Action) -> String {
        match action {
            Action::Resize if self.others.len() == 2 => format!("node accept {} --wait", self.start_new_node().await),
            Action::Resize => {
                let id = self.take_other();
                format!("node leave {} --wait", self.leaving.insert(id))
            }
            Action::Replace => {
                let dead = self.take_other();
                let is_paused = self.pick(&[false, true]);
                let node = self.cluster.node_mut(*self.leaving.insert(dead));
                if is_paused {
                    node.signal("STOP")
                } else {
                    node.kill()
                }
                self.cluster.wait_down(dead, &[&self.others[..], &[STEADY]].concat()).await;
                format!("node replace {dead} --by {} --wait", self.start_new_node().await)
            }
            Action::Copies => {
                let name = self.pick(&["plain", "siblings", "ruled", "counters"]);
                let n = if self.shell.json(&format!("keyspace show {name}"))["n"] == 3 { 2 } else { 3 };
                format!("keyspace alter {name} --n {n} --wait")
            }
            Action::Backup => {
                self.marker += 1;
                self.shell.succeeds(&format!("mks put marker {}", self.marker));
                "backup create $TO_REPO".into()
            }
            Action::Restore => "restore latest $REPO --keyspace default --as restored --over".into(),
        }
    }

    /// Repeats the command of an action unless it `has_succeeded`, as an operator would, and checks its result.
    pub(super) async fn complete(&mut self, action: Action, arguments: &str, has_succeeded: bool) {
        let repeat = |arguments: &str| {
            let output = self.shell.run(&format!("mks {arguments}"));
            println!("  mks {arguments}: exit code {}: {}", output.status, output.stderr.trim());
            output.status == 0
        };
        let is_done = async |_: &Cluster| match self.leaving {
            Some(id) => self.is_member(id).await == Some(false) || repeat(arguments),
            None => has_succeeded || repeat(arguments),
        };
        self.cluster.eventually("the action is complete", is_done).await;
        if action == Action::Backup {
            let restores = async |_: &Cluster| repeat("restore latest $REPO --keyspace default --as restored --over");
            self.cluster.eventually("the last backup restores", restores).await;
        }
        if matches!(action, Action::Backup | Action::Restore) {
            self.wait_healthy().await;
            assert_eq!(self.shell.succeeds("mks get marker -k restored"), self.marker.to_string());
            self.shell.succeeds("mks keyspace drop restored --yes");
        }
        match self.leaving.take() {
            Some(id) if action == Action::Replace => self.replaced.push((id, Instant::now())),
            Some(id) => self.assert_ends(id, 0),
            None => {}
        }
    }

    fn assert_ends(&mut self, id: u64, code: i32) {
        let node = self.cluster.node_mut(id);
        assert_eq!(node.wait_exit().code(), Some(code), "node {id}");
        std::fs::remove_dir_all(node.data_dir()).unwrap();
    }

    /// Lets the nodes return that were replaced long ago. They must end.
    pub(super) fn wake_replaced(&mut self) {
        for (id, _) in Vec::from_iter(self.replaced.extract_if(.., |(_, since)| since.elapsed() > FORGOTTEN_AFTER)) {
            println!("the replaced node {id} returns");
            let node = self.cluster.node_mut(id);
            if node.running() {
                node.signal("CONT")
            } else {
                node.start()
            }
            self.assert_ends(id, REMOVED);
        }
    }

    /// Returns the nodes that the fault has hit.
    pub(super) fn inject(&mut self, fault: Fault) -> Vec<u64> {
        let victims = Vec::from_iter((0..=usize::from(fault == Fault::KillTwo)).map(|_| self.take_other()));
        self.others.extend(&victims);
        for id in &victims {
            match fault {
                Fault::Pause => self.cluster.node_mut(*id).signal("STOP"),
                Fault::Isolate | Fault::CutOneWay => self.cut(*id, fault == Fault::Isolate),
                Fault::Kill | Fault::KillTwo | Fault::NewDisk | Fault::BadSector => self.cluster.node_mut(*id).kill(),
            }
        }
        victims
    }

    fn cut(&self, id: u64, is_both_ways: bool) {
        for other in self.others.iter().chain(&self.leaving).chain(&[STEADY]).filter(|other| **other != id) {
            self.cluster.hosts().cut(*other as u8, id as u8);
            if is_both_ways {
                self.cluster.hosts().cut(id as u8, *other as u8);
            }
        }
    }

    pub(super) async fn heal(&mut self, fault: Fault, victims: &[u64]) {
        for id in victims.iter().copied() {
            match fault {
                Fault::Kill | Fault::KillTwo => self.cluster.node_mut(id).start(),
                Fault::Pause => self.cluster.node_mut(id).signal("CONT"),
                Fault::Isolate | Fault::CutOneWay => self.cluster.hosts().heal(),
                Fault::NewDisk => self.start_on_new_disk(id).await,
                Fault::BadSector => self.start_with_bad_sector(id).await,
            }
        }
    }

    async fn start_on_new_disk(&mut self, id: u64) {
        std::fs::remove_dir_all(self.cluster.node(id).data_dir()).unwrap();
        let is_allowed = async |_: &Cluster| self.shell.run(&format!("mks node rebuild {id}")).status == 0;
        self.cluster.eventually("the node may return with a new disk", is_allowed).await;
        self.cluster.node_mut(id).start();
    }

    /// Returns once the node has healed by itself, so that no later round damages a second copy.
    async fn start_with_bad_sector(&mut self, id: u64) {
        let data_dir = self.cluster.node(id).data_dir();
        // A node that was killed while it joined looks like one that has lost its files, and so needs a person.
        if !data_dir.join("member").exists() {
            self.cluster.node_mut(id).start();
            self.cluster.eventually("the node knows its cluster", async |_| data_dir.join("member").exists()).await;
            self.cluster.node_mut(id).kill();
        }
        // Without its history, the node does not take this for a failing disk.
        drop(std::fs::remove_file(data_dir.join("rebuilds")));
        let files = files_below(&data_dir.join("store/live/engine"));
        let file = self.pick(&Vec::from_iter(&files));
        // A journal ends in zeros.
        let middle = std::fs::read(file).unwrap().iter().rposition(|byte| *byte != 0).unwrap_or(0) / 2;
        println!("  node {id} can't read {} at {middle}", file.display());
        self.disk.make_unreadable(file, middle as u64);
        self.cluster.node_mut(id).set_disk(Some(self.disk.clone()));
        self.cluster.node_mut(id).start();
        wait_complete(&self.cluster, id).await;
        // The node asks for a check of its disk until it is restarted.
        self.disk.remap();
        let node = self.cluster.node_mut(id);
        node.kill();
        node.set_disk(None);
        node.start();
    }

    /// Waits until all members serve, and `mks doctor` has no warning that the test has caused.
    pub(super) async fn wait_healthy(&mut self) {
        self.others.iter().for_each(|id| self.cluster.node_mut(*id).wait_ready());
        let is_healthy = async |_: &Cluster| {
            let report = self.doctor();
            let has_warning = ["NODE_DOWN", "REBUILD"].iter().any(|code| report["warnings"].to_string().contains(code));
            report["state"].as_str().is_some_and(|state| state != "critical") && !has_warning
        };
        self.cluster.eventually("the cluster is healthy", is_healthy).await;
    }
}
