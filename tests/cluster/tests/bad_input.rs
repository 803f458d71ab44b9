//! Bad input on every port causes a typed error or a counted drop. The node stays up and loses no data.

use bytes::Bytes;
use mks_client::{Client, Error, connect, get_request, key, kv_client, put_request};
use mks_proto::v1::batch_result::Result as ItemResult;
use mks_proto::v1::peer_client::PeerClient;
use mks_proto::v1::{BatchItem, BatchRequest, BatchResponse, ControlRequest, Frame, GetRequest, PutRequest};
use mks_tests_cluster::{Cluster, Node, TextClient as _, WAIT_MAX, metric_sum};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;
use tonic::Code;

/// Reproducible random bytes from an xorshift generator.
struct Noise(u64);

impl Noise {
    fn bytes(&mut self, count: usize) -> Vec<u8> {
        let next = |_| {
            self.0 ^= self.0 << 13;
            self.0 ^= self.0 >> 7;
            self.0 ^= self.0 << 17;
            (self.0 >> 32) as u8
        };
        (0..count).map(next).collect()
    }
}

/// Asserts that every node is running, serves requests, and still has the test value.
async fn assert_unharmed(cluster: &mut Cluster) {
    for node in cluster.nodes() {
        assert!(node.running() && node.is_ready(), "node {} serves", node.id());
    }
    for id in 1..=3 {
        let client = cluster.node(id).client();
        assert_eq!(client.get_text("kept").await.unwrap().as_deref(), Some("through noise"), "node {id}");
        client.put_text(&format!("new-{id}"), "value").await.unwrap();
    }
    cluster
        .eventually("all members are alive", async |cluster| {
            let members = cluster.node(1).client().members().await;
            members.is_ok_and(|members| members.len() == 3 && members.iter().all(|member| member.alive))
        })
        .await;
}

async fn cluster_with_data() -> Cluster {
    let cluster = Cluster::of(3);
    cluster.node(1).client().put_text("kept", "through noise").await.unwrap();
    cluster
}

fn dropped(node: &Node) -> f64 {
    metric_sum(&node.metrics(), "mks_gossip_dropped_total", &[])
}

/// Sends bytes, and waits briefly for a response or for the connection to close.
fn send_raw(address: SocketAddr, bytes: &[u8]) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    stream.set_write_timeout(Some(Duration::from_secs(5))).unwrap();
    // The node may close the connection at any point.
    drop(stream.write_all(bytes));
    drop(stream.read(&mut [0; 4_096]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_bytes_on_every_tcp_port_harm_nothing() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let mut cluster = cluster_with_data().await;
    let mut noise = Noise(7);
    for id in 1..=3 {
        let node = cluster.node(id);
        for address in [node.client_address(), node.peer_address(), node.http_address()] {
            for size in [0, 1, 9, 500, 100_000] {
                send_raw(address, &noise.bytes(size));
            }
            // A valid HTTP/2 preface, so that the garbage reaches the frame parser.
            send_raw(address, &[PREFACE, &noise.bytes(2_000)].concat());
            // A settings frame, then a frame that claims 16 MiB.
            send_raw(address, &[PREFACE, &[0, 0, 0, 4, 0, 0, 0, 0, 0], &[0xff; 64]].concat());
            send_raw(
                address,
                b"GET / HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\nTransfer-Encoding: nonsense\r\n\r\n",
            );
            send_raw(address, &[b"GET /get?key=", "%".repeat(100_000).as_bytes(), b" HTTP/1.1\r\n\r\n"].concat());
        }
    }
    assert_unharmed(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_datagrams_are_dropped_and_counted() {
    let mut cluster = cluster_with_data().await;
    let socket = UdpSocket::bind(("127.0.0.1", 0)).unwrap();
    let mut noise = Noise(11);
    let before = dropped(cluster.node(2));
    for size in [0, 1, 10, 28, 29, 60, 200, 1_400, 9_000, 65_000] {
        for _ in 0..20 {
            socket.send_to(&noise.bytes(size), cluster.node(2).peer_address()).unwrap();
        }
    }
    cluster.eventually("drops are counted", async |cluster| dropped(cluster.node(2)) > before + 50.0).await;
    assert_unharmed(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_altered_and_replayed_datagrams_are_dropped_and_counted() {
    let mut cluster = cluster_with_data().await;
    // Bind the address of a killed node to capture real gossip datagrams.
    let place = cluster.node(3).peer_address();
    cluster.node_mut(3).kill();
    let socket = UdpSocket::bind(place).unwrap();
    socket.set_read_timeout(Some(WAIT_MAX)).unwrap();
    let mut captured = Vec::new();
    let mut buffer = [0; 65_536];
    while captured.len() < 5 {
        let length = socket.recv(&mut buffer).expect("the others probe the dead node");
        captured.push(buffer[..length].to_vec());
    }

    let mut variants = Vec::new();
    for original in &captured {
        for cut in 0..original.len() {
            let mut changed = original.clone();
            changed[cut] ^= 1 << (cut % 8);
            variants.extend([original[..cut].to_vec(), changed, original.clone()]);
        }
    }
    // A socket's buffer holds one part, so the kernel drops no datagram.
    for (part, id) in variants.chunks(120).flat_map(|part| [(part, 1), (part, 2)]) {
        let before = dropped(cluster.node(id));
        for datagram in part {
            socket.send_to(datagram, cluster.node(id).peer_address()).unwrap();
        }
        let are_counted = async |cluster: &Cluster| dropped(cluster.node(id)) > before + part.len() as f64 / 2.0;
        cluster.eventually("most datagrams arrived and were dropped", are_counted).await;
    }
    drop(socket);
    cluster.node_mut(3).start();
    cluster.wait_ready();
    assert_unharmed(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_peer_port_rejects_calls_without_the_cluster_key() {
    let mut cluster = cluster_with_data().await;
    let address = format!("http://{}", cluster.node(1).peer_address());
    let channel = tonic::transport::Endpoint::from_shared(address).unwrap().connect().await.unwrap();
    let mut peer = PeerClient::new(channel);
    let frames = tokio_stream::iter(vec![Frame::default(); 10]);
    let outcome = match peer.stream(frames).await {
        // The refusal may come after the response has begun.
        Ok(response) => response.into_inner().message().await.map(drop),
        Err(status) => Err(status),
    };
    let status = outcome.expect_err("a stream without proof of the key is refused");
    assert!(matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied), "{status:?}");
    let status =
        peer.control(ControlRequest::default()).await.expect_err("control without proof of the key is refused");
    assert!(matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied), "{status:?}");
    assert_unharmed(&mut cluster).await;
}

async fn refused(client: &Client, request: PutRequest) -> Error {
    client.put(request).await.expect_err("an invalid request is refused")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sizes_at_a_limit_are_accepted_and_larger_ones_are_refused() {
    let mut cluster = cluster_with_data().await;
    let client = cluster.node(1).client();
    for (key_bytes, value_bytes) in [(4 << 10, 1), (1, 4 << 20), (4 << 10, 4 << 20)] {
        let put = put_request(key("", vec![b'k'; key_bytes]), vec![b'v'; value_bytes]);
        client.put(put).await.expect("the maximum size is accepted");
    }
    for (key_bytes, value_bytes) in [((4 << 10) + 1, 1), (1, (4 << 20) + 1), (1, 40 << 20)] {
        let failure = refused(&client, put_request(key("", vec![b'k'; key_bytes]), vec![b'v'; value_bytes])).await;
        let typed = matches!(failure.code(), Some(Code::ResourceExhausted | Code::OutOfRange | Code::InvalidArgument));
        assert!(typed, "key of {key_bytes}, value of {value_bytes}: {failure:?}");
    }
    let failure = refused(&client, put_request(key("", vec![b'k'; 5_000]), "v")).await;
    assert_eq!(failure.reason(), "TOO_LARGE", "{failure:?}");
    assert!(failure.to_string().contains("5000") && failure.to_string().contains("4096"), "{failure}");

    let item = |size: usize, i: usize| BatchItem {
        key: Some(key("", format!("item-{i}"))),
        value: Some(Bytes::from(vec![b'v'; size])),
        ..BatchItem::default()
    };
    for (count, size, fine) in [(1_000, 10, true), (1_001, 10, false), (10, 2 << 20, false)] {
        let request = BatchRequest { items: (0..count).map(|i| item(size, i)).collect(), options: None };
        match client.batch(request).await {
            Ok(BatchResponse { results, .. }) => {
                assert!(fine, "{count} items of {size} bytes were accepted");
                let good = |r: &&_| matches!(r, mks_proto::v1::BatchResult { result: Some(ItemResult::Written(_)) });
                assert_eq!(results.iter().filter(good).count(), count, "{:?}", results.first());
            }
            Err(failure) => {
                assert!(!fine, "{count} items of {size} bytes: {failure:?}");
                // The node does not even read a message above the size limit for requests.
                let typed = matches!(failure.code(), Some(Code::ResourceExhausted | Code::OutOfRange));
                assert!(typed, "{count} items of {size} bytes: {failure:?}");
            }
        }
    }
    assert_unharmed(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_are_refused_and_counted() {
    let mut cluster = cluster_with_data().await;
    let client = cluster.node(1).client();
    let with = |change: &dyn Fn(&mut PutRequest)| {
        let mut request = put_request(key("", "k"), "v");
        change(&mut request);
        request
    };
    let wrong: [(&str, PutRequest); 6] = [
        ("no key", with(&|r| r.key = None)),
        ("an empty key", with(&|r| r.key = Some(key("", "")))),
        ("a deadline of zero", with(&|r| r.options.get_or_insert_default().deadline_ms = Some(0))),
        ("a deadline of a thousand years", with(&|r| r.options.get_or_insert_default().deadline_ms = Some(1 << 45))),
        ("half a request id", with(&|r| r.options.get_or_insert_default().request_id = Bytes::from_static(&[1; 8]))),
        ("a durability that does not exist", with(&|r| r.options.get_or_insert_default().durability = 77)),
    ];
    for (what, request) in wrong {
        let failure = refused(&client, request).await;
        assert_eq!((failure.code(), failure.reason()), (Some(Code::InvalidArgument), "INVALID"), "{what}: {failure:?}");
        assert!(!failure.to_string().is_empty(), "{what}: the error has a message");
    }
    let failure = client.get(GetRequest::default()).await.unwrap_err();
    assert_eq!(failure.reason(), "INVALID", "{failure:?}");
    // A gRPC deadline that has expired when the request arrives.
    let mut late = tonic::Request::new(get_request(key("", "kept")));
    late.metadata_mut().insert("grpc-timeout", "0n".parse().unwrap());
    let channel = connect(&client.addresses()[0], client.credentials()).await.unwrap();
    let status = kv_client(channel).get(late).await.expect_err("an expired request fails");
    assert!(matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled), "{status:?}");

    let counted = metric_sum(&cluster.node(1).metrics(), "mks_malformed_inputs_total", &["surface=\"grpc\""]);
    assert!(counted >= 6.0, "malformed input is counted: {counted}");
    assert_unharmed(&mut cluster).await;
}
