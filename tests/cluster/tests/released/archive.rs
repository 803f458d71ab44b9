//! Packs the files of a stopped cluster into an archive, and starts a cluster from such an archive.

use super::Case;
use mks_tests_cluster::{Cluster, NodeSetup, SharedFolder, copy_native_code, native_code_files, run};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The environment variable with the directory for new archives.
const OUT: &str = "MKS_DATA_OUT";
/// The placeholder for the test's directory in the configs of an archive.
pub(super) const DIRECTORY: &str = "@DIRECTORY@";
/// The folder with the largest plugin cache that a node has had so far. Compiling takes most of the CPU time of a
/// start, and archives have no native code.
const NATIVE_CODE: &str = "native-code-of-releases";

/// The archives of this case, from all releases that have one.
pub(super) fn archives(case: &Case) -> Vec<PathBuf> {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("../released");
    let archives = fs::read_dir(all).unwrap().map(|entry| entry.unwrap().path().join("data").join(case.name));
    let archives: Vec<_> = archives.map(|path| path.with_extension("tar.xz")).filter(|path| path.is_file()).collect();
    assert!(!archives.is_empty(), "no release left data of {}", case.name);
    archives
}

/// The test's directory, which [`DIRECTORY`] stands for.
pub(super) fn directory(cluster: &Cluster) -> String {
    cluster.path("").to_string_lossy().trim_end_matches('/').to_owned()
}

/// Extracts the `members` of an archive into the test's directory. Without members, it extracts all files.
pub(super) fn extract(cluster: &Cluster, archive: &Path, members: &[&str]) {
    let (file, directory) = (archive.to_string_lossy(), directory(cluster));
    let how = ["--extract", "--xz", "--file", &file, "--directory", &directory];
    let output = run("tar", &[&how, members].concat(), b"");
    assert_eq!(output.status, 0, "{file}: {output:?}");
}

/// The nodes of an archive with their configs, ready to start.
pub(super) fn unpacked(case: &Case, archive: &Path) -> Cluster {
    let mut cluster = Cluster::at(case.place);
    for id in case.ids() {
        cluster.add(id, &NodeSetup::default());
    }
    extract(&cluster, archive, &[]);
    let directory = directory(&cluster);
    for node in cluster.nodes() {
        let config = fs::read_to_string(node.config_path()).unwrap();
        // The archives up to 0.4.0 have an earlier name of this setting.
        let config = config.replace("\nexpect = ", "\ninitial_nodes = ");
        node.configure(&config.replace(DIRECTORY, &directory));
    }
    cluster
}

/// Starts the nodes of an archive with these flags, and waits until they are ready.
pub(super) fn start_unpacked(cluster: &mut Cluster, arguments: &[&str]) {
    let known = SharedFolder::lock(NATIVE_CODE);
    for node in cluster.nodes() {
        copy_native_code(&known.path, &node.data_dir().join("plugins"));
        node.set_arguments(arguments);
        node.start();
    }
    // The first cluster keeps the lock, so that the others wait for its code.
    let first = native_code_files(&known.path).is_empty().then_some(known);
    cluster.wait_ready();
    let known = first.unwrap_or_else(|| SharedFolder::lock(NATIVE_CODE));
    let compiled = cluster.node(1).data_dir().join("plugins");
    if native_code_files(&compiled).len() > native_code_files(&known.path).len() {
        fs::remove_dir_all(&known.path).unwrap();
        copy_native_code(&compiled, &known.path);
    }
}

pub(super) fn now_ms() -> i128 {
    UNIX_EPOCH.elapsed().unwrap().as_millis().cast_signed()
}

/// The time at which the release stopped, if [`close`] has packed `folder`.
pub(super) fn closed_ms(cluster: &Cluster, folder: &str) -> i128 {
    fs::read_to_string(cluster.path(folder).join("closed_ms")).unwrap().parse().unwrap()
}

/// The flag that sets the clock of a node to `wall_ms`.
pub(super) fn clock_at(wall_ms: i128) -> String {
    format!("--test-clock-offset-ms={}", wall_ms - now_ms())
}

/// Stops all running nodes, notes the time in `folder`, and packs the cluster with that folder.
pub(super) fn close(cluster: &mut Cluster, case: &Case, folder: &str) {
    for node in cluster.nodes() {
        assert!(!node.running() || node.terminate().success(), "node {} stops cleanly", node.id());
    }
    fs::create_dir_all(cluster.path(folder)).unwrap();
    fs::write(cluster.path(folder).join("closed_ms"), now_ms().to_string()).unwrap();
    pack(cluster, case, folder);
}

/// Packs the keys, the configs and data of stopped nodes, and the file or folder `more`.
pub(super) fn pack(cluster: &mut Cluster, case: &Case, more: &str) {
    let directory = directory(cluster);
    let mut files = ["cluster.key", "storage.key", more].map(str::to_owned).to_vec();
    for node in cluster.nodes() {
        let config = fs::read_to_string(node.config_path()).unwrap();
        node.configure(&config.replace(&directory, DIRECTORY));
        files.extend(["mks.toml", "data"].map(|name| format!("node-{}/{name}", node.id())));
    }
    let out = PathBuf::from(std::env::var_os(OUT).expect("MKS_DATA_OUT names a directory"));
    fs::create_dir_all(&out).unwrap();
    let archive = out.join(case.name).with_extension("tar.xz").to_string_lossy().into_owned();
    // Leave out the native code: it is only a cache, and larger than everything else.
    let how = [
        "--create",
        "--exclude=plugins/native",
        "--exclude=plugins/engines/native",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "--directory",
        &directory,
    ];
    let files: Vec<&str> = files.iter().map(String::as_str).collect();
    let packed = run("tar", &[&how[..], &["--use-compress-program=xz -9e", "--file", &archive], &files].concat(), b"");
    assert_eq!(packed.status, 0, "{packed:?}");
}
