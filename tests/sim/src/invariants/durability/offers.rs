//! Checks those premises of a Paxos offer whose violation would reach a client only after several further faults.

use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::protocol::event::Effect;
use mks_logic::protocol::job::Job;
use mks_logic::protocol::message::{Message, PaxosAsk};
use mks_logic::protocol::write::{Write, WriteOrigin};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Offers {
    /// The GC watermark that a proposer knew, by the key and the ballot of its offer.
    purged: BTreeMap<(Key, Hlc), Hlc>,
}

impl Offers {
    fn check_write(&self, sim: &SimState, node: NodeId, Write { key, version, .. }: &Write) -> Verdict {
        sim.count_checks(1);
        let machine = sim.machine(node);
        let state = &machine.state;
        let partition = key.place(state.partition_bits).partition;
        let owners = state.owners_of(partition, key.keyspace);
        let known = self.purged.get(&(key.clone(), version.written));
        let reason = if machine.disk.synced_bound() < version.written {
            "a power cut would take back its promise"
        } else if known.is_some_and(|known| *known < state.watermark(partition).clock) {
            "it may have purged more than the proposer knew"
        } else if version.epoch == state.epoch && owners.all().len() > 3 {
            "two owners are no majority"
        } else {
            return Ok(());
        };
        Err(format!("{node} takes the offer {version:?} of {key:?}, but {reason}"))
    }
}

impl Invariant for Offers {
    fn name(&self) -> &'static str {
        "offers"
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        for effect in effects {
            match effect {
                Effect::Send {
                    message: Message::Paxos { key, ask: PaxosAsk::Accept { version, offer: Some(base), .. }, .. },
                    ..
                } => {
                    let known = self.purged.entry((key.clone(), version.written)).or_default();
                    *known = base.purged.written.max(*known);
                }
                Effect::Disk(Job::Write(job)) if matches!(job.write.origin, WriteOrigin::Offer { .. }) => {
                    self.check_write(sim, node, &job.write)?
                }
                _ => {}
            }
        }
        Ok(())
    }
}
