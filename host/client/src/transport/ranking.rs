//! Orders nodes by how soon they will answer. Requests start the probes, so an idle client sends none.

use super::link::Link;
use super::speed::{DOWN_AFTER, Estimate, State, tolerated};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How often the best node is probed. All other nodes together get about as many probes.
const PROBE_PERIOD: Duration = Duration::from_millis(250);
/// A link that is this much longer than the shortest one, and a quarter more, leads to another zone.
const ZONE_MARGIN: Duration = Duration::from_micros(750);
/// A request that waits for a probe ranks the nodes again after at least this time.
const RANK_AGAIN_AFTER: Duration = Duration::from_millis(2);

/// Which of the nodes that are not slow comes first.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Prefer {
    /// The first one in the client's zone.
    Near,
    /// The first one, so that clients in all zones choose alike.
    First,
}

/// Nodes with their estimates, the best one first.
pub(crate) type Ranked<'a> = Vec<(&'a Link, Estimate)>;

/// Ranks nodes by what is known now, and starts the probes that are due. Equal nodes keep their order.
pub(crate) fn rank<'a>(links: &[&'a Link], prefer: Prefer) -> Ranked<'a> {
    let now = Instant::now();
    let mut ranked: Ranked<'_> = links.iter().map(|link| (*link, link.estimate(now))).collect();
    sort(&mut ranked, prefer);
    for (place, (link, estimate)) in ranked.iter().enumerate() {
        let period = match place {
            0 if needs_probe(estimate) => Duration::ZERO,
            0 => PROBE_PERIOD,
            _ => PROBE_PERIOD * links.len() as u32,
        };
        if estimate.unprobed_for.is_some_and(|time| time >= period) {
            link.probe(now);
        }
    }
    ranked
}

/// Ranks nodes. If the best one may have frozen, waits until it has answered a probe or lost its place.
pub(crate) async fn rank_confirmed<'a>(links: &[&'a Link], prefer: Prefer) -> Ranked<'a> {
    let mut began = None;
    loop {
        let ranked = rank(links, prefer);
        let Some((best, _)) = ranked.first().filter(|(_, estimate)| needs_probe(estimate)) else { return ranked };
        let waited = began.get_or_insert_with(Instant::now).elapsed();
        if waited > DOWN_AFTER {
            return ranked;
        }
        let _ = timeout(RANK_AGAIN_AFTER.max(waited / 8), best.probed()).await;
    }
}

fn needs_probe(estimate: &Estimate) -> bool {
    estimate.is_suspected && estimate.state != State::Down
}

fn sort<T>(nodes: &mut [(T, Estimate)], prefer: Prefer) {
    let best_state = nodes.iter().map(|(_, one)| one.state).min();
    let usable = || nodes.iter().map(|(_, one)| one).filter(|one| Some(one.state) == best_state);
    let delay_max = tolerated(usable().map(|one| one.delay).min().unwrap_or_default());
    let fast = || usable().filter(|one| one.delay <= delay_max);
    let peak_max = tolerated(fast().map(|one| one.peak.max(one.delay)).min().unwrap_or_default());
    let nearest = fast().filter(|one| one.peak <= peak_max).filter_map(|one| one.distance).min();
    let distance_max =
        if prefer == Prefer::Near { nearest.map(|nearest| nearest + nearest / 4 + ZONE_MARGIN) } else { None };
    nodes.sort_by_key(|(_, one)| {
        let is_far = one.distance.zip(distance_max).is_some_and(|(distance, max)| distance > max);
        (one.state, one.delay.max(delay_max), one.peak.max(peak_max), is_far)
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::speed::{ProbeAnswer, Speed};

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// Three nodes, and a clock that only the test moves.
    struct Nodes {
        speeds: [Speed; 3],
        now: Instant,
    }

    impl Nodes {
        fn at(round_trips_ms: [u64; 3]) -> Self {
            let mut nodes = Self { speeds: Default::default(), now: Instant::now() };
            nodes.probe(8, round_trips_ms, [0; 3]);
            nodes
        }

        fn probe(&mut self, times: u32, round_trips_ms: [u64; 3], peer_delays_ms: [u64; 3]) {
            for _ in 0..times {
                for (at, speed) in self.speeds.iter_mut().enumerate() {
                    let answer = ProbeAnswer { is_ready: true, peer_delay: ms(peer_delays_ms[at]) };
                    speed.begin_probe(self.now);
                    speed.end_probe(self.now + ms(round_trips_ms[at]), Some(answer));
                }
                self.now += PROBE_PERIOD;
            }
        }

        fn order(&self, prefer: Prefer) -> [usize; 3] {
            let mut nodes = [0, 1, 2].map(|at| (at, self.speeds[at].estimate(self.now)));
            sort(&mut nodes, prefer);
            nodes.map(|(at, _)| at)
        }
    }

    #[test]
    fn jitter_changes_no_order() {
        let mut nodes = Nodes::at([1; 3]);
        nodes.probe(3, [12, 5, 1], [3, 0, 0]);
        assert_eq!(nodes.order(Prefer::Near), [0, 1, 2]);
    }

    #[test]
    fn a_node_that_was_late_is_avoided_for_some_seconds() {
        for (round_trips_ms, peer_delays_ms) in [([200, 1, 1], [0; 3]), ([1; 3], [200, 0, 0])] {
            let mut nodes = Nodes::at([1; 3]);
            nodes.probe(1, round_trips_ms, peer_delays_ms);
            assert_eq!(nodes.order(Prefer::First), [1, 2, 0]);
            nodes.probe(20, [1; 3], [0; 3]);
            assert_eq!(nodes.order(Prefer::First), [1, 2, 0]);
            nodes.probe(20, [1; 3], [0; 3]);
            assert_eq!(nodes.order(Prefer::First), [0, 1, 2]);
        }
    }

    #[test]
    fn requests_stay_in_their_zone_and_their_site() {
        let zones = Nodes::at([3, 3, 1]);
        assert_eq!([zones.order(Prefer::Near), zones.order(Prefer::First)], [[2, 0, 1], [0, 1, 2]]);
        let mut sites = Nodes::at([70, 70, 1]);
        sites.probe(1, [70, 70, 1], [70; 3]);
        assert_eq!(sites.order(Prefer::First), [2, 0, 1]);
    }

    #[test]
    fn a_late_call_raises_a_suspicion_that_only_a_late_probe_confirms() {
        let mut nodes = Nodes::at([1; 3]);
        assert!(!nodes.speeds[0].estimate(nodes.now).is_suspected);
        nodes.speeds[0].sent(nodes.now);
        nodes.now += ms(20);
        assert!(nodes.speeds[0].estimate(nodes.now).is_suspected);
        assert_eq!(nodes.order(Prefer::Near), [0, 1, 2]);
        nodes.speeds[0].begin_probe(nodes.now);
        nodes.now += ms(20);
        assert_eq!(nodes.order(Prefer::Near), [1, 2, 0]);
    }

    #[test]
    fn a_probe_behind_large_values_does_not_count() {
        let mut nodes = Nodes::at([1; 3]);
        nodes.speeds[0].carries_bulk(nodes.now);
        nodes.probe(1, [200, 1, 1], [0; 3]);
        assert_eq!(nodes.order(Prefer::Near), [0, 1, 2]);
    }

    #[test]
    fn a_node_whose_peers_are_frozen_ranks_before_them() {
        let mut nodes = Nodes::at([1; 3]);
        nodes.probe(1, [1; 3], [0, 0, 60_000]);
        nodes.speeds[0].begin_probe(nodes.now);
        nodes.speeds[1].begin_probe(nodes.now);
        nodes.now += ms(800);
        assert_eq!(nodes.order(Prefer::Near), [2, 0, 1]);
    }
}
