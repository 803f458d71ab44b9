//! Rebuilds stores with each kind of damage. The copy has no wrong record, and says what it may lack.

use crate::damage::{Image, damages};
use crate::history::placed;
use crate::layouts;
use bytes::Bytes;
use mks_logic::cluster::RebuildScope;
use mks_logic::model::id::{Dot, Epoch, Incarnation, NodeId, PartitionId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::{Lineage, Version, value_digest};
use mks_logic::port::{Change, Durability, Table};
use mks_logic::salvage::Salvage;
use mks_logic::salvage::order::Order;
use mks_store::rebuild;
use mks_store::{Adapters, Engine, Options, open};
use std::fs;
use std::path::Path;

const RECORDS: u16 = 600;

/// The record `number`, which is the only one of its partition.
fn record(number: u16) -> (Bytes, Bytes) {
    let value =
        format!("{:x} ", u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15)).repeat(usize::from(number % 60) + 1);
    let version = Version {
        dot: Dot { node: NodeId(1), incarnation: Incarnation(1), counter: 1 },
        written: Hlc(1),
        epoch: Epoch(1),
        expires_ms: 0,
        digest: value_digest(Some(value.as_bytes())),
        value: Some(value.into()),
        lineage: Lineage::NONE,
        trail: None,
    };
    ([&number.to_be_bytes()[..], b"key"].concat().into(), Record::of(version).encode())
}

fn fill(options: &Options) {
    let store = open(options).unwrap();
    for (key, value) in (0..RECORDS).map(record) {
        store.apply(vec![Change::Put { table: Table::Records, key, value }], Durability::Os).unwrap();
    }
}

fn order(directory: &Path) {
    let order = Order { reason: "a test".into(), is_requested: false, is_outdated: false };
    rebuild::order::write(&order, directory).unwrap();
}

/// Opens a rebuilt store, checks its records, and returns their number.
fn salvaged(options: &Options) -> usize {
    let store = open(options).unwrap();
    let scope = Salvage::read(&*store).unwrap().unwrap().scope;
    let is_kept = |number: &u16| {
        let (key, value) = record(*number);
        let found = store.get(Table::Records, &key).unwrap();
        let is_complete = matches!(&scope, RebuildScope::Partitions(lost) if !lost.contains(&PartitionId(*number)));
        assert!(found.as_ref().map_or(!is_complete, |found| *found == value), "record {number} of {scope:?}");
        found.is_some()
    };
    (0..RECORDS).filter(is_kept).count()
}

#[test]
fn each_damaged_store_gives_most_of_its_records_and_names_the_rest() {
    for layout in layouts() {
        let origin = tempfile::tempdir().unwrap();
        fill(&placed(&layout, origin.path()));
        let image = Image::of(origin.path()).unwrap();
        let (mut cases, mut records) = (0, 0);
        let damaged = image.files.iter().flat_map(|(name, intact)| {
            damages(&origin.path().join(name), intact).into_iter().map(move |(what, content)| (name, what, content))
        });
        for (name, what, content) in damaged.step_by(3) {
            let victim = image.write_with(name, content.as_ref());
            let options = placed(&layout, victim.path());
            drop(open(&options));
            order(victim.path());
            let copied = rebuild::copy(&options, &Adapters::default(), &mut |_| true);
            assert!(matches!(copied, Ok(Some(_))), "{}: {name:?} {what}: {copied:?}", layout.engine);
            let kept = salvaged(&options);
            println!("{}: {name:?} {what}: {kept} records", layout.engine);
            (cases, records) = (cases + 1, records + kept);
        }
        assert!(records > cases * usize::from(RECORDS) * 3 / 4, "{}: {records} in {cases} cases", layout.engine);
    }
}

#[test]
fn a_recycled_type_in_a_log_of_rocksdb_is_reported_and_costs_no_record() {
    let of_rocksdb = layouts().filter(|layout| layout.engine == Engine::RocksDb);
    for (layout, part) in of_rocksdb.flat_map(|layout| [(layout.clone(), "MANIFEST-"), (layout, ".log")]) {
        let origin = tempfile::tempdir().unwrap();
        fill(&placed(&layout, origin.path()));
        let image = Image::of(origin.path()).unwrap();
        let logs = image.files.iter().filter(|(name, _)| name.to_str().unwrap().contains(part));
        let (name, intact) = logs.max_by_key(|(_, content)| content.used.len()).unwrap();
        // The type of the third record changes from 1 to 5. A header has 7 bytes, and ends with a length and the type.
        let next = |at: usize| at + 7 + usize::from(u16::from_le_bytes([intact.used[at + 4], intact.used[at + 5]]));
        let damaged = intact.flipped(next(next(0)) + 6, 2);
        let victim = image.write_with(name, Some(&damaged));
        let options = placed(&layout, victim.path());
        let refusal = open(&options).err().unwrap().to_string();
        assert!(refusal.contains("has a record of a wrong type"), "{refusal}");
        order(victim.path());
        rebuild::copy(&options, &Adapters::default(), &mut |_| true).unwrap().unwrap();
        assert_eq!(salvaged(&options), usize::from(RECORDS), "{name:?}");
        let kept = rebuild::damaged_stores(victim.path())[0].join("engine").join(name.file_name().unwrap());
        assert!(fs::read(kept).unwrap().starts_with(&damaged.used), "{name:?} has changed");
    }
}

#[test]
fn an_interrupted_rebuild_keeps_the_old_store_and_goes_on() {
    for layout in layouts() {
        let directory = tempfile::tempdir().unwrap();
        let (options, at) = (placed(&layout, directory.path()), |name| directory.path().join(name));
        fill(&options);
        order(directory.path());
        rebuild::copy(&options, &Adapters::default(), &mut |_| false).unwrap_err();
        rebuild::copy(&options, &Adapters::default(), &mut |_| true).unwrap().unwrap();
        // Take back the last rename, and then the last two.
        for has_old_name in [false, true] {
            fs::rename(at("live"), at("salvaged")).unwrap();
            if has_old_name {
                fs::rename(&rebuild::damaged_stores(directory.path())[0], at("live")).unwrap();
            }
            assert!(rebuild::copy(&options, &Adapters::default(), &mut |_| true).unwrap().is_none());
            assert_eq!((salvaged(&options), rebuild::damaged_stores(directory.path()).len()), (RECORDS.into(), 1));
        }
    }
}
