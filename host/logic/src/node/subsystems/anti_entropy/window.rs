//! Finds how many more comparisons it takes to fill long links.
//!
//! A comparison has one request in flight, so on a long link it mostly waits. The window grows while the link's length
//! is most of a step's time. It shrinks when steps wait for anything else: bandwidth, a disk or the rate limit.

use crate::model::id::NodeId;
use crate::model::limits::Limits;
use crate::model::time::MonoUs;
use crate::node::shared::view::NodeView;

/// A link is long from this round trip on, in microseconds.
const LONG_LINK_US: u64 = 10_000;
/// The window adds at most this many comparisons for each of `sync_sessions_max`.
const EXTRA_PER_SLOT: usize = 7;
/// The bytes that the added comparisons may have in flight. They carry the default rate over a link of 250 ms.
const BYTES_MAX: u64 = 8 << 20;
/// An unused window closes after this many microseconds, because the next work may have larger records.
const IDLE_US: u64 = 2_000_000;

/// The round trip to `peer` in microseconds, if its link is long.
pub(super) fn long_round_trip_us(view: &NodeView, peer: NodeId) -> Option<u64> {
    // The length of a link does not depend on the present time.
    view.delay_of(0, peer).round_trip_us.filter(|round_trip_us| *round_trip_us >= LONG_LINK_US)
}

/// One request of a comparison on a long link, with its answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exchange {
    pub(super) round_trip_us: u64,
    /// The time since the comparison's previous answer, or since its start.
    pub(super) took_us: u64,
    pub(super) bytes: usize,
}

/// The comparisons on long links that may run in addition to `sync_sessions_max`.
#[derive(Debug, Default)]
pub(super) struct Window {
    extra: usize,
    /// The largest exchange since the window opened. One record may exceed `sync_message_bytes_max`.
    largest_bytes: usize,
    used_us: MonoUs,
}

impl Window {
    pub(super) const fn extra(&self) -> usize {
        self.extra
    }

    /// Adapts to an exchange that has ended while `running` comparisons ran.
    pub(super) fn observe(&mut self, now_us: MonoUs, limits: &Limits, running: usize, exchange: Exchange) {
        let is_used = 2 * running > self.extra;
        if is_used {
            self.used_us = now_us;
        }
        let is_prompt = exchange.took_us <= 2 * exchange.round_trip_us;
        let wanted = if is_prompt { self.extra + usize::from(is_used) } else { self.extra.saturating_sub(1) };
        self.largest_bytes = self.largest_bytes.max(exchange.bytes).max(limits.sync_message_bytes_max);
        // The rate limit counts an answer only when it has arrived. So the window must fit into the limit's burst.
        let fitting = BYTES_MAX.min(limits.sync_bytes_per_second) as usize / self.largest_bytes.max(1);
        self.extra = wanted.min(fitting).min(EXTRA_PER_SLOT * limits.sync_sessions_max);
    }

    pub(super) fn close_if_idle(&mut self, now_us: MonoUs) {
        if now_us > self.used_us + IDLE_US {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROMPT: Exchange = Exchange { round_trip_us: 70_000, took_us: 80_000, bytes: 100 };

    fn opened(limits: &Limits, running: usize) -> Window {
        let mut window = Window::default();
        (0..100).for_each(|_| window.observe(0, limits, running, PROMPT));
        window
    }

    #[test]
    fn the_window_grows_only_as_far_as_it_is_used_and_the_settings_allow() {
        let usual = Limits::default;
        assert_eq!([1, 32].map(|running| opened(&usual(), running).extra()), [2, 28]);
        assert_eq!(opened(&Limits { sync_sessions_max: 1, ..usual() }, 32).extra(), 7);
        assert_eq!(opened(&Limits { sync_message_bytes_max: 4 << 20, ..usual() }, 32).extra(), 2);
        assert_eq!(opened(&Limits { sync_bytes_per_second: 100_000, ..usual() }, 32).extra(), 0);
    }

    #[test]
    fn the_window_shrinks_for_queues_large_records_and_idleness() {
        let limits = Limits::default();
        let mut window = opened(&limits, 32);
        let exchanges = [Exchange { took_us: 150_000, ..PROMPT }, Exchange { bytes: 4 << 20, ..PROMPT }, PROMPT];
        let extra_after = |exchange| {
            window.observe(0, &limits, 32, exchange);
            window.extra()
        };
        assert_eq!(exchanges.map(extra_after), [27, 2, 2]);
        window.close_if_idle(IDLE_US + 1);
        assert_eq!(window.extra(), 0);
    }
}
