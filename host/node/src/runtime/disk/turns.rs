//! Whose writes come next.
//!
//! One thread writes for all keyspaces, and runs their plugins meanwhile. So a slow plugin of one keyspace could make
//! all others wait. Here each keyspace has a budget of that thread's time: its writes are done in slices, and while
//! other keyspaces write as well, it rests after each slice.

use mks_logic::model::id::KeyspaceId;
use mks_logic::port::{ResolverHash, Role};
use mks_logic::protocol::job::WriteJob;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// Time that the plugins of all such keyspaces may take in one commit, ...
const SLICE: Duration = Duration::from_millis(2);
/// ... and while no other keyspace has writes.
const SLICE_ALONE: Duration = Duration::from_millis(20);
/// A keyspace rests if its plugin took this long, ...
const LONG: Duration = Duration::from_millis(1);
/// ... and so many times as long, ...
const REST: u32 = 4;
/// ... but no longer than this.
const REST_MAX: Duration = Duration::from_secs(1);
/// A keyspace counts as busy for so long after a write.
const BUSY: Duration = Duration::from_secs(1);
/// What a write costs before it was measured: the first slice has one.
const COST_FIRST: Duration = SLICE_ALONE;
/// What is known of a keyspace without writes is forgotten after this.
const FORGET: Duration = Duration::from_secs(60);
/// Most writes of a slice.
const WRITES_MAX: usize = 512;

/// One keyspace.
struct Line {
    /// Its writes, each with the number of its arrival.
    waiting: VecDeque<(u64, WriteJob)>,
    /// Time that the plugin takes for one write.
    cost: Duration,
    rest_until: Instant,
    used: Instant,
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct Turns {
    lines: BTreeMap<KeyspaceId, Line>,
    /// The keyspaces of the latest writes, and when those came: the latest one, and another one.
    latest: [Option<(KeyspaceId, Instant)>; 2],
    /// The node stops: no keyspace rests.
    pub(super) hurries: bool,
}

impl Turns {
    /// A write has arrived. It is returned if it needs no turn.
    pub(super) fn take(&mut self, now: Instant, arrival: u64, job: WriteJob) -> Option<WriteJob> {
        let keyspace = job.key.keyspace;
        if self.latest[0].is_some_and(|(latest, _)| latest != keyspace) {
            self.latest[1] = self.latest[0];
        }
        self.latest[0] = Some((keyspace, now));
        let runs_code = matches!(job.policy.role, Role::DataType | Role::Settler);
        if !runs_code && !self.lines.contains_key(&keyspace) {
            return Some(job);
        }
        self.line(now, keyspace).waiting.push_back((arrival, job));
        None
    }

    fn line(&mut self, now: Instant, keyspace: KeyspaceId) -> &mut Line {
        let new = || Line { waiting: VecDeque::new(), cost: COST_FIRST, rest_until: now, used: now };
        self.lines.entry(keyspace).or_insert_with(new)
    }

    /// Whether another keyspace has written lately.
    fn has_others(&self, now: Instant, keyspace: KeyspaceId) -> bool {
        let others = self.latest.iter().flatten().filter(|(latest, _)| *latest != keyspace);
        others.map(|(_, at)| *at).any(|at| now < at + BUSY)
    }

    /// The writes whose turn it is.
    pub(super) fn due(&mut self, now: Instant) -> Vec<WriteJob> {
        let waits = |line: &Line| !line.waiting.is_empty();
        let mut order: Vec<(Instant, KeyspaceId)> =
            self.lines.iter().filter(|(_, line)| waits(line)).map(|(id, line)| (line.rest_until, *id)).collect();
        order.sort_unstable();
        let (mut due, mut spent) = (Vec::new(), Duration::ZERO);
        for (rest_until, keyspace) in order {
            let has_others = !self.hurries && self.has_others(now, keyspace);
            let slice = if has_others { SLICE } else { SLICE_ALONE };
            let Some(line) = self.lines.get_mut(&keyspace).filter(|_| !has_others || rest_until <= now) else {
                continue;
            };
            while due.is_empty() || spent + line.cost <= slice && due.len() < WRITES_MAX {
                let Some((_, job)) = line.waiting.pop_front() else { break };
                due.push(job);
                spent += line.cost;
            }
        }
        due
    }

    /// When a keyspace may have a turn; `None`: none waits.
    pub(super) fn wake(&self) -> Option<Instant> {
        self.lines.values().filter(|line| !line.waiting.is_empty()).map(|line| line.rest_until).min()
    }

    /// The number of the oldest write that waits.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.lines.values().filter_map(|line| line.waiting.front()).map(|(arrival, _)| *arrival).min()
    }

    /// These writes were committed, and the plugins took so long for them.
    pub(super) fn committed(&mut self, now: Instant, writes: &[(KeyspaceId, ResolverHash)], took: &Costs) {
        let mut of_code: BTreeMap<ResolverHash, u32> = BTreeMap::new();
        let mut of_both: BTreeMap<(KeyspaceId, ResolverHash), u32> = BTreeMap::new();
        for write in writes {
            *of_code.entry(write.1).or_default() += 1;
            *of_both.entry(*write).or_default() += 1;
        }
        for ((keyspace, code), writes) in of_both {
            // Two keyspaces may have the same plugin.
            let each = took.get(&code).copied().unwrap_or_default() / of_code[&code];
            let all = each * writes;
            if all < LONG && !self.lines.contains_key(&keyspace) {
                continue;
            }
            let line = self.line(now, keyspace);
            // It follows a higher cost at once, and a lower one step by step.
            line.cost = each.max(line.cost / 2);
            line.used = now;
            line.rest_until = if all < LONG { now } else { now + (all * REST).min(REST_MAX) };
        }
        self.lines.retain(|_, line| !line.waiting.is_empty() || now < line.used + FORGET);
    }
}

/// Time that each plugin has taken.
pub(super) type Costs = BTreeMap<ResolverHash, Duration>;

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::context::Context;
    use mks_logic::model::id::{Dot, Epoch, Key};
    use mks_logic::model::time::Hlc;
    use mks_logic::model::version::Version;
    use mks_logic::port::{Durability, Policy};
    use mks_logic::protocol::job::JobId;

    const SLOW: (KeyspaceId, ResolverHash) = (KeyspaceId(1), ResolverHash([1; 32]));
    const PLAIN: (KeyspaceId, ResolverHash) = (KeyspaceId(2), ResolverHash([2; 32]));

    fn write((keyspace, resolver): (KeyspaceId, ResolverHash), role: Role) -> WriteJob {
        let (dot, epoch) = (Dot::default(), Epoch(1));
        WriteJob {
            job: JobId(1),
            key: Key { keyspace, partition_key: "k".into(), sort_key: "".into() },
            version: Version { dot, written: Hlc(1), epoch, expires_ms: 0, digest: 0, value: None },
            past: Context::default(),
            mint: None,
            fresh: true,
            durability: Durability::Os,
            policy: Policy { resolver, causal: false, role },
            replaces: false,
            beside: Vec::new(),
            apply: None,
            receipt: None,
        }
    }

    /// Writes of the slow keyspace that are done within a second, if each costs so much and enough of them wait, and
    /// the longest time that they take in one commit.
    fn served(cost: Duration, with_others: bool) -> (usize, Duration) {
        let begin = Instant::now();
        let (mut turns, mut now, mut served, mut longest) = (Turns::default(), begin, 0, Duration::ZERO);
        while now < begin + Duration::from_secs(1) {
            for arrival in 0..20 {
                assert!(turns.take(now, arrival, write(SLOW, Role::Settler)).is_none());
            }
            if with_others {
                assert!(turns.take(now, 0, write(PLAIN, Role::Resolver)).is_some(), "it never waits for a turn");
            }
            let due = turns.due(now).len();
            let took = cost * due as u32;
            (now, served, longest) = (now + took + Duration::from_micros(500), served + due, longest.max(took));
            turns.committed(now, &vec![SLOW; due], &Costs::from([(SLOW.1, took)]));
        }
        (served, longest)
    }

    #[test]
    fn a_slow_plugin_takes_a_fifth_of_the_time_that_others_need() {
        let (served, longest) = served(Duration::from_micros(500), true);
        assert!((350..=450).contains(&served) && longest <= SLICE, "{served} writes, {longest:?}");
        let (served, longest) = self::served(Duration::from_millis(10), true);
        assert!((15..=25).contains(&served) && longest <= Duration::from_millis(10), "{served} writes, {longest:?}");
    }

    #[test]
    fn alone_it_may_take_all_of_it() {
        let (served, longest) = served(Duration::from_micros(500), false);
        assert!(served > 1_800 && longest <= SLICE_ALONE, "{served} writes, {longest:?}");
    }

    #[test]
    fn what_arrived_first_is_known_and_no_keyspace_rests_in_a_node_that_stops() {
        let (mut turns, now) = (Turns::default(), Instant::now());
        assert!(turns.take(now, 0, write(PLAIN, Role::Resolver)).is_some());
        turns.take(now, 7, write(SLOW, Role::DataType));
        turns.committed(now, &[SLOW], &Costs::from([(SLOW.1, Duration::from_secs(5))]));
        assert_eq!((turns.oldest(), turns.wake(), turns.due(now).len()), (Some(7), Some(now + REST_MAX), 0));
        turns.hurries = true;
        assert_eq!((turns.due(now).len(), turns.oldest(), turns.wake()), (1, None, None));
    }
}
