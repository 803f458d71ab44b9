//! Lets the waiting work of different keys take turns by cost (start-time fair queuing).

use alloc::collections::BTreeMap;

/// The units of virtual time in one unit of cost. They let many keys share a small cost without rounding it away.
const SCALE: u128 = 1 << 24;

/// When a piece of work is due, in virtual time. Work is served by its turn, and then in order of arrival.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Turn(u128);

/// The waiting work of one key.
#[derive(Debug)]
struct Backlog {
    next: Turn,
    cost: u64,
    pieces: u64,
}

/// Gives out turns, so that all keys with waiting work get equal shares. The work of one key keeps its order.
#[derive(Debug)]
pub struct Turns<K> {
    now: Turn,
    keys: BTreeMap<K, Backlog>,
    cost: u64,
    pieces: u64,
}

impl<K> Default for Turns<K> {
    fn default() -> Self {
        Self { now: Turn::default(), keys: BTreeMap::new(), cost: 0, pieces: 0 }
    }
}

impl<K: Ord> Turns<K> {
    /// Adds a piece of waiting work.
    pub fn enter(&mut self, key: K, cost: u64) -> Turn {
        let backlog = self.keys.entry(key).or_insert(Backlog { next: self.now, cost: 0, pieces: 0 });
        let turn = backlog.next.max(self.now);
        backlog.next = Turn(turn.0 + u128::from(cost) * SCALE);
        backlog.cost += cost;
        backlog.pieces += 1;
        self.cost += cost;
        self.pieces += 1;
        turn
    }

    /// Removes work that begins now.
    pub fn serve(&mut self, key: &K, cost: u64, turn: Turn) {
        let share = u128::from(cost) * SCALE / self.keys.len().max(1) as u128;
        self.now = Turn(self.now.max(turn).0 + share);
        self.withdraw(key, cost);
    }

    /// Removes work that will not begin.
    pub fn withdraw(&mut self, key: &K, cost: u64) {
        let Some(backlog) = self.keys.get_mut(key) else { return };
        backlog.cost -= cost;
        backlog.pieces -= 1;
        self.cost -= cost;
        self.pieces -= 1;
        if backlog.pieces == 0 {
            self.keys.remove(key);
        }
    }

    /// Estimates the cost of all work that would be served before further work of `key`.
    pub(super) fn cost_before(&self, key: &K) -> u64 {
        self.cost_before_key_with(self.keys.get(key).map_or(0, |backlog| backlog.cost))
    }

    /// [`Self::cost_before`] for a key that has the cost `own` waiting.
    pub(super) fn cost_before_key_with(&self, own: u64) -> u64 {
        // Each key gets one turn, and then at most as much as this one has waiting.
        let mean = self.cost / self.pieces.max(1);
        self.cost.min((own + mean).saturating_mul(self.keys.len() as u64))
    }

    /// The key with the most waiting cost, if it has several pieces and at least a quarter of all cost.
    pub(super) fn busiest(&self) -> Option<&K> {
        let (key, backlog) = self.keys.iter().max_by_key(|(_, backlog)| backlog.cost)?;
        (backlog.pieces > 1 && backlog.cost * 4 >= self.cost).then_some(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::String;
    use alloc::vec::Vec;

    /// The order in which work is served that has all arrived at once.
    fn served(work: &[(char, u64)]) -> String {
        let mut turns = Turns::default();
        let mut queue: Vec<_> = work.iter().map(|&(key, cost)| (turns.enter(key, cost), key)).collect();
        queue.sort_by_key(|(turn, _)| *turn);
        queue.into_iter().map(|(_, key)| key).collect()
    }

    #[test]
    fn keys_take_turns_by_cost() {
        assert_eq!(served(&[('A', 3), ('A', 3), ('b', 1), ('b', 1), ('b', 1), ('b', 1), ('c', 9)]), "AbcbbAb");
    }

    #[test]
    fn a_stream_of_new_keys_does_not_starve_a_busy_one() {
        let mut turns = Turns::default();
        let mut queue: Vec<_> = (0..3).map(|_| (turns.enter(0, 1), 0)).collect();
        let mut newcomers = 0;
        while queue.iter().any(|(_, key)| *key == 0) {
            newcomers += 1;
            assert!(newcomers <= 10, "the busy key still waits");
            queue.push((turns.enter(newcomers, 1), newcomers));
            queue.sort_by_key(|(turn, _)| *turn);
            let (turn, key) = queue.remove(0);
            turns.serve(&key, 1, turn);
        }
    }

    #[test]
    fn a_new_key_waits_for_all_single_requests_but_not_for_the_backlog_of_a_hot_key() {
        let (mut uniform, mut hot) = (Turns::default(), Turns::default());
        for key in 0..100 {
            uniform.enter(key, 5);
            hot.enter(0, 5);
        }
        assert_eq!([uniform.cost_before(&100), hot.cost_before(&100), hot.cost_before(&0)], [500, 5, 500]);
        assert_eq!([uniform.busiest(), hot.busiest()], [None, Some(&0)]);
    }
}
