//! Admits requests to this node's store, and starts its writes: those of clients, hints and repairs alike.

use super::acceptor::Acceptor;
use super::moves::Moves;
use crate::index::receipt::ReceiptId;
use crate::model::context::Context;
use crate::model::id::{Dot, Epoch, Key, KeyspaceId, PartitionId};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::node::shared::context::NodeContext;
use crate::node::shared::jobs::JobFor;
use crate::port::{Durability, Policy};
use crate::protocol::event::Effect;
use crate::protocol::job::{Apply, ApplyAction, Job, WriteJob};
use crate::protocol::message::Refused;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A write for one owner: the body of a [`Message::Write`], plus options that only local writes use.
#[derive(Clone)]
pub(crate) struct OwnerWrite {
    pub(crate) key: Key,
    pub(crate) version: Version,
    /// The dots of the earlier versions that this write replaces.
    pub(crate) superseded: Context,
    /// Whether this is a client's write, as opposed to a repair or a hint. An owner refuses a client's write if it
    /// stores a newer version, so that the coordinator retries with a later timestamp.
    pub(crate) fresh: bool,
    /// Whether a majority of the owners has already stored the write. If so, an owner skips its usual check that a
    /// client's write is newer than the stored version.
    pub(crate) ordered: bool,
    /// Whether the write is from a restore ([`WriteJob::restores`]).
    pub(crate) restores: bool,
    pub(crate) durability: Durability,
    /// Whether this write replaces an already stored version that has the same dot ([`WriteJob::replaces`]). Local
    /// writes only.
    pub(crate) replaces: bool,
    /// The store applies this write only if it already has the versions with these dots ([`WriteJob::required_dots`]).
    /// Never sent to other nodes.
    pub(crate) required_dots: Vec<Dot>,
    /// Whether the write may only replace an old version ([`WriteJob::needs_original`]). Each owner decides that.
    pub(crate) needs_original: bool,
    /// The ballot that a Paxos offer builds on ([`WriteJob::base_ballot`]).
    pub(crate) base_ballot: Option<Hlc>,
    /// A CRDT update, from which the store computes the value to write ([`WriteJob::apply`]). Local writes only.
    pub(crate) apply: Option<Apply>,
    /// Identifies the causal write that produced the version, to deduplicate retries.
    pub(crate) receipt: Option<ReceiptId>,
    /// For a repair that counts towards the quorum of a retry: the coordinator's epoch.
    pub(crate) repeated_in: Option<Epoch>,
}

impl OwnerWrite {
    /// The writes that merge a record from elsewhere: one for each version that can exist in `epoch`.
    pub(crate) fn of_record(epoch: Epoch, key: &Key, record: Record, durability: Durability) -> Vec<Self> {
        let (versions, superseded) = record.into_parts();
        let all = versions.len();
        let is_valid = |version: &Version| version.epoch <= epoch && version.written <= Hlc::LAST;
        let plain = |version| Self::plain(key.clone(), version, Context::default(), false, durability);
        let mut writes: Vec<Self> = versions.into_iter().filter(is_valid).map(plain).collect();
        // Only the last write has the superseded dots. They delete old versions, which must stay until all their
        // replacements are stored.
        if writes.len() == all
            && !superseded.is_empty()
            && let Some((last, beside)) = writes.split_last_mut()
        {
            last.required_dots = beside.iter().map(|write| write.version.dot).collect();
            last.superseded = superseded;
        }
        writes
    }

    /// Creates an ordinary write of a version, without a CRDT operation or a precondition.
    pub(crate) fn plain(key: Key, version: Version, superseded: Context, fresh: bool, durability: Durability) -> Self {
        Self {
            key,
            version,
            superseded,
            fresh,
            ordered: false,
            restores: false,
            durability,
            replaces: false,
            required_dots: Vec::new(),
            needs_original: false,
            base_ballot: None,
            apply: None,
            receipt: None,
            repeated_in: None,
        }
    }

    /// The epoch of the client's request, if the answer counts towards its quorum.
    pub(crate) fn request_epoch(&self) -> Option<Epoch> {
        self.repeated_in.or(self.fresh.then_some(self.version.epoch))
    }
}

/// Checks that this node owns `key` and can start a disk job for it. Returns the conflict policy of the keyspace.
pub(crate) fn admit_key(cx: &mut NodeContext<'_>, moves: &Moves, key: &Key) -> Result<Policy, Refused> {
    if key.partition_key.len().max(key.sort_key.len()) > cx.view.limits.key_bytes_max {
        cx.stats.invalid_messages += 1;
        return Err(Refused::Damaged);
    }
    let (keyspace, partition) = cx.view.place_of(key);
    admit_partition(cx, moves, keyspace, partition)
}

/// Checks that this node owns a partition of the keyspace `id`, and can start a disk job for it.
pub(crate) fn admit_partition(
    cx: &NodeContext<'_>,
    moves: &Moves,
    id: KeyspaceId,
    partition: PartitionId,
) -> Result<Policy, Refused> {
    if cx.jobs.for_clients() >= cx.view.limits.disk_jobs_max {
        return Err(Refused::Busy);
    }
    let keyspace = cx.view.state.keyspaces.get(&id).ok_or(Refused::UnknownKeyspace)?;
    let copies = cx.view.state.copies_max(id);
    if !cx.view.state.holds(cx.view.me, partition, copies) {
        return Err(Refused::NotOwner);
    }
    if moves.is_dropping(partition, copies) { Err(Refused::Busy) } else { Ok(keyspace.policy()) }
}

/// Starts a write job on the local store. The caller has already checked the write.
pub(crate) fn submit_write(
    cx: &mut NodeContext<'_>,
    acceptor: &mut Acceptor,
    origin: JobFor,
    write: OwnerWrite,
    policy: Policy,
) {
    let OwnerWrite {
        key,
        version,
        superseded,
        fresh,
        ordered,
        restores,
        durability,
        replaces,
        required_dots,
        needs_original,
        base_ballot,
        apply,
        receipt,
        repeated_in: _,
    } = write;
    // Counter zero means that the local store must allocate the dot. It needs a unique timestamp for that, so pass
    // the one just issued for this write.
    let allocate_dot = (fresh && version.dot.counter == 0).then(|| cx.clock.latest().0);
    let job = cx.new_job(origin);
    cx.jobs.note_value(job, version.value_bytes());
    if let Some(id) = receipt.filter(|_| apply.as_ref().is_none_or(|apply| apply.action != ApplyAction::Dedup)) {
        cx.jobs.note_receipt(job, id);
    }
    // A stored version of a linearizable key counts as a Paxos vote, so even a repair must be fsynced.
    let durability = if version.trail.is_some() { Durability::Sync } else { durability };
    if version.trail.is_some() {
        acceptor.note_write(cx.view, job, &key, version.written, !fresh);
    }
    let fresh = fresh && !ordered;
    let job = WriteJob {
        job,
        key,
        version,
        superseded,
        allocate_dot,
        fresh,
        restores,
        durability,
        policy,
        replaces,
        required_dots,
        needs_original,
        base_ballot,
        apply,
        receipt,
    };
    cx.out.push(Effect::Disk(Job::Write(Box::new(job))));
}
