//! The node as a replica: starts disk jobs for the reads and writes that coordinators send, if it admits them.
//!
//! A refusal is sent at once. Otherwise [`Node::job_done`] sends the answer when the disk job ends.

use super::admission::Access;
use super::shared::context::context;
use super::shared::jobs::JobFor;
use super::shared::ring_digests::RingMatch;
use super::subsystems::acceptor::{HeldOffer, VoteRecipient};
use super::subsystems::local_store::submit_write;
use super::{Node, Step};
use crate::cluster::Duty;
use crate::model::context::Context;
use crate::model::id::{Epoch, Key, KeyspaceId, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::port::Durability;
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, ListJob, ReadJob, WriteJob};
use crate::protocol::message::{Declined, Message, PaxosAsk, Refused, Tag, Vote, Want};
use crate::protocol::page::PageAsk;
use crate::protocol::write::{Write, WriteOrigin};
use alloc::collections::VecDeque;

/// Requests that peers sent in a later epoch than this node's. They wait until this node reaches that epoch.
#[derive(Debug, Default)]
pub(crate) struct EarlyRequests {
    pub(crate) messages: VecDeque<(NodeId, Message)>,
    /// The total size of the values in `messages`.
    pub(crate) bytes: usize,
}

impl EarlyRequests {
    /// Drops a read that its coordinator has cancelled.
    pub(crate) fn forget_read(&mut self, coordinator: NodeId, tag: Tag) {
        let is_it =
            |message: &Message| matches!(message, Message::Read { .. } | Message::List { .. }) && message.tag() == tag;
        self.messages.retain(|(from, message)| *from != coordinator || !is_it(message));
    }
}

impl Node {
    /// Serves a coordinator's request to write, read, list or store a hint, after checking that both nodes use the same
    /// ring.
    pub(crate) fn serve_peer(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        let (epoch, ring_digest) = match &message {
            Message::Write { write, ring_digest, .. } => match write.quorum_epoch() {
                Some(epoch) => (epoch, Some(*ring_digest)),
                None => (write.version.epoch, None),
            },
            Message::StoreHint { version, ring_digest, .. } => (version.epoch, Some(*ring_digest)),
            Message::Read { epoch, ring_digest, .. }
            | Message::List { epoch, ring_digest, .. }
            | Message::Paxos { epoch, ring_digest, .. } => (*epoch, Some(*ring_digest)),
            _ => return impossible(),
        };
        // The coordinator is in a later epoch than this node. Queue the message until this node catches up.
        if epoch > self.view.state.epoch {
            self.view.epoch_of_peers = epoch;
            self.defer_message(step, from, message);
            return;
        }
        let ring_match = match ring_digest {
            Some(ring_digest) if self.view.accepts_epoch(epoch) => self.view.ring_digests.compare(epoch, ring_digest),
            _ => RingMatch::Same,
        };
        match ring_match {
            RingMatch::Same => {}
            // The coordinator uses a different ring, from a past epoch that this process never saw. Answer
            // `StaleEpoch`, so that the coordinator retries with the current ring.
            RingMatch::Unknown => {
                return self.decline(step, from, &message, Declined::StaleEpoch { current: self.view.state.epoch });
            }
            RingMatch::Other => {
                self.record_fork(from);
                return self.decline(step, from, &message, Refused::RingMismatch.into());
            }
        }
        match message {
            Message::Write { tag, write, .. } => self.serve_write(step, from, tag, write),
            Message::Read { tag, key, want, .. } => match self.admit(step, Access::Read(&key, epoch)) {
                Ok(_) => {
                    let job = self.new_read_job(from, tag);
                    step.out.push(Effect::Disk(Job::Read(ReadJob { job, key, want })));
                }
                Err(declined) => self.send(step, from, Message::Found { tag, outcome: declined.into() }),
            },
            Message::List { tag, ask, .. } => self.serve_list(step, from, tag, epoch, ask),
            Message::Paxos { tag, key, ask, .. } => {
                self.serve_paxos(step, VoteRecipient { node: from, tag }, key, epoch, ask)
            }
            Message::StoreHint { .. } => self.serve_store_hint(step, from, message),
            _ => impossible(),
        }
    }

    /// Reserves the memory for a page that a peer asks for, and starts its disk job, or refuses it.
    fn serve_list(&mut self, step: &mut Step<'_>, from: NodeId, tag: Tag, epoch: Epoch, ask: PageAsk) {
        // An owner that agrees with the coordinator's records keeps none of them.
        let bytes = if ask.known.is_empty() { ask.bytes_max as usize } else { size_of_val(&ask.known[..]) };
        let has_memory =
            if self.jobs.has_memory(&self.view.limits, bytes) { Ok(()) } else { Err(Refused::Busy.into()) };
        if let Err(declined) = self.admit(step, Access::List(&ask.span, epoch)).and(has_memory) {
            return self.send(step, from, Message::Listed { tag, outcome: declined.into() });
        }
        let job = self.new_read_job(from, tag);
        self.jobs.note_bytes(job, bytes);
        step.out.push(Effect::Disk(Job::List(ListJob { job, ask })));
    }

    /// Queues a message from a later epoch until this node catches up. Answers `Busy` if the queue is full.
    fn defer_message(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        let bytes = match &message {
            Message::Write { write: Write { version, .. }, .. } | Message::StoreHint { version, .. } => {
                version.value_bytes()
            }
            Message::Paxos { ask, .. } => ask.bytes(),
            _ => 0,
        };
        let has_space = self.early.bytes + bytes <= self.view.limits.operations_bytes_max;
        if has_space && self.early.messages.len() < self.view.limits.early_messages_max {
            self.early.bytes += bytes;
            self.early.messages.push_back((from, message));
        } else {
            self.decline(step, from, &message, Refused::Busy.into());
        }
    }

    /// Answers a peer's request without serving it.
    fn decline(&self, step: &mut Step<'_>, from: NodeId, message: &Message, declined: Declined) {
        let answer = match *message {
            Message::Write { tag, .. } | Message::StoreHint { tag, .. } => {
                Message::Written { tag, outcome: declined.into() }
            }
            Message::Read { tag, .. } => Message::Found { tag, outcome: declined.into() },
            Message::List { tag, .. } => Message::Listed { tag, outcome: declined.into() },
            Message::Paxos { tag, .. } => Message::Voted { tag, vote: declined.into() },
            _ => return impossible(),
        };
        self.send(step, from, answer);
    }

    /// Starts the disk job for a peer's write, or refuses the write.
    fn serve_write(&mut self, step: &mut Step<'_>, from: NodeId, tag: Tag, write: Write) {
        match self.admit_write(step, from, &write) {
            Ok(policy) => {
                let job = WriteJob::new(self.new_job(JobFor::Peer { node: from, tag }), write, policy);
                self.write_local(step, job);
            }
            Err(outcome) => self.send(step, from, Message::Written { tag, outcome }),
        }
    }

    /// Why the local store takes no job of a client for this partition now: the partition is in doubt, it is being
    /// removed from this node, or the disk queue is full.
    pub(crate) fn store_refusal(&self, (keyspace, partition): (KeyspaceId, PartitionId)) -> Option<Refused> {
        if !self.view.may_in(partition, Duty::Count) {
            return Some(Refused::Rebuilding);
        }
        let is_busy = self.disk_is_busy() || self.moves.is_dropping(partition, self.view.state.copies_max(keyspace));
        is_busy.then_some(Refused::Busy)
    }

    /// Whether this node has reached its limit of disk jobs for client requests, whichever node coordinates them.
    pub(crate) fn disk_is_busy(&self) -> bool {
        self.jobs.for_clients() >= self.view.limits.disk_jobs_max
    }

    /// Starts a read job on the local store, for an operation that this node coordinates.
    pub(crate) fn read_local(&mut self, step: &mut Step<'_>, tag: Tag, key: Key, want: Want) {
        let job = self.new_read_job(self.view.me, tag);
        step.out.push(Effect::Disk(Job::Read(ReadJob { job, key, want })));
    }

    /// Starts a write job on the local store. The caller has already checked the write.
    pub(crate) fn write_local(&mut self, step: &mut Step<'_>, mut job: WriteJob) {
        let Write { key, version, origin, .. } = &job.write;
        let partition = || self.view.place_of(key).1;
        job.needs_original =
            version.is_touched() && self.gc.may_have_purged_since_read(&self.view, partition(), version);
        // An owner stores no further version of a closed epoch. It only confirms that it has it, or its successor.
        if job.write.is_repeat() && self.gc.is_closed(&self.view, partition(), version, true) {
            job.required_dots.push(version.dot);
        }
        if origin.is_new() {
            self.anti_entropy.note_write(step.now.mono_us, partition());
        }
        submit_write(&mut context!(self, step), &mut self.acceptor, job);
    }

    /// Serves a coordinator's Paxos request. The coordinator may be this node.
    pub(crate) fn serve_paxos(
        &mut self,
        step: &mut Step<'_>,
        recipient: VoteRecipient,
        key: Key,
        epoch: Epoch,
        ask: PaxosAsk,
    ) {
        let admitted = self.admit(step, Access::Read(&key, epoch)).map_err(Vote::from);
        let served = admitted.and_then(|policy| {
            self.acceptor.check_may_vote(&mut context!(self, step), &self.gc, policy).map_err(Vote::Refused)?;
            match ask {
                PaxosAsk::Peek(want) => self.acceptor.peek(&mut context!(self, step), recipient, key, want),
                PaxosAsk::Prepare { ballot } => {
                    self.acceptor.prepare(&mut context!(self, step), &self.gc, recipient, key, ballot)?
                }
                PaxosAsk::Accept { ref version, offer: Some(_), .. }
                    if !self.acceptor.bound_covers(version.written) =>
                {
                    let ballot = version.written;
                    let offer = HeldOffer { recipient, key, epoch, ask };
                    self.acceptor.hold_offer(&mut context!(self, step), &self.gc, ballot, offer)?
                }
                PaxosAsk::Accept { version, next, offer } => {
                    let cx = &mut context!(self, step);
                    if let Some(base) = offer {
                        self.acceptor.promise_offer(cx, &self.gc, recipient.node, &key, version.written, base)?;
                    }
                    let proposal = self.acceptor.accept(cx, &self.gc, recipient, &key, &version, next)?;
                    let origin =
                        offer.map_or(WriteOrigin::Proposal, |base| WriteOrigin::Offer { base_ballot: base.ballot });
                    let write = Write::new(key, version, Context::default(), origin, Durability::Sync);
                    let job = WriteJob::new(self.new_job(JobFor::Acceptor), write, policy);
                    self.write_local(step, job);
                    self.acceptor.vote_after(self.serial.last_job(), proposal);
                }
            }
            Ok(())
        });
        if let Err(refusal) = served {
            self.send_vote(step, recipient, refusal);
        }
    }

    /// Passes the acceptor's vote to the coordinator, which may be this node.
    pub(crate) fn send_vote(&mut self, step: &mut Step<'_>, VoteRecipient { node, tag }: VoteRecipient, vote: Vote) {
        if node == self.view.me {
            self.on_voted(step, tag, node, vote);
        } else {
            self.send(step, node, Message::Voted { tag, vote });
        }
    }
}
