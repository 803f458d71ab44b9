//! Injects the deliberate bugs of Paxos, by changing the messages of nodes and the results of their disk jobs.

use crate::mocks::data_types;
use crate::mutation::Mutation;
use crate::plan::PARTITION_BITS;
use crate::world::World;
use crate::world::event::{Frame, ProcessEvent};
use bytes::Bytes;
use mks_logic::model::id::{Key, NodeId};
use mks_logic::model::time::{Clocks, Hlc};
use mks_logic::protocol::event::Input;
use mks_logic::protocol::job::{Action, Done, Job, Outcome};
use mks_logic::protocol::message::{Message, OfferBase, PaxosAsk, Purged, Tag, Vote};
use mks_logic::protocol::operation::transaction::TransactionStep;
use mks_logic::protocol::request::Request;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// What the deliberate bugs remember of a run.
#[derive(Debug, Default)]
pub(crate) struct PaxosBugState {
    /// The key of each Paxos request, by its coordinator and tag.
    keys: BTreeMap<(NodeId, Tag), Key>,
    /// The revisions that were proposed for each key, each with the ballot of its first proposal.
    proposed: BTreeMap<(Key, Option<Hlc>), Hlc>,
    /// The bound of its promises that each process loaded at its start, by boot id.
    loaded: BTreeMap<u128, Hlc>,
    /// The promises that each node has been told of when it fetched partitions.
    inherited: BTreeSet<(NodeId, Hlc)>,
    /// The forwarded steps of transactions, by their sender and tag.
    pub(super) steps: BTreeMap<(NodeId, Tag), TransactionStep>,
}

impl World {
    /// Applies the bugs that concern the operations of a round.
    pub(crate) fn mutate_commands(&self, job: &mut Job) {
        let Job::Decide(round) = job else { return };
        for command in round.draft.commands.iter_mut().filter(|command| matches!(command.action, Action::Apply(_))) {
            match self.sim.plan.mutation {
                Some(Mutation::OperationUnvalidated) => command.validator = None,
                Some(Mutation::OperationUnconditional) => command.condition = None,
                _ => {}
            }
        }
    }

    /// Applies the bugs that concern the stored bound of a node's promises.
    pub(crate) fn mutate_bound(&mut self, id: NodeId, done: &mut Done) {
        let (Outcome::Bound(Some(bound)), boot_id) = (&mut done.outcome, self.sim.machine(id).boot_id) else { return };
        let Entry::Vacant(loaded) = self.bugs.loaded.entry(boot_id) else {
            if self.sim.plan.mutation == Some(Mutation::OfferAboveBound) {
                *bound = Hlc::LAST;
            }
            return;
        };
        let hybrid = *loaded.insert(*bound);
        let mutation = self.sim.plan.mutation;
        if matches!(mutation, Some(Mutation::PromisesForgotten | Mutation::NoUnvotedBallotAfterRestart)) {
            *bound = Hlc::ZERO;
        }
        // This bug must lose only the unvoted ballots, so the simulator keeps the node's promises. It moves the
        // node's clock above them here, and refuses lower ballots of other nodes in `mutate_paxos`.
        let peer = self.sim.machine(id).state.members.keys().copied().find(|peer| *peer != id);
        if let (Some(Mutation::NoUnvotedBallotAfterRestart), Some(from)) = (mutation, peer) {
            let wall_ms = self.sim.machine(id).now(self.sim.now_us).wall_ms;
            self.schedule_local(
                id,
                0,
                ProcessEvent::Input(Box::new(Input::Clock { from, clock: Clocks { hybrid, wall_ms } })),
            );
        }
    }

    /// Applies the bugs that concern a Paxos message on its arrival. Returns false if the message must be dropped.
    pub(crate) fn mutate_paxos(&mut self, from: NodeId, to: NodeId, message: &mut Message) -> bool {
        if self.sim.plan.paxos.is_none() {
            return true;
        }
        let Some(mutation) = self.sim.plan.mutation else { return true };
        if self.sim.plan.has_transactions() {
            return self.mutate_transaction(mutation, from, to, message);
        }
        self.mutate_offer(mutation, from, to, message);
        match (mutation, &mut *message) {
            (Mutation::NoTrail, Message::Forward { request, .. }) if request.retried => {
                request.request_id = request.request_id.map(|id| id + 2);
            }
            (Mutation::DelayUnnoticed, Message::Forward { request, .. }) if !request.retried => {
                request.first_arrived_ms = None;
            }
            (Mutation::RoundClockUnchecked, Message::Voted { vote: Vote::Report(report), .. }) => {
                report.purged.expired_ms = self.sim.machine(to).now(self.sim.now_us).wall_ms;
            }
            (Mutation::NoUnvotedBallotAfterMove, Message::Synced { promised, .. }) => {
                _ = self.bugs.inherited.insert((to, *promised))
            }
            (Mutation::OneMajority, Message::Paxos { tag, key, .. }) => {
                self.bugs.keys.insert((from, *tag), key.clone());
                let state = &self.sim.machine(from).state;
                return state.owners_of(key.place(state.partition_bits).partition, key.keyspace).read.contains(&to);
            }
            (Mutation::PromisesIgnored, Message::Paxos { tag, key, ask: PaxosAsk::Accept { version, .. }, .. }) => {
                let repair = super::repair(key.clone(), version.clone());
                self.send(from, to, Frame::Message(Box::new(repair)));
                self.bugs.keys.insert((from, *tag), key.clone());
            }
            (
                Mutation::PromisesIgnored | Mutation::OfferUnpromised,
                Message::Voted { tag, vote: vote @ Vote::Outbid { .. } },
            ) if self.bugs.keys.contains_key(&(to, *tag)) => {
                *vote = Vote::Accepted { promised_next: false };
            }
            (Mutation::NoUnvotedBallotAfterRestart, Message::Paxos { tag, ask, .. }) => {
                let ballot = match ask {
                    PaxosAsk::Peek(_) => return true,
                    PaxosAsk::Prepare { ballot } => *ballot,
                    PaxosAsk::Accept { version, .. } => version.written,
                };
                let bound = self.bugs.loaded.get(&self.sim.machine(to).boot_id).copied().unwrap_or_default();
                if ballot <= bound {
                    self.answer(to, from, *tag, Vote::Outbid { ballot: bound });
                    return false;
                }
            }
            (Mutation::NoWriteBack, Message::Paxos { tag, key, ask: PaxosAsk::Accept { version, .. }, .. }) => {
                let first = *self.bugs.proposed.entry((key.clone(), version.revision())).or_insert(version.written);
                if first != version.written {
                    self.answer(to, from, *tag, Vote::Accepted { promised_next: false });
                    return false;
                }
            }
            (_, Message::Voted { vote: Vote::Report(report), .. })
                if self.ignores_unvoted(mutation, from, report.unvoted) =>
            {
                report.unvoted = Hlc::ZERO;
            }
            _ => {}
        }
        true
    }

    fn mutate_offer(&mut self, mutation: Mutation, from: NodeId, to: NodeId, message: &mut Message) {
        let Message::Paxos { tag, key, ask: PaxosAsk::Accept { version, offer, .. }, .. } = message else { return };
        let repair = || Frame::Message(Box::new(super::repair(key.clone(), version.clone())));
        let stored = || self.sim.machine(to).disk.record(&key.engine_key(PARTITION_BITS)).latest();
        match (mutation, offer) {
            (Mutation::OfferOnStaleBase, Some(base)) => base.ballot = Hlc(version.written.0 - 1),
            (Mutation::OfferAfterPurge, Some(base)) => {
                base.purged = Purged { written: Hlc::LAST, expired_ms: u64::MAX }
            }
            (Mutation::OfferStoredEarly, Some(_)) => self.send(to, from, repair()),
            (Mutation::OfferUnpromised, Some(base)) if stored() <= Some(base.ballot) => {
                self.send(from, to, repair());
                self.bugs.keys.insert((from, *tag), key.clone());
            }
            (Mutation::OfferWithoutMajority, offer) => *offer = Some(OfferBase::default()),
            _ => {}
        }
    }

    /// For [`Mutation::AnswerFromLaterState`]: the answer that a retry gets from the record of `node`.
    pub(super) fn forged_answer(&self, node: NodeId, request: &Request) -> Option<Bytes> {
        if !request.retried || self.sim.plan.mutation != Some(Mutation::AnswerFromLaterState) {
            return None;
        }
        let key = request.operation.key()?.engine_key(PARTITION_BITS);
        data_types::id(self.sim.machine(node).disk.record(&key).last_write()?.value.as_slice()).ok()
    }

    /// Sends a vote in the name of `owner`.
    fn answer(&mut self, owner: NodeId, coordinator: NodeId, tag: Tag, vote: Vote) {
        self.send(owner, coordinator, Frame::Message(Box::new(Message::Voted { tag, vote })));
    }

    fn ignores_unvoted(&self, mutation: Mutation, owner: NodeId, unvoted: Hlc) -> bool {
        match mutation {
            Mutation::NoUnvotedBallot => true,
            Mutation::NoUnvotedBallotAfterMove => self.bugs.inherited.contains(&(owner, unvoted)),
            _ => false,
        }
    }

    /// For [`Mutation::OneMajority`]: the nodes in whose name a vote is repeated. While a partition moves, these are
    /// the owners that only the other ring has.
    pub(crate) fn forged_voters(&self, from: NodeId, to: NodeId, message: &Message) -> Vec<NodeId> {
        let (Message::Voted { tag, .. }, Some(Mutation::OneMajority)) = (message, self.sim.plan.mutation) else {
            return Vec::new();
        };
        let (Some(key), state) = (self.bugs.keys.get(&(to, *tag)), &self.sim.machine(to).state) else {
            return Vec::new();
        };
        let owners = state.owners_of(key.place(state.partition_bits).partition, key.keyspace);
        if !owners.read.contains(&from) {
            return Vec::new();
        }
        owners.all().into_iter().filter(|owner| !owners.read.contains(owner) && *owner != to).collect()
    }
}
