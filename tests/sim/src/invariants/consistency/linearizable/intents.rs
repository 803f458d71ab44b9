//! Checks what transactions keep on the disks.
//!
//! - When a transaction is acknowledged, a majority of each key's owners has stored its write.
//! - After the faults, all intents and notes go without any request. In the end, no saved value is left either.
//! - Tombstone GC purges none of these.
//! - No node of an earlier release gets any of them, or a step of a transaction.

use crate::clients::number;
use crate::excuse::Excuse;
use crate::history::RegisterEvent;
use crate::invariants::{Invariant, Verdict, write_of};
use crate::plan::PARTITION_BITS;
use crate::sim_state::{Phase, SimState};
use mks_logic::cluster::TRANSACTION_LEVEL;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::protocol::event::Effect;
use mks_logic::protocol::job::WriteJob;
use mks_logic::protocol::message::{Message, PaxosAsk};
use mks_logic::protocol::operation::Operation;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Intents {
    /// The highest revision of each key that each node has ever stored.
    stored: BTreeMap<Key, BTreeMap<NodeId, Hlc>>,
    /// The lowest number of any intent with each value. A retry may be acknowledged without its revisions.
    numbers: BTreeMap<u64, Hlc>,
}

/// The node to which `effect` of `node` brings something that only transactions have.
fn receiver(node: NodeId, effect: &Effect) -> Option<NodeId> {
    let is_new = match effect {
        Effect::Send { message: Message::Forward { request, .. }, .. } => {
            matches!(request.operation, Operation::Step(_))
        }
        Effect::Send { message: Message::Paxos { ask: PaxosAsk::Accept { version, .. }, .. }, .. } => {
            !version.holds().is_empty()
        }
        _ => write_of(effect).is_some_and(|(_, version, _)| !version.holds().is_empty()),
    };
    is_new.then_some(if let Effect::Send { to, .. } = effect { *to } else { node })
}

impl Invariant for Intents {
    fn name(&self) -> &'static str {
        "intents"
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        if !sim.plan.has_transactions() {
            return Ok(());
        }
        for (to, effect) in effects.iter().filter_map(|effect| Some((receiver(node, effect)?, effect))) {
            let is_old = sim.machine(to).level < TRANSACTION_LEVEL;
            if is_old && !sim.excuses(Excuse::DeadMember, !sim.log.state.has_living(to)) {
                return Err(format!("{to} runs an earlier release, and gets {effect:?} from {node}"));
            }
        }
        Ok(())
    }

    fn committed(&mut self, sim: &SimState, node: NodeId, group: &[WriteJob]) -> Verdict {
        for job in group.iter().filter(|_| sim.plan.has_transactions()) {
            let record = sim.machine(node).disk.record(&job.write.key.engine_key(PARTITION_BITS));
            let Some(version) = record.last_write() else { continue };
            let highest = self.stored.entry(job.write.key.clone()).or_default().entry(node).or_default();
            *highest = version.revision().unwrap_or_default().max(*highest);
            if let Some(intent) = version.holds().intent.as_ref().filter(|_| !sim.plan.is_typed())
                && let Some(value) = intent.write.as_ref().and_then(|content| content.value.as_deref())
            {
                let lowest = self.numbers.entry(number(value)).or_insert(intent.number);
                *lowest = intent.number.min(*lowest);
            }
        }
        Ok(())
    }

    fn register_replied(&mut self, sim: &SimState, event: &RegisterEvent) -> Verdict {
        if event.transaction.is_none() || event.call.ended.is_none() || event.seen.is_some() {
            return Ok(());
        }
        let lowest = || self.numbers.get(&event.call.writes??).copied();
        let Some(revision) = event.revision.or_else(lowest) else { return Ok(()) };
        sim.count_checks(1);
        let stored = self.stored.get(&sim.keys[event.key]);
        let copies = stored.iter().flat_map(|stored| stored.values()).filter(|stored| **stored >= revision).count();
        if copies < sim.w_min.into() {
            return Err(format!("{event:?} is acknowledged, but the owners have stored only {stored:?}"));
        }
        Ok(())
    }

    fn purged(&mut self, sim: &SimState, node: NodeId, key: usize, record: &Record) -> Verdict {
        // The same purge may first drop the saved values of closed snapshots.
        let needs_saved = |snapshot| sim.log.state.snapshots.iter().any(|open| open.epoch == snapshot);
        let holds = record.last_write().map(|version| version.holds());
        if holds.is_some_and(|holds| holds.is_unsettled() || holds.saved.iter().any(|old| needs_saved(old.snapshot))) {
            return Err(format!("{node} purges {record:?} of {:?}", sim.keys[key]));
        }
        Ok(())
    }

    fn recovered(&mut self, sim: &SimState) -> Verdict {
        sim.count_checks(usize::from(sim.plan.has_transactions()));
        sim.unsettled_key().map_or(Ok(()), |(key, holds)| Err(format!("{key:?} still has {holds:?}")))
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        for key in sim.keys.iter().filter(|_| sim.plan.has_transactions() && sim.phase == Phase::Liveness) {
            for owner in sim.owners(key) {
                let record = sim.machine(owner).disk.record(&key.engine_key(PARTITION_BITS));
                if record.has_holds() {
                    return Err(format!("{owner} still holds {record:?} of {key:?}"));
                }
            }
        }
        Ok(())
    }
}
