//! Reads the counters of the nodes' storage engines, to report their work during a measurement.

use mks_client::{Client, connect};
use mks_proto::v1::StatusRequest;
use mks_proto::v1::admin_client::AdminClient;
use serde::Serialize;
use std::collections::BTreeSet;

/// The work of the nodes' storage engines during the measurement.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct EngineWork {
    /// Batches applied, all nodes together.
    pub(super) batches: u64,
    /// Fsyncs, all nodes together.
    pub(super) fsyncs: u64,
    /// Replica writes per fsync, which shows how well group commit works. Null without fsyncs, or if the addresses
    /// of the run do not lead to all nodes.
    pub(super) writes_per_fsync: Option<f64>,
    /// The time that the engines stalled writes, in microseconds.
    pub(super) stall_us: u64,
}

/// The engine name and counters that the nodes report. Baseline nodes report neither.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct EngineCounters {
    pub(super) name: Option<String>,
    pub(super) work: Option<EngineWork>,
    /// The ids and incarnations of the nodes that have reported. A proxy can lead to another node each time.
    nodes: BTreeSet<(u64, u64)>,
    /// Whether these are all nodes that are up.
    has_all_nodes: bool,
    /// The replica writes that belong to `work`, if that is the work of an interval.
    owner_writes: u64,
}

/// Queries every address, and sums the engine counters of the nodes. The result is unknown if any does not respond.
pub(super) async fn fetch(client: &Client) -> EngineCounters {
    let mut sum = EngineWork::default();
    let mut names = Vec::new();
    let mut nodes = BTreeSet::new();
    for address in client.addresses() {
        let Ok(channel) = connect(address, client.credentials()).await else { return EngineCounters::default() };
        let Ok(status) = AdminClient::new(channel).status(StatusRequest {}).await else {
            return EngineCounters::default();
        };
        let status = status.into_inner();
        let Some(store) = status.store else { return EngineCounters::default() };
        if !nodes.insert((status.node, status.incarnation)) {
            continue;
        }
        sum.batches += store.batches;
        sum.fsyncs += store.fsyncs;
        sum.stall_us += store.stall_us;
        names.push(store.engine);
    }
    names.dedup();
    let name = if names.len() == 1 { names.pop() } else { None };
    let up = client.members().await.map(|members| members.iter().filter(|member| member.alive).count());
    EngineCounters {
        name,
        work: Some(sum),
        has_all_nodes: up.is_ok_and(|up| up <= nodes.len()),
        nodes,
        owner_writes: 0,
    }
}

impl EngineCounters {
    /// The engine work since `earlier`. `owner_writes` is the number of replica writes in that interval.
    pub(super) fn since(self, earlier: &Self, owner_writes: u64) -> Self {
        let comparable = if self.nodes == earlier.nodes { earlier.work.as_ref() } else { None };
        let work = self.work.as_ref().zip(comparable).map(|(now, then)| {
            let fsyncs = now.fsyncs.saturating_sub(then.fsyncs);
            EngineWork {
                batches: now.batches.saturating_sub(then.batches),
                fsyncs,
                writes_per_fsync: self.per_fsync(owner_writes, fsyncs),
                stall_us: now.stall_us.saturating_sub(then.stall_us),
            }
        });
        Self { work, owner_writes, ..self }
    }

    /// Adds the work of another interval.
    pub(super) fn merge(&mut self, other: Self) {
        self.owner_writes += other.owner_writes;
        self.has_all_nodes &= other.has_all_nodes;
        self.work = self.work.take().zip(other.work).map(|(total, more)| EngineWork {
            batches: total.batches + more.batches,
            fsyncs: total.fsyncs + more.fsyncs,
            writes_per_fsync: self.per_fsync(self.owner_writes, total.fsyncs + more.fsyncs),
            stall_us: total.stall_us + more.stall_us,
        });
    }

    fn per_fsync(&self, owner_writes: u64, fsyncs: u64) -> Option<f64> {
        (fsyncs > 0 && self.has_all_nodes).then(|| owner_writes as f64 / fsyncs as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The counters of a cluster that has only the node 1.
    fn at(fsyncs: u64) -> EngineCounters {
        let work = Some(EngineWork { fsyncs, ..EngineWork::default() });
        EngineCounters { name: None, work, nodes: [(1, 1)].into(), has_all_nodes: true, owner_writes: 0 }
    }

    #[test]
    fn the_work_between_two_windows_does_not_count() {
        let mut total = at(10).since(&at(0), 100);
        total.merge(at(80).since(&at(50), 100));
        assert_eq!(total.work.map(|work| (work.fsyncs, work.writes_per_fsync)), Some((40, Some(5.0))));
    }

    #[test]
    fn counters_of_another_node_or_of_a_restarted_one_are_not_subtracted() {
        for node in [(2, 1), (1, 2)] {
            assert_eq!(EngineCounters { nodes: [node].into(), ..at(17) }.since(&at(7), 100).work, None);
        }
    }

    #[test]
    fn writes_per_fsync_need_the_fsyncs_of_all_nodes() {
        let some = EngineCounters { has_all_nodes: false, ..at(17) }.since(&at(7), 100).work.unwrap();
        assert_eq!((some.fsyncs, some.writes_per_fsync), (10, None));
        assert_eq!(at(7).since(&at(7), 100).work.unwrap().writes_per_fsync, None);
        assert_eq!(at(17).since(&at(7), 100).work.unwrap().writes_per_fsync, Some(10.0));
        assert_eq!(at(7).since(&EngineCounters::default(), 100).work, None);
    }
}
