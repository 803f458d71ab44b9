//! Runs Paxos rounds as the proposer for keys of linearizable keyspaces.
//!
//! A node runs one round for each key at a time. A round serves all requests that were waiting when it began:
//!
//! 1. *Prepare*: a majority of the owners promise a new ballot, and report their versions.
//! 2. *Decide*: [`replica::decide`] applies the requests to the version with the highest ballot.
//! 3. *Accept*: a majority stores the resulting version. The clients then get their replies.
//!
//! Step 3 also asks for the next promise, so the key's next round can skip step 1. A round that changes nothing skips
//! step 3, provided that a majority has accepted the version.
//!
//! Without such a promise, one of three owners can *offer* its version, which joins steps 1 and 3 in one request.

mod promise_cache;
mod offers;
mod endings;
mod waits;

use super::Subsystem;
use super::acceptor::Acceptor;
use super::hints::Hints;
use super::tombstone_gc::TombstoneGc;
use crate::cluster::RingDigest;
use crate::coordinator::quorum::Verdict;
use crate::coordinator::votes::Votes;
use crate::index::digest::key_hash;
use crate::model::holds::AttemptId;
use crate::model::id::{Epoch, Key, NodeId};
use crate::model::impossible::impossible;
use crate::model::time::{Hlc, MonoUs};
use crate::model::version::Version;
use crate::node::op_table::OpTable;
use crate::node::shared::context::NodeContext;
use crate::node::shared::jobs::JobFor;
use crate::node::shared::view::NodeView;
use crate::node::{Op, OpKind};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::event::Effect;
use crate::protocol::job::{Action, Command, DecideJob, Decided, Decision, Draft, Job};
use crate::protocol::message::{OfferBase, PaxosAsk, Purged, Tag, Vote};
use crate::protocol::operation::transaction::StepOutcome;
use crate::protocol::request::Request;
use crate::replica;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use promise_cache::{CachedPromise, PromiseCache};
use waits::Wait;

/// After another coordinator has aborted a round, the retry waits for a random time up to this many microseconds.
/// The limit doubles with each failure. This is no `mks_pacing::Backoff`, as rivals with equal pauses collide again.
const BACKOFF_US: u64 = 2_000;
/// After an owner has refused, a round waits this many microseconds for the other owners before it starts again.
const PATIENCE_US: u64 = 20_000;
/// Both waits double with each further failure, at most this many times.
const DOUBLINGS_MAX: u8 = 6;

/// A client's request that waits for a Paxos round of its key.
#[derive(Debug)]
pub(crate) struct QueuedCommand {
    pub(crate) key: Key,
    pub(crate) command: Command,
    /// The request behind the command, in case another owner takes it over.
    pub(crate) request: Request,
    /// Whether it waits for a transaction.
    pub(crate) waits: bool,
}

/// The requests for one key, and the round that runs for that key.
#[derive(Debug, Default)]
struct KeyQueue {
    /// The requests in their order of arrival. Requests that have ended are removed when the next round begins.
    requests: VecDeque<Tag>,
    round: Tag,
    /// The number of rounds that have failed since the last one that succeeded.
    failures: u8,
    /// Whether any request was a step of a transaction.
    has_steps: bool,
    wait: Option<Wait>,
    /// Whether no round runs, because all requests wait.
    is_idle: bool,
}

#[derive(Debug)]
struct Round {
    key: Key,
    /// The requests that this round serves.
    requests: Vec<Tag>,
    ballot: Hlc,
    epoch: Epoch,
    /// A hash of the ring of `epoch`, by which the round chose its owners.
    ring_digest: RingDigest,
    votes: Votes,
    stage: RoundStage,
    /// The next round of the key must have a higher ballot than this.
    outbid: Hlc,
    /// Set if only this node had promised the ballot when the round decided.
    offer: Option<OfferBase>,
}

#[derive(Debug)]
enum RoundStage {
    /// Only this node was asked for its promise, to make an offer. At `until`, the round asks all owners instead.
    OwnPrepare {
        until: MonoUs,
    },
    Prepare,
    /// The requests are being applied. `has_prepared` is false if the round has skipped its prepare.
    Decide {
        promise: CachedPromise,
        has_prepared: bool,
    },
    Accept {
        decision: Decision,
        next: Hlc,
        purged: Purged,
    },
}

impl Round {
    /// What a vote means for this round. `None` if it does not answer the current stage.
    fn check_vote(&self, vote: Vote) -> Option<Vote> {
        let is_prepare = matches!(self.stage, RoundStage::OwnPrepare { .. } | RoundStage::Prepare);
        match vote {
            _ if matches!(self.stage, RoundStage::Decide { .. }) => None,
            Vote::Report(report) if is_prepare => Some(match report.version.as_ref().map(|version| version.written) {
                // An owner may have a later version without having promised its ballot, if a repair brought it.
                Some(ballot) if ballot >= self.ballot => Vote::Outbid { ballot },
                _ => Vote::Report(report),
            }),
            Vote::Report(_) => None,
            Vote::Accepted { .. } if is_prepare => None,
            vote => Some(vote),
        }
    }

    /// The result of the round's prepare, from the owners that have reported.
    fn promise(&self) -> CachedPromise {
        let base = self.votes.latest().cloned();
        CachedPromise { ballot: self.ballot, epoch: self.epoch, base, purged: self.votes.purged() }
    }

    fn clear_votes(&mut self) {
        self.votes = Votes::new(self.votes.replicas().clone());
    }
}

/// The owners that get a Paxos request, and what identifies that request.
#[derive(Debug)]
pub(crate) struct PaxosTarget {
    pub(crate) tag: Tag,
    pub(crate) key: Key,
    pub(crate) epoch: Epoch,
    pub(crate) ring_digest: RingDigest,
    pub(crate) owners: Vec<NodeId>,
}

/// A step that the node executes for the proposer. Each ends, with all that it causes, before the next begins.
///
/// The proposer also queues its own next step if that must see the results of earlier actions.
#[derive(Debug)]
pub(crate) enum RoundAction {
    /// Send a prepare or an accept. This node's own acceptor may vote at once.
    Ask { to: PaxosTarget, ask: PaxosAsk },
    /// Reply to a request, and end its operation.
    Finish { tag: Tag, reply: Reply },
    /// Tell admission that the key of a request has a large value.
    NoteFound { tag: Tag, bytes: usize },
    /// Fail a request as `Busy`, with the number of operations that are still running then.
    RejectBusy(Tag),
    /// Pass these requests to another owner, if this node has become too slow to be the key's proposer.
    GiveWayIfSlow { key: Key, requests: Vec<Tag> },
    /// Call [`Proposer::start_round`].
    Start { key: Key, above: Hlc },
    /// Call [`Proposer::retry_round`].
    Retry(Tag),
    /// Call [`Proposer::retry_if_idle`].
    RetryIfIdle(Tag),
    /// Call [`Proposer::wake`].
    Wake(Key),
    /// Tell the node that has forwarded this request not to take it over.
    KeepWaiting(Tag),
    /// Settle the attempt for which the requests of `key` wait.
    Settle { key: Key, attempt: AttemptId },
}

/// The parts of the node that the proposer works with.
pub(crate) struct ProposerNeighbors<'a> {
    pub(crate) ops: &'a mut OpTable,
    pub(crate) gc: &'a TombstoneGc,
    pub(crate) acceptor: &'a Acceptor,
    pub(crate) hints: &'a mut Hints,
    pub(crate) actions: &'a mut Vec<RoundAction>,
}

/// The state of this node as a Paxos proposer.
#[derive(Debug, Default)]
pub(crate) struct Proposer {
    queues: BTreeMap<Key, KeyQueue>,
    /// The running rounds, by the tag of their current step. Each step has a new tag, so late answers are ignored.
    running: BTreeMap<Tag, Box<Round>>,
    /// When to start each failing round again. A timer is not cancelled if its round succeeds after all.
    retries: BTreeSet<(MonoUs, Tag)>,
    /// When each round stops waiting for this node's own promise.
    own_prepares: BTreeSet<(MonoUs, Tag)>,
    /// When to look again at each key whose requests wait.
    looks: BTreeSet<(MonoUs, Key)>,
    promises: PromiseCache,
}

impl Proposer {
    pub(crate) fn is_running(&self, key: &Key) -> bool {
        self.queues.contains_key(key)
    }

    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }
}

/// Builds the answer to a linearizable read. `latest` is the ballot of the key's version, even if that is a tombstone.
pub(crate) fn found(value: Option<Version>, latest: Hlc) -> Answer {
    Answer::Found { versions: value.into_iter().collect(), context: None, latest }
}

impl Proposer {
    /// Queues the operation `tag` for the next round of its key, and starts that round unless one is running.
    pub(crate) fn enqueue(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut ProposerNeighbors<'_>,
        key: Key,
        tag: Tag,
    ) {
        let is_running = self.is_running(&key);
        let queue = self.queues.entry(key.clone()).or_default();
        queue.requests.push_back(tag);
        queue.has_steps |= Self::command(neighbors.ops, tag).is_some_and(|command| command.step.is_some());
        let is_idle = queue.is_idle;
        if queue.wait.is_some() {
            self.hold_back(cx, neighbors, &key, [(tag, false)]);
        }
        if !is_running || is_idle {
            self.start_round(cx, neighbors, key, Hlc::ZERO);
        }
    }

    fn command(ops: &OpTable, tag: Tag) -> Option<&Command> {
        match &ops.get(&tag)?.kind {
            OpKind::Queued(queued) => Some(&queued.command),
            _ => None,
        }
    }

    /// Issues a ballot above `above`.
    fn ballot(cx: &mut NodeContext<'_>, gc: &TombstoneGc, above: Hlc) -> Hlc {
        let promised = gc.promised_clock(cx.view);
        let timestamp = cx.view.issue_timestamp(cx.clock, cx.serial, cx.now, promised, above.min(Hlc::LAST));
        Hlc(timestamp.0.next_multiple_of(Draft::COMMANDS_MAX as u64))
    }

    /// Starts the next round of a key, with a ballot above `above`. Does nothing if it would serve no request.
    pub(crate) fn start_round(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut ProposerNeighbors<'_>,
        key: Key,
        above: Hlc,
    ) {
        let Some(queue) = self.queues.get_mut(&key) else { return };
        queue.requests.retain(|tag| neighbors.ops.contains(tag));
        queue.is_idle = queue.only_waits(neighbors.ops);
        if queue.is_idle {
            return;
        }
        if queue.has_steps || queue.wait.is_some() {
            queue.sort(neighbors.ops);
        }
        let requests: Vec<Tag> = queue.requests.iter().copied().take(Draft::COMMANDS_MAX).collect();
        let is_first_try = queue.failures == 0;
        let replicas = match cx.view.voters(&key) {
            Ok(replicas) if !requests.is_empty() => replicas,
            result => {
                self.end_wait(&key);
                let queue = self.queues.remove(&key).unwrap_or_default();
                let Err(error) = result else { return };
                let fail = |tag| RoundAction::Finish { tag, reply: Err(error.clone()) };
                return neighbors.actions.extend(queue.requests.into_iter().map(fail));
            }
        };
        let epoch = cx.view.state.epoch;
        // A ballot below a promise of this node's own acceptor would most likely waste a round.
        let promised = neighbors.acceptor.promised(cx.view, &key);
        let above = above.max(promised);
        let promise = self.promises.take(&key, epoch, cx.now.mono_us).filter(|promise| promise.ballot >= promised);
        let round = Box::new(Round {
            key,
            requests,
            ballot: promise.as_ref().map_or_else(|| Self::ballot(cx, neighbors.gc, above), |promise| promise.ballot),
            epoch,
            ring_digest: cx.view.ring_digests.of(epoch),
            votes: Votes::new(replicas),
            stage: RoundStage::Prepare,
            outbid: above,
            offer: None,
        });
        match promise {
            Some(promise) => self.decide(cx, neighbors, round, promise, false),
            None if is_first_try && Self::should_offer(cx, neighbors, &round) => self.prepare_own(cx, neighbors, round),
            None => self.prepare_round(cx, neighbors, round),
        }
    }

    /// Registers the next step of a round under a new tag.
    fn enter_step(&mut self, cx: &mut NodeContext<'_>, mut round: Box<Round>, stage: RoundStage) -> Tag {
        round.stage = stage;
        let tag = cx.serial.tag();
        if let Some(queue) = self.queues.get_mut(&round.key) {
            queue.round = tag;
        }
        self.running.insert(tag, round);
        tag
    }

    fn prepare_round(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut ProposerNeighbors<'_>, round: Box<Round>) {
        cx.stats.paxos.prepares += 1;
        let tag = self.enter_step(cx, round, RoundStage::Prepare);
        self.send_round(cx.view, neighbors, tag, None);
    }

    /// Prepares a higher ballot for a round that has proposed nothing yet.
    fn prepare_again(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut ProposerNeighbors<'_>,
        mut round: Box<Round>,
    ) {
        round.ballot = Self::ballot(cx, neighbors.gc, round.outbid.max(round.ballot));
        round.offer = None;
        round.clear_votes();
        self.prepare_round(cx, neighbors, round);
    }

    /// Sends a round's prepare or accept to the owners that have not answered, or only to the given owner.
    fn send_round(&self, view: &NodeView, neighbors: &mut ProposerNeighbors<'_>, tag: Tag, only: Option<NodeId>) {
        let Some(round) = self.running.get(&tag) else { return };
        // The first owner that accepts an offer proves that its prepare has succeeded.
        let offer = if round.votes.acks() == 0 { round.offer } else { None };
        let ask = match &round.stage {
            RoundStage::OwnPrepare { .. } | RoundStage::Prepare => PaxosAsk::Prepare { ballot: round.ballot },
            RoundStage::Accept { decision, next, .. } => {
                PaxosAsk::Accept { version: decision.version.clone(), next: *next, offer }
            }
            RoundStage::Decide { .. } => return,
        };
        let is_due = |owner: &NodeId| match round.stage {
            RoundStage::OwnPrepare { .. } => *owner == view.me,
            _ => *owner != view.me || offer.is_none(),
        };
        let owners = round.votes.unanswered().filter(is_due).filter(|owner| only.is_none_or(|only| only == *owner));
        let owners = owners.collect();
        let to =
            PaxosTarget { tag, key: round.key.clone(), epoch: round.epoch, ring_digest: round.ring_digest, owners };
        neighbors.actions.push(RoundAction::Ask { to, ask });
    }

    /// Handles an owner's answer to a prepare or an accept.
    pub(crate) fn on_vote(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut ProposerNeighbors<'_>,
        tag: Tag,
        owner: NodeId,
        vote: Vote,
    ) {
        let Some(round) = self.running.get_mut(&tag) else { return };
        let Some(vote) = round.check_vote(vote) else { return };
        let outbid = if let Vote::Outbid { ballot } = vote { Some(ballot) } else { None };
        let is_refusal = !matches!(vote, Vote::Report(_) | Vote::Accepted { .. });
        if !round.votes.count(owner, vote) {
            return;
        }
        round.outbid = round.outbid.max(outbid.unwrap_or_default());
        if let RoundStage::OwnPrepare { until } = round.stage {
            self.own_prepares.remove(&(until, tag));
            return match outbid {
                Some(_) => self.retry_round(cx, neighbors, tag),
                None if is_refusal => self.prepare_all(cx, neighbors, tag),
                None => self.decide_offer(cx, neighbors, tag),
            };
        }
        let failures = self.queues.get(&round.key).map_or(0, |queue| queue.failures.min(DOUBLINGS_MAX));
        let wait_us = match round.votes.verdict() {
            Verdict::Won => return self.step_won(cx, neighbors, tag),
            Verdict::Lost if round.votes.is_hopeless() => return self.round_lost(neighbors, tag),
            _ if !is_refusal && round.offer.is_some() => {
                return self.send_round(cx.view, neighbors, tag, Some(cx.view.me));
            }
            _ if !is_refusal => return,
            // The first low ballot usually means only that another node coordinated the key before.
            _ if outbid.is_some() && failures == 0 => return self.retry_round(cx, neighbors, tag),
            Verdict::Lost if outbid.is_some() => cx.serial.random_below(BACKOFF_US << failures),
            Verdict::Lost | Verdict::Pending => {
                (PATIENCE_US << failures) + cx.serial.random_below(BACKOFF_US << failures)
            }
        };
        self.retries.insert((cx.now.mono_us + wait_us, tag));
    }

    /// Continues a round after a majority has answered its prepare or its accept.
    fn step_won(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut ProposerNeighbors<'_>, tag: Tag) {
        let Some(mut round) = self.running.remove(&tag) else { return impossible() };
        let RoundStage::Accept { decision, next, purged } = core::mem::replace(&mut round.stage, RoundStage::Prepare)
        else {
            let promise = round.promise();
            return self.decide(cx, neighbors, round, promise, true);
        };
        let partition = cx.view.place_of(&round.key).1;
        let is_cut_off = |owner: &NodeId| *owner != cx.view.me && !cx.view.is_linked(*owner);
        let missed: Vec<NodeId> = round.votes.unanswered().filter(is_cut_off).chain(round.votes.refusers()).collect();
        missed.into_iter().for_each(|owner| neighbors.hints.note_needs_sync(cx.view, (owner, partition, round.epoch)));
        let promise = CachedPromise { ballot: next, epoch: round.epoch, base: Some(decision.version), purged };
        let is_promised = round.votes.has_promised_next();
        self.end_round(cx, neighbors, *round, decision.results, is_promised.then_some(promise));
    }

    /// Applies a round's requests to the key's latest version. A data type plugin does that on its own thread.
    fn decide(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut ProposerNeighbors<'_>,
        mut round: Box<Round>,
        promise: CachedPromise,
        has_prepared: bool,
    ) {
        // Without the keyspace, a stored state would pass for a value. The next start fails all requests.
        let Ok(keyspace) = cx.view.keyspace(round.key.keyspace) else {
            return neighbors.actions.push(RoundAction::Start { key: round.key, above: round.ballot });
        };
        round.requests.retain(|tag| neighbors.ops.contains(tag));
        let commands: Vec<Command> =
            round.requests.iter().filter_map(|tag| Self::command(neighbors.ops, *tag).cloned()).collect();
        let gets_item = |command: &Command| command.step.is_some() && command.action == Action::Read;
        // A get that was queued before a quarantine must not return the stored state in place of the document.
        let has_documents = keyspace.has_documents() && (!keyspace.quarantined || commands.iter().any(gets_item));
        let calls_plugin = |command: &Command| {
            let shows_value = command.condition.is_some() || gets_item(command);
            command.action.is_typed() || command.question.is_some() || has_documents && shows_value
        };
        let plugin = commands.iter().any(calls_plugin).then(|| keyspace.policy().resolver);
        let CachedPromise { ballot, epoch, base, purged } = promise.clone();
        debug_assert!(base.as_ref().is_none_or(|base| base.written < ballot), "the ballots of a key rise");
        let key_hash = key_hash(&round.key.engine_key(cx.view.state.partition_bits));
        let draft = Draft {
            key: round.key.clone(),
            key_hash,
            base,
            purged,
            ballot,
            epoch,
            wall_ms: cx.view.time_passed(cx.now).unix_ms(),
            trail_writes_max: cx.view.limits.trail_writes_max,
            snapshots: cx.view.state.open_snapshots(),
            commands,
        };
        let deadlines = round.requests.iter().filter_map(|tag| neighbors.ops.get(tag)).map(|op| op.deadline);
        let until = deadlines.max().unwrap_or_default();
        let tag = self.enter_step(cx, round, RoundStage::Decide { promise, has_prepared });
        let Some(plugin) = plugin else { return self.on_decided(cx, neighbors, tag, replica::decide(&draft, None)) };
        let job = cx.new_job(JobFor::Own(tag));
        cx.out.push(Effect::Disk(Job::Decide(Box::new(DecideJob { job, plugin, has_documents, draft, until }))));
    }

    /// Proposes the version that a round's requests have produced, unless the round can answer without a write.
    pub(crate) fn on_decided(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut ProposerNeighbors<'_>,
        tag: Tag,
        decision: Decision,
    ) {
        let Some(mut round) = self.running.remove(&tag) else { return };
        let RoundStage::Decide { promise, has_prepared } = core::mem::replace(&mut round.stage, RoundStage::Prepare)
        else {
            return impossible();
        };
        if !decision.is_change && !has_prepared {
            // The version that this node knows may be outdated. A prepare checks that without an fsync.
            return self.prepare_again(cx, neighbors, round);
        }
        if !decision.is_change && round.votes.is_chosen() {
            return self.end_round(cx, neighbors, *round, decision.results, Some(promise));
        }
        for (request, result) in round.requests.iter().zip(&decision.results) {
            if let Some(Op { kind: OpKind::Queued(queued), .. }) = neighbors.ops.get_mut(request) {
                // Later writes of the same round may have pushed this one out of the trail.
                let applied = match result {
                    Decided::Applied { revision, .. } => Some(*revision),
                    Decided::Stepped(outcome) if let StepOutcome::Committed { number, .. } = **outcome => Some(number),
                    _ => None,
                };
                let entry = decision.version.trail.as_ref().and_then(|trail| trail.find(queued.command.id));
                queued.command.proposed = queued.command.proposed.or(applied).or(entry.map(|entry| entry.revision));
            }
        }
        let next = Self::ballot(cx, neighbors.gc, round.ballot);
        // Even an owner whose store refuses the version may promise `next`.
        round.outbid = round.outbid.max(next);
        round.clear_votes();
        cx.stats.paxos.accepts += 1;
        cx.stats.paxos.offers += u64::from(round.offer.is_some());
        let tag = self.enter_step(cx, round, RoundStage::Accept { decision, next, purged: promise.purged });
        self.send_round(cx.view, neighbors, tag, None);
    }

    /// After a reconnect, resends the prepares and accepts that `peer` has not answered.
    pub(crate) fn resend(&self, view: &NodeView, neighbors: &mut ProposerNeighbors<'_>, peer: NodeId) {
        for tag in self.running.keys().copied() {
            self.send_round(view, neighbors, tag, Some(peer));
        }
    }
}

impl Subsystem for Proposer {
    type Neighbors<'a> = ProposerNeighbors<'a>;
    type Preconditions<'a> = ();

    fn next_wake(&self, _: &NodeView, (): Self::Preconditions<'_>) -> Option<MonoUs> {
        let rounds = self.retries.first().into_iter().chain(self.own_prepares.first()).map(|(at, _)| *at);
        rounds.chain(self.looks.first().map(|(at, _)| *at)).min()
    }

    /// Stops waiting for this node's slow reads, and restarts the failing rounds whose wait has ended.
    fn tick(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut Self::Neighbors<'_>) {
        let overdue: Vec<_> = self.own_prepares.extract_if(..=(cx.now.mono_us, Tag(u64::MAX)), |_| true).collect();
        overdue.into_iter().for_each(|(_, tag)| self.prepare_all(cx, neighbors, tag));
        let due = self.retries.extract_if(..=(cx.now.mono_us, Tag(u64::MAX)), |_| true);
        neighbors.actions.extend(due.map(|(_, tag)| RoundAction::Retry(tag)));
        while self.looks.first().is_some_and(|(at, _)| *at <= cx.now.mono_us)
            && let Some((_, key)) = self.looks.pop_first()
        {
            self.look_again(cx, neighbors, key);
        }
    }

    /// Restarts the rounds that the new cluster state has made hopeless, or may allow to succeed.
    fn on_state_change(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut Self::Neighbors<'_>) {
        let is_outdated = |round: &Round| {
            round.epoch < cx.view.state.epoch
                && (round.votes.refusers().count() > 0 || !cx.view.is_for_current_owners(&round.key, &round.votes))
        };
        let outdated = self.running.iter().filter(|(_, round)| is_outdated(round));
        neighbors.actions.extend(outdated.map(|(tag, _)| RoundAction::Retry(*tag)));
    }
}
