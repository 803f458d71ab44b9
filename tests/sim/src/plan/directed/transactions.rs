//! The plans with transactions. Their bugs change forwarded steps, so these clusters have more nodes than owners.

use super::{Scenario, Script, busy, purging, scenario, scripted};
use crate::fault::Fault;
use crate::mutation::Mutation as Bug;
use crate::plan::{MS, PaxosPlan, Plan};
use crate::workloads::Workload;

pub(super) static DIRECTED: &[Scenario] = &[
    scenario("transactions", Plan::transactions, &[]),
    scenario("contention", |seed| transfers(seed, &[]), &[Bug::AgesIgnored, Bug::AnswerBeforeResolve]),
    scenario("slow-transfers", slow_transfers, &[Bug::DropWithoutAbort, Bug::NumbersRepeat]),
    scenario("busy-reads", busy_reads, &[Bug::ReadOnce, Bug::CheckWithoutIntent, Bug::ReadWithoutAbort]),
    scenario("gets-and-transfers", gets_and_transfers, &[Bug::GetPastIntent]),
    scenario("repeated-transfers", repeated_transfers, &[Bug::FailureForgotten]),
    scenario("purged-transfers", purged_transfers, &[Bug::IntentPurged]),
    scenario(
        "interruptions",
        interruptions,
        &[
            Bug::NoteClearedEarly,
            Bug::PutLosesNote,
            Bug::FailWithoutPivot,
            Bug::AnyNumberApplied,
            Bug::AbsenceUnchanged,
        ],
    ),
    scenario("dropped-pivots", dropped_pivots, &[Bug::DropWithNotes]),
    scenario("snapshots", |seed| busy_reads(seed).with_backups(), &[Bug::NoSnapshot, Bug::NothingSaved]),
    scenario(
        "interrupted-snapshots",
        |seed| interruptions(seed).with_backups(),
        &[Bug::SnapshotOfPivot, Bug::PackPastIntent],
    ),
];

const TRANSFERS: PaxosPlan = PaxosPlan { transactions_percent: 70, ..PaxosPlan::REGISTERS };

fn transfers(seed: u64, faults: &[Fault]) -> Plan {
    let plan = busy(seed, Workload::Registers, faults);
    Plan { paxos: Some(TRANSFERS), nodes: 5, keys: 5, clients: 6, operations: 400, load_us: 2_000 * MS, ..plan }
}

/// Some steps of a round arrive long after the others. Transactions often meet on a key that is no pivot.
fn slow_transfers(seed: u64) -> Plan {
    Plan { keys: 14, clients: 12, every_us: 30 * MS, lasting_us: 60 * MS, ..transfers(seed, &[Fault::SlowLink]) }
}

/// Most consistent reads must lock their keys.
fn busy_reads(seed: u64) -> Plan {
    Plan { keys: 7, clients: 10, ..slow_transfers(seed) }
}

fn gets_and_transfers(seed: u64) -> Plan {
    let paxos = Some(PaxosPlan { transactions_percent: 35, ..TRANSFERS });
    Plan { paxos, nodes: 7, keys: 4, operations: 800, ..busy_reads(seed) }
}

/// Two copies of most transactions run at the same time.
fn repeated_transfers(seed: u64) -> Plan {
    Plan { paxos: Some(PaxosPlan { overlap_percent: 80, ..TRANSFERS }), keys: 8, clients: 4, ..slow_transfers(seed) }
}

/// Many transactions have their pivot in a keyspace that an operator keeps dropping.
fn dropped_pivots(seed: u64) -> Plan {
    Plan { faults: slow_transfers(seed).faults.with(Fault::Drop), ..slow_transfers(seed) }
}

fn purged_transfers(seed: u64) -> Plan {
    Plan { paxos: Some(TRANSFERS), ..purging(seed, Workload::Registers, &[]) }
}

fn interruptions(seed: u64) -> Plan {
    scripted(Script::InterruptTransactions, Plan { nodes: 6, keys: 12, operations: 0, ..transfers(seed, &[]) })
}
