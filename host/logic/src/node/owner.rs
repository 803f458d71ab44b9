//! The node as a replica: checks the reads and writes that coordinators send, and starts disk jobs for them.
//!
//! A refusal is sent at once. Otherwise [`Node::job_done`] sends the answer when the disk job ends.

use super::placement::RingMatch;
use super::{JobFor, Node, Step};
use crate::index::receipt::ReceiptId;
use crate::model::context::Context;
use crate::model::id::{Dot, Epoch, Key, KeyspaceId, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::version::Version;
use crate::port::{Durability, Policy};
use crate::protocol::event::Effect;
use crate::protocol::job::{Apply, Job, ListJob, ReadJob, WriteJob};
use crate::protocol::message::{Message, PageOutcome, ReadOutcome, Refused, Tag, Vote, Want, WriteOutcome};
use crate::protocol::page::PageAsk;
use alloc::vec::Vec;

impl Node {
    /// Serves a coordinator's request to write, read, list or store a hint, after checking that both nodes use the same
    /// ring.
    pub(crate) fn serve_peer(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        let (epoch, ring_digest) = match &message {
            Message::Write { version, fresh, ring_digest, .. } => (version.epoch, fresh.then_some(*ring_digest)),
            Message::StoreHint { version, ring_digest, .. } => (version.epoch, Some(*ring_digest)),
            Message::Read { epoch, ring_digest, .. }
            | Message::List { epoch, ring_digest, .. }
            | Message::Paxos { epoch, ring_digest, .. } => (*epoch, Some(*ring_digest)),
            _ => return impossible(),
        };
        // The coordinator is in a later epoch than this node. Queue the message until this node catches up.
        if epoch > self.state.epoch {
            self.defer_message(step, from, message);
            return;
        }
        match ring_digest
            .filter(|_| self.accepts_epoch(epoch))
            .map_or(RingMatch::Same, |ring_digest| self.ring_digests.compare(epoch, ring_digest))
        {
            RingMatch::Same => {}
            // The coordinator uses a different ring, from a past epoch that this process never saw. Answer
            // `StaleEpoch`, so that the coordinator retries with the current ring.
            RingMatch::Unknown => return self.decline(step, from, &message, None),
            RingMatch::Other => {
                self.record_fork(from);
                return self.decline(step, from, &message, Some(Refused::RingMismatch));
            }
        }
        match message {
            Message::Write { tag, key, version, superseded, fresh, ordered, restores, durability, receipt, .. } => {
                let plain = OwnerWrite::plain(key, version, superseded, fresh, durability);
                self.serve_write(step, from, tag, OwnerWrite { ordered, restores, receipt, ..plain });
            }
            Message::Read { tag, key, want, .. } => {
                let admitted = self.admit(&key);
                let outcome = match admitted {
                    _ if !self.accepts_epoch(epoch) => ReadOutcome::StaleEpoch { current: self.state.epoch },
                    Ok(_) if self.scrub.may_lack_writes(&key) => ReadOutcome::Refused(Refused::Busy),
                    Ok(_) => {
                        let job = self.new_job(JobFor::Peer { node: from, tag });
                        step.out.push(Effect::Disk(Job::Read(ReadJob { job, key, want })));
                        return;
                    }
                    // The coordinator is in an older epoch, in which this read may have been valid. Answer
                    // `StaleEpoch`, so that the coordinator retries.
                    Err(Refused::NotOwner | Refused::UnknownKeyspace) if epoch < self.state.epoch => {
                        ReadOutcome::StaleEpoch { current: self.state.epoch }
                    }
                    Err(refused) => ReadOutcome::Refused(refused),
                };
                self.send(step, from, Message::Found { tag, outcome });
            }
            Message::List { tag, epoch, ask, .. } => self.serve_list(step, from, (tag, epoch), ask),
            Message::Paxos { tag, key, ask, .. } => self.serve_paxos(step, (from, tag), key, epoch, ask),
            Message::StoreHint { .. } => self.serve_store_hint(step, from, message),
            _ => impossible(),
        }
    }

    /// Queues a message from a later epoch until this node catches up. Answers `Busy` if the queue is full.
    fn defer_message(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        let bytes = match &message {
            Message::Write { version, .. } | Message::StoreHint { version, .. } => version.value_bytes(),
            Message::Paxos { ask, .. } => ask.bytes(),
            _ => 0,
        };
        let has_space = self.early_bytes + bytes <= self.limits.operations_bytes_max;
        if has_space && self.early.len() < self.limits.early_messages_max {
            self.early_bytes += bytes;
            self.early.push_back((from, message));
        } else {
            self.decline(step, from, &message, Some(Refused::Busy));
        }
    }

    /// Sends a refusal of a peer's request. If `refused` is `Some`, the answer gives that reason. Otherwise the answer
    /// is `StaleEpoch`.
    fn decline(&self, step: &mut Step<'_>, from: NodeId, message: &Message, refused: Option<Refused>) {
        let current = self.state.epoch;
        match *message {
            Message::Write { tag, .. } | Message::StoreHint { tag, .. } => {
                let outcome = refused.map_or(WriteOutcome::StaleEpoch { current }, WriteOutcome::Refused);
                self.send(step, from, Message::Written { tag, outcome });
            }
            Message::Read { tag, .. } => {
                let outcome = refused.map_or(ReadOutcome::StaleEpoch { current }, ReadOutcome::Refused);
                self.send(step, from, Message::Found { tag, outcome });
            }
            Message::List { tag, .. } => {
                let outcome = refused.map_or(PageOutcome::StaleEpoch { current }, PageOutcome::Refused);
                self.send(step, from, Message::Listed { tag, outcome });
            }
            Message::Paxos { tag, .. } => {
                let vote = refused.map_or(Vote::StaleEpoch { current }, Vote::Refused);
                self.send(step, from, Message::Voted { tag, vote });
            }
            _ => impossible(),
        }
    }

    /// Starts the disk job that reads one page of a range or a scan for a coordinator, or refuses the request.
    fn serve_list(&mut self, step: &mut Step<'_>, from: NodeId, (tag, epoch): (Tag, Epoch), ask: PageAsk) {
        let current = self.state.epoch;
        let outcome = match self.admit_at(ask.span.keyspace, ask.span.partition) {
            _ if !self.accepts_epoch(epoch) => PageOutcome::StaleEpoch { current },
            Ok(_) if self.span_may_lack_writes(&ask.span) => PageOutcome::Refused(Refused::Busy),
            Ok(_) => {
                let job = self.new_job(JobFor::Peer { node: from, tag });
                step.out.push(Effect::Disk(Job::List(ListJob { job, ask })));
                return;
            }
            // The coordinator is in an older epoch, in which this node may have owned the requested keys. Answer
            // `StaleEpoch`, so that the coordinator retries.
            Err(Refused::NotOwner | Refused::UnknownKeyspace) if epoch < current => PageOutcome::StaleEpoch { current },
            Err(refused) => PageOutcome::Refused(refused),
        };
        self.send(step, from, Message::Listed { tag, outcome });
    }

    /// Whether owners still accept client reads and writes from `epoch`. A coordinator may be one epoch behind.
    pub(crate) fn accepts_epoch(&self, epoch: Epoch) -> bool {
        epoch.0.saturating_add(1) >= self.state.epoch.0
    }

    /// Starts the disk job for a peer's write, or refuses the write.
    fn serve_write(&mut self, step: &mut Step<'_>, from: NodeId, tag: Tag, write: OwnerWrite) {
        let late = self.refusal_if_closed(&write);
        let verdict = if write.fresh && !self.accepts_epoch(write.version.epoch) {
            Err(WriteOutcome::StaleEpoch { current: self.state.epoch })
        } else if let Some(outcome) = late {
            Err(outcome)
        } else if self.jobs.large_bytes() >= self.limits.operations_bytes_max {
            Err(WriteOutcome::Refused(Refused::Busy))
        } else if self.is_from_future(step.now, from, write.version.written) {
            Err(WriteOutcome::Refused(Refused::TimestampFromFuture))
        } else {
            let current = self.state.epoch;
            self.admit(&write.key).map_err(|refused| match refused {
                // The coordinator is in an older epoch, in which this write may have been valid. Answer `StaleEpoch`,
                // so that the coordinator retries.
                Refused::NotOwner | Refused::UnknownKeyspace if write.fresh && write.version.epoch < current => {
                    WriteOutcome::StaleEpoch { current }
                }
                refused => WriteOutcome::Refused(refused),
            })
        };
        match verdict {
            Ok(policy) => self.write_local(step, JobFor::Peer { node: from, tag }, write, policy),
            Err(outcome) => self.send(step, from, Message::Written { tag, outcome }),
        }
    }

    /// Returns the refusal for a write that is so old that tombstone GC may have purged a later delete. Storing such a
    /// write could bring back a deleted value.
    fn refusal_if_closed(&self, write: &OwnerWrite) -> Option<WriteOutcome> {
        // Just after a start, this node does not know yet how far tombstone GC has got. It can't tell whether the write
        // is too old to store safely, so answer `Busy`.
        if !self.knows_purged() || !write.fresh && self.incarnation.0 == 0 {
            return Some(WriteOutcome::Refused(Refused::Busy));
        }
        let partition = write.key.place(self.state.partition_bits).partition;
        let causal = self.state.keyspaces.get(&write.key.keyspace).is_some_and(|keyspace| keyspace.is_causal());
        let closed = self.is_closed(partition, &write.version, causal);
        // A client's write has already passed the epoch check, so only its timestamp can be too old. Let the
        // coordinator retry with a later one.
        closed.then(|| match write.fresh {
            true => WriteOutcome::StaleTimestamp { latest: self.timestamp_lower_bound(partition) },
            false => WriteOutcome::Refused(Refused::Closed),
        })
    }

    /// Checks that this node owns `key` and can start a disk job for it. Returns the conflict policy of the keyspace.
    pub(crate) fn admit(&mut self, key: &Key) -> Result<Policy, Refused> {
        if key.partition_key.len().max(key.sort_key.len()) > self.limits.key_bytes_max {
            self.stats.invalid_messages += 1;
            return Err(Refused::Damaged);
        }
        let (keyspace, partition) = self.place_of(key);
        self.admit_at(keyspace, partition)
    }

    fn admit_at(&self, id: KeyspaceId, partition: PartitionId) -> Result<Policy, Refused> {
        if self.disk_is_busy() {
            return Err(Refused::Busy);
        }
        let keyspace = self.state.keyspaces.get(&id).ok_or(Refused::UnknownKeyspace)?;
        let copies = self.state.copies_max(id);
        if !self.state.holds(self.me, partition, copies) {
            return Err(Refused::NotOwner);
        }
        if self.moves.is_dropping(partition, copies) { Err(Refused::Busy) } else { Ok(keyspace.policy()) }
    }

    pub(crate) fn place_of(&self, key: &Key) -> (KeyspaceId, PartitionId) {
        (key.keyspace, key.place(self.state.partition_bits).partition)
    }

    /// Whether the local store refuses jobs for this partition now: the disk queue is full, or the partition is being
    /// removed from this node.
    pub(crate) fn store_refuses(&self, (keyspace, partition): (KeyspaceId, PartitionId)) -> bool {
        self.disk_is_busy() || self.moves.is_dropping(partition, self.state.copies_max(keyspace))
    }

    /// Whether this node has reached its limit of disk jobs for client requests, whichever node coordinates them.
    pub(crate) fn disk_is_busy(&self) -> bool {
        self.jobs.for_clients() >= self.limits.disk_jobs_max
    }

    /// Starts a write job on the local store. The caller has already checked the write.
    pub(crate) fn write_local(&mut self, step: &mut Step<'_>, origin: JobFor, write: OwnerWrite, policy: Policy) {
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
            apply,
            receipt,
        } = write;
        if fresh {
            self.sync_note_write(step.now.mono_us, key.place(self.state.partition_bits).partition);
        }
        // Counter zero means that the local store must allocate the dot. It needs a unique timestamp for that, so pass
        // the one just issued for this write.
        let allocate_dot = (fresh && version.dot.counter == 0).then(|| self.clock.latest().0);
        let job = self.new_job(origin);
        self.jobs.note_value(job, version.value_bytes());
        // A stored version of a linearizable key counts as a Paxos vote, so even a repair must be fsynced.
        let durability = if version.trail.is_some() { Durability::Sync } else { durability };
        if version.trail.is_some() {
            self.note_register_write(job, &key, version.written, !fresh);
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
            apply,
            receipt,
        };
        step.out.push(Effect::Disk(Job::Write(job)));
    }

    /// Starts a read job on the local store, for an operation that this node coordinates.
    pub(crate) fn read_local(&mut self, step: &mut Step<'_>, tag: Tag, key: Key, want: Want) {
        let job = self.new_job(JobFor::Own(tag));
        step.out.push(Effect::Disk(Job::Read(ReadJob { job, key, want })));
    }
}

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
    /// A CRDT update, from which the store computes the value to write ([`WriteJob::apply`]). Local writes only.
    pub(crate) apply: Option<Apply>,
    /// Identifies the CRDT operation that produced the version, to deduplicate retries.
    pub(crate) receipt: Option<ReceiptId>,
}

impl OwnerWrite {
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
            apply: None,
            receipt: None,
        }
    }
}
