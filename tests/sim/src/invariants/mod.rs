//! The invariants (test oracles) that every run must satisfy. Each invariant is one file.

pub mod consistency;
pub(crate) mod durability;
mod cluster;
mod node;

use crate::clients::PendingRequest;
use crate::fault::Fault;
use crate::history::backups::Backup;
use crate::history::{RegisterEvent, SessionRead};
use crate::sim_state::SimState;
use mks_logic::model::context::Context;
use mks_logic::model::id::{Dot, Key, NodeId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::event::{Effect, Input};
use mks_logic::protocol::job::{Job, JobId, WriteJob};
use mks_logic::protocol::message::Message;
use mks_logic::protocol::watch::Polled;
use mks_logic::protocol::write::Write;
use std::collections::BTreeSet;

/// The result of a check. `Err` describes the violation.
pub type Verdict = Result<(), String>;

/// A reply that a client receives.
#[derive(Debug)]
pub struct Replied<'a> {
    /// The node that sent the reply.
    pub node: NodeId,
    /// The request that this reply answers, or `None` if no request was waiting for it.
    pub pending: Option<&'a PendingRequest>,
    pub reply: &'a Reply,
    /// The reply, split by key. Each entry is (index of the operation in the recorded history, key index, reply).
    pub parts: Vec<(usize, usize, Reply)>,
}

impl<'a> Replied<'a> {
    /// Prepares a reply for the invariant checks, by splitting it into one reply per key.
    #[must_use]
    pub fn new(node: NodeId, pending: Option<&'a PendingRequest>, reply: &'a Reply, sim: &SimState) -> Self {
        let part = |(at, reply): (usize, Reply)| (at, sim.history.events[at].key, reply);
        let parts = |pending: &PendingRequest| pending.answers(reply, sim).into_iter().map(part).collect();
        Self { node, pending, reply, parts: pending.map(parts).unwrap_or_default() }
    }
}

/// A property that must hold in every run. An invariant implements the hooks that it needs. It counts its
/// cases with `SimState::count_checks`, and leaves one out only through `SimState::excuses`.
pub trait Invariant {
    /// The name of the invariant, as shown when it is violated.
    fn name(&self) -> &'static str;

    /// Called before a node processes an input.
    fn before_step(&mut self, _sim: &SimState, _node: NodeId, _input: &Input) -> Verdict {
        Ok(())
    }

    /// Called after a node has processed an input, before the simulator runs the resulting sends and disk operations.
    fn after_step(&mut self, _sim: &SimState, _node: NodeId, _effects: &[Effect]) -> Verdict {
        Ok(())
    }

    /// Called before a node's disk begins to read a record or a page.
    fn read_begins(&mut self, _sim: &SimState, _node: NodeId, _job: JobId) -> Verdict {
        Ok(())
    }

    /// Called after a node's group commit, whether it succeeded or failed.
    fn committed(&mut self, _sim: &SimState, _node: NodeId, _group: &[WriteJob]) -> Verdict {
        Ok(())
    }

    /// Called after a node has purged a record. The key is given by its index.
    fn purged(&mut self, _sim: &SimState, _node: NodeId, _key: usize, _record: &Record) -> Verdict {
        Ok(())
    }

    /// Called after a node has applied an entry of the epoch log, or has started from its stored state.
    fn applied(&mut self, _sim: &SimState, _node: NodeId) -> Verdict {
        Ok(())
    }

    /// Called when a machine has left the old epoch log for that of a recovery.
    fn survived(&mut self, _sim: &SimState, _node: NodeId) -> Verdict {
        Ok(())
    }

    /// Called when a client receives a reply.
    fn replied(&mut self, _sim: &SimState, _replied: &Replied<'_>) -> Verdict {
        Ok(())
    }

    /// Called when a client of a linearizable keyspace receives a reply.
    fn register_replied(&mut self, _sim: &SimState, _event: &RegisterEvent) -> Verdict {
        Ok(())
    }

    /// Called when a client that watches keys receives the answer to its poll for changes.
    fn polled(&mut self, _sim: &SimState, _watcher: usize, _polled: &Polled) -> Verdict {
        Ok(())
    }

    /// Called when a read that carried a session token (for read-your-writes) receives its reply.
    fn read_in_session(&mut self, _sim: &SimState, _read: &SessionRead, _reply: &Reply) -> Verdict {
        Ok(())
    }

    /// Called when a backup is complete.
    fn backed_up(&mut self, _sim: &SimState, _backup: &Backup) -> Verdict {
        Ok(())
    }

    /// Called when the cluster has had time to recover from the faults, before any new request is sent.
    fn recovered(&mut self, _sim: &SimState) -> Verdict {
        Ok(())
    }

    /// Called when anti-entropy has had time to make the owners equal, still before any new write.
    fn repaired(&mut self, _sim: &SimState) -> Verdict {
        Ok(())
    }

    /// Called at the end of a run that has had no violation.
    fn ended(&mut self, _sim: &SimState) -> Verdict {
        Ok(())
    }
}

/// Creates all invariants.
#[must_use]
pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<durability::acks::Acks>::default(),
        Box::<node::abandoned::Abandoned>::default(),
        Box::<durability::backups::Backups>::default(),
        Box::<consistency::writes::batches::BatchOrder>::default(),
        Box::<node::bounds::Bounds>::default(),
        Box::<durability::chosen::ChosenValues>::default(),
        Box::<durability::convergence::Convergence>::default(),
        Box::<consistency::data_types::DataTypes>::default(),
        Box::<durability::dots::Dots>::default(),
        Box::<cluster::copies::FollowingCopies>::default(),
        Box::<cluster::drops::Drops>::default(),
        Box::<cluster::epochs::Epochs>::default(),
        Box::<consistency::erasure::Erasure>::default(),
        Box::<node::refusals::Refusals>::default(),
        Box::<consistency::expiry::Expiry>::default(),
        Box::<consistency::filters::Filters>::default(),
        Box::<cluster::forks::SameRing>::default(),
        Box::<node::future::ClockBound>::default(),
        Box::<durability::handover::Handover>::default(),
        Box::<consistency::linearizable::ids::Ids>::default(),
        Box::<consistency::linearizable::documents::ValidDocuments>::default(),
        Box::<consistency::linearizable::intents::Intents>::default(),
        Box::<consistency::linearizable::serializable::Serializable>::default(),
        Box::<consistency::joins::Joins>::default(),
        Box::<consistency::data_types::later_content::LaterContent>::default(),
        Box::<consistency::data_types::later_content::Imports>::default(),
        Box::<node::leftovers::Leftovers>::default(),
        Box::<cluster::levels::Levels>::default(),
        Box::<consistency::linearizable::Linearizable>::default(),
        Box::<node::liveness::Liveness>::default(),
        Box::<node::local::LocalService>::default(),
        Box::<consistency::merging::Merging>::default(),
        Box::<durability::moves::Moves>::default(),
        Box::<durability::offers::Offers>::default(),
        Box::<consistency::writes::once::Once>::default(),
        Box::<consistency::writes::order::Order>::default(),
        Box::<node::meta_cache::MetaCache>::default(),
        Box::<consistency::phantoms::Phantoms>::default(),
        Box::<consistency::ranges::Ranges>::default(),
        Box::<durability::rebuilds::Rebuilds>::default(),
        Box::<durability::regions::Regions>::default(),
        Box::<cluster::replaced::ReusedNames>::default(),
        Box::<node::replies::Replies>::default(),
        Box::<cluster::rights::Rights>::default(),
        Box::<durability::scrub::Scrub>::default(),
        Box::<durability::tombstone_gc::TombstoneGc>::default(),
        Box::<consistency::sessions::Sessions>::default(),
        Box::<consistency::siblings::Siblings>::default(),
        Box::<node::steady::Steady>::default(),
        Box::<consistency::writes::timestamps::Timestamps>::default(),
        Box::<node::digests::Digests>::default(),
        Box::<cluster::validators::Validators>::default(),
        Box::<consistency::visibility::Visibility>::default(),
        Box::<consistency::watched::Watched>::default(),
    ]
}

/// Creates the invariants that need no history of clients, and that work with any number of partitions.
pub(crate) fn of_nodes() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<node::bounds::Bounds>::default(),
        Box::<durability::dots::Dots>::default(),
        Box::<cluster::epochs::Epochs>::default(),
        Box::<cluster::forks::SameRing>::default(),
        Box::<durability::scrub::Scrub>::default(),
        Box::<node::digests::Digests>::default(),
    ]
}

/// Creates the invariants of a run that loses its majority. Acknowledged writes may be lost in it, so they judge the
/// disks of the survivors, and not the history of the clients.
pub(crate) fn of_survivors() -> Vec<Box<dyn Invariant>> {
    let mut invariants = of_nodes();
    invariants.extend::<[Box<dyn Invariant>; 9]>([
        Box::<consistency::linearizable::intents::Intents>::default(),
        Box::<durability::convergence::Convergence>::default(),
        Box::<node::leftovers::Leftovers>::default(),
        Box::<node::liveness::Liveness>::default(),
        Box::<durability::moves::Moves>::default(),
        Box::<consistency::phantoms::Phantoms>::default(),
        Box::<durability::rebuilds::Rebuilds>::default(),
        Box::<durability::recovery::Survivors>::default(),
        Box::<durability::tombstone_gc::TombstoneGc>::default(),
    ]);
    invariants
}

/// Creates the invariants of a run whose faults may destroy all copies of a write.
pub(crate) fn of_losses() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<node::bounds::Bounds>::default(),
        Box::<durability::convergence::Convergence>::default(),
        Box::<cluster::epochs::Epochs>::default(),
        Box::<cluster::forks::SameRing>::default(),
        Box::<node::liveness::Liveness>::default(),
        Box::<consistency::linearizable::intents::Intents>::default(),
        Box::<durability::losses::Losses>::default(),
        Box::<durability::moves::Moves>::default(),
    ]
}

/// Returns the key and version of the write that `effect` sends to a peer or to the disk, if any. The returned boolean
/// is true for a client's write, and false for a repair.
pub(crate) fn write_of(effect: &Effect) -> Option<(&Key, &Version, bool)> {
    match effect {
        Effect::Send { message: Message::Write { write: Write { key, version, origin, .. }, .. }, .. } => {
            Some((key, version, origin.is_new()))
        }
        Effect::Disk(Job::Write(job)) => Some((&job.write.key, &job.write.version, job.write.origin.is_tentative())),
        _ => None,
    }
}

/// The timestamp, the owners, the hints and the causal context in the acknowledgement of a write.
pub(crate) fn acknowledgement(reply: &Reply) -> Option<(Hlc, u8, u8, Option<&Context>)> {
    match reply {
        Ok(Answer::Written { written, acks, hints, context, .. }) => Some((*written, *acks, *hints, context.as_ref())),
        Ok(Answer::Applied { written, acks, hints, .. }) => Some((*written, *acks, *hints, None)),
        _ => None,
    }
}

/// Whether `record` contains or supersedes a given write.
/// - For a causal write, the record's context must include `context`.
/// - For other writes, the record's timestamp must be at least `written`. In a keyspace where deletes are permanent,
///   any tombstone also counts. Before the deletes of a keyspace erase, a write that has lost leaves no trace.
pub(crate) fn covers_write(sim: &SimState, record: &Record, written: Hlc, context: Option<&Context>) -> bool {
    let deleted = || sim.plan.workload.is_joined() && record.versions().iter().any(Version::is_tombstone);
    let may_have_lost = sim.plan.faults.has(Fault::Erase) && !(record.is_empty() && sim.purged.is_empty());
    context.map_or_else(
        || record.latest() >= Some(written) || deleted() || may_have_lost,
        |c| record.context().includes(c),
    )
}

/// The dots of the states of data types, by key and timestamp. Timestamps don't order such states, and their
/// acknowledgements have no context.
#[derive(Debug, Default)]
pub(crate) struct StateDots(BTreeSet<(Key, Hlc, Dot)>);

impl StateDots {
    pub(crate) fn note(&mut self, sim: &SimState, effects: &[Effect]) {
        let writes = effects.iter().filter_map(write_of).filter(|(.., is_new)| *is_new && sim.plan.workload.is_typed());
        self.0.extend(writes.map(|(key, version, _)| (key.clone(), version.written, version.dot)));
    }

    /// Whether `record` contains or supersedes a state of `key` with the timestamp `written`.
    pub(crate) fn is_covered(&self, record: &Record, key: &Key, written: Hlc) -> bool {
        let from = self.0.range((key.clone(), written, Dot::default())..);
        from.take_while(|(known, at, _)| (known, *at) == (key, written)).any(|(.., dot)| record.context().covers(*dot))
    }
}
