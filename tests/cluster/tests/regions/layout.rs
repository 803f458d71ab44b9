//! Builds a cluster with regions, step by step as an operator does.

use mks_client::Client;
use mks_tests_cluster::{Cluster, Node, NodeSetup, Output, TextClient as _, mks_at, mks_slow};

pub(crate) const EU: [u64; 3] = [1, 2, 3];
pub(crate) const US: [u64; 3] = [4, 5, 6];
pub(crate) const WITNESS: u64 = 7;

/// Runs `mks` with the words of `command` through a node.
pub(crate) fn ask(cluster: &Cluster, id: u64, command: &str) -> Output {
    mks_at(&cluster.node(id).client_address().to_string(), &command.split(' ').collect::<Vec<_>>())
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
pub(crate) fn done(cluster: &Cluster, id: u64, command: &str) -> String {
    let output = ask(cluster, id, command);
    assert_eq!(output.status, 0, "node {id}: {command}: {output:?}");
    output.text().trim().to_owned()
}

/// Waits until a command prints `expected` in both regions.
pub(super) async fn wait_both_print(cluster: &Cluster, command: &str, expected: &str) {
    for id in [EU[0], US[0]] {
        let agrees = async |cluster: &Cluster| ask(cluster, id, command).text().trim() == expected;
        cluster.eventually(&format!("node {id} answers `{command}` with {expected}"), agrees).await;
    }
}

pub(crate) fn clients(cluster: &Cluster, ids: &[u64]) -> Vec<Client> {
    ids.iter().map(|id| cluster.node(*id).client()).collect()
}

/// The settings of all nodes. The default is that of the harness.
#[derive(Clone, Copy, Default)]
pub(crate) struct Layout {
    pub(super) epoch_period_s: Option<u32>,
    pub(super) has_default_partitions: bool,
}

impl Layout {
    fn start(self, cluster: &mut Cluster, ids: &[u64]) {
        for &id in ids {
            let setup = if id == 1 { NodeSetup::founder(3) } else { NodeSetup::joiner(&[1]) };
            let setup = if self.has_default_partitions { setup.with_default_partitions() } else { setup };
            let node = cluster.add(id, &setup);
            self.epoch_period_s.into_iter().for_each(|seconds| set_epoch_period(node, seconds));
            node.start();
        }
    }

    /// Starts the nodes [`EU`], as a cluster without regions.
    pub(super) async fn start_first_nodes(self, cluster: &mut Cluster) {
        self.start(cluster, &EU);
        cluster.wait_ready();
        crate::inspectors::wait_latest_level(cluster).await;
    }

    /// Names the present nodes `eu`, and adds `us` and the witness region. All keyspaces stay in `eu`.
    pub(crate) async fn add_regions(self, cluster: &mut Cluster) {
        done(cluster, 1, "region add eu --wait");
        self.start(cluster, &[&US[..], &[WITNESS]].concat());
        let have_joined = async |cluster: &Cluster| {
            cluster.node(1).client().members().await.is_ok_and(|members| members.len() == WITNESS as usize)
        };
        cluster.eventually("the new nodes have joined", have_joined).await;
        done(cluster, 1, "region add us --nodes 4,5,6 --wait");
        done(cluster, 1, "region add tie --nodes 7 --witness --wait");
        cluster.wait_ready();
        cluster.wait_back(WITNESS).await;
        cluster.eventually("no region has a majority of the voters", has_spread_voters).await;
    }

    /// Starts all seven nodes, with the keyspace `default` in both regions.
    pub(crate) async fn start_all(self, cluster: &mut Cluster) {
        self.start_first_nodes(cluster).await;
        self.add_regions(cluster).await;
        extend_to_us(cluster, "default").await;
    }
}

/// Sets the period of epochs from the node's next start on.
pub(super) fn set_epoch_period(node: &mut Node, seconds: u32) {
    node.set_arguments(&[&format!("--set=cluster.epoch_period_s={seconds}")]);
}

/// Gives a keyspace copies in both regions, and waits until all nodes use them.
pub(crate) async fn extend_to_us(cluster: &Cluster, keyspace: &str) {
    let address = cluster.node(1).client_address().to_string();
    let output = mks_slow(&["--addr", &address, "keyspace", "alter", keyspace, "--regions", "2", "--wait"]);
    assert_eq!(output.status, 0, "{output:?}");
    cluster.wait_same_epoch().await;
}

async fn has_spread_voters(cluster: &Cluster) -> bool {
    for id in [EU[0], US[0], WITNESS] {
        let voters = cluster.node(id).client().status().await.unwrap().log.unwrap().voters;
        let count = |region: &[u64]| voters.iter().filter(|voter| region.contains(voter)).count();
        if [count(&EU), count(&US), count(&[WITNESS])] != [2, 2, 1] {
            return false;
        }
    }
    true
}

/// Cuts all links between `us` and the other nodes, which keep the majority of the voters.
pub(super) fn cut_off_us(cluster: &Cluster) {
    for near in US.map(|id| id as u8) {
        for far in EU.into_iter().chain([WITNESS]).map(|id| id as u8) {
            cluster.hosts().cut(near, far);
            cluster.hosts().cut(far, near);
        }
    }
}

/// Kills a node, and waits until it serves again.
pub(super) async fn restart(cluster: &mut Cluster, id: u64) {
    let node = cluster.node_mut(id);
    node.kill();
    node.start();
    let serves = async |cluster: &Cluster| cluster.node(id).client().get_text("absent").await.is_ok();
    cluster.eventually(&format!("node {id} serves after its restart"), serves).await;
}
