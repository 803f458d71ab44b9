//! Components of more than 4 MiB, and components from pipes.

use crate::plugin_lifecycle::{self, ask, done, install, refusal, shown};
use crate::uploaded_types;
use mks_client::{Channel, Retry};
use mks_proto::v1::InstallPluginRequest;
use mks_proto::v1::admin_client::AdminClient;
use mks_tests_cluster::{Cluster, NodeSetup, Output, metric_sum, mks_binary, run_slow, skipped};
use std::fs;
use std::path::{Path, PathBuf};

/// Writes `large.wasm`: the component, with a custom section that brings it to exactly `bytes` bytes.
fn padded(cluster: &Cluster, component: &Path, bytes: usize) -> PathBuf {
    let mut component = fs::read(component).unwrap();
    let length = bytes - component.len() - 6;
    component.push(0);
    component.extend([0, 7, 14, 21].map(|shift| (length >> shift) as u8 | 0x80));
    component.resize(bytes, 0);
    fs::write(cluster.path("large.wasm"), component).unwrap();
    cluster.path("large.wasm")
}

fn shell(cluster: &Cluster, commands: &str) -> Output {
    let (home, addresses, mks) = (cluster.path(""), cluster.addresses(), mks_binary());
    let setup = format!("set -e; cd {home:?}; export XDG_CACHE_HOME=$PWD MKS_ADDR={addresses}");
    run_slow("bash", &["-c", &format!("{setup}; mks() {{ {mks:?} --json \"$@\"; }}; {commands}")])
}

/// A cluster of one node, at the level that takes large plugins.
async fn one_node() -> Cluster {
    let cluster = Cluster::of(1);
    let level = async |cluster: &Cluster| cluster.node(1).client().status().await.unwrap().backups.unwrap().level;
    cluster.eventually("the cluster is at level 7", async |cluster| level(cluster).await >= 7).await;
    cluster
}

/// Uploads a component, and disconnects while the node checks it.
async fn give_up_install(cluster: &Cluster, component: &Path) {
    let bytes = fs::read(component).unwrap();
    let total_bytes = bytes.len() as u64;
    let piece = |piece: &[u8]| InstallPluginRequest { total_bytes, piece: piece.to_vec().into(), ..Default::default() };
    let install = |mut admin: AdminClient<Channel>| {
        let pieces: Vec<_> = bytes.chunks(256 << 10).map(piece).collect();
        async move { admin.install_plugin(tokio_stream::iter(pieces)).await }
    };
    let (client, before) = (cluster.node(1).client(), compiled(cluster));
    tokio::select! {
        answer = client.admin(Retry::Write, install) => drop(answer.unwrap()),
        () = cluster.eventually("the node has compiled it", async |cluster| compiled(cluster) > before) => {}
    }
}

fn compiled(cluster: &Cluster) -> f64 {
    metric_sum(&cluster.node(1).metrics(), "mks_sandbox_compiled_total", &[])
}

async fn wait_plugin(cluster: &Cluster, id: u64) {
    let has_it =
        async |cluster: &Cluster| shown(cluster, id, "words@0.1.0").is_some_and(|shown| shown["here"]["ready"] == true);
    cluster.eventually(&format!("node {id} has the plugin"), has_it).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_plugin_outlives_its_client_a_restart_and_its_cluster() {
    let built = match uploaded_types::built() {
        Ok(built) => built,
        Err(reason) => return skipped("a_large_plugin_outlives_its_client_a_restart_and_its_cluster", &reason),
    };
    let mut cluster = one_node().await;
    assert_eq!(refusal(&install(&cluster, 1, &padded(&cluster, &built.words, (32 << 20) + 1))).0, "TOO_LARGE");
    give_up_install(&cluster, &padded(&cluster, &built.words, 32 << 20)).await;
    wait_plugin(&cluster, 1).await;
    done(&ask(&cluster, 1, &["keyspace", "create", "notes", "--datatype", "words"]));
    done(&shell(&cluster, "mks apply k add milk --keyspace notes"));

    cluster.node_mut(1).kill();
    cluster.node_mut(1).start();
    cluster.wait_ready();
    assert_eq!(done(&shell(&cluster, "mks view k --keyspace notes"))["answer"], "milk");
    assert_eq!(compiled(&cluster), 0.0, "its native code comes from the cache");

    let repository = format!("{:?} --key-file {:?}", cluster.path("backups"), cluster.key_path());
    done(&shell(&cluster, &format!("mks backup create monday --to {repository}")));
    cluster.add(2, &NodeSetup::joiner(&[1])).start();
    cluster.wait_ready();
    wait_plugin(&cluster, 2).await;

    let restored = one_node().await;
    done(&shell(&restored, &format!("mks restore monday --from {repository}")));
    assert_eq!(done(&shell(&restored, "mks view k --keyspace notes"))["answer"], "milk");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_component_comes_from_a_pipe_and_must_have_the_given_hash() {
    let built = match plugin_lifecycle::built() {
        Ok(built) => built,
        Err(reason) => return skipped("a_component_comes_from_a_pipe_and_must_have_the_given_hash", &reason),
    };
    let cluster = one_node().await;
    let (reason, message) = refusal(&install(&cluster, 1, &padded(&cluster, &built.biggest, (4 << 20) + 1)));
    assert!(reason == "BAD_PLUGIN" && message.contains("`value-resolver`"), "{reason}: {message}");

    fs::copy(&built.biggest, cluster.path("p.wasm")).unwrap();
    let checked = done(&shell(&cluster, "mks plugin check <(cat p.wasm) --cases 1"));
    let hash = checked["hash"].as_str().unwrap();
    for (commands, status, expected) in [
        (format!("head -c 999 p.wasm | mks plugin install - --blake3 {hash}"), 1, "the 999 bytes of stdin"),
        ("mks plugin install p.wasm --blake3 1234abcd".to_owned(), 2, "64 hex digits"),
        ("false | mks plugin install -".to_owned(), 1, "stdin is empty"),
        ("cat /dev/zero | mks plugin install /dev/stdin".to_owned(), 2, "too much for a component"),
    ] {
        let refused = shell(&cluster, &commands);
        assert!(refused.status == status && refused.stderr.contains(expected), "{commands}: {refused:?}");
    }
    let install = format!("cat p.wasm | mks plugin install - --blake3 {}", hash.to_uppercase());
    assert_eq!(done(&shell(&cluster, &install))["hash"], hash);
}
