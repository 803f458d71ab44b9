//! Checks that all requested membership changes complete after the faults end. After anti-entropy, all owners of a key
//! must store the same record, and no other node may store the key.

use crate::invariants::{Invariant, Verdict};
use crate::mocks::machine::Machine;
use crate::plan::PARTITION_BITS;
use crate::sim_state::{Phase, SimState};

#[derive(Debug, Default)]
pub(crate) struct Moves;

impl Invariant for Moves {
    fn name(&self) -> &'static str {
        "moves"
    }

    fn recovered(&mut self, sim: &SimState) -> Verdict {
        sim.check_stable()
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        if sim.phase != Phase::Liveness || !sim.plan.moves() {
            return Ok(());
        }
        sim.check_stable()?;
        sim.count_checks(sim.keys.len());
        for key in &sim.keys {
            let owners = sim.owners(key);
            let engine_key = key.engine_key(PARTITION_BITS);
            let digest = |node: &_| sim.machine(*node).disk.record(&engine_key).digest();
            let digests: Vec<u64> = owners.iter().map(digest).collect();
            if digests.windows(2).any(|pair| pair[0] != pair[1]) {
                return Err(format!("the owners {owners:?} of {key:?} hold {digests:x?}"));
            }
            let holds = |machine: &&Machine| !machine.disk.record(&engine_key).is_empty();
            if let Some(other) = sim.present().filter(holds).find(|machine| !owners.contains(&machine.id)) {
                return Err(format!("{} holds {key:?}, which {owners:?} own", other.id));
            }
        }
        Ok(())
    }
}
