//! How `mks lock` treats signals and processes, also as the first process of a container.

use super::locks::LOCK_LOST;
use super::{Background, NOT_FOUND, mks, one_node, send_signal};
use mks_client::key;
use mks_tests_cluster::{Cluster, mks_binary, run, skipped};
use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

/// Runs a program as the first process of a new namespace, which ends with the wrapper.
const CONTAINER: [&str; 5] = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"];
/// Runs a program as root without the right to signal the processes of other users.
const WITHOUT_CAP_KILL: [&str; 5] = ["setpriv", "--bounding-set", "-kill", "--inh-caps", "-kill"];
const SIGTERM: i32 = 15;

fn start(wrapper: &[&str], cluster: &Cluster, script: &str) -> Background {
    Background::start_under(wrapper, cluster, "holder", &["lock", "job", "--ttl", "1h", "--", "sh", "-c", script])
}

/// Whether this machine allows the wrapper. Reports the test as skipped otherwise.
fn allows(wrapper: &[&str], test: &str) -> bool {
    let probe = run("env", &[wrapper, &["true"]].concat(), b"");
    if probe.status != 0 {
        skipped(test, &format!("it needs root and {}: {}", wrapper[0], probe.stderr.trim()));
    }
    probe.status == 0
}

/// The children of a process, including those that have exited and were not reaped.
fn children(parent: u64) -> Vec<u64> {
    let child = |stat: String| {
        let is_child = stat.rsplit_once(") ")?.1.split(' ').nth(1)? == parent.to_string();
        if is_child { stat.split(' ').next()?.parse().ok() } else { None }
    };
    let stats = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path().join("stat"));
    stats.filter_map(|path| child(fs::read_to_string(path).ok()?)).collect()
}

/// The first process in a [`CONTAINER`].
fn first_process(container: &Background) -> u64 {
    children(container.process.id().into())[0]
}

#[tokio::test(flavor = "multi_thread")]
async fn signals_reach_the_command_and_an_ignored_one_stays_ignored() {
    let cluster = one_node("").await;
    // The child survives only if the signals after HUP and QUIT spare it. 40 is a real-time signal.
    let script = r#"
        for name in HUP QUIT USR1 USR2 ALRM WINCH 40; do trap "echo got $name" $name; done
        sh -c 'trap "" HUP QUIT; echo started; exec sleep 600' &
        while kill -0 $!; do wait $!; done"#;
    let mut holder = start(&[], &cluster, script);
    holder.wait_for_output(&cluster, "started").await;
    for name in ["HUP", "QUIT", "USR1", "USR2", "ALRM", "WINCH", "40"] {
        holder.signal(name);
        holder.wait_for_output(&cluster, &format!("got {name}")).await;
    }
    holder.signal("TERM");
    assert_eq!(holder.exit_code(&cluster).await, Some(128 + SIGTERM), "{}", holder.output());
    assert_eq!(mks(&cluster, "get job").status, NOT_FOUND);

    let mut holder = start(&["nohup"], &cluster, "kill -HUP $$; echo started; exec sleep 600");
    holder.wait_for_output(&cluster, "started").await;
    holder.signal("HUP");
    holder.signal("40");
    assert_eq!(holder.exit_code(&cluster).await, Some(128 + 40), "{}", holder.output());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_ends_a_wait_without_the_command_and_without_a_lock() {
    let cluster = one_node("").await;
    let rival = cluster.node(1).client().lock(key("strict", "job"), Duration::from_secs(3_600)).await.unwrap();
    let mut waiter = start(&["nohup"], &cluster, "echo started");
    waiter.wait_for_output(&cluster, "waiting for the lock").await;
    // The waiter finds the signals and the free lock at the same moment.
    waiter.signal("STOP");
    ["HUP", "WINCH", "TERM"].into_iter().for_each(|name| waiter.signal(name));
    rival.release().await.unwrap();
    waiter.signal("CONT");
    assert_eq!(waiter.exit_code(&cluster).await, None, "{}", waiter.output());
    assert_eq!(waiter.process.wait().unwrap().signal(), Some(SIGTERM));
    assert!(!waiter.output().contains("started"), "{}", waiter.output());
    assert!(mks(&cluster, "get job").status == NOT_FOUND || waiter.output().contains("may stay taken"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_does_not_interrupt_the_release() {
    let cluster = one_node("").await;
    let mut holder = start(&[], &cluster, "trap 'exit 42' USR1; sleep 600 & echo started; wait");
    holder.wait_for_output(&cluster, "started").await;
    cluster.node(1).signal("STOP");
    holder.signal("USR1");
    cluster.eventually("the guard has ended", async |_| children(holder.process.id().into()).is_empty()).await;
    holder.signal("HUP");
    cluster.node(1).signal("CONT");
    assert_eq!(holder.exit_code(&cluster).await, Some(42), "{}", holder.output());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_process_of_a_container_stops_on_sigterm_and_reaps_orphans() {
    if !allows(&CONTAINER, "the_first_process_of_a_container_stops_on_sigterm_and_reaps_orphans") {
        return;
    }
    let cluster = one_node("").await;
    let mut holder = start(&CONTAINER, &cluster, "for i in 1 2 3 4 5; do (true &); done; echo started; exec sleep 600");
    holder.wait_for_output(&cluster, "started").await;
    let has_no_orphan = async |_: &Cluster| children(first_process(&holder)).len() == 2;
    cluster.eventually("only the guard and the command are left", has_no_orphan).await;

    let waiter = Background::start_under(&CONTAINER, &cluster, "waiter", &["lock", "job", "--", "true"]);
    let watcher = Background::start_under(&CONTAINER, &cluster, "watcher", &["watch", "job"]);
    for (mut container, text) in [(waiter, "waiting for the lock"), (watcher, "watching")] {
        container.wait_for_output(&cluster, text).await;
        send_signal(first_process(&container), "TERM");
        assert_eq!(container.exit_code(&cluster).await, Some(128 + SIGTERM), "{}", container.output());
    }
    send_signal(first_process(&holder), "TERM");
    assert_eq!(holder.exit_code(&cluster).await, Some(128 + SIGTERM), "{}", holder.output());
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_that_can_not_be_ended_are_named() {
    let as_other_user = ["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"];
    if !allows(&[&WITHOUT_CAP_KILL[..], &as_other_user].concat(), "processes_that_can_not_be_ended_are_named") {
        return;
    }
    let cluster = one_node("").await;
    let (other_user, binary) = (as_other_user.join(" "), mks_binary());
    let finish = format!("'{}' del job --keyspace strict; exit", binary.display());
    let script = format!("trap \"{finish}\" USR1; {other_user} sh -c 'echo child $$ runs; exec sleep 200' & wait");
    // After SIGKILL, the guard reports the process.
    for (signal, code) in [("USR1", Some(LOCK_LOST)), ("KILL", None)] {
        let mut holder = start(&WITHOUT_CAP_KILL, &cluster, &script);
        holder.wait_for_output(&cluster, " runs").await;
        let child = holder.output().split_once("child ").unwrap().1.split(' ').next().unwrap().parse().unwrap();
        holder.wait_for_output(&cluster, &format!("warning: this user may not signal process {child} ")).await;
        holder.signal(signal);
        holder.wait_for_output(&cluster, &format!("process {child} could not be ended")).await;
        send_signal(child, "KILL");
        assert_eq!(holder.exit_code(&cluster).await, code, "{}", holder.output());
    }
}
