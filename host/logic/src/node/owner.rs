//! The side of a node that holds partitions: what peers may ask of it.

use super::table::Compared;
use super::{JobFor, Node, Step};
use crate::index::receipt::ReceiptId;
use crate::model::context::Context;
use crate::model::id::{Dot, Epoch, Key, KeyspaceId, NodeId, PartitionId};
use crate::model::version::Version;
use crate::port::{Durability, Policy};
use crate::protocol::event::Effect;
use crate::protocol::job::{Apply, Job, ListJob, ReadJob, WriteJob};
use crate::protocol::message::{Message, PageOutcome, ReadOutcome, Refused, Tag, Want, WriteOutcome};
use crate::protocol::page::PageAsk;
use alloc::vec::Vec;

impl Node {
    /// A peer asks for a write or a read of a record of ours.
    pub(crate) fn asked(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        let (epoch, table) = match &message {
            Message::Write { version, fresh, table, .. } => (version.epoch, fresh.then_some(*table)),
            Message::Keep { version, table, .. } => (version.epoch, Some(*table)),
            Message::Read { epoch, table, .. } | Message::List { epoch, table, .. } => (*epoch, Some(*table)),
            _ => return,
        };
        // It knows a configuration that we are about to hear of: the message waits for it.
        if epoch > self.state.epoch {
            self.early(step, from, message);
            return;
        }
        match table.filter(|_| self.takes(epoch)).map_or(Compared::Same, |table| self.tables.compare(epoch, table)) {
            Compared::Same => {}
            // The tables may have changed since: whoever asks looks at them again.
            Compared::Unknown => return self.decline(step, from, &message, None),
            Compared::Other => {
                self.meets_fork(from);
                return self.decline(step, from, &message, Some(Refused::OtherTable));
            }
        }
        match message {
            Message::Write { tag, key, version, past, fresh, ordered, durability, receipt, .. } => {
                let asked = WriteAsked { ordered, receipt, ..WriteAsked::plain(key, version, past, fresh, durability) };
                self.write_asked(step, from, tag, asked);
            }
            Message::Read { tag, key, want, .. } => {
                let admitted = self.admit(&key);
                let outcome = match admitted {
                    _ if !self.takes(epoch) => ReadOutcome::StaleEpoch { current: self.state.epoch },
                    Ok(_) if self.scrub.may_lack_writes(&key) => ReadOutcome::Refused(Refused::Busy),
                    Ok(_) => {
                        let job = self.job(JobFor::Peer { node: from, tag });
                        step.out.push(Effect::Disk(Job::Read(ReadJob { job, key, want })));
                        return;
                    }
                    // It was an owner, or there was such a keyspace, when this was sent: the coordinator looks again.
                    Err(Refused::NotOwner | Refused::UnknownKeyspace) if epoch < self.state.epoch => {
                        ReadOutcome::StaleEpoch { current: self.state.epoch }
                    }
                    Err(refused) => ReadOutcome::Refused(refused),
                };
                self.send(step, from, Message::Found { tag, outcome });
            }
            Message::List { tag, epoch, ask, .. } => self.list_asked(step, from, (tag, epoch), ask),
            Message::Keep { .. } => self.keep_asked(step, from, message),
            _ => {}
        }
    }

    fn early(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        let bytes = match &message {
            Message::Write { version, .. } | Message::Keep { version, .. } => version.value_bytes(),
            _ => 0,
        };
        let has_room = self.early_bytes + bytes <= self.limits.operations_bytes_max;
        if has_room && self.early.len() < self.limits.early_messages_max {
            self.early_bytes += bytes;
            self.early.push_back((from, message));
        } else {
            self.decline(step, from, &message, Some(Refused::Busy));
        }
    }

    /// Refuses what a peer asks, or says that this node is in another epoch.
    fn decline(&self, step: &mut Step<'_>, from: NodeId, message: &Message, refused: Option<Refused>) {
        let current = self.state.epoch;
        match *message {
            Message::Write { tag, .. } | Message::Keep { tag, .. } => {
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
            _ => {}
        }
    }

    /// A peer wants a page of our records.
    fn list_asked(&mut self, step: &mut Step<'_>, from: NodeId, (tag, epoch): (Tag, Epoch), ask: PageAsk) {
        let current = self.state.epoch;
        let outcome = match self.admit_at(ask.span.keyspace, ask.span.partition) {
            _ if !self.takes(epoch) => PageOutcome::StaleEpoch { current },
            Ok(_) if self.may_lack(&ask.span) => PageOutcome::Refused(Refused::Busy),
            Ok(_) => {
                let job = self.job(JobFor::Peer { node: from, tag });
                step.out.push(Effect::Disk(Job::List(ListJob { job, ask })));
                return;
            }
            // It was an owner, or there was such a keyspace, when this was sent: the coordinator looks again.
            Err(Refused::NotOwner | Refused::UnknownKeyspace) if epoch < current => PageOutcome::StaleEpoch { current },
            Err(refused) => PageOutcome::Refused(refused),
        };
        self.send(step, from, Message::Listed { tag, outcome });
    }

    /// Whether a client's read or write of that epoch is still taken: a coordinator may be one step behind.
    pub(crate) fn takes(&self, epoch: Epoch) -> bool {
        epoch.0.saturating_add(1) >= self.state.epoch.0
    }

    fn write_asked(&mut self, step: &mut Step<'_>, from: NodeId, tag: Tag, asked: WriteAsked) {
        let late = self.late(&asked);
        let verdict = if asked.fresh && !self.takes(asked.version.epoch) {
            Err(WriteOutcome::StaleEpoch { current: self.state.epoch })
        } else if let Some(outcome) = late {
            Err(outcome)
        } else if self.jobs.large_bytes() >= self.limits.operations_bytes_max {
            Err(WriteOutcome::Refused(Refused::Busy))
        } else if self.is_from_future(step.now, from, asked.version.written) {
            Err(WriteOutcome::Refused(Refused::StampFromFuture))
        } else {
            let current = self.state.epoch;
            self.admit(&asked.key).map_err(|refused| match refused {
                // It was an owner, or there was such a keyspace, when this was sent: the coordinator looks again.
                Refused::NotOwner | Refused::UnknownKeyspace if asked.fresh && asked.version.epoch < current => {
                    WriteOutcome::StaleEpoch { current }
                }
                refused => WriteOutcome::Refused(refused),
            })
        };
        match verdict {
            Ok(policy) => self.write_here(step, JobFor::Peer { node: from, tag }, asked, policy),
            Err(outcome) => self.send(step, from, Message::Written { tag, outcome }),
        }
    }

    /// What is said to a peer's write that comes too late: what it belongs to is closed.
    fn late(&self, asked: &WriteAsked) -> Option<WriteOutcome> {
        // As a process that has just started it may have forgotten what is closed.
        if !self.knows_purged() || !asked.fresh && self.incarnation.0 == 0 {
            return Some(WriteOutcome::Refused(Refused::Busy));
        }
        let partition = asked.key.place(self.state.partition_bits).partition;
        let causal = self.state.keyspaces.get(&asked.key.keyspace).is_some_and(|keyspace| keyspace.causal);
        let closed = self.is_closed(partition, &asked.version, causal);
        // A fresh one is of an epoch that is taken: its stamp is too low, and it is stamped again.
        closed.then(|| match asked.fresh {
            true => WriteOutcome::StaleStamp { latest: self.stamp_floor(partition) },
            false => WriteOutcome::Refused(Refused::Closed),
        })
    }

    /// Whether a record is ours to hold, and how its versions supersede one another.
    pub(crate) fn admit(&mut self, key: &Key) -> Result<Policy, Refused> {
        if key.partition_key.len().max(key.sort_key.len()) > self.limits.key_bytes_max {
            self.figures.nonsense += 1;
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
        if self.moves.drops(partition, copies) { Err(Refused::Busy) } else { Ok(keyspace.policy()) }
    }

    pub(crate) fn place_of(&self, key: &Key) -> (KeyspaceId, PartitionId) {
        (key.keyspace, key.place(self.state.partition_bits).partition)
    }

    /// Whether our own disk can't take or show anything of this keyspace and partition now.
    pub(crate) fn is_closed_for(&self, (keyspace, partition): (KeyspaceId, PartitionId)) -> bool {
        self.disk_is_busy() || self.moves.drops(partition, self.state.copies_max(keyspace))
    }

    /// Whether as many jobs wait for our disk as may, whoever they are for.
    pub(crate) fn disk_is_busy(&self) -> bool {
        self.jobs.for_clients() >= self.limits.disk_jobs_max
    }

    pub(crate) fn write_here(&mut self, step: &mut Step<'_>, whose: JobFor, asked: WriteAsked, policy: Policy) {
        let WriteAsked { key, version, past, fresh, ordered, durability, replaces, beside, apply, receipt } = asked;
        if fresh {
            self.sync_noted(step.now.mono_us, key.place(self.state.partition_bits).partition);
        }
        // Nobody but its coordinator has a version without a name. The clock moved for this write alone.
        let mint = (fresh && version.dot.counter == 0).then(|| self.clock.latest().0);
        let job = self.job(whose);
        self.jobs.note_value(job, version.value_bytes());
        let fresh = fresh && !ordered;
        let job =
            WriteJob { job, key, version, past, mint, fresh, durability, policy, replaces, beside, apply, receipt };
        step.out.push(Effect::Disk(Job::Write(job)));
    }

    pub(crate) fn read_here(&mut self, step: &mut Step<'_>, tag: Tag, key: Key, want: Want) {
        let job = self.job(JobFor::Own(tag));
        step.out.push(Effect::Disk(Job::Read(ReadJob { job, key, want })));
    }
}

/// The body of a [`Message::Write`].
pub(crate) struct WriteAsked {
    pub(crate) key: Key,
    pub(crate) version: Version,
    pub(crate) past: Context,
    pub(crate) fresh: bool,
    /// A majority of the replicas stored the fresh write with its timestamp: it is merged, also below a later one.
    pub(crate) ordered: bool,
    pub(crate) durability: Durability,
    /// See [`WriteJob::replaces`]; no peer can ask for it.
    pub(crate) replaces: bool,
    /// See [`WriteJob::beside`]; no peer can ask for it.
    pub(crate) beside: Vec<Dot>,
    /// See [`WriteJob::apply`]; no peer can ask for it.
    pub(crate) apply: Option<Apply>,
    /// See [`WriteJob::receipt`].
    pub(crate) receipt: Option<ReceiptId>,
}

impl WriteAsked {
    /// What a peer can ask for.
    pub(crate) fn plain(key: Key, version: Version, past: Context, fresh: bool, durability: Durability) -> Self {
        let (ordered, replaces, beside, apply, receipt) = (false, false, Vec::new(), None, None);
        Self { key, version, past, fresh, ordered, durability, replaces, beside, apply, receipt }
    }
}
