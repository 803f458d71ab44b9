//! The side of a node that serves clients: checks a request, starts its operation, sees it through.

use super::guest::{Basis, Before, unsure};
use super::linger::After;
use super::own::WriteAsked;
use super::{JobFor, Kind, Node, Op, Step, Waiter};
use crate::answer::Reply;
use crate::batch::BatchOp;
use crate::cluster::Keyspace;
use crate::error::OpError;
use crate::event::{Apply, Deed, Effect};
use crate::id::{Dot, KeyspaceId, NodeId};
use crate::message::{Message, Refused, Tag, WriteOutcome};
use crate::operation::{Item, Operation};
use crate::port::Policy;
use crate::put::{self, Seats, WriteOp};
use crate::receipt::ReceiptId;
use crate::request::Request;
use crate::retry::{Name, Seen, fingerprint, item_id};
use crate::time::{Hlc, MonoUs};
use crate::version::{Version, value_digest};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::ToString;
use alloc::vec::Vec;
use bytes::Bytes;

impl Node {
    /// A client, or a node that has one, asks.
    pub(super) fn ask(&mut self, step: &mut Step<'_>, waiter: Waiter, request: Request) {
        let unknown = self.unknown_before(&request);
        if let Err(error) = self.check(&request).and_then(|()| self.start(step, waiter, request)) {
            self.reply(step, waiter, Err(unsure(unknown, error)));
        }
    }

    pub(super) fn keyspace(&self, id: KeyspaceId) -> Result<&Keyspace, OpError> {
        self.state.keyspaces.get(&id).ok_or(OpError::UnknownKeyspace(id))
    }

    fn start(&mut self, step: &mut Step<'_>, waiter: Waiter, mut request: Request) -> Result<(), OpError> {
        let deadline_ms = request.deadline_ms.unwrap_or(self.limits.deadline_default_ms);
        let deadline = step.now.mono_us + deadline_ms.min(self.limits.deadline_max_ms) * 1_000;
        let reads = request.operation.reads();
        if let Some(session) = request.session.as_ref().filter(|_| reads)
            && let Some(place) = request.operation.place(self.state.partition_bits)
        {
            request.quorum = session.read_quorum(&self.state, place, request.operation.key(), request.quorum);
        }
        match &request.operation {
            Operation::List(_) => return self.start_list(step, waiter, deadline, request),
            Operation::Watch(_) => return self.start_watch(step, waiter, deadline, request),
            _ => {}
        }
        let Some(key) = request.operation.key() else {
            self.start_batch(step, waiter, deadline, request);
            return Ok(());
        };
        let keyspace = self.keyspace(key.keyspace)?;
        let (policy, id, quorum) = (keyspace.policy(), key.keyspace, request.quorum);
        let partition = key.place(self.state.partition_bits).partition;
        let handed_on = matches!(waiter, Waiter::Peer { .. });
        let is_owner = self.state.holds(self.me, partition, self.state.copies_max(id));
        match self.done_before(&request, is_owner) {
            Some(Before::Handed) if !handed_on => {
                return self.forward(step, waiter, deadline, request, BTreeSet::new());
            }
            Some(_) => return Err(self.forward_unknown(&request)),
            None => {}
        }
        // Handed on once already: the two nodes are in different steps of a change, and a third hop would not mend
        // that. In a causal keyspace an owner names each write; the node that handed it on asks another one.
        let anyway = handed_on && (reads || !policy.causal);
        // Where no owner is in reach, others may take a sloppy write; this node coordinates it.
        let without = request.sloppy && !reads && !handed_on && !policy.causal;
        let all = || self.state.tables(partition, id).all();
        if is_owner || anyway || without && !all().iter().any(|owner| self.is_there(*owner)) {
            if let Some(id) = self.must_recall(step, &request, step.now.mono_us) {
                return self.start_recall(step, (waiter, deadline), request, id);
            }
            let floor = self.session_floor(&request);
            match request.operation {
                Operation::Get { key } if !policy.role.sees_values() => {
                    self.start_read(step, waiter, deadline, key, (quorum, request.node_confirms), floor)
                }
                Operation::Get { .. } | Operation::Apply { .. } | Operation::View { .. } => {
                    self.start_guest(step, waiter, deadline, request, None)
                }
                _ => self.start_write(step, waiter, deadline, request, None),
            }
        } else if handed_on {
            Err(OpError::NoOwner)
        } else {
            self.forward(step, waiter, deadline, request, BTreeSet::new())
        }
    }

    /// The timestamp of the request's key that its session has seen; zero if there is none.
    fn session_floor(&self, request: &Request) -> Hlc {
        let seen = request.session.as_ref().zip(request.operation.key());
        seen.map_or(Hlc::ZERO, |(session, key)| session.floor(&self.state, key))
    }

    fn start_batch(&mut self, step: &mut Step<'_>, waiter: Waiter, deadline: MonoUs, request: Request) {
        let remaining_ms = (deadline - step.now.mono_us) / 1_000;
        let Operation::Batch { items } = request.operation else { return };
        let tag = self.tag();
        self.insert(tag, Op { waiter, deadline, bytes: 0, kind: Kind::Batch(BatchOp::new(items.len())) });
        for (i, Item { key, value, context, expires_ms }) in items.into_iter().enumerate() {
            let item = Waiter::Item { batch: tag, item: i as u32 };
            let operation = match value {
                Some(value) => Operation::Put { key, value },
                None => Operation::Delete { key },
            };
            // Each item is the same request under an id of its own, so that a batch sent again finds its items.
            let request_id = request.request_id.map(|id| item_id(id, i as u32));
            let deadline_ms = Some(remaining_ms.max(1));
            let expires_ms = expires_ms.or(request.expires_ms);
            // Owners of the first release know only lifetimes.
            let left = |at: u64| if at == 0 { 0 } else { at.saturating_sub(step.now.wall_ms).max(1) };
            let (ttl_ms, session) = (expires_ms.map(left).or(request.ttl_ms), request.session.clone());
            let request =
                Request { operation, deadline_ms, request_id, context, ttl_ms, expires_ms, session, ..request };
            if let Err(error) = self.start(step, item, request) {
                self.reply(step, item, Err(error));
            }
        }
    }

    /// Starts a write; an operation on a data type with what was read for it.
    pub(super) fn start_write(
        &mut self,
        step: &mut Step<'_>,
        waiter: Waiter,
        deadline: MonoUs,
        request: Request,
        basis: Option<Basis>,
    ) -> Result<(), OpError> {
        self.check_coordinates(step.now)?;
        let (unknown, floor) = (self.forward_unknown(&request), self.session_floor(&request));
        let (key, value, operation) = match request.operation {
            Operation::Put { key, value } => (key, Some(value), None),
            Operation::Delete { key } => (key, None, None),
            Operation::Apply { key, operation } => (key, None, Some(operation)),
            _ => return Ok(()),
        };
        let keyspace = self.keyspace(key.keyspace)?;
        let (policy, durability) = (keyspace.policy(), request.durability.unwrap_or(keyspace.durability));
        let has_lifetime = value.is_some() && keyspace.takes_lifetimes();
        let ttl_ms = if has_lifetime { request.ttl_ms.unwrap_or(keyspace.ttl_ms) } else { 0 };
        let (remembered, mut past) = (request.request_id, request.context.unwrap_or_default());
        let print = fingerprint(&key, operation.as_ref().or(value.as_ref()));
        let (mut apply, mut claim, mut receipt) = (None, None, None);
        if let (Some(operation), Some(basis)) = (operation, basis) {
            receipt = remembered.map(|id| ReceiptId::of(id, &key, &operation));
            let (begun, seen, of) = basis.apply(operation, request.connection);
            (apply, past, claim) = (Some(begun), seen, of);
        }
        // Whatever is refused is refused before its id is remembered: nobody would ever end it.
        let seats = self.seats(&key, request.sloppy, (request.quorum, request.node_confirms))?;
        if apply.is_some() && !seats.owners.contains(&self.me) {
            // The partition went while the key was read.
            let known = remembered.is_some_and(|id| self.memory.knows(id));
            return Err(if known { unknown } else { OpError::NotNamed { refused: Refused::NotOwner.to_string() } });
        }
        let after = if ttl_ms == 0 { 0 } else { step.now.wall_ms.saturating_add(ttl_ms) };
        let expires_ms = request.expires_ms.filter(|_| has_lifetime).unwrap_or(after);
        let (mut version, mut ordered) = (self.version(step, value, expires_ms, policy, floor), false);
        if let Some(remembered) = remembered {
            let recalled = claim.is_some();
            let memory = &mut self.memory;
            match if recalled { memory.resume(remembered, print) } else { memory.begin(remembered, print) } {
                Seen::New => {}
                Seen::Again(name) if policy.typed() => {
                    if let Some(apply) = apply.as_mut().filter(|_| name.dot.counter != 0) {
                        apply.deed = Deed::Again(name.dot);
                    }
                }
                // Its writer has read what it left, and writes over that.
                Seen::Again(name) if policy.causal && past.covers(name.dot) => {}
                Seen::Again(name) if self.takes(name.epoch) => {
                    let Name { dot, written, epoch, expires_ms, .. } = name;
                    (version, ordered) = (Version { dot, written, epoch, expires_ms, ..version }, name.ordered);
                }
                // It is the same write, with a timestamp above that of the attempt before.
                Seen::Again(name) => {
                    version.written = self.stamp(step.now, name.written);
                    version.dot = if policy.causal { name.dot } else { version.dot };
                }
                Seen::Done(reply) => {
                    self.reply(step, waiter, reply);
                    return Ok(());
                }
                Seen::UnderWay => return Err(OpError::UnderWay),
                Seen::Different => {
                    let text = "this request id belongs to another write. Nothing was written; choose a new id";
                    return Err(OpError::Invalid(text.into()));
                }
            }
        }
        let value_bytes = version.value_bytes();
        let seen_bytes = |apply: &Apply| apply.seen.iter().filter_map(|v| v.value.as_ref()).map(Bytes::len).sum();
        let value_bytes = apply.as_ref().map_or(value_bytes, seen_bytes);
        let bytes = key.partition_key.len() + key.sort_key.len() + value_bytes + past.bytes();
        let mut op = Box::new(WriteOp::new(key, (version, past), seats, durability, policy));
        (op.sloppy, op.quorum, op.apply) = (request.sloppy, request.quorum, apply);
        op.receipt = receipt.map(|id| (id, claim.unwrap_or(Hlc::ZERO)));
        op.resume(ordered);
        let tag = self.tag();
        self.insert(tag, Op { waiter, deadline, bytes, kind: Kind::Write { op, request: remembered } });
        self.begin_write(step, tag);
        Ok(())
    }

    /// Sends a write out, or out again under a new tag.
    fn begin_write(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: Kind::Write { op, .. }, .. }) = self.ops.get_mut(&tag) else { return };
        op.table = self.tables.of(op.version.epoch);
        if op.is_sloppy() {
            self.hedges.insert((step.now.mono_us + self.limits.stand_in_after_ms * 1_000, tag));
        }
        self.send_write(step, tag, None);
        self.call_stand_ins(step, tag);
    }

    /// A new version of this moment, with a timestamp above `above`. In a causal keyspace its dot has no counter yet:
    /// our own disk will say.
    fn version(
        &mut self,
        step: &Step<'_>,
        value: Option<Bytes>,
        expires_ms: u64,
        policy: Policy,
        above: Hlc,
    ) -> Version {
        let written = self.stamp(step.now, above);
        let digest = value_digest(value.as_deref());
        let nameless = Dot { node: self.me, incarnation: self.incarnation, counter: 0 };
        let dot = if policy.causal { nameless } else { self.dot() };
        Version { dot, written, epoch: self.state.epoch, expires_ms, digest, value }
    }

    /// Sends a write's version to the owners that have not answered it, or to one of them. One without a name goes to
    /// our own disk, once, and nowhere else.
    pub(super) fn send_write(&mut self, step: &mut Step<'_>, tag: Tag, only: Option<NodeId>) {
        let Some(Op { kind: Kind::Write { op, .. }, .. }) = self.ops.get(&tag) else { return };
        let (me, busy) = (self.me, self.is_closed_for(self.place_of(&op.key)));
        let Some(Op { kind: Kind::Write { op, .. }, waiter, .. }) = self.ops.get_mut(&tag) else { return };
        let only = if op.is_nameless() {
            if only.is_some() {
                return;
            }
            let allowed = |(id, claim)| self.claims.allows(id, claim);
            if !op.is_again() && !op.receipt.is_none_or(allowed) {
                return self.finish(step, tag, Err(OpError::EarlierAttempt { silent: Vec::new() }));
            }
            op.naming = !busy;
            Some(me)
        } else {
            only
        };
        let (durability, policy, table, ordered) = (op.durability, op.policy, op.table, op.is_ordered());
        // Above everything acknowledged it is by now: an owner that holds something later merges it.
        let fresh = *waiter != Waiter::Nobody;
        let asked = || {
            let plain = WriteAsked::plain(op.key.clone(), op.version.clone(), op.past.clone(), fresh, durability);
            WriteAsked { apply: op.apply.clone(), receipt: op.receipt.map(|(id, _)| id), ordered, ..plain }
        };
        let wanted = |o: &NodeId| only.is_none_or(|only| only == *o);
        let jobs: Vec<_> = op.unanswered().filter(wanted).map(|owner| (owner, asked())).collect();
        let mut refused = false;
        for (owner, asked) in jobs {
            if owner == self.me && self.is_closed_for(self.place_of(&asked.key)) {
                refused = true;
            } else if owner == self.me {
                self.write_here(step, JobFor::Own(tag), asked, policy);
            } else {
                let WriteAsked { key, version, past, fresh, durability, receipt, .. } = asked;
                let message = Message::Write { tag, key, version, past, fresh, ordered, table, durability, receipt };
                self.send(step, owner, message);
            }
        }
        // Last: it may be the end of the operation.
        if refused {
            self.written(step, tag, self.me, &WriteOutcome::Refused(Refused::Busy));
        }
    }

    /// An owner answered a write.
    pub(super) fn written(&mut self, step: &mut Step<'_>, tag: Tag, owner: NodeId, outcome: &WriteOutcome) {
        let Some(Op { kind: Kind::Write { op, .. }, waiter, .. }) = self.ops.get_mut(&tag) else {
            if !self.recalled(step, tag, owner, outcome) && !self.hint_answered(step, tag, owner, outcome) {
                self.mended(tag);
            }
            return;
        };
        if *waiter == Waiter::Nobody {
            self.written_late(step, tag, owner, outcome);
            return;
        }
        // There is nothing above it. Only damage makes such a timestamp, so it is this owner's alone.
        let refused = WriteOutcome::Refused(Refused::StampFromFuture);
        let outcome = match outcome {
            WriteOutcome::StaleStamp { latest } if *latest >= Hlc::LAST => &refused,
            outcome => outcome,
        };
        op.naming &= owner != self.me;
        let next = op.answered(owner, outcome);
        if let WriteOutcome::Minted { .. } | WriteOutcome::Applied { .. } = outcome {
            // Now that it has a name, the other owners get it.
            self.send_write(step, tag, None);
        }
        match next {
            put::Next::Wait => self.call_stand_ins(step, tag),
            put::Next::Merge => self.send_write(step, tag, Some(owner)),
            put::Next::Restamp { above } => self.restamp(step, tag, above),
            put::Next::AwaitEpoch { epoch } if epoch > self.state.epoch => {
                self.awaiting_epoch.insert(tag, epoch);
            }
            put::Next::AwaitEpoch { .. } => self.restamp(step, tag, Hlc::ZERO),
            // The table changed while it was asked.
            put::Next::Done(_) if self.is_outdated(tag) => self.restamp(step, tag, Hlc::ZERO),
            put::Next::Done(reply) => self.finish(step, tag, reply),
        }
    }

    /// Writes again, above `above` and in the current epoch, under a new tag, so that answers to the one before are not
    /// taken for answers to this one. The version has a new dot, which supersedes the first one's by its stamp. Not so
    /// in a causal keyspace, where somebody may have seen the first one and written over it: the dot stays, so that it
    /// is past under any stamp.
    pub(super) fn restamp(&mut self, step: &mut Step<'_>, tag: Tag, above: Hlc) {
        let Some(Op { kind: Kind::Write { op, .. }, .. }) = self.ops.get(&tag) else { return };
        let seats = self.seats(&op.key, op.sloppy, (op.quorum, Some(op.zones_min())));
        // Nobody but an owner names it.
        let names = |seats: &Seats| !op.is_nameless() || seats.owners.contains(&self.me);
        let seats = match seats {
            Ok(seats) if names(&seats) => seats,
            // It was dropped with all that owners hold of it.
            Err(error @ OpError::UnknownKeyspace(id)) if self.state.is_dropped(id) => {
                return self.finish(step, tag, Err(error));
            }
            // Owners may hold what was sent before, whatever stands in the way now.
            _ if !op.is_nameless() || op.is_again() => return self.finish(step, tag, Err(op.timed_out())),
            Ok(_) => return self.finish(step, tag, Err(OpError::NotNamed { refused: Refused::NotOwner.to_string() })),
            Err(error) => return self.finish(step, tag, Err(error)),
        };
        let Some(mut taken) = self.remove(tag) else { return };
        let Kind::Write { op, .. } = &mut taken.kind else { return };
        let Version { value, expires_ms, .. } = op.version.clone();
        // Our clock does not follow a timestamp that is far ahead of it.
        let mut version = self.version(step, value, expires_ms, op.policy, above.max(op.version.written));
        if op.policy.causal {
            version.dot = op.version.dot;
        }
        op.again(version, seats);
        self.figures.restamps += 1;
        let tag = self.tag();
        self.insert(tag, taken);
        self.begin_write(step, tag);
    }

    /// A link is up (again): whatever is still wanted from this peer is asked again. Writes are known by their dots, so
    /// a second copy does nothing.
    pub(super) fn resend(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let tags: Vec<Tag> = self.ops.keys().copied().collect();
        for tag in tags {
            match self.ops.get(&tag).map(|op| &op.kind) {
                Some(Kind::Write { .. }) => {
                    self.send_write(step, tag, Some(peer));
                    self.ask_stand_ins_again(step, tag, peer);
                }
                Some(Kind::Read(op)) => {
                    let ask = op.unanswered().find(|(owner, _)| *owner == peer).map(|(_, want)| (op.key.clone(), want));
                    if let Some((key, want)) = ask {
                        self.read_from(step, tag, peer, key, want);
                    }
                }
                Some(Kind::List(op)) => {
                    let asks = op.unanswered().into_iter().filter(|(owner, _)| *owner == peer).collect();
                    self.list_from(step, tag, asks);
                }
                Some(Kind::Forward { .. }) => self.forward_again(step, tag, peer),
                Some(Kind::Recall(_)) => self.recall_again(step, tag),
                Some(Kind::Batch(_) | Kind::Guest(_) | Kind::Watch(_)) | None => {}
            }
        }
    }

    /// The link broke: answers under way are lost. Reads and sloppy writes look elsewhere; a forwarded write may or may
    /// not have happened.
    pub(super) fn link_lost(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let tags: Vec<Tag> = self.ops.keys().copied().collect();
        for tag in tags {
            match self.ops.get_mut(&tag).filter(|op| op.waiter != Waiter::Nobody).map(|op| &mut op.kind) {
                Some(Kind::Read(op)) => {
                    let next = op.lost(peer);
                    self.read_on(step, tag, next);
                }
                Some(Kind::List(op)) => {
                    let next = op.lost(peer);
                    self.list_on(step, tag, next);
                }
                Some(Kind::Write { .. }) => self.call_stand_ins(step, tag),
                Some(Kind::Forward { to, .. }) if *to == peer => self.forward_lost(step, tag),
                _ => {}
            }
        }
    }

    pub(super) fn timed_out(&mut self, step: &mut Step<'_>, at: MonoUs, tag: Tag) {
        if self.ops.get(&tag).is_some_and(|op| op.waiter == Waiter::Nobody) {
            if !self.waits_for_name(step, tag) {
                self.lingered(step, tag, After::Success);
            }
            return;
        }
        let error = match self.ops.get(&tag).map(|op| &op.kind) {
            Some(Kind::Write { op, .. }) => op.timed_out(),
            Some(Kind::Read(op)) => op.timed_out(),
            Some(Kind::List(op)) => op.timed_out(),
            Some(Kind::Recall(op)) => op.timed_out(),
            Some(Kind::Watch(_)) => return self.watch_timed_out(step, tag),
            Some(Kind::Forward { request, .. }) => self.forward_unknown(request),
            Some(Kind::Guest(op)) if op.thinks() => return self.thought_too_long(step, tag),
            // Its items, or its read, have the same deadline and end it; nothing is left to do here.
            Some(Kind::Batch(_) | Kind::Guest(_)) | None => {
                self.deadlines.remove(&(at, tag));
                return;
            }
        };
        self.finish(step, tag, Err(error));
    }

    /// Reads whose answers are late ask everybody; sloppy writes take whoever is late for absent.
    pub(super) fn hedge(&mut self, step: &mut Step<'_>) {
        while let Some((at, tag)) = self.hedges.first().copied().filter(|(at, _)| *at <= step.now.mono_us) {
            self.hedges.remove(&(at, tag));
            let waited_for = self.ops.get_mut(&tag).filter(|op| op.waiter != Waiter::Nobody);
            match waited_for.map(|op| &mut op.kind) {
                Some(Kind::Read(_)) => self.hedge_read(step, tag),
                Some(Kind::List(op)) if !op.thinks() => {
                    let next = op.hedge();
                    self.list_on(step, tag, next);
                }
                Some(Kind::Write { op, .. }) => {
                    op.is_late();
                    self.call_stand_ins(step, tag);
                }
                Some(Kind::Recall(_)) => self.recall_again(step, tag),
                _ => {}
            }
        }
    }

    pub(super) fn insert(&mut self, tag: Tag, op: Op) {
        self.deadlines.insert((op.deadline, tag));
        self.ops_bytes += op.bytes;
        self.ops.insert(tag, op);
    }

    /// An operation holds so many bytes by now. False when that is too much, with what all others hold.
    pub(super) fn holds(&mut self, tag: Tag, bytes: usize) -> bool {
        let Some(op) = self.ops.get_mut(&tag) else { return true };
        self.ops_bytes = self.ops_bytes - op.bytes + bytes;
        op.bytes = bytes;
        self.ops_bytes <= self.limits.operations_bytes_max.max(bytes)
    }

    pub(super) fn remove(&mut self, tag: Tag) -> Option<Op> {
        let op = self.ops.remove(&tag)?;
        self.deadlines.remove(&(op.deadline, tag));
        if op.waiter == Waiter::Nobody {
            self.lingering -= 1;
            self.lingering_bytes -= op.bytes;
        } else {
            self.ops_bytes -= op.bytes;
        }
        self.awaiting_epoch.remove(&tag);
        Some(op)
    }

    /// Ends an operation because the node has as much to do as it can hold.
    pub(super) fn turn_away(&mut self, step: &mut Step<'_>, tag: Tag) {
        let operations = self.operations() as u64;
        self.finish(step, tag, Err(OpError::Busy { operations }));
    }

    pub(super) fn finish(&mut self, step: &mut Step<'_>, tag: Tag, reply: Reply) {
        let Some(op) = self.ops.get(&tag) else { return };
        let reply = match &op.kind {
            Kind::Guest(guest) => reply.map_err(|error| unsure(self.unknown_before(guest.request()), error)),
            _ => reply,
        };
        if let Kind::Write { op: write, request: Some(request) } = &op.kind
            && !write.naming
        {
            self.memory.end(*request, write.name(), &reply);
        }
        let after = After::of(&reply);
        self.reply(step, op.waiter, reply);
        self.linger(step, tag, after);
    }

    pub(super) fn reply(&mut self, step: &mut Step<'_>, waiter: Waiter, reply: Reply) {
        match waiter {
            Waiter::Client(ticket) => step.out.push(Effect::Reply { ticket, reply }),
            Waiter::Peer { node, tag } => self.send(step, node, Message::Forwarded { tag, reply }),
            Waiter::Item { batch, item } => {
                let Some(Op { kind: Kind::Batch(op), .. }) = self.ops.get_mut(&batch) else { return };
                if let Some(reply) = op.replied(item, reply) {
                    self.finish(step, batch, reply);
                }
            }
            Waiter::Guest(tag) => self.guest_read(step, tag, reply),
            Waiter::Watch(tag) => self.watch_listed(step, tag, reply),
            Waiter::Nobody => {}
        }
    }
}
