//! Tests the host's side with a scripted plugin.

use super::*;
use mks_logic::port::{
    Change, EngineStats, Files, FreeSpace, KeyRange, Location, Locations, Page, PluginEngine, UNREADABLE,
};
use parking_lot::Mutex;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use xxhash_rust::xxh3::xxh3_64;

const KEYS: u8 = 200;
/// The plugin's own read of this key finds damage.
const DAMAGED_KEY: u8 = 7;

/// What a test sets and observes in [`Scripted`].
#[derive(Default)]
struct Script {
    has_locator: bool,
    /// Replaces every location.
    lie: Mutex<Option<Location>>,
    /// The values that the plugin has read itself.
    reads: AtomicU32,
    steps: AtomicU32,
}

/// Each table has the keys of one byte below [`KEYS`]. A value equals its key, and lies at that offset of a file.
struct Scripted {
    script: Arc<Script>,
    files: Arc<dyn Files>,
    /// The ticket at the last request for a sync.
    requested: u64,
}

struct Starter(Arc<Script>);

impl StartEngine for Starter {
    fn name(&self) -> &'static str {
        "scripted"
    }

    fn start(&self, files: Arc<dyn Files>, _: bool) -> Result<Box<dyn PluginEngine>, StoreError> {
        files.create("values").unwrap();
        files.append("values", &Vec::from_iter(0..KEYS)).unwrap();
        Ok(Box::new(Scripted { script: Arc::clone(&self.0), files, requested: 0 }))
    }
}

fn location(key: u8) -> Location {
    Location { file: "values".into(), offset: key.into(), length: 1, checksum: xxh3_64(&[key]) as u32 }
}

fn keys_in(range: &KeyRange) -> Vec<u8> {
    (0..KEYS).filter(|key| (&range.start..&range.end).contains(&&vec![*key])).collect()
}

impl PluginEngine for Scripted {
    fn write(&mut self, _: &[Change]) -> Result<(), StoreError> {
        self.files.write_at("values", 0, &[0], false).unwrap();
        self.files.sync_later();
        self.requested = self.files.sync_ticket();
        Ok(())
    }

    fn get(&mut self, _: Option<u32>, _: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.script.reads.fetch_add(1, Relaxed);
        if key == [DAMAGED_KEY] { Err(StoreError::Corrupt("a value".into())) } else { Ok(Some(key.to_vec().into())) }
    }

    fn page(&mut self, _: u32, range: &KeyRange, bytes: u32) -> Result<Page, StoreError> {
        let keys = keys_in(range);
        let mut page = Page::default();
        // Each entry counts as 1 KiB.
        keys.iter().take(bytes as usize >> 10).for_each(|key| page.rows.push(&[&[*key]], &[*key]));
        self.script.reads.fetch_add(page.rows.len() as u32, Relaxed);
        Ok(Page { is_last: page.rows.len() == keys.len(), ..page })
    }

    fn has_locator(&self) -> bool {
        self.script.has_locator
    }

    fn locate(&mut self, _: Option<u32>, _: Table, key: &[u8]) -> Result<Option<Location>, StoreError> {
        Ok(Some(self.script.lie.lock().clone().unwrap_or_else(|| location(key[0]))))
    }

    fn locate_range(
        &mut self,
        _: u32,
        range: &KeyRange,
        is_reverse: bool,
        limit: u32,
    ) -> Result<Locations, StoreError> {
        let mut keys = keys_in(range);
        if is_reverse {
            keys.reverse();
        }
        let mut page = Locations { is_last: keys.len() <= limit as usize, ..Locations::default() };
        for key in keys.into_iter().take(limit as usize) {
            page.keys.push(&[&[key]], &[]);
            page.locations.extend(self.locate(None, range.table, &[key])?);
        }
        Ok(page)
    }

    fn open_view(&mut self) -> Result<u32, StoreError> {
        Ok(0)
    }

    fn close_view(&mut self, _: u32) {}

    fn stats(&mut self) -> Result<EngineStats, StoreError> {
        Ok(EngineStats::default())
    }

    fn maintain(&mut self, _: FreeSpace) -> Result<bool, StoreError> {
        assert!(self.files.synced() >= self.requested, "the requested sync comes first");
        self.script.steps.fetch_add(1, Relaxed);
        Ok(false)
    }

    fn upgrade_format(&mut self) -> Result<(), StoreError> {
        Err(StoreError::Fatal("it trapped".into()))
    }
}

fn open(has_locator: bool) -> (tempfile::TempDir, Arc<Script>, Component) {
    let home = tempfile::tempdir().unwrap();
    let script = Arc::new(Script { has_locator, ..Script::default() });
    let starter = Starter(Arc::clone(&script));
    let engine = Component::open("scripted", &starter, &home.path().join("engine"), OpenMode::Create, 0).unwrap();
    (home, script, engine)
}

/// The concatenated values of a table. Both directions must agree.
fn values(engine: &Component, table: Table) -> Result<Vec<u8>, StoreError> {
    let [forward, back] = [Component::scan, Component::scan_back].map(|scan| {
        let mut values = Vec::new();
        scan(engine, table, &[], None, &mut |_, value| {
            values.extend_from_slice(value);
            ControlFlow::Continue(())
        })?;
        Ok(values)
    });
    assert_eq!(forward, back.map(|back| back.into_iter().rev().collect()));
    forward
}

#[test]
fn the_host_reads_located_values_itself() {
    let (_home, script, engine) = open(true);
    assert_eq!(engine.get(Table::Records, &[3]), Ok(Some(vec![3].into())));
    assert_eq!(values(&engine, Table::Records), Ok((0..KEYS).collect()));
    assert_eq!(script.reads.load(Relaxed), 0);
}

#[test]
fn without_a_locator_a_short_scan_reads_a_small_page() {
    let (_home, script, engine) = open(false);
    engine.scan(Table::Records, &[], None, &mut |_, _| ControlFlow::Break(())).unwrap();
    assert_eq!(script.reads.load(Relaxed), 4);
    assert_eq!(values(&engine, Table::Records), Ok((0..KEYS).collect()));
}

#[test]
fn a_stale_or_false_location_falls_back_to_the_plugin() {
    let (home, script, engine) = open(true);
    fs::write(home.path().join("outside"), [0]).unwrap();
    let lies = [
        Location { offset: 4, ..location(3) },
        Location { offset: u64::MAX, ..location(3) },
        Location { length: u32::MAX, ..location(3) },
        Location { file: "removed".into(), ..location(3) },
        Location { file: String::new(), ..location(3) },
        Location { file: "../outside".into(), ..location(0) },
    ];
    for lie in lies {
        *script.lie.lock() = Some(lie.clone());
        assert_eq!(engine.get(Table::Records, &[3]), Ok(Some(vec![3].into())), "{lie:?}");
        assert_eq!(script.reads.swap(0, Relaxed), 1, "{lie:?}");
    }
}

#[test]
fn a_damaged_value_is_one_unreadable_record_but_an_error_in_the_metadata() {
    let (_home, _, engine) = open(true);
    engine.plugin.files.write_at("values", DAMAGED_KEY.into(), &[0xff], false).unwrap();
    assert_eq!(engine.get(Table::Records, &[DAMAGED_KEY]), Ok(Some(vec![UNREADABLE].into())));
    let expected = (0..KEYS).map(|key| if key == DAMAGED_KEY { UNREADABLE } else { key });
    assert_eq!(values(&engine, Table::Records), Ok(expected.collect()));
    assert!(matches!(values(&engine, Table::Log), Err(StoreError::Corrupt(_))));
    for table in [Table::Meta, Table::Digests] {
        assert!(matches!(engine.get(table, &[DAMAGED_KEY]), Err(StoreError::Corrupt(_))));
    }
}

#[test]
fn maintenance_follows_the_requested_sync_even_if_every_write_asks_for_one() {
    let (_home, script, engine) = open(true);
    while script.steps.load(Relaxed) < 5 {
        engine.write(Vec::new()).unwrap();
    }
    assert_eq!(engine.check(), Ok(()));
}

#[test]
fn a_trap_in_an_upgrade_stops_the_store() {
    let (_home, _, engine) = open(true);
    let trapped = engine.upgrade_format().unwrap_err();
    assert_eq!(engine.check(), Err(trapped));
}
