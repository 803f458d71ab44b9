//! Directed plans for validators and filters.

use super::{REGISTERS, busy, only_hints, stale_owners, watches};
use crate::fault::{Fault, FaultSet};
use crate::plan::{MS, Plan};
use crate::workloads::Workload;

/// Nodes hear of a new validator at different times, and forward puts to each other meanwhile.
pub(super) fn validators(seed: u64) -> Plan {
    let plan = busy(seed, Workload::Batches, &[Fault::Validator, Fault::LogLag]);
    Plan { nodes: 5, think_us: 20 * MS, lasting_us: 80 * MS, ..plan }
}

/// Hints are the only copies of writes, and wait while the validator changes.
pub(super) fn validated_hints(seed: u64) -> Plan {
    let faults = FaultSet::default().with(Fault::DiskFull).with(Fault::Validator);
    Plan { faults, ..only_hints(seed) }
}

pub(super) fn validated_registers(seed: u64) -> Plan {
    Plan { paxos: Some(REGISTERS), touches: true, ..busy(seed, Workload::Registers, &[Fault::Validator]) }
}

/// A proposer's reply is lost, and the next owner knows another validator, which may fail there.
pub(super) fn validated_take_overs(seed: u64) -> Plan {
    let plan = busy(seed, Workload::Registers, &[Fault::Validator, Fault::LogLag, Fault::OneWay, Fault::Resolver]);
    let plan = Plan { nodes: 4, keys: 12, clients: 16, operations: 800, think_us: 20 * MS, ..plan };
    Plan { paxos: Some(REGISTERS), every_us: 30 * MS, lasting_us: 80 * MS, ..plan }
}

/// Filtered reads meet owners that have missed writes. No other read asks for a page.
pub(super) fn filters(seed: u64) -> Plan {
    Plan { filter: Some(2), ..stale_owners(seed) }
}

pub(super) fn filtered_watches(seed: u64) -> Plan {
    Plan { filter: Some(2), keys: 20, ..watches(seed) }
}
