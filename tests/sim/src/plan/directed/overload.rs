//! The directed plan for admission control.

use super::busy;
use crate::fault::Fault;
use crate::plan::Plan;
use crate::plan::draw::usual_limits;
use crate::workloads::Workload;
use mks_logic::model::limits::Limits;

/// Many clients meet nodes with little room and slow disks, and a fifth of the callers leave.
pub(super) fn plan(seed: u64) -> Plan {
    let limits = Limits { window_min: 1, operations_max: 6, operations_bytes_max: 20_000, ..usual_limits() };
    let plan = busy(seed, Workload::Registers, &[Fault::DiskSlow, Fault::SlowLink]);
    Plan { clients: 24, lists: true, calls: true, abandoned_percent: 20, limits, ..plan }
}
