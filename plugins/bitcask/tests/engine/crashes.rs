//! Runs random histories against a model, and cuts the power after every file operation, also during recovery.
//!
//! `MKS_BITCASK_SEEDS=1000` runs more histories.

use crate::disk::{Disk, State};
use crate::node::{Contents, Node, put};
use mks_guest_sdk::Random;
use mks_guest_sdk::engine::{Change, Failure, Files as _};
use std::collections::BTreeSet;

const SEGMENT: u32 = 1 << 10;

struct History {
    random: Random,
    node: Node,
    /// The contents at the last sync, and after each later batch.
    allowed: Vec<Contents>,
    views: Vec<(u32, Contents)>,
}

fn unless_full<T>(result: Result<T, Failure>) -> Option<T> {
    if matches!(result, Err(Failure::Full(_))) { None } else { Some(result.unwrap()) }
}

impl History {
    fn start(random: Random, disk: &Disk, allowed: Vec<Contents>) -> Self {
        disk.state().history = Some(Vec::new());
        let mut history = Self { random, node: Node::open(disk, SEGMENT).unwrap(), allowed, views: Vec::new() };
        history.check_power_cuts();
        let found = history.node.contents();
        assert!(history.allowed.contains(&found));
        // A node serves what it has recovered, so no later power cut may take it back.
        Self { allowed: vec![found], ..history }
    }

    /// Writes a random batch. Most changes hit a few hot keys, unless it fills the store.
    fn write(&mut self, is_filling: bool) -> Option<()> {
        let (random, mut model) = (&mut self.random, self.allowed.last().unwrap().clone());
        let count = if is_filling { 30 } else { 1 + random.below(4) };
        let row = |_| {
            let key = if is_filling || random.one_in(6) { random.below(200) } else { random.below(4) } as u8;
            // Entries of equal sizes line up with those that a crash has left behind.
            let length = if is_filling { 1 } else { [0, 8, 8, 30][random.below(4) as usize] };
            let kind = if is_filling { 9 } else { random.below(10) };
            (kind, u8::from(random.one_in(10)), [key], [key + 9], random.bits().to_le_bytes().repeat(length))
        };
        let rows: Vec<_> = (0..count).map(row).collect();
        let mut batch = Vec::new();
        for &(kind, table, ref key, ref end, ref value) in &rows {
            batch.push(match kind {
                0 => {
                    model.remove(&(table, key.to_vec()));
                    Change::Delete { table, key }
                }
                1 => {
                    model.retain(|(of, other), _| *of != table || !(key[0]..end[0]).contains(&other[0]));
                    Change::DeleteRange { table, start: key, end }
                }
                _ => {
                    model.insert((table, key.to_vec()), Some(value.clone()));
                    Change::Put { table, key, value }
                }
            });
        }
        self.allowed.push(model);
        unless_full(self.node.write(&batch))
    }

    /// Checks a power cut after each file operation since the last call. Returns the states after those operations.
    fn check_power_cuts(&mut self) -> Vec<State> {
        let states = self.node.disk.state().history.replace(Vec::new()).unwrap();
        for state in &states {
            let disk = state.without_power(&mut self.random);
            if self.random.one_in(3) {
                let _ = disk.remove("checkpoint");
            }
            assert!(self.allowed.contains(&Node::open(&disk, SEGMENT).unwrap().contents()));
            assert_eq!(disk.state().warnings, [""; 0], "a power cut is no damage");
        }
        states
    }

    fn step(mut self, n: u32) -> Self {
        let mut is_refused = false;
        match if n < 5 { 0 } else { self.random.below(100) } {
            0..35 => is_refused = self.write(n < 5).is_none(),
            35..45 => {
                self.node.disk.sync_all(false);
                self.allowed.drain(..self.allowed.len() - 1);
            }
            45 => self.views.push((self.node.engine.open_view(), self.allowed.last().unwrap().clone())),
            46..49 if !self.views.is_empty() => {
                let (view, expected) = self.views.remove(0);
                assert!(self.node.close(view) == expected);
            }
            49..51 => self.node.disk.state().full_after = Some(self.random.below(4)),
            51 if n > 100 => _ = unless_full(self.node.engine.upgrade()),
            52 => _ = unless_full(self.node.maintain(0, true)),
            other => _ = unless_full(self.node.maintain(300 << self.random.below(4), other < 56)),
        }
        let states = self.check_power_cuts();
        match self.random.pick(&states) {
            Some(state) if self.random.one_in(40) => {
                let disk = if self.random.one_in(2) { state.killed() } else { state.without_power(&mut self.random) };
                Self::start(self.random, &disk, self.allowed)
            }
            _ => {
                self.allowed.truncate(self.allowed.len() - usize::from(is_refused));
                self
            }
        }
    }
}

#[test]
fn a_power_cut_after_any_file_operation_leaves_a_prefix_with_all_synced_batches() {
    let seeds = std::env::var("MKS_BITCASK_SEEDS").map_or(4, |seeds| seeds.parse().unwrap());
    let mut kinds = BTreeSet::new();
    for seed in 0..seeds {
        println!("seed {seed}");
        let disk = if seed % 3 == 2 { Disk::of_format_1() } else { Node::new(SEGMENT).disk };
        let mut history = History::start(Random::new(seed), &disk, vec![Contents::new()]);
        for n in 0..400 {
            history = history.step(n);
            kinds.extend(history.node.disk.named("").iter().map(|name| name.rsplit('.').next().unwrap().to_owned()));
        }
        history.node.disk.state().full_after = None;
        history.node.settle(true);
        history.check_power_cuts();
        assert!(Some(&history.node.contents()) == history.allowed.last());
    }
    assert_eq!(Vec::from_iter(kinds), ["checkpoint", "del", "first", "log", "new", "seg", "spare", "synced"]);
}

#[test]
fn a_batch_behind_a_torn_one_does_not_return_when_a_new_batch_fills_the_gap() {
    let mut node = Node::new(SEGMENT);
    for value in [b"torn", b"lost"] {
        node.write(&[put(b"key", value)]).unwrap();
    }
    let mut node = node.restarted(|disk| disk.damage(&disk.named(".seg")[0], |bytes| bytes[..8].fill(0))).unwrap();
    assert_eq!(node.get(b"key"), Ok(None));
    node.commit(&[put(b"key", b"kept")]);
    assert_eq!(node.restarted(|_| {}).unwrap().get(b"key"), Ok(Some(b"kept".to_vec())));
}
