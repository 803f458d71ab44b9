//! Comparisons that an operator asked for, or that repeat one that could not end. What passes is waited out: the other
//! owner is busy, or in another epoch for a moment.

use super::{Pair, ROUNDS_MAX};
use crate::model::id::PartitionId;
use crate::model::time::MonoUs;
use crate::node::{Node, Step};
use alloc::collections::{BTreeSet, VecDeque};

/// How long a comparison waits that another owner refused for now, microseconds.
const PAUSE_US: u64 = 100_000;

#[derive(Debug)]
struct Demand {
    pair: Pair,
    /// How often it may be repeated.
    rounds: u8,
    from: MonoUs,
}

/// The comparisons that wait, in the order in which they were asked for.
#[derive(Debug, Default)]
pub(super) struct Demands(VecDeque<Demand>);

impl Demands {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&Pair) -> bool) {
        self.0.retain(|demand| stays(&demand.pair));
    }

    /// The places of those that are `ripe`, and when each may begin.
    pub(super) fn ripe(&self, ripe: impl Fn(&Pair) -> bool) -> impl Iterator<Item = (usize, MonoUs)> {
        let all = self.0.iter().enumerate().filter(move |(_, demand)| ripe(&demand.pair));
        all.map(|(place, demand)| (place, demand.from))
    }

    /// Takes out a comparison, with the rounds that it has left.
    pub(super) fn take(&mut self, at: usize) -> Option<(Pair, u8)> {
        self.0.remove(at).map(|demand| (demand.pair, demand.rounds))
    }

    /// Puts a comparison at the end, to begin at once.
    pub(super) fn push(&mut self, pair: Pair, rounds: u8) {
        self.0.push_back(Demand { pair, rounds, from: 0 });
    }

    /// The same after a pause.
    pub(super) fn postpone(&mut self, now: MonoUs, pair: Pair, rounds: u8) {
        self.0.push_back(Demand { pair, rounds, from: now + PAUSE_US });
    }
}

impl Node {
    /// Whether what is demanded of a pair can begin now, or never will. What goes on for another reason, or waits for a
    /// purge, is soon over.
    pub(super) fn is_ripe(&self, pair: &Pair) -> bool {
        !self.is_linked(pair.1) || !self.is_compared(*pair) && self.comparable(pair.0).is_some()
    }

    /// An operator wants to see everything equal now.
    pub(crate) fn sync_demanded(&mut self, step: &mut Step<'_>, partition: Option<PartitionId>) {
        let known: BTreeSet<Pair> = self.anti_entropy.demands.0.iter().map(|demand| demand.pair).collect();
        let wanted = |pair: &&Pair| partition.is_none_or(|partition| pair.0 == partition) && !known.contains(pair);
        let pairs = self.anti_entropy.pairs.keys().filter(wanted);
        self.anti_entropy.demands.0.extend(pairs.map(|pair| Demand { pair: *pair, rounds: ROUNDS_MAX, from: 0 }));
        self.sync_tick(step);
    }
}
