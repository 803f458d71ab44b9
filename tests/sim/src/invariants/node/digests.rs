//! Checks that the anti-entropy hashes (digests) that a node updates incrementally equal those recomputed from its
//! records, despite any crashes.

use crate::excuse::Excuse;
use crate::invariants::{Invariant, Verdict};
use crate::mocks::machine::Machine;
use crate::sim_state::SimState;
use mks_logic::index::digest::{Age, Digests as _, Range, recompute};
use mks_logic::model::id::{Epoch, PartitionId};

#[derive(Debug, Default)]
pub(crate) struct Digests;

impl Invariant for Digests {
    fn name(&self) -> &'static str {
        "digests"
    }

    fn ended(&mut self, sim: &SimState) -> Verdict {
        // Skip disks with a corrupt record. The node's hashes include that record until the scrub finds it, so they
        // would differ from the recomputed hashes without any bug.
        let is_intact =
            |machine: &&Machine| machine.node.is_some() && !sim.excuses(Excuse::DamagedCopy, machine.disk.is_flipped());
        for machine in sim.machines.iter().filter(is_intact) {
            let copies = machine.state.all_copies_max().collect();
            let Ok(recomputed) = recompute(&machine.disk, copies) else { continue };
            sim.count_checks(1);
            for partition in (0..1 << machine.state.partition_bits).map(PartitionId) {
                let epoch = machine.state.epoch;
                for range in Age::ALL.map(|age| Range {
                    partition,
                    copies_min: 0,
                    epoch,
                    age,
                    purged: Epoch(0),
                    closed: Epoch(0),
                }) {
                    if machine.digests.bucket_digests(range) != recomputed.bucket_digests(range) {
                        return Err(format!("{}: the digests of {range:?} are not those of its records", machine.id));
                    }
                }
            }
        }
        Ok(())
    }
}
