//! The invariants (test oracles) that every run must satisfy. Each invariant is one file.

mod acks;
pub(crate) mod backups;
mod bounds;
mod chosen;
mod convergence;
mod data_types;
mod dots;
mod drops;
mod epochs;
mod expiry;
mod forks;
mod future;
mod handover;
mod joins;
mod leftovers;
mod levels;
mod linearizable;
mod liveness;
mod merging;
mod moves;
mod order;
mod meta_cache;
mod phantoms;
mod ranges;
mod replaced;
mod replies;
mod rights;
mod scrub;
mod tombstone_gc;
mod sessions;
pub mod siblings;
mod timestamps;
mod digests;
pub mod visibility;
mod watched;

use crate::backups::Backup;
use crate::clients::PendingRequest;
use crate::history::RegisterEvent;
use crate::sessions::SessionRead;
use crate::sim_state::SimState;
use mks_logic::model::context::Context;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::event::{Effect, Input};
use mks_logic::protocol::job::{Job, WriteJob};
use mks_logic::protocol::message::Message;
use mks_logic::protocol::watch::Polled;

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

/// A property that must hold in every run. An invariant implements the hooks that it needs.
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

    /// Called after a node's group commit, whether it succeeded or failed.
    fn committed(&mut self, _sim: &SimState, _node: NodeId, _group: &[WriteJob]) -> Verdict {
        Ok(())
    }

    /// Called after a node has purged a record. The key is given by its index.
    fn purged(&mut self, _sim: &SimState, _node: NodeId, _key: usize, _record: &Record) -> Verdict {
        Ok(())
    }

    /// Called after a node has applied an entry of the cluster's metadata log, or has started from its stored state.
    fn applied(&mut self, _sim: &SimState, _node: NodeId) -> Verdict {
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

    /// Called at the end of a run that has had no violation.
    fn ended(&mut self, _sim: &SimState) -> Verdict {
        Ok(())
    }
}

/// Creates all invariants.
#[must_use]
pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<acks::Acks>::default(),
        Box::<backups::Backups>::default(),
        Box::<bounds::Bounds>::default(),
        Box::<chosen::Chosen>::default(),
        Box::<convergence::Convergence>::default(),
        Box::<data_types::DataTypes>::default(),
        Box::<dots::Dots>::default(),
        Box::<drops::Drops>::default(),
        Box::<epochs::Epochs>::default(),
        Box::<expiry::Expiry>::default(),
        Box::<forks::Forks>::default(),
        Box::<future::Future>::default(),
        Box::<handover::Handover>::default(),
        Box::<joins::Joins>::default(),
        Box::<leftovers::Leftovers>::default(),
        Box::<levels::Levels>::default(),
        Box::<linearizable::Linearizable>::default(),
        Box::<liveness::Liveness>::default(),
        Box::<merging::Merging>::default(),
        Box::<moves::Moves>::default(),
        Box::<order::Order>::default(),
        Box::<meta_cache::MetaCache>::default(),
        Box::<phantoms::Phantoms>::default(),
        Box::<ranges::Ranges>::default(),
        Box::<replaced::Replaced>::default(),
        Box::<replies::Replies>::default(),
        Box::<rights::Rights>::default(),
        Box::<scrub::Scrub>::default(),
        Box::<tombstone_gc::TombstoneGc>::default(),
        Box::<sessions::Sessions>::default(),
        Box::<siblings::Siblings>::default(),
        Box::<timestamps::Timestamps>::default(),
        Box::<digests::Digests>::default(),
        Box::<visibility::Visibility>::default(),
        Box::<watched::Watched>::default(),
    ]
}

/// Creates the invariants that need no history of clients, and that work with any number of partitions.
pub(crate) fn of_nodes() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<bounds::Bounds>::default(),
        Box::<dots::Dots>::default(),
        Box::<epochs::Epochs>::default(),
        Box::<forks::Forks>::default(),
        Box::<scrub::Scrub>::default(),
        Box::<digests::Digests>::default(),
    ]
}

/// Returns the key and version of the write that `effect` sends to a peer or to the disk, if any. The returned boolean
/// is true for a client's write, and false for a repair.
pub(crate) fn write_of(effect: &Effect) -> Option<(&Key, &Version, bool)> {
    match effect {
        Effect::Send { message: Message::Write { key, version, fresh, .. }, .. } => Some((key, version, *fresh)),
        Effect::Disk(Job::Write(job)) => Some((&job.key, &job.version, job.fresh)),
        _ => None,
    }
}

/// Whether `record` contains or supersedes a given write.
/// - For a causal write, the record's context must include `context`.
/// - For other writes, the record's timestamp must be at least `written`. In a keyspace where deletes are permanent,
///   any tombstone also counts.
pub(crate) fn covers_write(sim: &SimState, record: &Record, written: Hlc, context: Option<&Context>) -> bool {
    let deleted = || sim.plan.workload.is_joined() && record.versions().iter().any(Version::is_tombstone);
    context.map_or_else(|| record.latest() >= Some(written) || deleted(), |c| record.context().includes(c))
}
