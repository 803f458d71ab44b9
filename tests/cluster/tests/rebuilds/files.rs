//! Damages each kind of file of one node in five ways, while clients use a linearizable and an ordinary keyspace.

use super::{QUICK_SCRUB, files_below, flush, put_with_w, wait_complete, wait_healed};
use crate::engines::lacks_rocksdb;
use crate::linearizable::{KEYSPACE, assert_linearizable, failover_client, start_light_workload};
use crate::scrub::fill;
use mks_client::{Client, key, put_request};
use mks_proto::v1::Durability;
use mks_tests_cluster::{
    Cluster, DEADLINE, Disk, Load, NodeSetup, SMALL_BITCASK, TextClient as _, mks_repair, skipped,
};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::oneshot;

const FJALL: &str = "[{ name = 'fjall', options = { separate_values_from = '1 KiB' } }]";
const ROCKSDB: &str = "[{ name = 'rocksdb', options = { separate_values_from = '1 KiB' } }]";

#[derive(Clone, Copy, Debug)]
enum Damage {
    FlippedBit,
    ZeroedPage,
    CutInHalf,
    Missing,
    UnreadableSector,
}

impl Damage {
    const OF_BYTES: &[Self] = &[Self::FlippedBit, Self::ZeroedPage, Self::CutInHalf, Self::Missing];

    fn apply(self, file: &Path, disk: Option<&Disk>) {
        let mut bytes = fs::read(file).unwrap();
        // A journal ends in zeros.
        let middle = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) / 2;
        match self {
            Self::FlippedBit => bytes.iter_mut().skip(middle).take(1).for_each(|byte| *byte ^= 4),
            Self::ZeroedPage => bytes.iter_mut().skip(middle & !4_095).take(4_096).for_each(|byte| *byte = 0),
            Self::CutInHalf => bytes.truncate(middle),
            Self::Missing => return fs::remove_file(file).unwrap(),
            Self::UnreadableSector => return disk.unwrap().make_unreadable(file, middle as u64),
        }
        fs::write(file, bytes).unwrap();
    }
}

/// The largest and the smallest file of each kind. Files of one kind differ only in the digits of their names.
fn samples(data_dir: &Path) -> BTreeMap<String, PathBuf> {
    let mut files = files_below(data_dir);
    files.retain(|file| !file.starts_with(data_dir.join("plugins")));
    files.sort_by_key(|file| fs::metadata(file).unwrap().len());
    let mut samples = BTreeMap::new();
    for file in files {
        let name = file.file_name().unwrap().to_string_lossy();
        let name = file.extension().map_or_else(|| name.replace(char::is_numeric, ""), |end| end.display().to_string());
        let kind = file.strip_prefix(data_dir).unwrap().with_file_name(format!("*{name}")).display().to_string();
        if ["sst", "seg"].contains(&&*name) {
            samples.entry(format!("{kind}, the smallest")).or_insert_with(|| file.clone());
        }
        samples.insert(kind, file);
    }
    samples
}

/// Writes and reads one linearizable key until it is stopped. No request may fail.
async fn count_up(client: Client, mut stop: oneshot::Receiver<()>) {
    for count in (0_u64..).map(|count| count.to_string()).take_while(|_| stop.try_recv().is_err()) {
        client.put(put_request(key(KEYSPACE, "count"), count.clone())).await.unwrap();
        assert_eq!(client.get_text_in(KEYSPACE, "count").await.unwrap(), Some(count));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn each_damage_heals(adapter: &str, step: usize) {
    each_case_heals(adapter, Damage::OF_BYTES, None, step).await;
}

async fn each_unreadable_sector_heals(test: &str, adapter: &str, step: usize) {
    match Disk::worn() {
        Ok(disk) => each_case_heals(adapter, &[Damage::UnreadableSector], Some(disk), step).await,
        Err(reason) => skipped(test, &reason),
    }
}

/// Tries every `step`th case on node 2. A sample has only files of the engine.
async fn each_case_heals(adapter: &str, damages: &[Damage], disk: Option<Disk>, step: usize) {
    let mut cluster = Cluster::empty().formed(3, |id, setup| match id {
        2 => NodeSetup { disk: disk.clone(), ..setup.with_adapter(adapter).with(QUICK_SCRUB) },
        _ => setup,
    });
    fill(&cluster).await;
    let workload = start_light_workload(&cluster).await;
    let client = failover_client(&cluster, 2).with_deadline(DEADLINE).idempotent();
    let (stop, stopped) = oneshot::channel();
    let counter = tokio::spawn(count_up(client.clone(), stopped));
    let data_dir = cluster.node(2).data_dir();
    let prepare = async |cluster: &mut Cluster| {
        for number in 0..8 {
            put_with_w(cluster, &format!("large {number}"), &format!("{number} is long. ").repeat(400), 3).await;
        }
        flush(cluster.node(2));
        put_with_w(cluster, "in the journal", "1", 3).await;
        assert!(cluster.node_mut(2).terminate().success());
    };
    prepare(&mut cluster).await;
    let kinds = Vec::from_iter(samples(&data_dir).into_keys());
    cluster.node_mut(2).start();
    cluster.node_mut(2).wait_ready();
    let mut rebuilds = 0;
    let is_chosen = |kind: &&String| step == 1 || kind.contains("engine");
    for (kind, damage) in
        kinds.iter().filter(is_chosen).flat_map(|kind| damages.iter().map(move |damage| (kind, damage))).step_by(step)
    {
        prepare(&mut cluster).await;
        let file = samples(&data_dir).remove(kind);
        file.iter().for_each(|file| damage.apply(file, disk.as_ref()));
        cluster.node_mut(2).start();
        let load = Load::start(std::slice::from_ref(&client), 1, Durability::Sync);
        wait_complete(&cluster, 2).await;
        load.stop().await.assert_unaffected(&client).await;
        wait_healed(&cluster, 2).await;
        // Without its history, the node does not take the next case for a failing disk.
        let is_rebuilt = fs::remove_file(data_dir.join("rebuilds")).is_ok();
        rebuilds += usize::from(is_rebuilt);
        println!(
            "{kind}, {damage:?}: {}",
            if is_rebuilt {
                "rebuilt"
            } else if file.is_some() {
                "no rebuild"
            } else {
                "no file"
            }
        );
    }
    assert!(rebuilds > 0);
    stop.send(()).unwrap();
    counter.await.unwrap();
    let is_equal = async |cluster: &Cluster| mks_repair(cluster.node(2))["mended"] == 0;
    assert_linearizable(&cluster, workload).await;
    cluster.eventually("all copies are equal", is_equal).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_heals_a_sample_of_damaged_files_of_fjall() {
    each_damage_heals(FJALL, 19).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_heals_a_sample_of_damaged_files_of_rocksdb() {
    if !lacks_rocksdb("a_node_heals_a_sample_of_damaged_files_of_rocksdb") {
        each_damage_heals(ROCKSDB, 11).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_heals_a_sample_of_damaged_files_of_bitcask() {
    each_damage_heals(SMALL_BITCASK, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes many minutes"]
async fn a_node_heals_each_damage_of_each_file_of_fjall() {
    each_damage_heals(FJALL, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes many minutes"]
async fn a_node_heals_each_damage_of_each_file_of_rocksdb() {
    each_damage_heals(ROCKSDB, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes many minutes"]
async fn a_node_heals_each_damage_of_each_file_of_bitcask() {
    each_damage_heals(SMALL_BITCASK, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_heals_a_sample_of_unreadable_sectors_of_fjall() {
    each_unreadable_sector_heals("a_node_heals_a_sample_of_unreadable_sectors_of_fjall", FJALL, 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes many minutes"]
async fn a_node_heals_an_unreadable_sector_in_each_file_of_fjall() {
    each_unreadable_sector_heals("a_node_heals_an_unreadable_sector_in_each_file_of_fjall", FJALL, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_heals_a_sample_of_unreadable_sectors_of_rocksdb() {
    let test = "a_node_heals_a_sample_of_unreadable_sectors_of_rocksdb";
    if !lacks_rocksdb(test) {
        each_unreadable_sector_heals(test, ROCKSDB, 3).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes many minutes"]
async fn a_node_heals_an_unreadable_sector_in_each_file_of_rocksdb() {
    each_unreadable_sector_heals("a_node_heals_an_unreadable_sector_in_each_file_of_rocksdb", ROCKSDB, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_heals_a_sample_of_unreadable_sectors_of_bitcask() {
    each_unreadable_sector_heals("a_node_heals_a_sample_of_unreadable_sectors_of_bitcask", SMALL_BITCASK, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes many minutes"]
async fn a_node_heals_an_unreadable_sector_in_each_file_of_bitcask() {
    each_unreadable_sector_heals("a_node_heals_an_unreadable_sector_in_each_file_of_bitcask", SMALL_BITCASK, 1).await;
}
