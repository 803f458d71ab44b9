//! Decides whether a write may be among those that a trail no longer lists.
//!
//! One request can exist in several copies, because clients retry and nodes take over. At most one of them is a
//! [`Attempt::First`]. So a first attempt can only repeat a forgotten write of another kind, and a key that has
//! forgotten only first attempts refuses no new one.

use crate::model::context::{MalformedContext, get_varint, put_varint};
use crate::model::time::{AHEAD_MAX_MS, Hlc};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;

/// A client's clock may be wrong by this many milliseconds. An older request id counts as that of a retry.
pub const CLIENT_CLOCK_ERROR_MS: u64 = 10_000;
/// The most ranges in [`Forgotten::ahead`]. A further one merges the two that are closest.
const RANGES_MAX: usize = 4;

/// Which other copies of a request may exist. The numbers are part of the stored format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Attempt {
    /// The client's first attempt, as the client has sent it.
    #[default]
    First = 0,
    /// The client's first attempt, which a node may have passed to several owners.
    TakenOver = 1,
    /// The client may have sent the request before.
    Retried = 2,
}

impl Attempt {
    pub(super) const ALL: [Self; 3] = [Self::First, Self::TakenOver, Self::Retried];
}

/// How and when one copy of a request reached the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Arrival {
    pub attempt: Attempt,
    /// When the first node received it, in Unix milliseconds. All copies that nodes make of it have this time.
    pub at_ms: u64,
    /// The creation time in the request id, if it has one. All copies have this time, also those of the client.
    pub id_ms: Option<u64>,
}

/// A summary of the writes that a trail no longer lists.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Forgotten {
    /// Their highest revision.
    pub revision: Hlc,
    /// Their latest arrival in Unix milliseconds, by [`Attempt`].
    pub(super) arrived_ms: [u64; 3],
    /// Ascending ranges that cover the times of their request ids which are later than all arrivals. They are kept
    /// apart, so that one client whose clock is ahead does not block the retries of all others.
    ahead: Vec<RangeInclusive<u64>>,
}

impl Forgotten {
    /// The summary of first attempts up to `revision` that arrived up to `arrived_ms`.
    pub(super) const fn of_first_attempts(revision: Hlc, arrived_ms: u64) -> Self {
        Self { revision, arrived_ms: [arrived_ms, 0, 0], ahead: Vec::new() }
    }

    /// Whether another copy of this request may be among the forgotten writes.
    #[must_use]
    pub fn may_include(&self, Arrival { attempt, at_ms, id_ms }: Arrival) -> bool {
        let [first_ms, taken_over_ms, retried_ms] = self.arrived_ms;
        let sent_ms = id_ms.map_or(at_ms, |id_ms| id_ms.min(at_ms));
        match attempt {
            Attempt::First => {
                // A later time is from before the clocks were set back. It must not stop all writes of the key.
                let until_ms = at_ms.saturating_add(2 * CLIENT_CLOCK_ERROR_MS);
                let far_ahead_ms = id_ms.filter(|id_ms| id_ms - sent_ms > CLIENT_CLOCK_ERROR_MS);
                (at_ms..=until_ms).contains(&taken_over_ms)
                    || (sent_ms..=until_ms).contains(&retried_ms)
                    || retried_ms > 0 && far_ahead_ms.is_some_and(|id_ms| self.is_ahead(id_ms))
            }
            Attempt::TakenOver => at_ms <= first_ms.max(taken_over_ms) || sent_ms <= retried_ms,
            // An id that is this far ahead may have counted as one without a time when its first attempt arrived.
            Attempt::Retried => match id_ms.filter(|id_ms| id_ms.saturating_sub(at_ms) <= AHEAD_MAX_MS / 2) {
                Some(id_ms) => id_ms <= self.latest_arrival_ms() || self.is_ahead(id_ms),
                None => self.revision > Hlc::ZERO,
            },
        }
    }

    fn is_ahead(&self, id_ms: u64) -> bool {
        self.ahead.iter().any(|ids| ids.contains(&id_ms))
    }

    fn latest_arrival_ms(&self) -> u64 {
        self.arrived_ms.into_iter().max().unwrap_or_default()
    }

    /// The latest time of any forgotten arrival or request id.
    pub(super) fn latest_ms(&self) -> u64 {
        self.ahead.last().map_or(0, |ids| *ids.end()).max(self.latest_arrival_ms())
    }

    /// Adds a write whose request id was `ahead_ms` later than its arrival.
    pub(super) fn add(&mut self, revision: Hlc, attempt: Attempt, arrived_ms: u64, ahead_ms: u64) {
        self.revision = self.revision.max(revision);
        // The delayed first attempt of a retry may arrive as late as its id says. An id that is far ahead gets no such
        // margin, which would fail the first attempts of other clients. Its range covers it.
        let margin_ms = if attempt == Attempt::Retried && ahead_ms <= CLIENT_CLOCK_ERROR_MS { ahead_ms } else { 0 };
        let latest_ms = &mut self.arrived_ms[attempt as usize];
        *latest_ms = arrived_ms.saturating_add(margin_ms).max(*latest_ms);
        let latest_ms = self.latest_arrival_ms();
        let id_ms = arrived_ms.saturating_add(ahead_ms);
        self.ahead.retain(|ids| *ids.end() > latest_ms);
        if id_ms > latest_ms && !self.is_ahead(id_ms) {
            self.add_ahead(id_ms);
        }
    }

    fn add_ahead(&mut self, id_ms: u64) {
        let ranges = &mut self.ahead;
        ranges.insert(ranges.partition_point(|ids| *ids.end() < id_ms), id_ms..=id_ms);
        let closest = (1..ranges.len()).min_by_key(|at| ranges[*at].start() - ranges[at - 1].end());
        if ranges.len() > RANGES_MAX
            && let Some(at) = closest
        {
            ranges[at - 1] = *ranges[at - 1].start()..=*ranges[at].end();
            ranges.remove(at);
        }
    }

    /// Whether a take-over or a retry was forgotten.
    pub(super) fn has_repeats(&self) -> bool {
        self.arrived_ms[1..] != [0, 0]
    }

    /// Whether the summary needs more than the revision and the time of first attempts.
    pub(super) fn has_attempts(&self) -> bool {
        self.has_repeats() || !self.ahead.is_empty()
    }

    pub(super) fn encode_attempts(&self, out: &mut Vec<u8>) {
        let [_, taken_over_ms, retried_ms] = self.arrived_ms;
        let ranges = self.ahead.iter().flat_map(|ids| [*ids.start(), ids.end() - ids.start()]);
        for number in [taken_over_ms, retried_ms, self.ahead.len() as u64].into_iter().chain(ranges) {
            put_varint(out, number);
        }
    }

    pub(super) fn decode_attempts(&mut self, bytes: &mut Bytes) -> Result<(), MalformedContext> {
        for arrived_ms in &mut self.arrived_ms[1..] {
            *arrived_ms = get_varint(bytes)?;
        }
        for _ in 0..get_varint(bytes)? {
            let start = get_varint(bytes)?;
            let end = start.checked_add(get_varint(bytes)?).ok_or(MalformedContext)?;
            if self.ahead.len() == RANGES_MAX || self.ahead.last().is_some_and(|ids| *ids.end() >= start) {
                return Err(MalformedContext);
            }
            self.ahead.push(start..=end);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const HOUR_MS: u64 = 3_600_000;

    /// A copy that arrives `after_ms` after [`NOW_MS`], of a request whose id is `id_after_ms` after it.
    fn arrival(attempt: Attempt, after_ms: u64, id_after_ms: i64) -> Arrival {
        Arrival { attempt, at_ms: NOW_MS + after_ms, id_ms: Some(NOW_MS.saturating_add_signed(id_after_ms)) }
    }

    fn forget(arrivals: &[Arrival]) -> Forgotten {
        let mut forgotten = Forgotten::default();
        for Arrival { attempt, at_ms, id_ms } in arrivals {
            forgotten.add(Hlc(1), *attempt, *at_ms, id_ms.unwrap_or_default().saturating_sub(*at_ms));
        }
        forgotten
    }

    #[test]
    fn a_slow_clock_does_not_fail_an_attempt_that_the_client_has_sent_once() {
        let forgotten = forget(&[arrival(Attempt::First, 0, 0), arrival(Attempt::TakenOver, 1, 1)]);
        let attempts = Attempt::ALL.map(|attempt| forgotten.may_include(arrival(attempt, 2, -5_000)));
        assert_eq!(attempts, [false, false, true]);
    }

    #[test]
    fn ids_from_the_future_block_only_their_own_retries() {
        let odd = [60_000, HOUR_MS as i64].map(|ahead_ms| arrival(Attempt::First, 0, ahead_ms));
        let forgotten = forget(&[odd[0], arrival(Attempt::First, 1, 4), odd[1]]);
        assert!(!forgotten.may_include(arrival(Attempt::Retried, 120_000, 119_000)));
        assert!(forgotten.may_include(arrival(Attempt::Retried, 120_000, 60_000)));
        assert!(forgotten.may_include(arrival(Attempt::Retried, 2 * HOUR_MS, HOUR_MS as i64)));
    }

    #[test]
    fn a_retry_from_the_future_blocks_only_its_own_first_attempt() {
        let forgotten = forget(&[arrival(Attempt::Retried, 0, HOUR_MS as i64)]);
        assert!(!forgotten.may_include(arrival(Attempt::First, 1, 1)));
        assert!(forgotten.may_include(arrival(Attempt::First, 1, HOUR_MS as i64)));
    }

    #[test]
    fn first_attempts_succeed_after_the_clocks_were_set_back() {
        let ahead = [Attempt::TakenOver, Attempt::Retried].map(|attempt| arrival(attempt, HOUR_MS, 0));
        assert!(!forget(&ahead).may_include(arrival(Attempt::First, 0, 0)));
    }

    #[test]
    fn a_retry_without_a_time_is_refused_once_any_write_is_forgotten() {
        let retry = Arrival { attempt: Attempt::Retried, at_ms: NOW_MS + HOUR_MS, id_ms: None };
        assert!(!forget(&[]).may_include(retry));
        assert!(forget(&[arrival(Attempt::First, 0, 0)]).may_include(retry));
    }

    proptest! {
        /// A client with a wrong clock sends a request twice. Whichever copy is forgotten, all others are refused.
        #[test]
        fn no_copy_of_a_forgotten_write_passes(
            error_ms in -9_000i64..9_000,
            (first_ms, retry_ms) in (0u64..9_000, 0u64..9_000),
            others in prop::collection::vec((0usize..3, 0u64..9_000, -9_000i64..9_000_000), 0..20),
        ) {
            let copies = [(Attempt::First, first_ms), (Attempt::TakenOver, first_ms), (Attempt::Retried, retry_ms)];
            let copies = copies.map(|(attempt, after_ms)| arrival(attempt, after_ms, error_ms));
            let others = others.iter().map(|(kind, after_ms, id_ms)| arrival(Attempt::ALL[*kind], *after_ms, *id_ms));
            for applied in copies {
                let forgotten = forget(&[applied].into_iter().chain(others.clone()).collect::<Vec<_>>());
                for copy in copies.into_iter().filter(|copy| *copy != applied || copy.attempt != Attempt::First) {
                    prop_assert!(forgotten.may_include(copy), "{copy:?} after {applied:?}");
                }
            }
        }
    }
}
