//! Plugins and slow disks: no request waits for the plugin directory, and no installation for a hung leader.

use crate::plugin_lifecycle::{ask, built, done, install, refusal};
use mks_tests_cluster::{Cluster, Disk, NodeSetup, skipped};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_thread_of_the_event_loop_leaves_the_plugin_directory_to_others() {
    let (built, disk) = match built().and_then(|built| Ok((built, Disk::new()?))) {
        Ok(both) => both,
        Err(reason) => return skipped("the_thread_of_the_event_loop_leaves_the_plugin_directory_to_others", &reason),
    };
    // With one core, all tasks run on the main thread, whose id is that of the process.
    let cluster = Cluster::empty().formed(1, |_, setup| NodeSetup { cores: 1, disk: Some(disk.clone()), ..setup });
    let node = cluster.node(1);
    let calls_of_the_start = disk.calls_of(node.pid());
    assert!(calls_of_the_start > 0, "the disk counts no calls");

    let installed = done(&install(&cluster, 1, &built.biggest));
    assert_eq!(refusal(&install(&cluster, 1, &built.other)).0, "EXISTS");
    let components = node.data_dir().join("plugins/components");
    assert_eq!(components.read_dir().unwrap().count(), 1, "the refused upload has stayed");
    // Only the periodic check of the directory notices a lost file.
    std::fs::remove_dir_all(components).unwrap();
    let is_missing =
        async |cluster: &Cluster| done(&ask(cluster, 1, &["plugin", "list"]))["plugins"][0]["here"]["ready"] == false;
    cluster.eventually("the node misses the file", is_missing).await;
    done(&ask(&cluster, 1, &["plugin", "remove", installed["plugin"].as_str().unwrap()]));

    assert_eq!(disk.calls_of(node.pid()), calls_of_the_start);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_installation_goes_to_the_next_leader_if_the_disk_of_the_first_hangs() {
    let (built, disk) = match built().and_then(|built| Ok((built, Disk::new()?))) {
        Ok(both) => both,
        Err(reason) => {
            return skipped("an_installation_goes_to_the_next_leader_if_the_disk_of_the_first_hangs", &reason);
        }
    };
    let cluster = Cluster::empty().formed(3, |id, setup| NodeSetup { disk: (id == 1).then(|| disk.clone()), ..setup });
    done(&install(&cluster, 2, &built.biggest));

    // A known plugin needs no compilation, so its entry reaches the leader before that has noticed the hang.
    disk.hang();
    assert_eq!(done(&install(&cluster, 2, &built.biggest))["plugin"], "biggest@0.1.0");
    disk.heal();
}
