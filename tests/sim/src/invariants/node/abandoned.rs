//! Checks that no read begins on a disk for a request that has ended.
//!
//! A request has ended on its coordinator once its read has failed, and on another owner once the coordinator has said
//! so. A read that has reached its quorum goes on for read repair, whatever becomes of its request.

use crate::invariants::{Invariant, Verdict};
use crate::sim_state::SimState;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::event::{Effect, Input, Ticket};
use mks_logic::protocol::job::{Job, JobId};
use mks_logic::protocol::message::{Message, Tag};
use std::collections::BTreeMap;

/// What a disk job is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cause {
    Client(Ticket),
    Peer(NodeId, Tag),
}

#[derive(Debug, Default)]
pub(crate) struct Abandoned {
    /// The request that the current step handles, if all new jobs of the step are for it.
    current: Option<Cause>,
    /// The reads that have not ended, by their node, and whether their request has.
    reads: BTreeMap<(NodeId, JobId), (Cause, bool)>,
}

const fn is_failed_read(error: &OpError) -> bool {
    matches!(error, OpError::Timeout { write: false, .. } | OpError::QuorumLost { write: false, .. })
}

impl Abandoned {
    fn end(&mut self, node: NodeId, ended: Cause) {
        for (_, (cause, has_ended)) in self.reads.range_mut((node, JobId(0))..=(node, JobId(u64::MAX))) {
            *has_ended |= *cause == ended;
        }
    }
}

impl Invariant for Abandoned {
    fn name(&self) -> &'static str {
        "abandoned"
    }

    fn before_step(&mut self, sim: &SimState, node: NodeId, input: &Input) -> Verdict {
        self.current = None;
        let is_alone = || sim.machine(node).node.as_ref().is_some_and(|process| process.waiting() == 0);
        match input {
            // A linearizable read may join a round that serves other requests too.
            Input::Client { ticket, .. } if sim.plan.paxos.is_none() && is_alone() => {
                self.current = Some(Cause::Client(*ticket));
            }
            Input::Peer { from, message: Message::Read { tag, .. } | Message::List { tag, .. }, .. } if is_alone() => {
                self.current = Some(Cause::Peer(*from, *tag));
            }
            Input::Peer { from, message: Message::Cancel { tag }, .. } if sim.machine(node).state.has_living(*from) => {
                self.end(node, Cause::Peer(*from, *tag));
            }
            Input::Done(done) => drop(self.reads.remove(&(node, done.job))),
            _ => {}
        }
        Ok(())
    }

    fn after_step(&mut self, _sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        for effect in effects {
            match (effect, self.current) {
                (Effect::Disk(job @ (Job::Read(_) | Job::List(_))), Some(cause)) => {
                    self.reads.insert((node, job.id()), (cause, false));
                }
                (Effect::Reply { ticket, reply: Err(error) }, _) if is_failed_read(error) => {
                    self.end(node, Cause::Client(*ticket))
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn read_begins(&mut self, sim: &SimState, node: NodeId, job: JobId) -> Verdict {
        let Some((cause, has_ended)) = self.reads.get(&(node, job)) else { return Ok(()) };
        sim.count_checks(1);
        if *has_ended { Err(format!("{node} begins {job:?} for {cause:?}, which has ended")) } else { Ok(()) }
    }
}
