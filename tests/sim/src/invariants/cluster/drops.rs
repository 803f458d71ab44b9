//! Checks the drops of keyspaces.
//!
//! - No drop takes the note of a committed transaction that still has an intent in another keyspace.
//! - After recovery, no drop is pending, and no node has a record, a digest or a hint of a dropped keyspace.

use crate::fault::Fault;
use crate::invariants::{Invariant, Verdict};
use crate::mocks::machine::Machine;
use crate::plan::PARTITION_BITS;
use crate::sim_state::{Phase, SimState};
use mks_logic::index::digest::Digests as _;
use mks_logic::model::id::{Key, KeyspaceId, NodeId};
use mks_logic::port::{Read as _, Table};
use mks_logic::protocol::job::{Hint, HintId};
use std::ops::ControlFlow;

#[derive(Debug, Default)]
pub(crate) struct Drops;

/// The keyspaces of all records and hints on a machine's disk.
fn held(machine: &Machine) -> Vec<KeyspaceId> {
    let mut held = Vec::new();
    let mut note = |keyspace: Option<KeyspaceId>| {
        held.extend(keyspace);
        ControlFlow::Continue(())
    };
    let _ = machine
        .disk
        .scan(Table::Records, &[], None, &mut |key, _| note(Key::from_engine_key(key).map(|key| key.keyspace)));
    let _ = machine.disk.scan(Table::Hints, &[], None, &mut |key, value| {
        let hint = HintId::from_engine_key(key).and_then(|id| Hint::decode(id, &value.to_vec().into()));
        note(hint.map(|hint| hint.key.keyspace))
    });
    held
}

impl Invariant for Drops {
    fn name(&self) -> &'static str {
        "drops"
    }

    fn applied(&mut self, sim: &SimState, _: NodeId) -> Verdict {
        for key in sim.keys.iter().filter(|_| sim.plan.has_transactions() && sim.plan.faults.has(Fault::Drop)) {
            let intent = sim.latest_holds(key).intent;
            let Some(intent) = intent.filter(|it| sim.log.state.is_dropped(it.attempt.pivot.keyspace)) else {
                continue;
            };
            let has_note = |machine: &&Machine| {
                let pivot = machine.disk.record(&intent.attempt.pivot.engine_key(PARTITION_BITS));
                let mut notes = pivot.versions().iter().flat_map(|version| &version.holds().notes);
                notes.any(|note| note.others.contains(&(key.clone(), intent.number)))
            };
            sim.count_checks(1);
            let (_, _, majority) = sim.plan.quorums;
            let living = sim.present().filter(|machine| sim.log.state.has_living(machine.id));
            if living.filter(has_note).count() >= majority.into() {
                return Err(format!("{key:?} has {intent:?}, which has committed, but its pivot was dropped"));
            }
        }
        Ok(())
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        let state = &sim.log.state;
        if sim.phase != Phase::Liveness || !sim.plan.faults.has(Fault::Drop) {
            return Ok(());
        }
        if !state.pending_drops.is_empty() {
            return Err(format!("a drop is still pending: {:?}", state.pending_drops));
        }
        for machine in sim.present().filter(|machine| state.members.contains_key(&machine.id)) {
            sim.count_checks(1);
            if let Some(keyspace) = held(machine).into_iter().find(|keyspace| state.is_dropped(*keyspace)) {
                return Err(format!("{} still holds something of {keyspace}, which was dropped", machine.id));
            }
            if machine.digests.dropped(KeyspaceId(state.keyspace_next)).is_some() {
                return Err(format!("{} still has digests of a dropped keyspace", machine.id));
            }
        }
        Ok(())
    }
}
