//! Checks that a write keeps its timestamp once the coordinator knows that a majority of the replicas have stored it.
//! Otherwise a higher timestamp could replace a newer value.
//!
//! The check skips:
//! - Causal keyspaces, where timestamps do not order writes.
//! - Touches and retries, which get no new timestamp.
//!
//! During a move of its partition or a change of epoch, no majority makes a timestamp final. [`Excuse::NewTimestamp`]
//! covers that too.

use crate::clients::number;
use crate::excuse::Excuse;
use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use mks_logic::model::id::{Epoch, Key, NodeId, RegionId};
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::event::{Effect, Input};
use mks_logic::protocol::job::{Done, Job, JobId, Outcome};
use mks_logic::protocol::message::{Message, Tag, WriteOutcome};
use mks_logic::protocol::write::{Write, WriteOrigin};
use std::collections::{BTreeMap, BTreeSet};

/// Identifies a write, as (coordinator, id of the coordinator's process, index of the key, written value). Written
/// values are unique.
type WriteId = (NodeId, u128, usize, u64);

/// Identifies the write that an acknowledgement is for: by request id for a remote replica, or by job id for the
/// coordinator's own disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum AckId {
    Peer(Tag),
    Disk(JobId),
}

#[derive(Debug)]
struct Attempt {
    /// A unique number for this attempt of a write, so that acknowledgements of an earlier attempt do not count.
    number: u64,
    written: Hlc,
    epoch: Epoch,
    /// The owners that the coordinator knew.
    owners: Vec<NodeId>,
    is_moving: bool,
    holders: BTreeSet<NodeId>,
    /// The regions of the owners that got the attempt as a client's write, before its timestamp was final.
    regions: BTreeSet<RegionId>,
}

#[derive(Debug, Default)]
pub(crate) struct Order {
    attempts: BTreeMap<WriteId, Attempt>,
    /// For each coordinator, the writes to which it has not replied yet.
    running: BTreeMap<NodeId, BTreeSet<WriteId>>,
    count: u64,
    sent: BTreeMap<(NodeId, AckId), (WriteId, u64)>,
}

impl Order {
    fn record_write(
        &mut self,
        sim: &SimState,
        [node, to]: [NodeId; 2],
        ack_id: AckId,
        key: &Key,
        version: &Version,
    ) -> Verdict {
        let (Some(value), Some(at)) = (&version.value, sim.keys.iter().position(|known| known == key)) else {
            return Ok(());
        };
        if version.is_touched() || version.is_backdated() {
            return Ok(());
        }
        let write = (node, sim.machine(node).boot_id, at, number(value));
        let Version { written, epoch, .. } = *version;
        self.count += 1;
        let number = self.count;
        let state = &sim.machine(node).state;
        let partition = key.place(state.partition_bits).partition;
        let owners = state.owners_of(partition, key.keyspace);
        // While a region leaves, the quorum of its requests moves before any owner does.
        let is_moving = state.regions.homes().any(|home| state.owners_in(partition, key.keyspace, home).next.is_some());
        let new_attempt = || Attempt {
            number,
            written,
            epoch,
            owners: owners.all().into_vec(),
            is_moving,
            holders: BTreeSet::new(),
            regions: BTreeSet::new(),
        };
        let attempt = self.attempts.entry(write).or_insert_with(new_attempt);
        if attempt.written != written {
            let before = std::mem::replace(attempt, new_attempt());
            let is_ordered = before.epoch == epoch && !before.is_moving && !is_moving && is_majority(sim, &before);
            if !sim.excuses(Excuse::NewTimestamp, !is_ordered) {
                return Err(format!(
                    "{:?} held {value:?} of {key:?} with the timestamp {:?}, and {node} gives it {written:?}",
                    before.holders, before.written
                ));
            }
        }
        sim.count_checks(1);
        if !is_majority(sim, attempt) {
            attempt.regions.insert(sim.plan.region_of(to));
        }
        self.sent.insert((node, ack_id), (write, attempt.number));
        self.running.entry(node).or_default().insert(write);
        Ok(())
    }

    fn record_ack(&mut self, node: NodeId, ack_id: AckId, holder: NodeId) {
        let Some((write, attempt)) = self.sent.get(&(node, ack_id)) else { return };
        if let Some(attempt) = self.attempts.get_mut(write).filter(|known| known.number == *attempt) {
            attempt.holders.insert(holder);
        }
    }

    /// Stops tracking the writes that `node` has ended before a majority of the replicas acknowledged them. Later
    /// acknowledgements do not order a write, so its retry may get another timestamp.
    ///
    /// The client's reply would not show that moment: it comes later if the write was forwarded, or is in a batch.
    fn forget_unordered(&mut self, sim: &SimState, node: NodeId) {
        let (Some(process), Some(running)) = (&sim.machine(node).node, self.running.get_mut(&node)) else { return };
        running.retain(|write @ &(_, _, at, _)| {
            let (key, attempt) = (&sim.keys[at], &self.attempts[write]);
            let has_ended = !process.is_writing(key, attempt.written);
            if has_ended && !is_majority(sim, attempt) {
                self.attempts.remove(write);
            }
            !has_ended
        });
    }
}

fn is_majority(sim: &SimState, attempt: &Attempt) -> bool {
    let there = || attempt.owners.iter().filter(|owner| attempt.regions.contains(&sim.plan.region_of(**owner)));
    2 * there().filter(|owner| attempt.holders.contains(owner)).count() > there().count()
}

fn applies(sim: &SimState) -> bool {
    !sim.plan.workload.is_causal()
}

impl Invariant for Order {
    fn name(&self) -> &'static str {
        "order"
    }

    fn before_step(&mut self, sim: &SimState, node: NodeId, input: &Input) -> Verdict {
        if applies(sim) {
            match input {
                Input::Peer { from, message: Message::Written { tag, outcome: WriteOutcome::Stored }, .. }
                    if sim.machine(node).state.has_living(*from) =>
                {
                    self.record_ack(node, AckId::Peer(*tag), *from);
                }
                // The coordinator then waits for the new epoch, and counts no further answer to this attempt.
                Input::Peer { message: Message::Written { tag, outcome: WriteOutcome::StaleEpoch { .. } }, .. } => {
                    self.sent.remove(&(node, AckId::Peer(*tag)));
                }
                Input::Done(Done { job, outcome: Outcome::Written(WriteOutcome::Stored), .. }) => {
                    self.record_ack(node, AckId::Disk(*job), node)
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        let effects = if applies(sim) { effects } else { &[] };
        for effect in effects {
            match effect {
                Effect::Send {
                    message:
                        Message::Write {
                            tag,
                            write: Write { key, version, origin: WriteOrigin::Client | WriteOrigin::Ordered, .. },
                            ..
                        },
                    to,
                } => {
                    self.record_write(sim, [node, *to], AckId::Peer(*tag), key, version)?;
                }
                Effect::Disk(Job::Write(job))
                    if job.write.origin.is_tentative() && job.write.version.dot.node == node =>
                {
                    self.record_write(sim, [node; 2], AckId::Disk(job.job), &job.write.key, &job.write.version)?;
                }
                _ => {}
            }
        }
        self.forget_unordered(sim, node);
        Ok(())
    }
}
