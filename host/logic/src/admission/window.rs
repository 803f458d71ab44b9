//! Limits the running work of one flow to what the cluster finishes without long queues.
//!
//! A flow has no limit until most of its requests are slow. By Little's law, it then needs its rate times its target
//! latency in flight. More would only wait at the owners, where nothing can be refused cheaply any more.

use crate::model::time::MonoUs;
use alloc::collections::VecDeque;

/// A request is slow if it takes twice the latency without load, plus this time. That is also the target of reads.
pub(super) const SLACK_US: u64 = 20_000;
/// The slack in the target latency of writes. They become cheaper in large group commits.
pub const WRITE_SLACK_US: u64 = 100_000;
/// Queues may take the time that a deadline leaves, divided by this.
const QUEUES_DIVISOR: u64 = 3;
/// A request counts against the window for one or two periods of this many target latencies. One that runs longer
/// waits for a failed node or for its turn, and must not hold up those that don't.
const PERIOD_TARGETS: u64 = 4;
/// A full window grows by its minimum divided by this in each interval, so that competing flows become equal.
const GROWTH_DIVISOR: u64 = 4;
/// The rate of a flow is measured over about this time.
const RATE_US: u64 = 1_000_000;
/// A slow flow's window follows its rate in about this many intervals. Owners answer in bursts, so the rate of a single
/// interval would make the window swing between its minimum and twice the right size.
const RECENT_INTERVALS: u64 = 8;
/// In a slow start, each served request makes room for this many more, apart from the one that takes its place.
const SLOW_START_GROWTH: u64 = 2;

/// What a window must know about a request when it ends.
#[derive(Clone, Copy, Debug)]
pub struct Started {
    cost: u64,
    at: MonoUs,
    deadline: MonoUs,
    period: u64,
    /// Whether so little of the flow was running that it can't have caused a queue.
    is_unloaded: bool,
}

impl Started {
    pub(super) const fn deadline(&self) -> MonoUs {
        self.deadline
    }

    /// Measures the latency only from `now` on, because the request has waited for its client so far.
    pub const fn restart_clock(&mut self, now: MonoUs) {
        self.at = now;
    }
}

/// The requests that were served in one interval. All sums are weighted by cost.
#[derive(Clone, Copy, Debug, Default)]
struct Interval {
    began: MonoUs,
    cost: u64,
    slow: u64,
    /// The cost of the requests that have missed their deadlines. It is not part of the other sums.
    missed: u64,
    unloaded: u64,
    latency_us: u64,
    target_us: u64,
    /// Whether a request had to wait, so that the flow was served at its highest rate.
    was_full: bool,
}

/// The cost that a flow has finished while its requests had to wait.
#[derive(Clone, Copy, Debug)]
struct Rate {
    since: MonoUs,
    cost: u64,
    us: u64,
}

/// The work of the last few intervals. Its quotient is the window that keeps their rate at the target latency.
#[derive(Clone, Copy, Debug, Default)]
struct Recent {
    /// The sum of the target latencies of the served requests, weighted by cost.
    target_us: u64,
    us: u64,
}

impl Recent {
    /// Adds an interval, and lets the earlier ones fade so that all cover `horizon_us` at most.
    fn add(&mut self, interval: Self, horizon_us: u64) {
        let kept_us = self.us.min(horizon_us.saturating_sub(interval.us));
        let kept = u128::from(self.target_us) * u128::from(kept_us) / u128::from(self.us.max(1));
        *self = Self { target_us: kept as u64 + interval.target_us, us: kept_us + interval.us };
    }
}

/// The wait for a flow's window.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Wait {
    expected_us: u64,
    /// For how long requests have had to wait.
    lasted_us: u64,
    limited_target_us: u64,
}

/// How much of `left_us` a request can spend before it starts, if its flow is limited to `target_us`. Latencies spread,
/// so it keeps twice the target.
fn spare_us(left_us: u64, target_us: u64) -> u64 {
    left_us.saturating_sub(2 * target_us).max(left_us / 4)
}

impl Wait {
    /// Whether a request that has `left_us` is refused at once.
    ///
    /// The estimate keeps a margin to the longest wait, so that few requests wait in vain. And the longer a request may
    /// wait, the longer a queue must have lasted to be more than a burst.
    pub(super) fn is_too_long(self, left_us: u64) -> bool {
        self.expected_us > spare_us(left_us, self.limited_target_us) / 4 && self.lasted_us >= left_us / 12
    }
}

/// The congestion window of one flow.
#[derive(Debug)]
pub struct Window {
    min: u64,
    slack_us: u64,
    /// The mean target latency of the last interval, while the flow has a limit.
    limited_target_us: u64,
    limit: Option<u64>,
    /// The latency without load. `None` until a request was served.
    base_us: Option<u64>,
    running: u64,
    /// The running cost that has started in the current period, and in the one before.
    counted: [u64; 2],
    /// The cost that was served in the same two periods.
    served: [u64; 2],
    period: u64,
    period_ends: MonoUs,
    /// The writes that have missed their deadlines, each with the time until which it still counts.
    overdue: VecDeque<(MonoUs, Started)>,
    interval: Interval,
    recent: Recent,
    /// When the flow was last slow because of its load, or full. Its limit outlasts a short calm.
    last_loaded: MonoUs,
    rate: Option<Rate>,
}

impl Window {
    /// A window that never limits the running cost to less than `min`. Its target is twice the latency without load,
    /// plus `slack_us`.
    #[must_use]
    pub fn new(min: u64, slack_us: u64) -> Self {
        Self {
            min,
            slack_us,
            limited_target_us: 0,
            limit: None,
            base_us: None,
            running: 0,
            counted: [0; 2],
            served: [0; 2],
            period: 0,
            period_ends: 0,
            overdue: VecDeque::new(),
            interval: Interval::default(),
            recent: Recent::default(),
            last_loaded: 0,
            rate: None,
        }
    }

    pub(super) const fn limit(&self) -> Option<u64> {
        self.limit
    }

    /// The time at which running requests stop counting, so that others may start.
    pub(super) fn next_wake(&self) -> MonoUs {
        self.overdue.front().map_or(self.period_ends, |(until, _)| self.period_ends.min(*until))
    }

    /// Whether a request may start. The flow may run the cost `share` in any case.
    #[must_use]
    pub fn is_open(&self, share: u64) -> bool {
        self.limit.is_none_or(|limit| self.counted[0] + self.counted[1] < limit.max(share))
    }

    /// Whether a request may start that is only expected to cost `expected`. A burst of such requests begins with the
    /// smallest window, and grows as their answers confirm the estimate.
    ///
    /// If requests hang and none is served, they may be far larger than expected. Then one more starts at a time.
    pub(super) const fn allows_estimate(&self, expected: u64) -> bool {
        let (counted, served) = (self.counted[0] + self.counted[1], self.served[0] + self.served[1]);
        let is_stalled = self.running > counted && served == 0;
        if is_stalled { counted == 0 } else { counted < self.min * expected + SLOW_START_GROWTH * served }
    }

    /// Notes that a request has had to wait.
    pub const fn note_waiting(&mut self) {
        self.interval.was_full = true;
    }

    /// The wait behind `cost`. `None` unless requests have had to wait in the last interval.
    pub(super) fn wait_behind(&self, now: MonoUs, cost: u64) -> Option<Wait> {
        let rate = self.rate?;
        let expected_us = cost.saturating_mul(rate.us).checked_div(rate.cost)?;
        Some(Wait { expected_us, lasted_us: now.saturating_sub(rate.since), limited_target_us: self.limited_target_us })
    }

    /// How much of `left_us` a request can spend before it starts.
    #[must_use]
    pub fn spare_us(&self, left_us: u64) -> u64 {
        spare_us(left_us, self.limited_target_us)
    }

    /// Counts a request until [`Self::end`].
    pub fn start(&mut self, now: MonoUs, cost: u64, deadline: MonoUs) -> Started {
        let is_unloaded = self.running < self.min;
        self.running += cost;
        self.counted[0] += cost;
        Started { cost, at: now, deadline, period: self.period, is_unloaded }
    }

    /// Ends a request. Only one that `was_served` tells anything about the load: others may have met a failed node.
    pub fn end(&mut self, now: MonoUs, started: Started, was_served: bool) {
        let Started { cost, at, deadline, is_unloaded, .. } = started;
        if was_served {
            let latency_us = now.saturating_sub(at);
            let base_us = *self.base_us.get_or_insert(latency_us);
            // A short deadline leaves less time for queues.
            let queues_us = deadline.saturating_sub(at + base_us) / QUEUES_DIVISOR;
            let target_us = base_us + queues_us.min(base_us + self.slack_us);
            let is_slow = latency_us > self.slow_us().min(target_us);
            // The first request of a burst starts alone, but is committed together with the others.
            let is_unloaded = is_unloaded && self.running - cost < self.min;
            let interval = &mut self.interval;
            interval.cost += cost;
            interval.slow += if is_slow { cost } else { 0 };
            interval.unloaded += if is_unloaded { cost } else { 0 };
            interval.latency_us += cost * latency_us;
            interval.target_us += cost * target_us;
        }
        self.stop_counting(started);
        self.advance(now);
        self.served[0] += if was_served { cost } else { 0 };
    }

    /// Ends a request that has missed its deadline. If its work `goes_on` at the owners, it counts for one more target
    /// latency. Otherwise short deadlines would let requests start faster than the owners finish them, and all be late.
    pub(super) fn miss(&mut self, now: MonoUs, started: Started, goes_on: bool) {
        self.interval.missed += started.cost;
        if goes_on {
            self.overdue.push_back((now + self.target_us(), started));
        } else {
            self.stop_counting(started);
        }
        self.advance(now);
    }

    fn stop_counting(&mut self, Started { cost, period, .. }: Started) {
        self.running -= cost;
        if let Some(counted) = self.counted.get_mut((self.period - period) as usize) {
            *counted -= cost;
        }
    }

    /// Ends the period and the interval if their time is over.
    pub fn advance(&mut self, now: MonoUs) {
        while let Some((_, started)) = self.overdue.pop_front_if(|(until, _)| *until <= now) {
            self.stop_counting(started);
        }
        if now >= self.period_ends {
            let period_us = PERIOD_TARGETS * self.target_us();
            let was_idle = now >= self.period_ends + period_us;
            self.period += 1;
            self.counted = [0, self.counted[0]];
            self.served = [0, if was_idle { 0 } else { self.served[0] }];
            self.period_ends = now + period_us;
        }
        // Requests that take longer than the interval must not look as if one interval had been enough for them.
        let has_result = self.interval.cost + self.interval.missed > 0 || self.running == 0;
        if has_result && now >= self.interval.began + self.target_us() {
            let ended = core::mem::replace(&mut self.interval, Interval { began: now, ..Interval::default() });
            self.measure_rate(now, &ended);
            self.adapt(now, &ended);
        }
    }

    fn slow_us(&self) -> u64 {
        2 * self.base_us.unwrap_or(0) + SLACK_US
    }

    /// The current target latency, which is also the length of an interval. Without a limit it is short, so that an
    /// overload is noticed soon.
    pub(super) fn target_us(&self) -> u64 {
        self.slow_us().max(self.limited_target_us)
    }

    fn measure_rate(&mut self, now: MonoUs, ended: &Interval) {
        if !ended.was_full {
            self.rate = None;
            return;
        }
        let rate = self.rate.get_or_insert(Rate { since: now, cost: 0, us: 0 });
        if rate.us > RATE_US && rate.cost > 1 {
            (rate.cost, rate.us) = (rate.cost / 2, rate.us / 2);
        }
        rate.cost += ended.cost;
        rate.us += now - ended.began;
    }

    fn adapt(&mut self, now: MonoUs, ended: &Interval) {
        let is_slow = (ended.slow + ended.missed) * 2 > ended.cost + ended.missed;
        let is_unloaded = ended.unloaded * 2 > ended.cost + ended.missed;
        if let Some(mean_us) = ended.latency_us.checked_div(ended.cost) {
            // A flow that is slow without a load of its own has a longer path now, such as a slower disk.
            let most_us = if is_slow && is_unloaded { self.slow_us() } else { self.base_us.unwrap_or(mean_us) };
            self.base_us = Some(mean_us.min(most_us));
        }
        let last = Recent { target_us: ended.target_us, us: now - ended.began };
        let horizon_us = RECENT_INTERVALS * self.target_us();
        // Without load, the rate tells only how much the cluster can serve at least.
        if !is_slow && !ended.was_full {
            self.recent = Recent::default();
        }
        if is_slow || ended.cost > 0 {
            self.recent.add(last, horizon_us);
        }
        let needed = |Recent { target_us, us }| (target_us / us + self.min / GROWTH_DIVISOR).max(self.min);
        if is_slow && !is_unloaded {
            (self.limit, self.last_loaded) = (Some(needed(self.recent)), now);
        } else if ended.was_full {
            self.limit = self.limit.map(|limit| needed(last).max(limit + self.min / GROWTH_DIVISOR));
            self.last_loaded = now;
        } else if now >= self.last_loaded + horizon_us {
            self.limit = None;
        }
        let target_us = ended.target_us.checked_div(ended.cost).unwrap_or(self.limited_target_us);
        self.limited_target_us = self.limit.map_or(0, |_| target_us);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    const MIN: u64 = 32;
    const MS: u64 = 1_000;

    /// A cluster that serves one request after the other, behind a link, and a window in front of it.
    struct Path {
        window: Window,
        now: MonoUs,
        service_us: u64,
        link_us: u64,
        free_at: MonoUs,
        running: VecDeque<(MonoUs, Started)>,
    }

    impl Path {
        /// A path that has served one request without load.
        fn new(service_us: u64, link_us: u64) -> Self {
            let mut window = Window::new(MIN, SLACK_US);
            let first = window.start(0, 1, 5_000 * MS);
            window.end(service_us + link_us, first, true);
            Self { window, now: service_us + link_us, service_us, link_us, free_at: 0, running: VecDeque::new() }
        }

        /// Offers requests at a constant rate. Returns the number that were served, and the latency of the last one.
        fn offer(&mut self, per_ms: u64, for_ms: u64) -> (u64, u64) {
            let (mut served, mut latency_us) = (0, 0);
            for _ in 0..for_ms {
                self.now += MS;
                while let Some((_, started)) = self.running.pop_front_if(|(ends, _)| *ends <= self.now) {
                    self.window.end(self.now, started, true);
                    (served, latency_us) = (served + 1, self.now - started.at);
                }
                self.window.advance(self.now);
                for _ in 0..per_ms {
                    if !self.window.is_open(0) {
                        self.window.note_waiting();
                        break;
                    }
                    self.free_at = self.free_at.max(self.now) + self.service_us;
                    let started = self.window.start(self.now, 1, self.now + 5_000 * MS);
                    self.running.push_back((self.free_at + self.link_us, started));
                }
            }
            (served, latency_us)
        }
    }

    #[test]
    fn a_flow_below_the_capacity_has_no_limit_however_long_its_link_is() {
        for link_us in [0, 150 * MS] {
            let mut path = Path::new(100, link_us);
            path.offer(8, 3_000);
            assert_eq!(path.window.limit(), None);
        }
    }

    #[test]
    fn an_overload_is_served_at_the_full_rate_with_a_short_queue() {
        for (per_ms, link_us) in [(20, 0), (100, 0), (20, 150 * MS), (100, 150 * MS)] {
            let mut path = Path::new(100, link_us);
            path.offer(per_ms, 20_000);
            let (served, latency_us) = path.offer(per_ms, 2_000);
            assert!(served >= 19_000, "{served} of 20,000 at {per_ms} a millisecond behind {link_us} us");
            assert!(latency_us < 3 * link_us + 2 * SLACK_US, "{latency_us} us behind {link_us} us");
            let time_us = path.window.wait_behind(path.now, 1_000).unwrap().expected_us;
            assert!(time_us.abs_diff(100 * MS) < 10 * MS, "{time_us} us for 1,000 requests");
        }
    }

    #[test]
    fn overloaded_writes_fill_their_longer_target() {
        let mut path = Path::new(100, 0);
        path.window.slack_us = WRITE_SLACK_US;
        path.offer(20, 5_000);
        let (served, latency_us) = path.offer(20, 2_000);
        assert!(served >= 19_000 && latency_us.abs_diff(WRITE_SLACK_US) < 10 * MS, "{served} after {latency_us} us");
    }

    #[test]
    fn a_request_keeps_the_time_that_a_limited_flow_needs_to_serve_it() {
        let mut path = Path::new(100, 0);
        assert_eq!(path.window.spare_us(100 * MS), 100 * MS);
        path.offer(20, 1_000);
        assert_eq!([40, 100].map(|left| path.window.spare_us(left * MS) / MS), [10, 59]);
    }

    #[test]
    fn a_path_that_has_become_longer_gets_its_rate_back() {
        let mut path = Path::new(100, MS);
        path.offer(8, 1_000);
        path.link_us = 100 * MS;
        path.offer(8, 10_000);
        assert!(path.offer(8, 1_000).0 >= 7_900);
    }

    #[test]
    fn the_limit_ends_with_the_overload() {
        let mut path = Path::new(100, 0);
        path.offer(20, 1_000);
        assert!(path.window.limit().is_some());
        path.offer(1, 100);
        assert!(path.window.limit().is_some(), "the flood may have paused only in its sockets");
        assert_eq!(path.window.wait_behind(path.now, 1), None);
        path.offer(1, 200);
        assert_eq!(path.window.limit(), None);
    }

    #[test]
    fn a_pause_of_the_owners_does_not_close_the_window() {
        let mut path = Path::new(100, 0);
        path.offer(20, 1_000);
        let before = path.window.limit().unwrap();
        path.running.iter_mut().for_each(|(ends, _)| *ends += 40 * MS);
        path.free_at += 40 * MS;
        for _ in 0..500 {
            path.offer(20, 1);
            assert!(path.window.limit() > Some(before / 2), "{:?} after {before}", path.window.limit());
        }
    }

    #[test]
    fn the_first_request_of_a_slow_burst_does_not_raise_the_latency_without_load() {
        let (mut window, now) = (Path::new(100, 0).window, 100 * MS);
        window.advance(now);
        let burst = [(); 100].map(|()| window.start(now, 1, now + 5_000 * MS));
        window.end(now + 200 * MS, burst[0], true);
        assert_eq!(window.base_us, Some(100));
    }

    #[test]
    fn writes_that_all_miss_their_deadlines_close_the_window_and_keep_it_closed_for_a_while() {
        let (mut window, now) = (Window::new(MIN, SLACK_US), 0);
        let (deadline, started) = (now + 30 * MS, [(); 100].map(|()| window.start(now, 1, now + 30 * MS)));
        started.into_iter().for_each(|one| window.miss(deadline, one, true));
        assert_eq!((window.limit(), window.is_open(0)), (Some(MIN), false));
        window.note_waiting();
        window.advance(deadline + window.target_us());
        assert!(window.is_open(0) && window.running == 0);
    }

    #[test]
    fn a_slow_start_triples_in_each_round_trip_and_begins_again_after_a_pause() {
        let mut window = Window::new(MIN, SLACK_US);
        let mut round_trip = |now| {
            window.advance(now);
            let start = || window.allows_estimate(1).then(|| window.start(now, 1, now + 5_000 * MS));
            let started = Vec::from_iter(core::iter::from_fn(start));
            started.iter().for_each(|one| window.end(now + MS, *one, true));
            started.len()
        };
        assert_eq!([0, MS, 2 * MS, 1_000 * MS].map(&mut round_trip), [32, 96, 288, 32]);
    }

    #[test]
    fn a_slow_start_whose_requests_hang_goes_on_with_single_ones_until_one_is_served() {
        let mut window = Window::new(MIN, SLACK_US);
        let burst = |window: &mut Window, now| {
            window.advance(now);
            let start = || window.allows_estimate(1).then(|| window.start(now, 1, now + 5_000 * MS));
            Vec::from_iter(core::iter::from_fn(start))
        };
        let begun = [0, 100, 200, 300, 400].map(|ms| burst(&mut window, ms * MS));
        assert_eq!(begun.each_ref().map(Vec::len), [32, 0, 1, 0, 1]);
        window.end(401 * MS, begun[4][0], true);
        assert_eq!(burst(&mut window, 401 * MS).len(), 34);
    }

    #[test]
    fn requests_that_hang_stop_counting() {
        let mut path = Path::new(100, 0);
        path.offer(20, 1_000);
        let Path { mut window, now, .. } = path;
        while window.is_open(0) {
            window.start(now, 1, now);
        }
        for _ in 0..2 {
            window.note_waiting();
            window.advance(window.next_wake());
        }
        assert!(window.is_open(0));
    }
}
