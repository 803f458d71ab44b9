//! Only their owner can read the files that hold values, and only the owner opens a data directory.

use crate::backups::Shell;
use mks_tests_cluster::{Cluster, NodeSetup, mks_binary, run, skipped};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;

/// The user and the group of a service.
const NOBODY: u32 = 65_534;
const OPEN_UMASK: [&str; 3] = ["sh", "-c", r#"umask 0; exec "$0" "$@""#];

/// The files with `text` that the group or other users can reach in `directory`, and read.
fn shared_files(directory: &Path, text: &str) -> String {
    let find = format!(
        "find {directory:?} -mindepth 1 -type d ! -perm /g=x,o=x -prune -o -type f -perm /g=r,o=r -exec grep -l {text:?} {{}} +"
    );
    run("sh", &["-c", &find], b"").text()
}

#[test]
fn values_are_private_whatever_the_umask_and_the_earlier_modes_are() {
    let (mut cluster, mut shell) = (Cluster::empty(), Shell::new());
    cluster.add(1, &NodeSetup::founder(1)).set_wrapper(&OPEN_UMASK);
    cluster.node_mut(1).start();
    cluster.wait_ready();
    shell.connect(&cluster);
    let data_dir = cluster.node(1).data_dir();
    shell.succeeds(
        r"umask 0; mks put card 4111-1111; mks export all.jsonl; mks backup create plain --to plain --plain
          mks export old.jsonl --from plain; printf 'key,value\na,1\nb,4111-1111,1\n' | mks import --skip-bad bad.csv",
    );
    assert_eq!(shell.succeeds("find plain *.jsonl bad.csv -perm /go=rwx"), "");
    assert_eq!(shell.succeeds(&format!("find {:?} -perm /go=rwx", data_dir.join("store"))), "");

    cluster.node_mut(1).terminate();
    shell.succeeds(&format!("chmod -R a+rX {data_dir:?}"));
    assert_ne!(shared_files(&data_dir, "default"), "");
    cluster.node_mut(1).start();
    cluster.wait_ready();
    assert_eq!([shared_files(&data_dir, "4111-1111"), shared_files(&data_dir, "default")], ["", ""]);

    shell.succeeds("mks keyspace create locks --linearizable");
    assert_eq!(shell.succeeds("umask 022; mks lock a -k locks -- sh -c umask"), "0022");
}

#[test]
fn root_does_not_open_the_data_directory_of_another_user() {
    let mut cluster = Cluster::of(1);
    cluster.node_mut(1).terminate();
    let (data_dir, config) = (cluster.node(1).data_dir(), cluster.node(1).config_path());
    let files_of_root = || run("find", &[&data_dir.to_string_lossy(), "-uid", "0"], b"").text();
    if run("chown", &["-R", &NOBODY.to_string(), &data_dir.to_string_lossy()], b"").status != 0 {
        return skipped("data directory of another user", "needs root");
    }
    for command in ["storage rebuild", "storage migrate", "storage verify", "storage promote", "start"] {
        let config = config.to_string_lossy();
        let output = run(mks_binary(), &Vec::from_iter(command.split(' ').chain(["--config", &config])), b"");
        assert!(output.status == 1 && output.stderr.contains("sudo -u nobody"), "{command}: {output:?}");
    }
    assert_eq!(files_of_root(), "");
}

#[test]
fn a_node_starts_on_a_volume_that_root_shares_with_its_group() {
    let mut cluster = Cluster::empty();
    let (home, key) = (cluster.path(""), cluster.key_path());
    let node = cluster.add(1, &NodeSetup::founder(1));
    let volume = node.data_dir();
    fs::create_dir_all(&volume).unwrap();
    if [&volume, &key].iter().any(|path| chown(path, Some(0), Some(NOBODY)).is_err()) {
        return skipped("volume with fsGroup", "needs root");
    }
    for (path, mode) in [(&home, 0o755), (&key, 0o440), (&volume, 0o2770)] {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }
    // With a binary of its own, the harness puts no files into the volume.
    node.set_binary(Some(&mks_binary()));
    for user in [NOBODY, NOBODY, NOBODY - 1] {
        let ids = [format!("--reuid={user}"), format!("--regid={NOBODY}")];
        // The capability lets that user read the binary in the home directory of root.
        let reading = ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"];
        node.set_wrapper(&["setpriv", &ids[0], &ids[1], "--clear-groups", reading[0], reading[1]]);
        node.start();
        node.wait_ready();
        node.terminate();
        // The kubelet does this when it mounts the volume.
        assert_eq!(run("chmod", &["-R", "g+rwX", &volume.to_string_lossy()], b"").status, 0);
    }
}
