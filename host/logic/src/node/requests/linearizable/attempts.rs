//! Tells the attempts of a linearizable write apart, so that a key can refuse each copy that it may have applied.
//!
//! The first node notes when a client's first attempt arrives. That time travels with every copy that nodes make.
//! [`crate::model::trail::Forgotten`] compares it with the writes that the key no longer lists.

use crate::coordinator::retry::{plausible_made_ms, uuid_v7};
use crate::model::trail::{Arrival, Attempt, CLIENT_CLOCK_ERROR_MS};
use crate::node::shared::clocks::CheckedTime;
use crate::node::{Node, Op, OpKind, Step, Waiter};
use crate::protocol::request::Request;

/// A forwarded write that is older than this many milliseconds has probably been taken over meanwhile.
const DELAYED_MS: u64 = 2_000;
/// The time of the id of a write that may be of any age. Zero would mean that a key has forgotten nothing.
const ANY_AGE_MS: u64 = 1;

impl Node {
    /// Prepares a write that comes directly from a client. Nodes repeat it by themselves, so it needs an id.
    pub(crate) fn identify_write(&mut self, step: &Step<'_>, waiter: Waiter, request: &mut Request) {
        if request.request_id.is_none() {
            let random = [(); 2].map(|()| u128::from(self.serial.random_below(u64::MAX)));
            request.request_id = Some(uuid_v7(self.view.cluster_time(step.now).unix_ms(), random[0] << 64 | random[1]));
        }
        // Without a time, a take-over counts as a client's retry. The key then decides by the request id alone.
        let now = self.view.check_clock(step.now).ok();
        request.first_arrived_ms = if request.retried { None } else { now.map(CheckedTime::unix_ms) };
        // A key remembers the rejection only of a write that may have a copy. Without that, a retry of the batch could
        // apply this item after the next one.
        if let Waiter::Item { batch, item } = waiter
            && let Some(Op { kind: OpKind::Batch(op), .. }) = self.ops.get(&batch)
        {
            request.retried |= request.condition.is_some() && op.has_successor(item);
        }
    }

    /// Classifies the copy of a write that this node is about to coordinate.
    pub(super) fn arrival_of(&self, request: &Request, now: CheckedTime) -> Arrival {
        let now_ms = now.unix_ms();
        let skew_ms = self.view.limits.clock_offset_max_ms;
        let at_ms = request.first_arrived_ms.unwrap_or(now_ms);
        let id_ms = request.request_id.and_then(|id| plausible_made_ms(id, at_ms));
        let is_old = id_ms.is_some_and(|id_ms| at_ms.saturating_sub(id_ms) >= CLIENT_CLOCK_ERROR_MS);
        let is_delayed = now_ms.saturating_sub(at_ms) >= DELAYED_MS.max(2 * skew_ms);
        let attempt = match (request.retried, request.first_arrived_ms) {
            _ if is_old => Attempt::Retried,
            (true, None) => Attempt::Retried,
            (true, Some(_)) => Attempt::TakenOver,
            (false, _) if is_delayed => Attempt::TakenOver,
            (false, _) => Attempt::First,
        };
        // The first node had no checked clock. Its take-over of this write may be any retry that the key has forgotten.
        let is_untimed = attempt == Attempt::First && request.first_arrived_ms.is_none();
        Arrival { attempt, at_ms, id_ms: id_ms.or(is_untimed.then_some(ANY_AGE_MS)) }
    }
}
