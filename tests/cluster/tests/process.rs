//! A node survives a log that can't be written, and signals that are not meant to stop it.

use mks_tests_cluster::{Cluster, NodeSetup, TextClient as _, mks_at, mks_binary};
use std::fs::File;
use std::io::{PipeReader, Write as _, pipe};
use std::process::{Command, Stdio};

/// The capacity of a pipe.
const PIPE_BYTES: usize = 64 << 10;

/// A full pipe, as if the reader of the log were paused.
fn full_pipe() -> (PipeReader, Stdio) {
    let (reader, mut writer) = pipe().unwrap();
    writer.write_all(&[b'.'; PIPE_BYTES]).unwrap();
    (reader, writer.into())
}

fn one_node() -> Cluster {
    let mut cluster = Cluster::empty();
    cluster.add(1, &NodeSetup::founder(1));
    cluster
}

/// Asserts that a node with this stderr starts, keeps serving after harmless signals, and stops cleanly.
async fn assert_survives(stderr: Stdio) {
    let mut cluster = one_node();
    cluster.node_mut(1).start_logging_to(stderr);
    cluster.wait_ready();
    let client = cluster.node(1).client();
    for signal in ["HUP", "USR1", "USR2", "PIPE"] {
        cluster.node(1).signal(signal);
        client.put_text(signal, "value").await.unwrap();
    }
    assert_eq!(cluster.node_mut(1).terminate().code(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_survives_a_closed_log_pipe() {
    let (reader, writer) = pipe().unwrap();
    drop(reader);
    assert_survives(writer.into()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_survives_a_full_log_pipe() {
    let (_reader, stderr) = full_pipe();
    assert_survives(stderr).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_survives_a_full_log_disk() {
    assert_survives(File::options().write(true).open("/dev/full").unwrap().into()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_start_exits_although_its_log_pipe_is_full() {
    let mut cluster = one_node();
    cluster.node_mut(1).configure("[node]\nid = \"one\"");
    let (_reader, stderr) = full_pipe();
    cluster.node_mut(1).start_logging_to(stderr);
    assert_eq!(cluster.node_mut(1).wait_exit().code(), Some(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_exits_quietly_when_its_stdout_is_closed() {
    let mut cluster = one_node();
    cluster.node_mut(1).start();
    cluster.wait_ready();
    let address = cluster.node(1).client_address().to_string();
    cluster.node(1).client().put_text("large", &"line\n".repeat(PIPE_BYTES)).await.unwrap();
    assert_eq!(mks_at(&address, &["get", "large"]).stdout.len(), 5 * PIPE_BYTES);
    for command in [&["get", "large"][..], &["--help"], &["config", "example"], &["status"], &["--json", "ring"]] {
        let (reader, writer) = pipe().unwrap();
        drop(reader);
        let mut mks = Command::new(mks_binary());
        mks.env("MKS_ADDR", &address).args(command).stdin(Stdio::null()).stdout(writer).stderr(Stdio::piped());
        let output = mks.output().unwrap();
        assert_eq!((output.status.code(), &*output.stderr), (Some(0), &b""[..]), "{command:?}");
    }
}
