//! The Debian package, the systemd unit, the image and the compose file. The steps are scripts in `shell/`.

use super::{lacks, repository};
use crate::engines::lacks_rocksdb;
use mks_tests_cluster::{Cluster, mks_binary, run, run_slow, skipped};

/// Runs a script in namespaces of its own. All its processes, mounts and networks end with it.
fn isolated(script: &str, programs: &[&str], arguments: &[&str]) {
    const NAMESPACES: [&str; 6] = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
    let probe = run("unshare", &[&NAMESPACES[..], &["true"]].concat(), b"");
    if probe.status != 0 {
        return skipped(script, probe.stderr.trim());
    }
    if lacks(script, programs) {
        return;
    }
    // The empty cluster provides a temporary directory.
    let cluster = Cluster::empty();
    let paths = [repository("tests/cluster/shell").join(script), mks_binary(), cluster.path("")];
    let paths = paths.each_ref().map(|path| path.to_str().unwrap());
    let output = run_slow("unshare", &[&NAMESPACES[..], &paths, arguments].concat());
    match output.status {
        0 => {}
        77 => skipped(script, output.text().trim()),
        _ => panic!("{}\n{}", output.text(), output.stderr),
    }
}

#[test]
fn the_debian_package_installs_a_user_and_a_config_and_removal_keeps_the_data() {
    isolated("deb", &["dpkg-shlibdeps", "systemd-sysusers"], &[]);
}

#[test]
fn the_archive_runs_the_demo_and_a_lock_ends_its_command_without_proc() {
    isolated("archive", &["strip"], &[]);
}

#[test]
fn the_unit_is_hardened_and_both_engines_work_within_its_limits() {
    let engines: &[&str] = if lacks_rocksdb("unit with RocksDB") { &["fjall"] } else { &["fjall", "rocksdb"] };
    isolated("unit", &["systemd-analyze", "strace"], engines);
}

#[test]
fn the_compose_file_survives_a_killed_container_and_scales() {
    isolated("compose", &["podman", "podman-compose", "umoci", "skopeo", "haproxy", "prometheus"], &[]);
}

#[test]
fn the_image_is_open_only_on_request_and_forms_a_secure_cluster() {
    isolated("image", &["podman", "umoci", "skopeo"], &[]);
}
