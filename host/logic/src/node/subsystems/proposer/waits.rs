//! Keeps the requests of a key waiting while a transaction holds it, and decides when to settle that transaction.
//!
//! The step that frees a key usually comes to the same proposer, and the waiting requests join its round. In case it
//! goes to another one, the proposer also looks at the key again from time to time.

use super::{KeyQueue, Proposer, ProposerNeighbors, QueuedCommand, RoundAction};
use crate::model::holds::Age;
use crate::model::id::Key;
use crate::model::time::{Hlc, MonoUs};
use crate::model::trail::Attempt;
use crate::node::op_table::OpTable;
use crate::node::shared::context::NodeContext;
use crate::node::{Op, OpKind};
use crate::protocol::error::OpError;
use crate::protocol::job::{Blocker, Command, Decided, Sight};
use crate::protocol::message::Tag;
use crate::protocol::operation::transaction::TransactionStep;
use alloc::vec::Vec;

/// How often a proposer looks at a key whose requests wait, in microseconds.
const LOOK_EVERY_US: u64 = 200_000;

/// Why requests of a key wait.
#[derive(Debug)]
pub(super) struct Wait {
    blocker: Blocker,
    /// When a waiting request was last served, or the first began to wait.
    since: MonoUs,
    look_at: MonoUs,
    /// Whether a round is due, because the key may be free by now.
    is_doubted: bool,
}

/// The order in which a round runs its requests: the key is freed, serves all that leave it free, and then goes to the
/// oldest transaction.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    Settles,
    /// Others wait, but this request need not.
    Passes,
    LeavesFree,
    Locks(Age),
}

/// Whether `command` is sure to wait for `blocker`. If not, a round tells.
fn waits_for(command: &Command, blocker: &Blocker) -> bool {
    match command.step.as_deref() {
        None => command.sight == Sight::Latest && !blocker.is_note,
        Some(TransactionStep::Read) => !blocker.is_note,
        Some(TransactionStep::Stage { attempt, age, .. }) => {
            age.id != blocker.age.id && (attempt.is_none() || !blocker.is_note)
        }
        Some(_) => false,
    }
}

/// Whether `command` settles `blocker` at once. A transaction that holds keys waits only for older ones, so no
/// transactions wait for each other.
fn overrules(command: &Command, blocker: &Blocker) -> bool {
    matches!(
        command.step.as_deref(),
        Some(TransactionStep::Stage { attempt: Some(_), age, .. }) if *age < blocker.age || age.id == blocker.age.id
    )
}

fn queued(ops: &OpTable, tag: Tag) -> Option<&QueuedCommand> {
    if let OpKind::Queued(queued) = &ops.get(&tag)?.kind { Some(queued) } else { None }
}

impl KeyQueue {
    /// Puts the requests in the order in which the next round runs them.
    pub(super) fn sort(&mut self, ops: &OpTable) {
        let turn = |queued: &QueuedCommand| match queued.command.step.as_deref() {
            Some(step) if step.settles() => Turn::Settles,
            _ if self.wait.is_some() && !queued.waits => Turn::Passes,
            Some(TransactionStep::Stage { age, .. }) => Turn::Locks(*age),
            _ => Turn::LeavesFree,
        };
        self.requests.make_contiguous().sort_by_cached_key(|tag| queued(ops, *tag).map(turn));
    }

    /// Whether a round would serve no request, as far as this node knows.
    pub(super) fn only_waits(&self, ops: &OpTable) -> bool {
        let waits = |tag: &Tag| queued(ops, *tag).is_some_and(|queued| queued.waits);
        let is_sure = self.wait.as_ref().is_some_and(|wait| !wait.is_doubted);
        is_sure && !self.requests.is_empty() && self.requests.iter().all(waits)
    }
}

impl Proposer {
    /// Lets those of the requests `tags` wait that have met the key's blocker, or are sure to meet it.
    pub(super) fn hold_back(
        &self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut ProposerNeighbors<'_>,
        key: &Key,
        tags: impl IntoIterator<Item = (Tag, bool)>,
    ) {
        let Some(Wait { blocker, .. }) = self.queues.get(key).and_then(|queue| queue.wait.as_ref()) else { return };
        let mut is_overruled = false;
        for (tag, has_met) in tags {
            let Some(Op { kind: OpKind::Queued(queued), .. }) = neighbors.ops.get_mut(&tag) else { continue };
            let waits = has_met || waits_for(&queued.command, blocker);
            is_overruled |= waits && overrules(&queued.command, blocker);
            if waits && !queued.waits {
                cx.stats.transactions.waits += 1;
                neighbors.actions.push(RoundAction::KeepWaiting(tag));
            }
            queued.waits = waits;
        }
        if is_overruled {
            neighbors.actions.push(RoundAction::Settle { key: key.clone(), attempt: blocker.attempt.clone() });
        }
    }

    /// Notes which of the `requests` of a finished round have to wait.
    pub(super) fn note_blocked(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut ProposerNeighbors<'_>,
        key: &Key,
        (requests, results): (&[Tag], &[Decided]),
    ) {
        let Some(queue) = self.queues.get_mut(key) else { return };
        let is_blocked = |result: &Decided| matches!(result, Decided::Blocked(_));
        let Some(Decided::Blocked(blocker)) = results.iter().rfind(|result| is_blocked(result)) else {
            return self.end_wait(key);
        };
        let now_us = cx.now.mono_us;
        let wait = queue.wait.get_or_insert_with(|| {
            self.looks.insert((now_us + LOOK_EVERY_US, key.clone()));
            Wait { blocker: Blocker::clone(blocker), since: now_us, look_at: now_us + LOOK_EVERY_US, is_doubted: false }
        });
        wait.is_doubted = false;
        wait.blocker.clone_from(blocker);
        let has_waited = |tag: &Tag| queued(neighbors.ops, *tag).is_some_and(|queued| queued.waits);
        if requests.iter().zip(results).any(|(tag, result)| !is_blocked(result) && has_waited(tag)) {
            wait.since = now_us;
        }
        let unserved = |tag: &Tag| match requests.iter().position(|own| own == tag) {
            Some(at) => is_blocked(&results[at]).then_some((*tag, true)),
            None => Some((*tag, false)),
        };
        let unserved: Vec<(Tag, bool)> = queue.requests.iter().filter_map(unserved).collect();
        self.hold_back(cx, neighbors, key, unserved);
    }

    pub(super) fn end_wait(&mut self, key: &Key) {
        if let Some(wait) = self.queues.get_mut(key).and_then(|queue| queue.wait.take()) {
            self.looks.remove(&(wait.look_at, key.clone()));
        }
    }

    /// Looks at a key whose requests wait. Settles its blocker if they have waited for long enough.
    pub(super) fn look_again(&mut self, cx: &NodeContext<'_>, neighbors: &mut ProposerNeighbors<'_>, key: Key) {
        let Some(KeyQueue { wait: Some(wait), requests, is_idle, .. }) = self.queues.get_mut(&key) else { return };
        let now_us = cx.now.mono_us;
        wait.look_at = now_us + LOOK_EVERY_US;
        self.looks.insert((wait.look_at, key.clone()));
        for &tag in &*requests {
            let Some(Op { deadline, kind: OpKind::Queued(queued), .. }) = neighbors.ops.get(&tag) else { continue };
            // A node that has forwarded the request must get this error before its own deadline.
            neighbors.actions.push(match *is_idle && *deadline < wait.look_at {
                true => RoundAction::Finish { tag, reply: Err(Self::locked(cx, queued)) },
                false => RoundAction::KeepWaiting(tag),
            });
        }
        if (now_us - wait.since) / 1_000 >= wait.blocker.patience_ms {
            neighbors.actions.push(RoundAction::Settle { key: key.clone(), attempt: wait.blocker.attempt.clone() });
        }
        wait.is_doubted = true;
        neighbors.actions.push(RoundAction::Wake(key));
    }

    /// Starts a round for a key that has none because its requests wait.
    pub(crate) fn wake(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut ProposerNeighbors<'_>, key: Key) {
        if self.queues.get(&key).is_some_and(|queue| queue.is_idle) {
            self.start_round(cx, neighbors, key, Hlc::ZERO);
        }
    }

    /// The error for a request that has waited in vain, and is in no round.
    pub(super) fn locked(cx: &NodeContext<'_>, QueuedCommand { command, request, .. }: &QueuedCommand) -> OpError {
        let may_have_run = command.arrival.attempt != Attempt::First || command.proposed.is_some();
        let is_unknown = may_have_run && command.step.is_none() && command.writes();
        if is_unknown { request.unknown_outcome(&cx.view.state, cx.view.me) } else { OpError::Locked }
    }
}
