//! Full disks, simulated with small tmpfs mounts.

use crate::rebalancing::{joined, node};
use mks_client::{Client, key, put_request};
use mks_tests_cluster::{Cluster, NodeSetup, TextClient as _, mks_slow, run, skipped, test_engine};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The reserve, the engine's journals, which take up to 192 MiB, and a little more.
const DISK: &str = "size=560M";
/// The smallest allowed reserve.
const RESERVE_BYTES: u64 = 256 << 20;
/// The space that the test fills with values.
const WRITABLE_BYTES: u64 = 24 << 20;
const VALUE_BYTES: usize = 64 << 10;

/// The settings of a node with a small disk. Larger memtables would raise the reserve.
fn storage() -> String {
    let options = if test_engine() == "bitcask" { "" } else { "options = { memtable = '1 MiB' }" };
    format!("{options}\nreserve_bytes = {RESERVE_BYTES}")
}

/// A tmpfs mount that is unmounted on drop.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(at: &Path) -> Result<Self, String> {
        std::fs::create_dir_all(at).map_err(|e| e.to_string())?;
        let mut mount = Command::new("mount");
        let output = mount.args(["-t", "tmpfs", "-o", DISK, "tmpfs"]).arg(at).output().map_err(|e| e.to_string())?;
        if output.status.success() { Ok(Self(at.to_owned())) } else { Err("mounting a tmpfs needs root".into()) }
    }

    fn free_bytes(&self) -> u64 {
        let listed = run("df", &["--output=avail", "--block-size=1", self.0.to_str().unwrap()], b"").text();
        listed.lines().last().unwrap().trim().parse().unwrap()
    }

    /// Fills the disk with another file, until only `bytes` are free.
    fn leave_free(&self, bytes: u64) {
        let path = self.0.to_str().unwrap();
        let length = (self.free_bytes() - bytes).to_string();
        assert_eq!(run("fallocate", &["--length", &length, &format!("{path}/ballast")], b"").status, 0);
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Pseudo-random text without repetitions, which the engine can't compress.
fn noise(seed: u64) -> String {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut text = Vec::with_capacity(VALUE_BYTES);
    while text.len() < VALUE_BYTES {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        // Eight of the 64 characters from `0` on.
        text.extend_from_slice(&((state & 0x3f3f_3f3f_3f3f_3f3f) + 0x3030_3030_3030_3030).to_le_bytes());
    }
    String::from_utf8(text).unwrap()
}

async fn put(client: &Client, number: u64) -> Result<(), String> {
    client.put_text(&format!("key-{number}"), &noise(number)).await.map(drop).map_err(|failure| failure.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_full_disks_can_be_replaced_by_larger_ones() {
    let mut cluster = Cluster::empty();
    let mut disks = Vec::new();
    for id in 1..=3 {
        let setup = if id == 1 { NodeSetup::founder(3) } else { NodeSetup::joiner(&[1]) };
        let data = cluster.add(id, &setup.with(&storage())).data_dir();
        if id > 1 {
            match SmallDisk::mount(&data) {
                Ok(disk) => disks.push(disk),
                Err(why) => return skipped("nodes_with_full_disks_can_be_replaced_by_larger_ones", &why),
            }
        }
        cluster.node_mut(id).start();
    }
    cluster.wait_ready();
    disks.iter().for_each(|disk| disk.leave_free(RESERVE_BYTES + WRITABLE_BYTES));
    let client = cluster.node(1).client();
    let mut written = 0;
    let refused = loop {
        match put(&client, written).await {
            Ok(()) => written += 1,
            Err(message) => break message,
        }
        assert!(written < 10_000, "the disks never run full");
    };
    assert!(refused.contains("disk is full"), "{refused}");
    let warnings = cluster.node(2).client().status().await.expect("the full node still serves").warnings;
    assert!(warnings.iter().any(|warning| warning.contains("is almost full")), "{warnings:?}");

    joined(&mut cluster, 4).await;
    joined(&mut cluster, 5).await;
    node(&cluster, &["accept", "4", "5"]).await;
    node(&cluster, &["leave", "2", "3"]).await;
    for number in written..written + 100 {
        put(&client, number).await.expect("two of three owners have free space");
    }
    for number in (0..written).step_by(7) {
        let found = client.get_text(&format!("key-{number}")).await.expect("all owners are up");
        assert!(found == Some(noise(number)), "key-{number}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dropped_keyspace_frees_its_space_below_half_of_the_reserve() {
    const VALUES: u64 = 1_000;
    let mut cluster = Cluster::empty();
    let data = cluster.add(1, &NodeSetup::founder(1).with(&storage())).data_dir();
    let disk = match SmallDisk::mount(&data) {
        Ok(disk) => disk,
        Err(why) => return skipped("a_dropped_keyspace_frees_its_space_below_half_of_the_reserve", &why),
    };
    cluster.node_mut(1).start();
    cluster.wait_ready();
    let address = cluster.addresses();
    let succeeds = |command: &[&str]| {
        let output = mks_slow(&[&["--addr", &address], command].concat());
        assert_eq!(output.status, 0, "{output:?}");
    };
    succeeds(&["keyspace", "create", "logs"]);
    let client = cluster.node(1).client();
    put(&client, 0).await.unwrap();
    for number in 0..VALUES {
        client.put(put_request(key("logs", format!("key-{number}")), noise(number))).await.unwrap();
    }
    // This moves the values out of the journal, and frees all that is obsolete already.
    succeeds(&["storage", "compact"]);
    disk.leave_free(RESERVE_BYTES / 4);
    succeeds(&["keyspace", "drop", "logs", "--yes"]);
    let half_freed = RESERVE_BYTES / 4 + VALUES * VALUE_BYTES as u64 / 2;
    cluster.eventually("the space of the keyspace is free", async |_| disk.free_bytes() > half_freed).await;
    assert!(client.get_text("key-0").await.unwrap() == Some(noise(0)));
}

#[test]
fn a_compaction_without_space_fails_and_names_the_cause() {
    let mut cluster = Cluster::empty();
    let data = cluster.add(1, &NodeSetup::founder(1).with(&storage())).data_dir();
    let disk = match SmallDisk::mount(&data) {
        Ok(disk) => disk,
        Err(why) => return skipped("a_compaction_without_space_fails_and_names_the_cause", &why),
    };
    cluster.node_mut(1).start();
    cluster.wait_ready();
    let compact = || mks_slow(&["--addr", &cluster.addresses(), "storage", "compact"]);
    disk.leave_free(RESERVE_BYTES / 16);
    let failed = compact();
    assert_eq!(failed.status, 1, "{failed:?}");
    assert!(failed.stderr.contains("the compaction of node 1 failed: the disk has no space"), "{failed:?}");
    assert!(failed.stderr.contains("[NO_SPACE]"), "{failed:?}");
    std::fs::remove_file(data.join("ballast")).unwrap();
    let repeated = compact();
    assert_eq!(repeated.status, 0, "{repeated:?}");
}
