//! Drops the requests whose callers have gone, also those that have waited in a socket while the process was paused.
//!
//! The server reads such a request before it reads that the caller has hung up. So after a pause, new writes are held
//! back for a moment. One that began now would overwrite all that was written during the pause.

use crate::service::call::Call;
use mks_logic::model::time::MonoUs;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The process was paused if the event loop has not run for this long.
const PAUSE_US: MonoUs = 1_000_000;
/// How long the servers get to notice the closed connections.
const HOLD: Duration = Duration::from_millis(200);

/// Detects the pauses of the process, and holds back the writes that follow one.
#[derive(Default)]
pub(super) struct Pauses {
    last_us: Option<MonoUs>,
    holds_until: Option<Instant>,
    held: Vec<Call>,
}

impl Pauses {
    /// Notes that the event loop runs. Call this several times a second.
    pub(super) fn observe(&mut self, now_us: MonoUs) {
        if self.last_us.replace(now_us).is_some_and(|last_us| now_us > last_us + PAUSE_US) {
            self.holds_until = Some(Instant::now() + HOLD);
        }
    }

    /// Returns `call` if it may start now.
    pub(super) fn admit(&mut self, now_us: MonoUs, call: Call) -> Option<Call> {
        self.observe(now_us);
        if call.waiter.has_gone() {
            return None;
        }
        if self.holds_until.is_none() || call.request.operation.reads() {
            return Some(call);
        }
        self.held.push(call);
        None
    }

    /// Waits until the time after a pause is over, and returns the writes to admit again.
    pub(super) async fn release(&mut self) -> Vec<Call> {
        match self.holds_until {
            Some(until) => sleep_until(until).await,
            None => std::future::pending().await,
        }
        self.holds_until = None;
        std::mem::take(&mut self.held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::call::{HeldReply, Waiter};
    use mks_logic::model::id::{Key, KeyspaceId};
    use mks_logic::protocol::operation::Operation;
    use mks_logic::protocol::request::Request;
    use tokio::sync::oneshot;

    fn delete() -> (Call, oneshot::Receiver<HeldReply>) {
        let key = Key { keyspace: KeyspaceId(1), partition_key: "k".into(), sort_key: "".into() };
        let (sender, caller) = oneshot::channel();
        (Call { request: Request::new(Operation::Delete { key }), waiter: Waiter::One(sender), trace: None }, caller)
    }

    #[tokio::test]
    async fn after_a_pause_only_the_writes_whose_callers_still_wait_begin() {
        let mut pauses = Pauses::default();
        let [(before, _first), (awaited, _second), (abandoned, third)] = [(); 3].map(|()| delete());
        assert!(pauses.admit(0, before).is_some());
        let now_us = 2 * PAUSE_US;
        assert!(pauses.admit(now_us, awaited).is_none() && pauses.admit(now_us, abandoned).is_none());
        drop(third);
        let held = pauses.release().await;
        assert_eq!(Vec::from_iter(held.into_iter().map(|call| pauses.admit(now_us, call).is_some())), [true, false]);
    }
}
