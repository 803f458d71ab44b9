//! Gives each attempt of a write in a plain keyspace its [`Turn`], by the rules of [`crate::coordinator::fence`].
//!
//! A prompt first attempt starts at once. One that is late, or whose sender can't tell whether it is the first,
//! *claims* its request id from a majority of the owners. Each owner grants an id once, so at most one attempt wins. A
//! retry claims the id too: that stops a late first attempt, or tells how long one may still run.

mod claimed_ids;

pub(crate) use claimed_ids::ClaimedIds;

use crate::cluster::{FENCE_LEVEL, Nodes};
use crate::coordinator::fence::{Beginning, PROMPT_MS, RUN_MS};
use crate::coordinator::retry::{LastAttempt, RequestId, fingerprint, made_ms, touch_fingerprint};
use crate::model::id::{Key, NodeId};
use crate::model::impossible::impossible;
use crate::model::time::{Hlc, MonoUs};
use crate::node::{Client, Node, Op, OpKind, Step};
use crate::protocol::error::OpError;
use crate::protocol::message::{ClaimAnswer, Message, Tag};
use crate::protocol::operation::Operation;
use crate::protocol::reach::Reach;
use crate::protocol::request::{Request, Turn};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// How often an attempt asks silent owners again. After that time, a majority of the answers decides.
const ASK_AGAIN_US: MonoUs = 100_000;

/// Whether an id is a UUIDv7 of an earlier day. Random bytes that look like one nearly always have a time in the
/// future.
fn is_outdated(id: RequestId, now_ms: u64) -> bool {
    made_ms(id).is_some_and(|made_ms| made_ms < now_ms)
}

/// An attempt that claims its request id, or waits until no other attempt can get a new timestamp.
#[derive(Debug)]
pub(crate) struct HeldWrite {
    request: Request,
    pub(crate) key: Key,
    /// `None` if the request id has no time.
    fence: Option<Hlc>,
    /// The turn of this attempt if it wins the claim. `None` for a retry.
    as_first: Option<Turn>,
    unanswered: Nodes,
    /// Owners get the claim from this time on, when the id is no longer ahead of the clock.
    claims_at: MonoUs,
    /// The grants that win the claim.
    needed: usize,
    answers: usize,
    granted: usize,
    /// Whether the request is marked as a retry, or an owner remembers another attempt.
    has_rival: bool,
    /// From this time on, no other attempt gets a new timestamp, as far as the answers tell.
    quiet_at: MonoUs,
}

impl HeldWrite {
    pub(crate) fn timed_out(&self, node: &Node) -> OpError {
        if self.request.retried && self.answers >= self.needed {
            OpError::EarlierAttempt { silent: Vec::new() }
        } else {
            node.unknown_outcome(&self.request)
        }
    }

    /// The owners without whose answers the attempt can't go on.
    pub(crate) fn awaited(&self) -> Option<impl Iterator<Item = NodeId>> {
        (self.answers < self.needed).then(|| self.unanswered.iter().copied())
    }
}

impl Node {
    /// The key of a write that needs a turn: it has a request id, and its keyspace is plain.
    pub(super) fn key_of_plain_write<'a>(&self, request: &'a Request) -> Option<&'a Key> {
        if request.request_id.is_none() || request.backdated_after.is_some() || request.operation.reads() {
            return None;
        }
        let is_plain = |key: &&Key| {
            self.view.keyspace(key.keyspace).is_ok_and(|keyspace| !keyspace.is_causal() && !keyspace.is_linearizable())
        };
        request.operation.key().filter(is_plain)
    }

    /// Whether any node can serve the retry of this request, because its id has a time.
    pub(super) fn has_fence(&self, step: &Step<'_>, request: &Request) -> bool {
        let now_ms = self.view.cluster_time(step.now).unix_ms();
        self.key_of_plain_write(request).is_some()
            && self.view.state.level >= FENCE_LEVEL
            && request.request_id.is_some_and(|id| Beginning::of(id, request.last_seen, now_ms).is_some())
    }

    /// Starts a write that [needs a turn](Self::key_of_plain_write), at once or when its turn has come.
    pub(super) fn start_plain_write(
        &mut self,
        step: &mut Step<'_>,
        client: Client,
        mut request: Request,
    ) -> Result<(), OpError> {
        let id = request.request_id.unwrap_or_else(impossible);
        let now_ms = self.check_coordinates(step.now)?.unix_ms();
        let beginning = Beginning::of(id, request.last_seen, now_ms);
        // Until the cluster has the level, other nodes keep none of these rules.
        let has_level = self.view.state.level >= FENCE_LEVEL;
        let is_first = !request.retried || request.may_be_first;
        request.turn = match (self.turn_by_own_attempt(id, &request, beginning), beginning) {
            (Some(turn), _) => turn,
            _ if !has_level => Turn::Free,
            (None, None) if !request.retried && !request.may_be_first => Turn::Free,
            (None, None) if !is_first || is_outdated(id, now_ms) => return Err(OpError::Overtaken),
            (None, Some(beginning)) if !self.can_have_begun(beginning, now_ms) => {
                return Err(if is_first { OpError::ClientClock { now_ms } } else { OpError::Overtaken });
            }
            (None, Some(beginning)) if !request.retried && now_ms <= beginning.made_ms + PROMPT_MS => {
                Turn::First { above: beginning.fence, until_ms: beginning.made_ms + RUN_MS }
            }
            (None, Some(beginning)) if !request.retried && now_ms > beginning.latest_ms() => {
                return Err(OpError::ClientClock { now_ms });
            }
            (None, beginning) => return self.hold_write(step, client, request, beginning, now_ms),
        };
        self.start_operation(step, client, &request)
    }

    /// The turn of a write whose earlier attempt this node has coordinated. No other attempt gets a new timestamp then.
    fn turn_by_own_attempt(&self, id: RequestId, request: &Request, beginning: Option<Beginning>) -> Option<Turn> {
        if !request.is_remembered() {
            return None;
        }
        let write_hash = || match &request.operation {
            Operation::Put { key, value } => fingerprint(key, Some(value)),
            Operation::Touch { key } => touch_fingerprint(key),
            operation => operation.key().map_or(0, |key| fingerprint(key, None)),
        };
        match self.attempts.last(Some(id)) {
            LastAttempt::Unknown(identity) if self.attempts.is_of(id, write_hash()) => {
                let fence = beginning.map_or(Hlc::ZERO, |beginning| beginning.fence);
                Some(Turn::Retry { fence: fence.max(identity.issued().previous()) })
            }
            // The table answers these when the write starts.
            attempt => attempt.was_coordinated().then_some(Turn::Free),
        }
    }

    /// Whether the fence is in the past, so that a new timestamp can exceed it.
    fn can_have_begun(&self, beginning: Beginning, now_ms: u64) -> bool {
        // The hybrid clock is the later one after a wrong wall clock, whose timestamps the client may have seen.
        let latest_ms = (now_ms + self.view.limits.clock_offset_max_ms).max(self.clock.latest().ms());
        !beginning.is_ahead_of(now_ms) && beginning.fence.ms() <= latest_ms
    }

    fn hold_write(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        request: Request,
        beginning: Option<Beginning>,
        now_ms: u64,
    ) -> Result<(), OpError> {
        let key = request.operation.key().cloned().ok_or(OpError::NoOwner)?;
        let may_be_first = !request.retried || request.may_be_first;
        let ahead_ms = beginning.map_or(0, |beginning| beginning.made_ms.saturating_sub(now_ms + PROMPT_MS));
        let claims_at = step.now.mono_us + ahead_ms * 1_000;
        if may_be_first && ahead_ms > 0 && claims_at >= deadline {
            return Err(OpError::ClientClock { now_ms });
        }
        let as_first = match beginning {
            None => Some(Turn::Free),
            Some(beginning) if may_be_first && now_ms <= beginning.latest_ms() => {
                Some(Turn::First { above: beginning.fence, until_ms: now_ms + ahead_ms + RUN_MS })
            }
            Some(_) => None,
        };
        let quiet_in_ms = |began_ms: u64| (began_ms + self.quiet_after_ms()).saturating_sub(now_ms);
        // Only a retry can follow an attempt that has claimed nothing.
        let prompt = beginning.filter(|_| !may_be_first).map_or(0, |beginning| quiet_in_ms(beginning.made_ms));
        // Even an id that seems too old for a first attempt is claimed, because the clocks may be set back.
        let (unanswered, needed) = self.claim_quorum(&key, &request);
        let (fence, quiet_at) = (beginning.map(|beginning| beginning.fence), step.now.mono_us + prompt * 1_000);
        let (bytes, has_rival) = (request.bytes(), request.retried);
        let held = HeldWrite {
            request,
            key,
            fence,
            as_first,
            unanswered,
            claims_at,
            needed,
            answers: 0,
            granted: 0,
            has_rival,
            quiet_at,
        };
        let tag = self.next_tag();
        self.ops.insert(tag, Op { waiter, deadline, bytes, kind: OpKind::Held(Box::new(held)) });
        self.advance_held(step, tag);
        Ok(())
    }

    /// The owners that get a claim, and the number that must answer: a majority, unless it is out of reach and the
    /// write itself needs fewer.
    fn claim_quorum(&self, key: &Key, request: &Request) -> (Nodes, usize) {
        let (keyspace, partition) = self.view.place_of(key);
        if request.reach == Reach::All && self.view.state.regions.exist() {
            // Each attempt is coordinated in the region that it reaches, so only a majority of all owners meets both.
            let all = self.view.state.owners_of(partition, keyspace).read;
            return (Nodes::from(all), all.len() / 2 + 1);
        }
        let owners = self.view.owners((keyspace, partition), request.reach);
        let w = if request.sloppy { 1 } else { request.quorum.unwrap_or(owners.w[0]) };
        let is_reachable = |owner: &&NodeId| **owner == self.view.me || self.view.is_reachable(**owner);
        let reachable = owners.read.iter().filter(is_reachable).count();
        (Nodes::from(owners.read), reachable.max(w.into()).min(owners.read.len() / 2 + 1))
    }

    /// How long after its beginning an attempt has no timestamp that is ahead of any node's clock.
    const fn quiet_after_ms(&self) -> u64 {
        RUN_MS + 2 * self.view.limits.clock_offset_max_ms
    }

    /// Runs the timer of a held write: asks the owners that have not answered, or lets the write go on as a retry.
    pub(crate) fn advance_held(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Held(held), deadline, .. }) = self.ops.get(&tag) else { return };
        if held.answers >= held.needed {
            return self.await_quiet(step, tag);
        }
        if step.now.mono_us < held.claims_at {
            let timer = (held.claims_at < *deadline).then_some((held.claims_at, tag));
            self.ops.hedges.extend(timer);
            return;
        }
        let Some(id) = held.request.request_id else { return impossible() };
        let (place, is_timed) = (self.view.place_of(&held.key), held.fence.is_some());
        let mut owners = held.unanswered.clone();
        // This node answers at once, and that may end the claim.
        owners.sort_by_key(|owner| *owner == self.view.me);
        self.ops.hedges.insert((step.now.mono_us + ASK_AGAIN_US, tag));
        for owner in owners {
            if owner == self.view.me {
                let answer = self.answer_claim(step, (owner, tag), id, is_timed, place);
                self.on_claimed(step, tag, owner, answer);
            } else {
                self.send(step, owner, Message::Claim { tag, id, is_timed, keyspace: place.0, partition: place.1 });
            }
        }
        self.end_if_hopeless(step, tag);
    }

    /// Handles an owner's [answer](Message::Claimed) to a claim.
    pub(crate) fn on_claimed(&mut self, step: &mut Step<'_>, tag: Tag, owner: NodeId, answer: ClaimAnswer) {
        let quiet_after_ms = self.quiet_after_ms();
        let Some(Op { kind: OpKind::Held(held), .. }) = self.ops.get_mut(&tag) else { return };
        let Some(at) = held.unanswered.iter().position(|node| *node == owner) else { return };
        held.unanswered.swap_remove(at);
        held.answers += 1;
        held.has_rival |= answer.has_rival;
        match answer.taken_ms {
            None => held.granted += 1,
            Some(age_ms) => {
                held.quiet_at = held.quiet_at.max(step.now.mono_us + quiet_after_ms.saturating_sub(age_ms) * 1_000);
            }
        }
        match held.as_first {
            Some(turn) if held.granted >= held.needed => self.release_write(step, tag, turn),
            _ if held.unanswered.is_empty() => self.await_quiet(step, tag),
            _ => {}
        }
    }

    /// Lets a held write go on as a retry, once no other attempt can get a new timestamp.
    ///
    /// A first attempt without a rival has lost its claim only because its id is older than what the owners remember.
    /// Its client can begin again with a new id, which also succeeds on a busy key.
    fn await_quiet(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Held(held), deadline, .. }) = self.ops.get(&tag) else { return impossible() };
        match held.fence {
            None => self.finish(step, tag, Err(OpError::Overtaken)),
            Some(_) if !held.has_rival && !held.request.may_be_first => {
                let now_ms = self.view.cluster_time(step.now).unix_ms();
                self.finish(step, tag, Err(OpError::ClientClock { now_ms }));
            }
            Some(fence) if held.quiet_at <= step.now.mono_us => self.release_write(step, tag, Turn::Retry { fence }),
            Some(_) if held.quiet_at < *deadline => drop(self.ops.hedges.insert((held.quiet_at, tag))),
            Some(_) => {}
        }
    }

    fn release_write(&mut self, step: &mut Step<'_>, tag: Tag, turn: Turn) {
        let Some(Op { waiter, deadline, kind: OpKind::Held(held), .. }) = self.ops.remove(tag) else {
            return impossible();
        };
        let request = Request { turn, ..held.request };
        // A read before the write is a further operation.
        let started = self.check_capacity(1).and_then(|()| self.start_operation(step, (waiter, deadline), &request));
        if let Err(error) = started {
            self.reply(step, waiter, Err(error));
        }
    }
}
