//! Backups of wide partition keys, and backups and restores in segments.

use super::{KEYS, Shell, backed_up, cluster};
use crate::inspectors::wait_latest_level;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_a_wide_partition_key_stores_only_what_has_changed() {
    let (mut shell, cluster) = (Shell::new(), cluster(1, 2, |setup| setup));
    shell.connect(&cluster);
    wait_latest_level(&cluster).await;
    let put = "put() { for sort; do head -c 150000 /dev/urandom | mks put log - --sort $sort; done; }";
    shell.succeeds(&format!("{put}; put $(seq 120)"));
    let sent = |name: &str| shell.json(&format!("backup create {name} $TO_REPO"))["bytes_sent"].as_u64().unwrap();
    let whole = sent("first");
    shell.succeeds(&format!("{put}; put 7 99"));
    assert!(sent("second") < whole / 50);
    shell.succeeds("mks backup delete first $REPO; mks restore second $REPO --keyspace default --as copy");
    assert!(shell.export("-k copy") == shell.export("-k default"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_processes_make_a_backup_and_restore_it_although_one_is_killed() {
    let (shell, cluster) = backed_up(3).await;
    wait_latest_level(&cluster).await;
    shell.fill("orders", KEYS, "new");
    let create = |segment: &str| format!("backup create all $TO_REPO --segment {segment}");
    let slow = shell.start(&format!("{} --rate 2KiB", create("2/3")));
    assert!(shell.json(&create("3/3"))["partitions_left"].as_u64().unwrap() >= 3);
    drop(slow);
    shell.succeeds(&format!("mks {}", create("1/3")));
    if !shell.succeeds("ls repo/backups").contains("all") {
        assert!(shell.succeeds(&format!("mks {}", create("2/3"))).contains("is complete"));
    }

    let restore = |segment: &str| format!("restore all $REPO --keyspace orders --as copy --segment {segment}");
    shell.fails(&format!("mks {} --wait 1ms 2>&1 | tail -1", restore("3/3")), 4, &["start segment 1"]);
    let slow = shell.start(&format!("{} --rate 1KiB", restore("2/3")));
    assert!(shell.succeeds(&format!("mks {}", restore("1/3"))).contains("segment 1/3 of backup all"));
    drop(slow);
    shell.fails("mks get k1 -k copy", 1, &["[RESTORING]"]);
    let other = "mks restore all $REPO --keyspace default --as other --segment 3/3 --wait 1s 2>&1 | tail -1";
    shell.fails(other, 4, &["same options"]);
    shell.succeeds(&format!("mks {} & mks {}; wait $!", restore("3/3"), restore("2/3")));
    assert!(shell.export("-k copy") == shell.export("-k orders"));
}
