use crate::history::{Model, Writer, placed, run_time};
use crate::{durable, layouts, small};
use mks_logic::port::Durability;
use mks_store::{Engine, open};
use std::thread::sleep;
use std::time::Duration;

/// Number of crashes to test on `engine`. RocksDB gets a third of fjall's, because it starts slowly in a debug build.
fn rounds(engine: Engine, of_fjall: u32) -> u32 {
    if engine == Engine::Fjall { of_fjall } else { of_fjall / 3 }
}

#[test]
fn acknowledged_writes_survive_kill_9() {
    for layout in layouts() {
        for durability in [Durability::Sync, Durability::Os] {
            let directory = tempfile::tempdir().unwrap();
            let (options, engine, mut model) = (placed(&layout, directory.path()), layout.engine, Model::default());
            for round in 0..rounds(engine, 6) {
                let mut writer = Writer::start(&options, durability);
                assert!(writer.wait_for_ack(), "{engine}: the writer starts in round {round}");
                sleep(run_time(&options, u64::from(40 + round * 37 % 200)));
                let acked = writer.kill();
                model.check(&*open(&options).unwrap(), acked);
            }
        }
    }
}

#[test]
fn a_kill_during_creation_leaves_a_directory_that_opens() {
    for engine in durable() {
        let mut early_kills = 0;
        for round in 0..rounds(engine, 30) {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("store");
            let mut writer = Writer::start(&small(engine, &path), Durability::Sync);
            // Wait until the writer process begins to create the store, and kill it after a delay. The delay grows with
            // each round, so the kills hit every stage from the first file to the first writes.
            while !path.join("building").exists() && !path.join("live").exists() {
                assert!(writer.is_running(), "{engine}: the writer ended before its first file, in round {round}");
                sleep(Duration::from_micros(100));
            }
            sleep(Duration::from_micros(u64::from(round) * 700));
            let acked = writer.kill();
            early_kills += u32::from(!path.join("live").exists());
            let store = open(&small(engine, &path)).unwrap();
            Model::default().check(&*store, acked);
        }
        println!("{engine}: {early_kills} of {} kills came before the store was created", rounds(engine, 30));
    }
}
