//! Checks that a write keeps its timestamp once its coordinator knows that a majority of the replicas stored it.
//!
//! A client may have read and replaced the value by then. A new timestamp would resurrect the value over the
//! acknowledged replacement.
//!
//! Causal keyspaces are exempt, because timestamps do not order their writes. So are moves and epoch changes, after
//! which a write is resent to other replicas and needs a new timestamp.

use super::{Invariant, Replied, Verdict};
use crate::clients::{number, parts};
use crate::fault::Fault;
use crate::history::Act;
use crate::site::Site;
use mks_logic::model::id::{Epoch, Key, NodeId};
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::event::{Effect, Input};
use mks_logic::protocol::job::{Done, Job, JobId, Outcome};
use mks_logic::protocol::message::{Message, Tag, WriteOutcome};
use std::collections::{BTreeMap, BTreeSet};

/// Identifies a write: the coordinator, its boot id, the key index, and the unique value.
type Write = (NodeId, u128, usize, u64);

/// The id that matches an acknowledgement to its replica write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Question {
    Peer(Tag),
    Disk(JobId),
}

#[derive(Debug)]
struct Attempt {
    /// Distinguishes a retry from the previous attempt, whose acknowledgements no longer count.
    number: u64,
    written: Hlc,
    epoch: Epoch,
    holders: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
pub(super) struct Order {
    attempts: BTreeMap<Write, Attempt>,
    count: u64,
    questions: BTreeMap<(NodeId, Question), (Write, u64)>,
}

impl Order {
    fn asks(&mut self, site: &Site, node: NodeId, question: Question, (key, version): (&Key, &Version)) -> Verdict {
        let (Some(value), Some(at)) = (&version.value, site.keys.iter().position(|known| known == key)) else {
            return Ok(());
        };
        let write = (node, site.machine(node).opening, at, number(value));
        let Version { written, epoch, .. } = *version;
        self.count += 1;
        let number = self.count;
        let fresh = || Attempt { number, written, epoch, holders: BTreeSet::new() };
        let attempt = self.attempts.entry(write).or_insert_with(fresh);
        if attempt.written != written {
            let before = std::mem::replace(attempt, fresh());
            if before.epoch == epoch && is_majority(site, key, &before.holders) {
                return Err(format!(
                    "{:?} held {value:?} of {key:?} with the timestamp {:?}, and {node} gives it {written:?}",
                    before.holders, before.written
                ));
            }
        }
        self.questions.insert((node, question), (write, attempt.number));
        Ok(())
    }

    fn holds(&mut self, node: NodeId, question: Question, holder: NodeId) {
        let Some((write, attempt)) = self.questions.get(&(node, question)) else { return };
        if let Some(attempt) = self.attempts.get_mut(write).filter(|known| known.number == *attempt) {
            attempt.holders.insert(holder);
        }
    }
}

fn is_majority(site: &Site, key: &Key, holders: &BTreeSet<NodeId>) -> bool {
    let owners = site.owners(key);
    2 * owners.iter().filter(|owner| holders.contains(owner)).count() > owners.len()
}

fn looks(site: &Site) -> bool {
    let moves = site.plan.faults.has(Fault::Members) || site.plan.faults.has(Fault::Copies);
    !site.plan.workload.is_causal() && !moves
}

impl Invariant for Order {
    fn name(&self) -> &'static str {
        "order"
    }

    fn takes(&mut self, site: &Site, node: NodeId, input: &Input) -> Verdict {
        if looks(site) {
            match input {
                Input::Peer { from, message: Message::Written { tag, outcome: WriteOutcome::Held }, .. } => {
                    self.holds(node, Question::Peer(*tag), *from);
                }
                Input::Done(Done { job, outcome: Outcome::Written(WriteOutcome::Held), .. }) => {
                    self.holds(node, Question::Disk(*job), node)
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn stepped(&mut self, site: &Site, node: NodeId, effects: &[Effect]) -> Verdict {
        for effect in effects.iter().filter(|_| looks(site)) {
            match effect {
                Effect::Send { message: Message::Write { tag, key, version, fresh: true, .. }, .. } => {
                    self.asks(site, node, Question::Peer(*tag), (key, version))?;
                }
                Effect::Disk(Job::Write(job)) if job.fresh && job.version.dot.node == node => {
                    self.asks(site, node, Question::Disk(job.job), (&job.key, &job.version))?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// A majority that exists at the time of the reply also binds a retry. Other attempts are dropped, because the
    /// coordinator ignores later acknowledgements.
    fn replied(&mut self, site: &Site, replied: &Replied<'_>) -> Verdict {
        let Some(asked) = replied.asked else { return Ok(()) };
        for (key, act) in parts(&asked.request) {
            let (Act::Write(Some(value)), Some(at)) = (act, site.keys.iter().position(|known| known == key)) else {
                continue;
            };
            let write = (asked.node, asked.opening, at, value);
            if self.attempts.get(&write).is_some_and(|attempt| !is_majority(site, key, &attempt.holders)) {
                self.attempts.remove(&write);
            }
        }
        Ok(())
    }
}
