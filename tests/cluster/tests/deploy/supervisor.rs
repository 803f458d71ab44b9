//! What systemd, probes and load balancers see of a node.

use super::{Server, beside, lacks, repository};
use mks_tests_cluster::{Cluster, Node, NodeSetup, TextClient as _, WAIT_MAX, curl, mks_at, mks_json};
use std::fs;
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

async fn until_ready_says(cluster: &Cluster, text: &str) {
    let says = async |cluster: &Cluster| curl(&[&cluster.node(1).url("/ready")]).text().contains(text);
    cluster.eventually(&format!("/ready says {text:?}"), says).await;
}

fn health(node: &Node) -> i32 {
    curl(&[&node.url("/health")]).status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probes_are_answered_while_clients_hold_all_connections() {
    let mut cluster = Cluster::empty();
    cluster.add(1, &NodeSetup::founder(1)).set_wrapper(&["prlimit", "--nofile=256"]);
    cluster.node_mut(1).start();
    cluster.wait_ready();
    let node = cluster.node(1);
    let connect = || TcpStream::connect(node.http_address()).unwrap();
    let mut idle: Vec<_> = (0..256 / 4).map(|_| connect()).collect();
    // The node may still have counted the connection of an earlier probe. Its place then becomes free only now.
    while !curl(&[&node.url("/get?key=k")]).text().contains("too many open connections") {
        assert!(idle.len() < 256 / 4 + 8, "the node serves more clients than its limit");
        idle.push(connect());
    }
    assert!(health(node) == 200 && node.is_ready());
    drop(idle);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn systemd_is_notified_of_start_reload_and_stop() {
    let mut cluster = Cluster::empty();
    let systemd = UnixDatagram::bind(cluster.path("notify")).unwrap();
    systemd.set_read_timeout(Some(WAIT_MAX)).unwrap();
    let receives = |expected: &[&str]| {
        let (mut buffer, mut left) = ([0; 1_024], expected.to_vec());
        while !left.is_empty() {
            let length = systemd.recv(&mut buffer).unwrap_or_else(|error| panic!("{left:?}: {error}"));
            left.retain(|text| !buffer[..length].starts_with(text.as_bytes()));
        }
    };
    let socket = format!("NOTIFY_SOCKET={}", cluster.path("notify").display());
    let setup = NodeSetup::founder(2).with("[log]\nlevel = \"warn\"");
    cluster.add(1, &setup).set_wrapper(&[&socket]);
    cluster.node_mut(1).start();
    receives(&["READY=1", "STATUS=the cluster is forming: 1 of 2"]);
    cluster.add(2, &NodeSetup::joiner(&[1])).start();
    receives(&["STATUS=serving"]);

    let reload = async |cluster: &Cluster, logged: &str| {
        cluster.node(1).signal("HUP");
        receives(&["RELOADING=1"]);
        receives(&["READY=1"]);
        cluster.eventually(logged, async |cluster| cluster.node(1).log().contains(logged)).await;
    };
    cluster.reconfigure(1, &NodeSetup::founder(2).with("[limits]\nscans_max = 3"));
    reload(&cluster, "restart the node to apply the changes in [limits]").await;
    assert!(cluster.node(1).log().contains("INFO"), "the new log level applies at once");
    cluster.node_mut(1).configure("[nod");
    reload(&cluster, "the previous configuration stays in use").await;
    cluster.node(1).client().put_text("still", "served").await.unwrap();
    assert!(cluster.node_mut(1).terminate().success());
    receives(&["STOPPING=1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_node_serves_until_a_second_signal() {
    let mut cluster = Cluster::empty();
    cluster.add(1, &NodeSetup::founder(1)).set_arguments(&["--set=node.drain_ms=600000"]);
    cluster.node_mut(1).start();
    cluster.wait_ready();
    cluster.node(1).signal("TERM");
    until_ready_says(&cluster, "is stopping").await;
    assert_eq!((health(cluster.node(1)), mks_at(&cluster.addresses(), &["put", "k", "v"]).status), (200, 0));
    assert!(cluster.node_mut(1).terminate().success());
}

/// These tests must act within a time that the node sets: while it copies its store, or while it drains.
mod real_time {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_node_answers_probes_and_operators_while_it_copies_its_store() {
        let mut cluster = Cluster::with(&["fjall"]);
        let address = cluster.addresses();
        _ = mks_json(
            &address,
            &["bench", "--fill", "--keys", "30000", "--durability", "os", "--warmup", "0s", "--duration", "100ms"],
        );
        assert!(cluster.node_mut(1).terminate().success());
        cluster.reconfigure(1, &NodeSetup::founder(1).with_adapter(r#"["compress", "bitcask"]"#));
        cluster.node_mut(1).start();
        until_ready_says(&cluster, " the store from the engine fjall to ").await;
        assert_eq!(health(cluster.node(1)), 200);
        assert_eq!(mks_json(&address, &["status"])["node"], 1);
        cluster.wait_ready();
    }

    /// The proxy of the compose file in front of this cluster. Its retries are off, so only the drain can hide a stop.
    fn proxy(cluster: &Cluster) -> Server {
        let shipped = fs::read_to_string(repository("deploy/compose/haproxy.cfg")).unwrap();
        let (http, _) = shipped.split_once("listen grpc").unwrap();
        let mut config = http.replace("retries 3", "retries 0").replace("check port 7402", "check");
        config = config.replace("parse-resolv-conf", &format!("nameserver none {}", beside(cluster, 5353)));
        config = config.replace("bind :8080", &format!("bind {}", beside(cluster, 8080)));
        for id in 1..=3 {
            config = config.replace(&format!("store-{id}:7402"), &cluster.node(id).http_address().to_string());
        }
        fs::write(cluster.path("haproxy.cfg"), config).unwrap();
        Server::start(Command::new("haproxy").arg("-db").arg("-f").arg(cluster.path("haproxy.cfg")))
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn behind_a_proxy_no_request_fails_in_a_rolling_restart() {
        if lacks("behind_a_proxy_no_request_fails_in_a_rolling_restart", &["haproxy"]) {
            return;
        }
        let mut cluster = Cluster::empty();
        for id in 1..=3 {
            let node = cluster.add(id, &if id == 1 { NodeSetup::founder(3) } else { NodeSetup::joiner(&[1]) });
            node.set_arguments(&["--set=node.drain_ms=3000"]);
            node.start();
        }
        cluster.wait_ready();
        let (_proxy, url) = (proxy(&cluster), format!("http://{}/set?key=k&value=v", beside(&cluster, 8080)));
        cluster.eventually("the proxy serves", async |_| curl(&[&url]).status == 200).await;
        let served = Arc::new(AtomicU64::new(0));
        let counter = Arc::downgrade(&served);
        let client = std::thread::spawn(move || {
            let answers = std::iter::from_fn(|| {
                counter.upgrade().map(|served| (served.fetch_add(1, Ordering::Relaxed), curl(&[&url])))
            });
            answers.filter(|(_, answer)| answer.status != 200).collect::<Vec<_>>()
        });
        for id in 1..=3 {
            assert!(cluster.node_mut(id).terminate().success());
            cluster.node_mut(id).start();
            cluster.wait_ready();
            cluster.wait_back(id).await;
        }
        assert!(served.load(Ordering::Relaxed) > 30);
        drop(served);
        let failed = client.join().unwrap();
        assert!(failed.is_empty(), "{failed:#?}");
    }
}
