//! Checks storage engines against a model, on random sequences of writes, reads, restarts, full disks and power cuts.

use crate::disk::Disk;
use crate::law::{Broken, Law, Options, Passed, Violation, ensure, show};
use crate::random::Random;
use std::collections::BTreeMap;
use std::fmt;

/// The number of tables that a node uses.
pub const TABLES: u8 = 5;
/// The maximum number of steps in a generated test case.
const STEPS_MAX: u64 = 80;

/// One put or delete in an atomic write batch.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Change {
    Put { table: u8, key: Vec<u8>, value: Vec<u8> },
    Delete { table: u8, key: Vec<u8> },
    DeleteRange { table: u8, start: Vec<u8>, end: Vec<u8> },
}

/// The reason why an engine did not write a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The engine is out of space, and nothing was changed.
    Full,
    /// Any other error. The checker reports it as a violation.
    Other(String),
}

/// Key-value pairs in key order.
type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// An open storage engine under test. The only error that the checker injects is a full disk, so any other error is a
/// violation.
#[allow(clippy::missing_errors_doc, reason = "the trait's comment covers all errors")]
pub trait Engine {
    /// Applies a batch of puts and deletes atomically.
    fn write(&mut self, batch: &[Change]) -> Result<(), Failure>;

    /// Returns the current value of a key.
    fn get(&mut self, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, String>;

    /// Opens a snapshot of all tables and returns its id.
    fn open_view(&mut self) -> Result<u32, String>;

    /// Returns all entries of a table in a view (an open snapshot), in key order.
    fn scan(&mut self, view: u32, table: u8) -> Result<Entries, String>;

    /// Releases the snapshot with the id `view`.
    fn close_view(&mut self, view: u32);

    /// Runs one small step of background work, such as compaction.
    fn maintain(&mut self) -> Result<(), String>;
}

/// Searches random test histories for a case in which a storage engine violates a [`Law`], such as crash safety. `open`
/// must open the store on a disk, or create a store if the disk is empty.
///
/// # Errors
/// The smallest counterexample found.
pub fn check_engine<E: Engine>(
    open: &dyn Fn(&Disk) -> Result<E, String>,
    options: &Options,
) -> Result<Passed, Box<Broken>> {
    let mut passed = Passed::default();
    while passed.cases < options.cases && !options.is_late() {
        let seed = options.seed.wrapping_add(passed.cases.into());
        let mut random = Random::new(seed);
        let steps: Vec<Step> = (0..=random.below(STEPS_MAX)).map(|_| Step::generate(&mut random)).collect();
        if let Err(violation) = run(open, &steps) {
            return Err(Box::new(shrink(open, steps, violation, seed, options)));
        }
        passed.cases += 1;
        passed.writes += steps.iter().filter(|step| matches!(step, Step::Write(_))).count() as u64;
    }
    Ok(passed)
}

/// Shrinks a failing test case until the deadline. Tries to remove large groups of steps first, then smaller groups. A
/// removal is kept only if the case still violates the same property.
fn shrink<E: Engine>(
    open: &dyn Fn(&Disk) -> Result<E, String>,
    mut steps: Vec<Step>,
    mut violation: Violation,
    seed: u64,
    options: &Options,
) -> Broken {
    let before = steps.len();
    let mut dropped = steps.len() / 2;
    while dropped > 0 {
        let mut at = 0;
        while at < steps.len() && !options.is_late() {
            let end = steps.len().min(at + dropped);
            let fewer = [&steps[..at], &steps[end..]].concat();
            match run(open, &fewer) {
                Err(smaller) if smaller.law == violation.law => (steps, violation) = (fewer, smaller),
                _ => at = end,
            }
        }
        dropped /= 2;
    }
    let history = steps.iter().map(|step| format!("{step}\n")).collect();
    Broken { law: violation.law, seed, cases: 1, reason: violation.reason, history, dropped: before - steps.len() }
}

/// One step of a generated test case for a storage engine.
#[derive(Clone, Debug)]
enum Step {
    Write(Vec<Change>),
    /// A test step that writes a batch to a nearly full disk. The `usize` field is the disk's free space in bytes.
    WriteFull(Vec<Change>, usize),
    Get(u8, Vec<u8>),
    OpenView,
    /// A test step that verifies the contents of the storage engine's oldest open snapshot, and then closes the
    /// snapshot.
    ReadView,
    Maintain,
    Sync,
    Restart,
    /// Simulates a power cut. With a random seed, a random part of the unsynced data survives. With `None`, all
    /// unsynced data is lost.
    PowerCut(Option<u64>),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let changes = |batch: &[Change]| batch.iter().map(describe).collect::<Vec<_>>().join(", ");
        match self {
            Self::Write(batch) => write!(f, "write [{}]", changes(batch)),
            Self::WriteFull(batch, free_bytes) => write!(f, "write [{}] with {free_bytes} bytes free", changes(batch)),
            Self::Get(table, key) => write!(f, "get {table}:{}", show(key)),
            Self::OpenView => f.write_str("open a view"),
            Self::ReadView => f.write_str("read the oldest view and close it"),
            Self::Maintain => f.write_str("maintain"),
            Self::Sync => f.write_str("sync"),
            Self::Restart => f.write_str("close and open"),
            Self::PowerCut(None) => f.write_str("cut the power: all that was not synced is lost"),
            Self::PowerCut(Some(_)) => f.write_str("cut the power: some of what was not synced is lost"),
        }
    }
}

fn describe(change: &Change) -> String {
    match change {
        Change::Put { table, key, value } => format!("put {table}:{} = {}", show(key), show(value)),
        Change::Delete { table, key } => format!("delete {table}:{}", show(key)),
        Change::DeleteRange { table, start, end } => format!("delete {table}:{}..{}", show(start), show(end)),
    }
}

impl Step {
    fn generate(random: &mut Random) -> Self {
        match random.below(24) {
            0 => Self::Sync,
            1 => Self::OpenView,
            2 => Self::ReadView,
            3..=6 => Self::Maintain,
            7 => Self::Restart,
            8 => Self::PowerCut(if random.one_in(2) { Some(random.bits()) } else { None }),
            9 => Self::WriteFull(batch(random), random.below(300) as usize),
            10..=12 => Self::Get(table(random), key(random)),
            _ => Self::Write(batch(random)),
        }
    }
}

fn table(random: &mut Random) -> u8 {
    // Choose the engine's first table most of the time, so that generated writes often hit the same key.
    if random.one_in(3) { random.below(TABLES.into()) as u8 } else { 0 }
}

/// Generates a short key from a small alphabet that includes the extreme bytes 0x00 and 0xff.
fn key(random: &mut Random) -> Vec<u8> {
    let letters = [0, b'a', b'b', b'c', 0xff];
    (0..=random.below(3)).filter_map(|_| random.pick(&letters).copied()).collect()
}

fn batch(random: &mut Random) -> Vec<Change> {
    let change = |random: &mut Random| {
        let (table, key) = (table(random), key(random));
        match random.below(10) {
            0 | 1 => Change::Delete { table, key },
            2 => Change::DeleteRange { table, start: key, end: self::key(random) },
            3 => Change::Put { table, key, value: vec![b'x'; random.below(900) as usize] },
            _ => Change::Put { table, key, value: random.value() },
        }
    };
    (0..random.below(6)).map(|_| change(random)).collect()
}

type Contents = BTreeMap<(u8, Vec<u8>), Vec<u8>>;

fn apply(contents: &mut Contents, batch: &[Change]) {
    for change in batch.iter().cloned() {
        match change {
            Change::Put { table, key, value } => drop(contents.insert((table, key), value)),
            Change::Delete { table, key } => drop(contents.remove(&(table, key))),
            Change::DeleteRange { table, start, end } => {
                contents.retain(|(of, key), _| *of != table || *key < start || *key >= end);
            }
        }
    }
}

fn failed(reason: String) -> Violation {
    Violation { law: Law::Answer, reason }
}

/// The engine under test, and a model of its expected contents.
struct Harness<'a, E> {
    open: &'a dyn Fn(&Disk) -> Result<E, String>,
    disk: Disk,
    /// `None` only while the engine is being reopened.
    engine: Option<E>,
    /// The states that a crash may leave the store in: the state at the last sync, then the state after each later
    /// batch.
    states: Vec<Contents>,
    views: Vec<(u32, Contents)>,
}

fn run<E: Engine>(open: &dyn Fn(&Disk) -> Result<E, String>, steps: &[Step]) -> Result<(), Violation> {
    let disk = Disk::default();
    let mut harness = Harness { open, engine: None, disk, states: vec![Contents::new()], views: Vec::new() };
    harness.open()?;
    // Sync the newly created store to disk, as a node does before its first write.
    harness.disk.sync_all();
    steps.iter().try_for_each(|step| harness.step(step))?;
    harness.check_contents(Law::Map)
}

impl<E: Engine> Harness<'_, E> {
    fn open(&mut self) -> Result<(), Violation> {
        self.views.clear();
        // Drop the old engine before opening the new engine.
        self.engine = None;
        self.engine = Some((self.open)(&self.disk).map_err(failed)?);
        Ok(())
    }

    fn engine(&mut self) -> Result<&mut E, Violation> {
        self.engine.as_mut().ok_or_else(|| failed("it is not open".into()))
    }

    fn expected(&self) -> &Contents {
        &self.states[self.states.len() - 1]
    }

    fn step(&mut self, step: &Step) -> Result<(), Violation> {
        match step {
            Step::Write(batch) => match self.engine()?.write(batch) {
                Ok(()) => self.record_write(batch),
                Err(Failure::Full) => return Err(failed("it says that it is full, and the disk is not".into())),
                Err(Failure::Other(reason)) => return Err(failed(reason)),
            },
            Step::WriteFull(batch, free_bytes) => {
                self.disk.limit(Some(*free_bytes));
                let written = self.engine()?.write(batch);
                self.disk.limit(None);
                match written {
                    Ok(()) => self.record_write(batch),
                    Err(Failure::Full) => self.check_contents(Law::Map)?,
                    Err(Failure::Other(reason)) => return Err(failed(format!("it reports a full disk as: {reason}"))),
                }
            }
            Step::Get(table, key) => {
                let found = self.engine()?.get(*table, key).map_err(failed)?;
                let expected = self.expected().get(&(*table, key.clone()));
                ensure(found.as_ref() == expected, Law::Map, || format!("a get finds {}", show_value(found.as_ref())))?;
            }
            Step::OpenView => {
                let view = self.engine()?.open_view().map_err(failed)?;
                self.views.push((view, self.expected().clone()));
            }
            Step::ReadView => {
                if !self.views.is_empty() {
                    let (view, held) = self.views.remove(0);
                    let found = self.read(view)?;
                    compare(&found, &held, Law::View)?;
                    self.engine()?.close_view(view);
                }
            }
            Step::Maintain => self.engine()?.maintain().map_err(failed)?,
            Step::Sync => {
                self.disk.sync_all();
                self.states.drain(..self.states.len() - 1);
            }
            Step::Restart => {
                self.open()?;
                self.check_contents(Law::Map)?;
            }
            Step::PowerCut(torn) => {
                self.engine = None;
                self.disk.cut_power(torn.map(Random::new).as_mut());
                self.open()?;
                let found = self.contents()?;
                let is_known = self.states.contains(&found);
                ensure(is_known, Law::Crash, || format!("no state since the last sync: {}", describe_all(&found)))?;
                self.states = vec![found];
            }
        }
        Ok(())
    }

    fn record_write(&mut self, batch: &[Change]) {
        let mut next = self.expected().clone();
        apply(&mut next, batch);
        self.states.push(next);
    }

    fn check_contents(&mut self, law: Law) -> Result<(), Violation> {
        let found = self.contents()?;
        compare(&found, self.expected(), law)
    }

    fn contents(&mut self) -> Result<Contents, Violation> {
        let view = self.engine()?.open_view().map_err(failed)?;
        let found = self.read(view)?;
        self.engine()?.close_view(view);
        Ok(found)
    }

    fn read(&mut self, view: u32) -> Result<Contents, Violation> {
        let mut found = Contents::new();
        for table in 0..TABLES {
            let entries = self.engine()?.scan(view, table).map_err(failed)?;
            ensure(entries.is_sorted_by(|(a, _), (b, _)| a < b), Law::Map, || "a scan is out of order".into())?;
            found.extend(entries.into_iter().map(|(key, value)| ((table, key), value)));
        }
        Ok(found)
    }
}

fn show_value(value: Option<&Vec<u8>>) -> String {
    value.map_or("nothing".into(), |value| show(value))
}

fn describe_all(contents: &Contents) -> String {
    let entry = |((table, key), value): (&(u8, Vec<u8>), &Vec<u8>)| format!("{table}:{} = {}", show(key), show(value));
    contents.iter().map(entry).collect::<Vec<_>>().join(", ")
}

/// Reports the first key whose value in the engine differs from the model, as a violation of the property `law`.
fn compare(found: &Contents, expected: &Contents, law: Law) -> Result<(), Violation> {
    let differs = found.keys().chain(expected.keys()).find(|key| found.get(key) != expected.get(key));
    differs.map_or(Ok(()), |key| {
        let (table, name) = (key.0, show(&key.1));
        let (found, expected) = (show_value(found.get(key)), show_value(expected.get(key)));
        Err(Violation { law, reason: format!("{table}:{name} is {found}, and should be {expected}") })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test engine that rewrites its whole map to one file after each batch, with an optional injected bug.
    struct FileMap {
        disk: Disk,
        contents: Contents,
        views: Vec<Contents>,
        fault: Fault,
    }

    #[derive(Clone, Copy, PartialEq, Eq)]
    enum Fault {
        None,
        /// Makes the test engine's snapshots show writes that were made after the snapshot.
        NoViews,
        /// Injected bug: the engine's file always lacks the most recent write batch.
        Lazy,
        /// Injected bug: a batch is written in two steps, so it is not atomic.
        Halves,
    }

    impl FileMap {
        fn open(disk: &Disk, fault: Fault) -> Result<Self, String> {
            let mut contents = Contents::new();
            if disk.names().unwrap().contains(&"map".to_owned()) {
                let bytes = disk.read("map", 0, disk.length("map").unwrap() as u32).unwrap();
                let mut rest = &bytes[..];
                while let [table, key, low, high, more @ ..] = rest {
                    let (key, more) = more.split_at(usize::from(*key));
                    let (value, more) = more.split_at(usize::from(u16::from_le_bytes([*low, *high])));
                    contents.insert((*table, key.to_vec()), value.to_vec());
                    rest = more;
                }
            }
            Ok(Self { disk: disk.clone(), contents, views: Vec::new(), fault })
        }

        fn persist(&self) -> Result<(), Failure> {
            let mut bytes = Vec::new();
            for ((table, key), value) in &self.contents {
                bytes.extend([*table, key.len() as u8]);
                bytes.extend((value.len() as u16).to_le_bytes());
                bytes.extend([&key[..], value].concat());
            }
            let _ = self.disk.remove("new");
            self.disk.create("new").unwrap();
            self.disk.append("new", &bytes).map_err(|_| Failure::Full)?;
            self.disk.sync("new").unwrap();
            self.disk.rename("new", "map").unwrap();
            Ok(())
        }
    }

    impl Engine for FileMap {
        fn write(&mut self, batch: &[Change]) -> Result<(), Failure> {
            let before = self.contents.clone();
            if self.fault == Fault::Halves && batch.len() > 1 {
                self.write(&batch[..1])?;
                self.disk.sync_all();
            }
            if self.fault == Fault::Lazy {
                self.persist()?;
                apply(&mut self.contents, batch);
                return Ok(());
            }
            apply(&mut self.contents, batch);
            self.persist().inspect_err(|_| self.contents = before)
        }

        fn get(&mut self, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, String> {
            Ok(self.contents.get(&(table, key.to_vec())).cloned())
        }

        fn open_view(&mut self) -> Result<u32, String> {
            self.views.push(self.contents.clone());
            Ok(self.views.len() as u32 - 1)
        }

        fn scan(&mut self, view: u32, table: u8) -> Result<Entries, String> {
            let view = if self.fault == Fault::NoViews { &self.contents } else { &self.views[view as usize] };
            let inside = view.iter().filter(|((of, _), _)| *of == table);
            Ok(inside.map(|((_, key), value)| (key.clone(), value.clone())).collect())
        }

        fn close_view(&mut self, _: u32) {}

        fn maintain(&mut self) -> Result<(), String> {
            Ok(())
        }
    }

    fn check(fault: Fault) -> Result<Passed, Box<Broken>> {
        check_engine(&|disk| FileMap::open(disk, fault), &Options { seed: 1, cases: 400, until: None })
    }

    #[test]
    fn a_correct_engine_passes() {
        if let Err(broken) = check(Fault::None) {
            panic!("{broken}");
        }
    }

    #[test]
    fn each_injected_bug_violates_its_law_in_a_short_history() {
        for (fault, law) in [(Fault::NoViews, Law::View), (Fault::Lazy, Law::Crash), (Fault::Halves, Law::Crash)] {
            let broken = check(fault).expect_err("the engine has a bug");
            assert_eq!(broken.law, law, "{broken}");
            assert!(broken.history.lines().count() <= 5, "{broken}");
            let again = Options { seed: broken.seed, cases: 1, until: None };
            let again = check_engine(&|disk| FileMap::open(disk, fault), &again).expect_err("the seed reproduces it");
            assert_eq!(again, broken);
        }
    }
}
