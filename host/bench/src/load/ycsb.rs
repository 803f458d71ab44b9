//! The core workloads of YCSB: which operation comes next, on which record, and what a scan must find.

use super::op::OpKind;
use crate::args::CoreWorkload;
use crate::keys::{Groups, scramble};
use rand::RngExt as _;
use rand_chacha::ChaCha8Rng;
use rand_distr::{Distribution as _, Zipf};
use std::collections::{BTreeSet, HashMap};

const SKEW: f64 = 0.99;
/// YCSB draws from this number of ranks, and hashes them onto the records. So the hottest record gets 3.8 % of the
/// operations, however many records there are.
const RANKS: u64 = 10_000_000_000;
pub(super) const SCAN_RECORDS_MAX: u32 = 100;

/// The two operations of a workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mix {
    /// The share of the operations that only read.
    pub(crate) reads: f64,
    read: OpKind,
    write: OpKind,
}

impl CoreWorkload {
    pub(crate) const fn mix(self) -> Mix {
        match self {
            Self::A => Mix { reads: 0.5, read: OpKind::Get, write: OpKind::Put },
            Self::B => Mix { reads: 0.95, read: OpKind::Get, write: OpKind::Put },
            Self::C => Mix { reads: 1.0, read: OpKind::Get, write: OpKind::Put },
            Self::D => Mix { reads: 0.95, read: OpKind::Get, write: OpKind::Insert },
            Self::E => Mix { reads: 0.95, read: OpKind::Scan, write: OpKind::Insert },
            Self::F => Mix { reads: 0.5, read: OpKind::Get, write: OpKind::ReadModifyWrite },
        }
    }
}

/// The records of one store. They are numbered in the order of their inserts.
#[derive(Debug)]
pub(super) struct Records {
    workload: CoreWorkload,
    loaded: u64,
    next_insert: u64,
    inserts_in_flight: BTreeSet<u64>,
    groups: Groups,
    /// The highest sort keys of each group, in descending order. Only a scan that begins among them may be short.
    group_ends: HashMap<u64, Vec<u64>>,
}

impl Records {
    pub(super) fn new(workload: CoreWorkload, loaded: u64) -> Self {
        let mut records = Self {
            workload,
            loaded,
            next_insert: loaded,
            inserts_in_flight: BTreeSet::new(),
            groups: Groups::of(loaded),
            group_ends: HashMap::new(),
        };
        (0..loaded).for_each(|number| records.end_insert(number, true));
        records
    }

    /// Draws the next operation, and the number of its record.
    pub(super) fn draw(&mut self, rng: &mut ChaCha8Rng) -> (OpKind, u64) {
        let mix = self.workload.mix();
        let kind = if rng.random_bool(mix.reads) { mix.read } else { mix.write };
        let number = if kind == OpKind::Insert {
            self.begin_insert()
        } else if self.workload == CoreWorkload::D {
            let readable = self.inserts_in_flight.first().copied().unwrap_or(self.next_insert);
            readable - 1 - zipfian_rank(readable, rng)
        } else {
            scramble(zipfian_rank(RANKS, rng)) % self.loaded
        };
        (kind, number)
    }

    fn begin_insert(&mut self) -> u64 {
        let number = self.next_insert;
        self.next_insert += 1;
        self.inserts_in_flight.insert(number);
        number
    }

    /// Lets gets draw this record. As in YCSB, they also draw one whose insert has failed.
    pub(super) fn end_insert(&mut self, number: u64, is_stored: bool) {
        self.inserts_in_flight.remove(&number);
        if is_stored && self.workload == CoreWorkload::E {
            let end = self.group_ends.entry(self.groups.group(number)).or_default();
            let sort_key = scramble(number);
            end.insert(end.partition_point(|other| *other > sort_key), sort_key);
            end.truncate(SCAN_RECORDS_MAX as usize);
        }
    }

    /// Treats the inserts that are still in flight as failed.
    pub(super) fn abandon_inserts(&mut self) {
        self.inserts_in_flight.clear();
    }

    /// The number of acknowledged records from this one to the end of its group, up to [`SCAN_RECORDS_MAX`].
    pub(super) fn count_from(&self, number: u64) -> u32 {
        let start = scramble(number);
        let end = self.group_ends.get(&self.groups.group(number));
        end.map_or(0, |end| end.partition_point(|sort_key| *sort_key >= start) as u32)
    }
}

/// Draws a number below `ranks`, most often 0.
fn zipfian_rank(ranks: u64, rng: &mut ChaCha8Rng) -> u64 {
    let zipf = Zipf::new(ranks as f64, SKEW).expect("--keys is at least 1, and the skew is positive");
    (zipf.sample(rng) as u64).clamp(1, ranks) - 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng as _;

    const DRAWS: usize = 20_000;

    fn draws(records: &mut Records) -> Vec<(OpKind, u64)> {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        (0..DRAWS).map(|_| records.draw(&mut rng)).collect()
    }

    /// Allows five standard deviations.
    #[track_caller]
    fn assert_share(draws: &[(OpKind, u64)], share: f64, counts: impl Fn(OpKind, u64) -> bool) {
        let seen = draws.iter().filter(|(kind, number)| counts(*kind, *number)).count() as f64;
        let expected = DRAWS as f64 * share;
        assert!((seen - expected).abs() <= 5.0 * (expected * (1.0 - share)).sqrt(), "{seen} instead of {expected}");
    }

    #[test]
    fn each_workload_has_the_mix_of_ycsb() {
        use CoreWorkload::{A, B, C, D, E, F};
        use OpKind::{Get, Insert, Put, ReadModifyWrite, Scan};
        for (workload, read, write, writes) in [
            (A, Get, Put, 0.5),
            (B, Get, Put, 0.05),
            (C, Get, Put, 0.0),
            (D, Get, Insert, 0.05),
            (E, Scan, Insert, 0.05),
            (F, Get, ReadModifyWrite, 0.5),
        ] {
            let draws = draws(&mut Records::new(workload, 1));
            assert_share(&draws, writes, |kind, _| kind == write);
            assert_share(&draws, 1.0 - writes, |kind, _| kind == read);
        }
    }

    #[test]
    fn the_hot_records_are_scattered_and_have_the_shares_of_ycsb() {
        // The sum of the weights of all ranks.
        let zeta = 26.469;
        assert_eq!([scramble(0), scramble(1)], [6_284_781_860_667_377_211, 8_517_097_267_634_966_620]);
        let draws = draws(&mut Records::new(CoreWorkload::C, 100_000));
        assert_share(&draws, 1.0 / zeta, |_, number| number == 77_211);
        assert_share(&draws, 0.5f64.powf(SKEW) / zeta, |_, number| number == 66_620);
    }

    #[test]
    fn gets_prefer_the_latest_record_and_pass_no_insert_in_flight() {
        let mut records = Records::new(CoreWorkload::D, 99);
        assert_eq!([(); 3].map(|()| records.begin_insert()), [99, 100, 101]);
        records.end_insert(101, true);
        records.end_insert(99, true);
        let draws = draws(&mut records);
        let zeta: f64 = (1..=100).map(|rank| f64::from(rank).powf(-SKEW)).sum();
        assert_share(&draws, 0.95 / zeta, |_, number| number == 99);
        assert_share(&draws, 0.0, |kind, number| kind == OpKind::Get && number > 99);
    }

    #[test]
    fn a_scan_must_find_the_stored_records_up_to_the_end_of_its_group() {
        let mut records = Records::new(CoreWorkload::E, 2_000);
        (2_000..2_400).for_each(|number| records.end_insert(number, number < 2_200));
        let sort_keys: Vec<u64> = (1..2_200).step_by(2).map(scramble).collect();
        for number in (1..2_000).step_by(2) {
            let start = scramble(number);
            let following = sort_keys.iter().filter(|sort_key| **sort_key >= start).count();
            assert_eq!(records.count_from(number) as usize, following.min(100));
        }
    }
}
