//! A client that stops reading affects no other client, for each kind of call over gRPC and HTTP.

use mks_client::{Client, Credentials, connect, get_request, key, kv_client, put_request};
use mks_proto::v1::{ScanRequest, WatchRequest};
use mks_tests_cluster::{Cluster, TextClient as _, WAIT_MAX, metric};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

const LIMIT: u64 = 256 << 20;
const VALUE_BYTES: usize = 4_000_000;
/// Enough stalled clients that their responses together exceed the memory limit.
const CLIENTS: usize = 24;

/// A node with little memory, and some large values.
async fn small_node() -> (Cluster, Client) {
    let mut cluster = Cluster::of(1);
    let node = cluster.node_mut(1);
    assert!(node.terminate().success());
    node.set_arguments(&["--set", &format!("node.memory_bytes_max={LIMIT}"), "--set", "limits.scans_max=100"]);
    node.start();
    node.wait_ready();
    let client = node.client();
    client.put_text("small", "hello").await.unwrap();
    for name in ["large", "second", "third"] {
        client.put(put_request(key("", name), vec![b'x'; VALUE_BYTES])).await.unwrap();
    }
    (cluster, client)
}

/// Sends requests on one connection, and reads only the first byte.
fn stalled_http(cluster: &Cluster, paths: &[&str]) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.node(1).http_address()).unwrap();
    for path in paths {
        write!(stream, "GET /v1/keyspaces/default/{path} HTTP/1.1\r\nhost: n\r\n\r\n").unwrap();
    }
    stream.read_exact(&mut [0]).unwrap();
    stream
}

fn watch_of_large() -> WatchRequest {
    WatchRequest { key: Some(key("", "large")), existing: true, ..WatchRequest::default() }
}

async fn assert_large_get_is_served(cluster: &Cluster, client: &Client) {
    let served = async |_: &Cluster| client.get(get_request(key("", "large"))).await.is_ok();
    cluster.eventually("a large get is served", served).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_that_are_never_read_release_their_memory() {
    let (cluster, client) = small_node().await;
    // The kernel's socket buffers take the first one or two responses.
    let _sockets: Vec<_> = (0..CLIENTS).map(|_| stalled_http(&cluster, &["keys/large"; 4])).collect();
    let is_closed = async |cluster: &Cluster| cluster.node(1).log().contains("had stopped reading");
    cluster.eventually("stalled connections are closed", is_closed).await;
    assert_large_get_is_served(&cluster, &client).await;
}

/// The memory that a node holds depends on how its threads are scheduled.
mod real_time {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn stalled_streams_block_no_get_and_no_other_stream() {
        let (cluster, client) = small_node().await;
        let (mut sockets, mut watches, mut scans) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..CLIENTS / 4 {
            sockets.extend(["watch?key=large&existing", "scan"].map(|path| stalled_http(&cluster, &[path])));
            let address = cluster.addresses();
            let kv = async || kv_client(connect(&address, &Credentials::default()).await.unwrap());
            watches.push(kv().await.watch(watch_of_large()).await.unwrap());
            scans.push(kv().await.scan(ScanRequest::default()).await.unwrap());
        }
        let mut watch = client.watch(watch_of_large());
        for round in 0..3 {
            client.put(put_request(key("", "large"), vec![b'0' + round; VALUE_BYTES])).await.unwrap();
            assert_eq!(client.get_text("small").await.unwrap().as_deref(), Some("hello"));
            client.get(get_request(key("", "large"))).await.unwrap();
            let arrives = async {
                let value =
                    |change: &mks_proto::v1::Change| change.item.clone()?.record?.version?.value.first().copied();
                while !watch.next().await.unwrap().changes.iter().any(|change| value(change) == Some(b'0' + round)) {}
            };
            tokio::time::timeout(WAIT_MAX, arrives).await.expect("a watcher that reads gets its change");
        }
        assert!(metric(&cluster.node(1).metrics(), "mks_process_resident_bytes", &[]) <= LIMIT as f64);
    }
}
