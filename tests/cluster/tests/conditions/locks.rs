//! Locks in linearizable keyspaces, through `mks lock` and the Rust client.

use super::{Background, CONDITION_FAILED, NOT_FOUND, cluster, json, mks, one_node};
use bytes::Bytes;
use mks_client::{Client, LockLost, delete_request, get_request, key, put_request};
use mks_tests_cluster::{Cluster, mks_binary};
use std::fs;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

pub(super) const LOCK_LOST: i32 = 10;
const HOUR: Duration = Duration::from_secs(3_600);

/// Holds the lock `job` for a shell script, which first runs `prelude`, and then waits for a child in another
/// process group. Returns when the script runs, with the fencing token and the ids of the script and its child.
async fn start_holder(cluster: &Cluster, ttl: &str, prelude: &str) -> (Background, u64, [u64; 2]) {
    let script = format!("{prelude}\ntimeout 600 sleep 600 &\necho started $MKS_FENCING_TOKEN $$ $!\nwait; wait");
    let holder = Background::start(cluster, "holder", &["lock", "job", "--ttl", ttl, "--", "sh", "-c", &script]);
    cluster.eventually("the command runs", async |_| holder.output().contains("started")).await;
    let output = holder.output();
    let numbers = output.split_once("started").unwrap().1.split_whitespace().map(|word| word.parse().unwrap());
    let numbers: Vec<u64> = numbers.collect();
    (holder, numbers[0], [numbers[1], numbers[2]])
}

async fn wait_ended(cluster: &Cluster, processes: [u64; 2]) {
    let has_ended = |id| !fs::read_to_string(format!("/proc/{id}/stat")).is_ok_and(|stat| !stat.contains(") Z "));
    cluster.eventually("the command and its child end", async |_| processes.into_iter().all(has_ended)).await;
}

/// Waits for the lock `job`, releases it, and returns its fencing token.
fn next_token(cluster: &Cluster) -> u64 {
    let output = mks(cluster, "lock job -- printenv MKS_FENCING_TOKEN");
    output.text().trim().parse().unwrap_or_else(|_| panic!("{output:?}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn mks_lock_excludes_others_and_passes_on_signals_and_the_exit_code() {
    let cluster = cluster().await;
    assert_eq!(mks(&cluster, "lock job -- false").status, 1);
    assert_eq!(mks(&cluster, "lock job --no-wait -- no-such-program").status, 127);
    // `timeout` starts a process group, and ends before that was seen.
    let quick = ["lock", "job", "--", "timeout", "600", "sh", "-c", "sleep 600 & echo started $$ $!"];
    let mut holder = Background::start(&cluster, "quick", &quick);
    assert_eq!(holder.exit_code(&cluster).await, Some(0));
    let ids =
        holder.output().split_once("started").unwrap().1.split_whitespace().flat_map(str::parse).collect::<Vec<_>>();
    wait_ended(&cluster, [ids[0], ids[1]]).await;
    for (signal, code) in [("TERM", 42), ("INT", 43)] {
        let (mut holder, token, processes) =
            start_holder(&cluster, "10m", "trap 'exit 42' TERM; trap 'exit 43' INT").await;
        for option in ["--no-wait", "--wait 300ms"] {
            let refused = mks(&cluster, &format!("lock job {option} -- echo ran"));
            assert_eq!((refused.status, refused.text().as_str()), (CONDITION_FAILED, ""), "{refused:?}");
            assert!(refused.stderr.contains(&format!("held by process {} on", holder.process.id())), "{refused:?}");
        }
        holder.signal(signal);
        assert_eq!(holder.exit_code(&cluster).await, Some(code), "{}", holder.output());
        wait_ended(&cluster, processes).await;
        assert_eq!(mks(&cluster, "get job").status, NOT_FOUND, "the lock is released");
        assert!(next_token(&cluster) > token);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_that_is_found_lost_at_its_release_is_reported() {
    let cluster = one_node("").await;
    let (client, name) = (cluster.node(1).client(), key("strict", "job"));
    let deleted = client.lock(name.clone(), HOUR).await.unwrap();
    client.delete(delete_request(name.clone())).await.unwrap();
    assert!(deleted.release().await.unwrap_err().is_lock_lost());
    let overwritten = client.lock(name.clone(), HOUR).await.unwrap();
    client.put(put_request(name.clone(), "successor")).await.unwrap();
    assert!(overwritten.release().await.unwrap_err().is_lock_lost());
    assert_eq!(mks(&cluster, "get job").text(), "successor");

    let script = format!("'{}' del other --keyspace strict; exit 7", mks_binary().display());
    let mut holder =
        Background::start(&cluster, "holder", &["lock", "other", "--ttl", "1h", "--", "sh", "-c", &script]);
    assert_eq!(holder.exit_code(&cluster).await, Some(LOCK_LOST), "{}", holder.output());
    assert!(holder.output().contains("exited with code 7"), "{}", holder.output());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_no_node_confirms_is_no_loss() {
    let mut cluster = one_node("").await;
    let lock = cluster.node(1).client().lock(key("strict", "other"), HOUR).await.unwrap();
    let (mut holder, ..) = start_holder(&cluster, "1h", "trap 'exit 0' TERM").await;
    cluster.node_mut(1).kill();
    assert!(!lock.release().await.unwrap_err().is_lock_lost());
    holder.signal("TERM");
    assert_eq!(holder.exit_code(&cluster).await, Some(0), "{}", holder.output());
    assert!(holder.output().contains("the lock was not released"), "{}", holder.output());
}

#[tokio::test]
async fn a_wait_that_is_dropped_at_any_step_leaves_no_lock() {
    let cluster = one_node("").await;
    let (client, name) = (Client::connect([cluster.addresses()]).await.unwrap(), key("strict", "job"));
    let is_taken = async || client.get(get_request(name.clone())).await.unwrap().version.is_some();
    for has_taken_effect in [false, true] {
        let mut wait = Box::pin(client.lock(name.clone(), HOUR));
        // The first poll hands the write to the connection's task, which can't run before this one waits.
        assert!(poll_fn(|context| Poll::Ready(wait.as_mut().poll(context).is_pending())).await);
        if has_taken_effect {
            cluster.eventually("the write takes effect", async |_| is_taken().await).await;
        }
        drop(wait);
        client.wait_for_releases().await;
        assert!(!is_taken().await, "{has_taken_effect}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_margin_of_a_lock_follows_the_clock_limit_of_the_cluster() {
    let cluster = one_node("[limits]\nclock_offset_max_ms = 30000").await;
    let (name, margin) = (key("strict", "job"), Duration::from_secs(60));
    // One client makes unary calls, and the other has a stream.
    for client in [cluster.node(1).client(), Client::connect([cluster.addresses()]).await.unwrap()] {
        let lock = client.lock(name.clone(), HOUR).await.unwrap();
        assert!(lock.margin() == margin && lock.remaining() <= HOUR - margin, "{lock:?}");
        lock.release().await.unwrap();
        let error = client.lock(name.clone(), margin).await.unwrap_err();
        assert!(error.reason() == "INVALID" && error.to_string().contains("at least 61s"), "{error}");
        assert_eq!(mks(&cluster, "get job").status, NOT_FOUND);
    }
    let refused = mks(&cluster, "lock job -- echo ran");
    assert_eq!((refused.status, refused.text().as_str()), (1, ""), "{refused:?}");
    assert!(refused.stderr.contains("limits.clock_offset_max_ms is 30000"), "{refused:?}");
}

/// These tests have locks with lifetimes of a few seconds, which must be renewed in time.
mod real_time {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_lock_is_renewed_until_it_is_released_or_its_key_is_deleted() {
        let cluster = cluster().await;
        let client = Client::connect(cluster.addresses().split(',')).await.unwrap();
        let (name, ttl) = (key("strict", "job"), Duration::from_secs(4));
        let first = client.lock(name.clone(), ttl).await.unwrap();
        assert!(tokio::time::timeout(ttl + Duration::from_secs(1), first.lost()).await.is_err());
        assert!(client.try_lock(name.clone(), ttl).await.unwrap().is_none());
        let token = first.fencing_token();
        let (second, released) = tokio::join!(client.lock(name.clone(), ttl), first.release());
        let (second, ()) = (second.unwrap(), released.unwrap());
        assert!(second.fencing_token() > token);

        client.delete(delete_request(name.clone())).await.unwrap();
        let third = client.lock(name.clone(), Duration::from_secs(3_600)).await.unwrap();
        assert_eq!((second.lost().await, second.remaining()), (LockLost::Replaced, Duration::ZERO));
        second.release().await.unwrap();
        assert!(client.try_lock(name.clone(), ttl).await.unwrap().is_none(), "a former holder can't release the lock");
        drop(third);
        cluster.eventually("a dropped lock is free", async |cluster| mks(cluster, "get job").status == NOT_FOUND).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_lock_whose_holder_is_killed_is_free_after_its_lifetime() {
        let cluster = cluster().await;
        let (holder, token, processes) = start_holder(&cluster, "5s", "trap '' TERM").await;
        let expires_ms = json(&cluster, "get job")["expires_ms"].as_u64().unwrap();
        holder.signal("KILL");
        wait_ended(&cluster, processes).await;
        let next = next_token(&cluster);
        assert!(next > token);
        assert!(
            std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() >= expires_ms.into(),
            "the lock was free too early"
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_holder_that_is_paused_beyond_the_lifetime_is_stopped_by_its_fencing_token() {
        let cluster = cluster().await;
        // The protected resource is a key that holds the highest token, and refuses lower ones.
        let client = cluster.node(1).client();
        let use_resource = async |token: u64| {
            let check = |highest: Option<Bytes>| match highest.map(|text| str::from_utf8(&text).unwrap().parse::<u64>())
            {
                Some(Ok(highest)) if highest > token => Err(Box::<dyn std::error::Error>::from("fenced")),
                _ => Ok(token.to_string()),
            };
            client.try_update(key("strict", "resource"), check).await.map(drop).map_err(|error| error.to_string())
        };
        let (mut holder, token, processes) = start_holder(&cluster, "5s", "trap '' TERM").await;
        assert_eq!(use_resource(token).await, Ok(()));
        holder.signal("STOP");
        let next = client.lock(key("strict", "job"), Duration::from_secs(60)).await.unwrap();
        assert_eq!(use_resource(next.fencing_token()).await, Ok(()));
        assert_eq!(use_resource(token).await, Err("fenced".into()));
        wait_ended(&cluster, processes).await;
        holder.signal("CONT");
        assert_eq!(holder.exit_code(&cluster).await, Some(LOCK_LOST), "{}", holder.output());
        assert_eq!(
            mks(&cluster, "lock job --no-wait -- true").status,
            CONDITION_FAILED,
            "the next holder keeps the lock"
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_lock_survives_a_paused_node_and_its_command_is_ended_without_a_majority() {
        let mut cluster = cluster().await;
        // A lifetime of 5 s would leave a renewal 1.7 s, of which the client waits 1 s for the paused node.
        let (mut holder, _, processes) = start_holder(&cluster, "10s", "trap 'echo got TERM; sleep 120' TERM").await;
        // One of the three nodes coordinates the key. Each pause is longer than the holder can go without a renewal.
        for id in 1..=3 {
            cluster.node(id).signal("STOP");
            tokio::time::sleep(Duration::from_secs(7)).await;
            cluster.node(id).signal("CONT");
            cluster.wait_back(id).await;
            assert!(holder.process.try_wait().unwrap().is_none(), "{}", holder.output());
        }
        cluster.node_mut(1).kill();
        cluster.node_mut(2).kill();
        assert_eq!(holder.exit_code(&cluster).await, Some(LOCK_LOST), "{}", holder.output());
        assert!(holder.output().contains("got TERM") && holder.output().contains("not renewed"), "{}", holder.output());
        wait_ended(&cluster, processes).await;
    }
}
