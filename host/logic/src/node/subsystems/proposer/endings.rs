//! Ends a Paxos round: replies to its requests, fails them, or tries again with a higher ballot.

use super::promise_cache::CachedPromise;
use super::{Proposer, ProposerNeighbors, Round, RoundAction, RoundStage, found};
use crate::admission::BYTES_PER_COST;
use crate::model::impossible::impossible;
use crate::model::time::Hlc;
use crate::model::trail::Attempt;
use crate::model::version::Version;
use crate::node::op_table::OpTable;
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::node::{Op, OpKind};
use crate::port::TypeError;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::job::{Action, Command, Decided};
use crate::protocol::message::Tag;
use crate::protocol::operation::transaction::Stepped;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// After an offer, the next promise is remembered for only this many milliseconds. Most keys are not written again
/// soon, and another offer costs them as little.
const KEPT_AFTER_OFFER_MS: u64 = 100;

impl Proposer {
    /// Replies to the requests of a round that has succeeded, and starts the key's next round.
    pub(super) fn end_round(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut ProposerNeighbors<'_>,
        round: Round,
        results: Vec<Decided>,
        promise: Option<CachedPromise>,
    ) {
        debug_assert_eq!(results.len(), round.requests.len(), "each request of a round has one result");
        // The key's latest ballot goes into session tokens. A round that wrote nothing has not stored its own.
        let latest =
            promise.as_ref().map_or(Some(round.ballot), |promise| promise.base.as_ref().map(|base| base.written));
        if let Some(promise) = promise {
            if let Some(bytes @ BYTES_PER_COST..) = promise.base.as_ref().map(Version::value_bytes) {
                neighbors.actions.extend(round.requests.iter().map(|&tag| RoundAction::NoteFound { tag, bytes }));
            }
            let kept_ms = cx.view.limits.promise_kept_ms;
            let kept_ms = if round.offer.is_some() { kept_ms.min(KEPT_AFTER_OFFER_MS) } else { kept_ms };
            self.promises.insert(&round.key, promise, cx.now.mono_us, kept_ms * 1_000);
        }
        self.note_blocked(cx, neighbors, &round.key, (&round.requests, &results));
        let served = round.requests.iter().zip(results).filter(|(_, result)| !matches!(result, Decided::Blocked(_)));
        for (tag, result) in served {
            if let Some(command) = Self::command(neighbors.ops, *tag) {
                let reply = Self::reply_of(cx.view, neighbors.ops, &round, command, result, latest.unwrap_or_default());
                neighbors.actions.push(match reply {
                    Err(OpError::Busy { .. }) => RoundAction::RejectBusy(*tag),
                    reply => RoundAction::Finish { tag: *tag, reply },
                });
            }
        }
        if let Some(queue) = self.queues.get_mut(&round.key) {
            queue.failures = 0;
        }
        neighbors.actions.push(RoundAction::Start { key: round.key, above: round.ballot });
    }

    fn reply_of(
        view: &NodeView,
        ops: &OpTable,
        round: &Round,
        command: &Command,
        result: Decided,
        latest: Hlc,
    ) -> Reply {
        let acks = round.votes.acks();
        let is_plain = view.keyspace(round.key.keyspace).is_ok_and(|keyspace| !keyspace.typed());
        match result {
            Decided::Read(value) => Ok(found(value.map(|value| Version { written: latest, ..value }), latest)),
            Decided::Applied { answer: None, .. } if command.question.is_some() => Err(OpError::Invalid(
                "an earlier request with this id has applied the operation, but did not ask this question. Nothing \
                 more was written; repeat that request as it was, or view the value"
                    .into(),
            )),
            Decided::Applied { revision: written, reply, answer, expires_ms } => {
                Ok(match (&command.action, Some(written)) {
                    (Action::Apply(_), revision) => {
                        Answer::Applied { written, revision, acks, hints: 0, reply, answer, expires_ms }
                    }
                    (_, revision) => {
                        Answer::Written { written, revision, acks, hints: 0, context: None, is_overruled: false }
                    }
                })
            }
            Decided::ConditionFailed(None) if command.action == Action::Touch => Ok(found(None, latest)),
            Decided::ConditionFailed(current) => {
                // The stored state of a data type means nothing to a client, so return only its revision.
                let shown = |version: Version| {
                    let value = version.value.filter(|_| is_plain);
                    Box::new(Version { value, written: latest, ..version })
                };
                Err(OpError::ConditionFailed { current: current.map(shown) })
            }
            Decided::DocumentDiffers(current) => {
                Err(OpError::ConditionFailed { current: Some(Box::new(Version { written: latest, ..current })) })
            }
            Decided::NotApplied(error) if error.is_refusal() => Err(error.into()),
            Decided::NotApplied(error) => {
                let may_have_run = command.arrival.attempt != Attempt::First || command.proposed.is_some();
                let unknown = may_have_run.then(|| round.votes.timed_out(true));
                let busy = matches!(error, TypeError::NoSpace(_))
                    .then(|| OpError::Busy { operations: ops.unreplied() as u64 });
                Err(busy.unwrap_or(error.into()).after(unknown))
            }
            Decided::Forgotten => Err(OpError::Forgotten),
            Decided::Blocked(_) => Err(OpError::Locked),
            Decided::Stepped(outcome) => Ok(Answer::Stepped(Box::new(Stepped { outcome: *outcome, ballot: latest }))),
        }
    }

    /// Fails the requests of a round that too many owners have refused, and starts the key's next round.
    pub(super) fn round_lost(&mut self, neighbors: &mut ProposerNeighbors<'_>, tag: Tag) {
        let Some(round) = self.running.remove(&tag) else { return impossible() };
        for tag in round.requests {
            let writes = Self::command(neighbors.ops, tag).is_some_and(Command::writes);
            neighbors.actions.push(RoundAction::Finish { tag, reply: Err(round.votes.lost(writes)) });
        }
        neighbors.actions.push(RoundAction::Start { key: round.key, above: round.outbid.max(round.ballot) });
    }

    /// Abandons a round, and starts a new one with a higher ballot. That is always safe: if the abandoned round's
    /// version is chosen after all, the new round finds its writes in the key's trail.
    pub(crate) fn retry_round(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut ProposerNeighbors<'_>, tag: Tag) {
        let Some(round) = self.running.remove(&tag) else { return };
        if let Some(queue) = self.queues.get_mut(&round.key) {
            queue.failures = queue.failures.saturating_add(1);
            let requests = queue.requests.iter().copied().collect();
            neighbors.actions.push(RoundAction::GiveWayIfSlow { key: round.key.clone(), requests });
        }
        cx.stats.paxos.retries += 1;
        neighbors.actions.push(RoundAction::Start { key: round.key, above: round.outbid.max(round.ballot) });
    }

    /// Handles the deadline of a request that waits for a round. Abandons the round if it has no requests left.
    pub(crate) fn on_deadline(&self, cx: &NodeContext<'_>, neighbors: &mut ProposerNeighbors<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Queued(queued), .. }) = neighbors.ops.get(&tag) else { return impossible() };
        let (round, is_idle) =
            self.queues.get(&queued.key).map(|queue| (queue.round, queue.is_idle)).unwrap_or_default();
        let error = match self.running.get(&round) {
            Some(round) => round.votes.timed_out(queued.command.writes()),
            None if is_idle => Self::locked(cx, queued),
            None => OpError::NoOwner,
        };
        neighbors.actions.push(RoundAction::Finish { tag, reply: Err(error) });
        neighbors.actions.push(RoundAction::RetryIfIdle(round));
    }

    /// Abandons a round if all its requests have ended.
    ///
    /// Under overload, a round that has proposed its version gets more time. Otherwise the owners would be left with
    /// different versions, and the key's next write would need two rounds.
    pub(crate) fn retry_if_idle(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut ProposerNeighbors<'_>,
        round: Tag,
    ) {
        let is_idle = |round: &Round| !round.requests.iter().any(|tag| neighbors.ops.contains(tag));
        let Some(idle) = self.running.get(&round).filter(|round| is_idle(round)) else { return };
        match (&idle.stage, cx.view.overload_latency_us()) {
            (RoundStage::Accept { .. }, wait_us @ 1..) => drop(self.retries.insert((cx.now.mono_us + wait_us, round))),
            _ => self.retry_round(cx, neighbors, round),
        }
    }
}
