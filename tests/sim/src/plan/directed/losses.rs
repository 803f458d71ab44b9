//! The plans in which node 1 misses writes, and the copies of the other owners are damaged.

use super::{Script, scripted};
use crate::plan::damage::idle_registers;
use crate::plan::{MS, Plan};

pub(super) fn old_store(seed: u64) -> Plan {
    scripted(Script::ReadFromOldStore, idle_registers(seed))
}

/// Node 1 hears of the loss long after the others.
pub(super) fn unheard_loss(seed: u64) -> Plan {
    let plan = Plan { keys: 12, behind_us: 200 * MS, loses_copies: true, ..idle_registers(seed) };
    scripted(Script::ReadAfterLostQuorum, plan)
}

pub(super) fn lost_record(seed: u64) -> Plan {
    scripted(Script::ReadAfterLostRecord, Plan { nodes: 4, loses_copies: true, ..idle_registers(seed) })
}
