//! Denial of service: a node under a flood keeps serving other clients, and recovers afterwards.

use mks_client::{Client, Error, key, put_request};
use mks_proto::v1::PutRequest;
use mks_tests_cluster::{Cluster, Node, NodeSetup, TextClient as _, WAIT_MAX, metric, mks_at};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};
use tonic::Code;

/// Limit on the latency of a well-behaved client during a flood. Request deadlines are longer.
const LATENCY_MAX: Duration = Duration::from_secs(3);
/// Limit on the memory growth of a node during a flood, in bytes.
const GROWTH_MAX: f64 = (96 << 20) as f64;

/// The size of a flood of datagrams. It lasts for some periods of gossip at least.
const DATAGRAMS: u64 = 45_000;
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];

fn resident(node: &Node) -> f64 {
    metric(&node.metrics(), "mks_process_resident_bytes", &[])
}

async fn assert_served(client: &Client, what: &str) {
    client.put_text("honest", what).await.unwrap();
    assert_eq!(client.get_text("honest").await.unwrap().as_deref(), Some(what));
}

/// Encodes an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The headers of a put: method, scheme, path and content type, uncompressed.
fn put_headers() -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    let mut literal = |name: &str, value: &str| {
        block.extend([&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat());
    };
    literal(":path", "/mks.v1.Kv/Put");
    literal(":authority", "node");
    literal("te", "trailers");
    literal("content-type", "application/grpc");
    block
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_peer_port_closes_an_unauthenticated_connection() {
    let cluster = Cluster::of(1);
    let address = cluster.node(1).peer_address();
    let reader = tokio::task::spawn_blocking(move || {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
        stream.write_all(&[PREFACE, SETTINGS].concat()).unwrap();
        // Read and discard until the node closes the connection.
        stream.read_to_end(&mut Vec::new())
    });
    let stays = |error: &std::io::Error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut);
    assert!(!reader.await.unwrap().as_ref().is_err_and(stays), "the connection is still open");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_members_are_alive_after_a_flood_of_datagrams() {
    let mut cluster = Cluster::of(3);
    let client = cluster.node(1).client();
    let targets: Vec<SocketAddr> = (1..=3).map(|id| cluster.node(id).peer_address()).collect();
    let flood = std::thread::spawn(move || {
        let socket = UdpSocket::bind(("127.0.0.1", 0)).unwrap();
        let mut sent = 0_u64;
        let mut datagram = [1_u8; 1_200];
        while sent < DATAGRAMS {
            for target in &targets {
                datagram[9..17].copy_from_slice(&sent.to_be_bytes());
                // A full socket buffer drops both flood datagrams and real gossip.
                drop(socket.send_to(&datagram, target));
                sent += 1;
            }
            // About 20,000 datagrams a second. A higher rate would only use up the CPU of a small machine.
            if sent.is_multiple_of(60) {
                std::thread::sleep(Duration::from_millis(3));
            }
        }
    });
    while !flood.is_finished() {
        assert_served(&client, "during").await;
    }
    flood.join().unwrap();
    cluster
        .eventually("all members are alive", async |cluster| {
            let members = cluster.node(1).client().members().await;
            members.is_ok_and(|members| members.len() == 3 && members.iter().all(|member| member.alive))
        })
        .await;
    assert!(cluster.nodes().all(Node::running));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_id_reused_with_another_value_writes_nothing() {
    let cluster = Cluster::of(1);
    let client = cluster.node(1).client();
    let request = |value: &str| {
        let mut request: PutRequest = put_request(key("", "once"), value.to_owned());
        request.options.get_or_insert_default().request_id = vec![9; 16].into();
        request
    };
    client.put(request("first")).await.unwrap();
    let again: Result<_, Error> = client.put(request("second")).await;
    assert!(again.as_ref().map_or_else(|failure| failure.code() == Some(Code::InvalidArgument), |_| true), "{again:?}");
    assert_eq!(client.get_text("once").await.unwrap().as_deref(), Some("first"), "the first value stays");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_grpc_port_answers_busy_and_logs_and_warns() {
    let mut cluster = Cluster::empty();
    cluster.add(1, &NodeSetup::founder(1)).set_wrapper(&["prlimit", "--nofile=256"]);
    cluster.node_mut(1).start();
    cluster.wait_ready();
    let address = cluster.node(1).client_address();
    let mks = |arguments: &[&str]| mks_at(&address.to_string(), arguments);
    assert!(!mks(&["doctor"]).text().contains("PORT_FULL"));
    let leak = |_| {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(&[PREFACE, SETTINGS].concat()).unwrap();
        stream
    };
    // These take the 64 regular connections, and all spare ones.
    let leaked: Vec<_> = (0..120).map(leak).collect();

    // A client that is too slow loses its spare connection, and tries again.
    let explains = async |_: &Cluster| {
        let text = mks(&["put", "key", "value"]).stderr;
        text.contains("too many open connections. This attempt changed nothing") && !text.contains("Start a node")
    };
    cluster.eventually("mks names the cause", explains).await;
    let client = cluster.node(1).client();
    let is_busy = async |_: &Cluster| {
        let error = client.put(put_request(key("", "key"), vec![0_u8; 512 << 10])).await.unwrap_err();
        error.reason() == "BUSY" && !error.may_have_happened()
    };
    cluster.eventually("a large put gets BUSY", is_busy).await;
    let explanation = "the gRPC port has reached its limit of 64 connections";
    cluster.eventually("the node logs it", async |cluster| cluster.node(1).log().contains(explanation)).await;

    drop(leaked);
    cluster.eventually("nothing was written", async |_| matches!(client.get_text("key").await, Ok(None))).await;
    let found = mks(&["doctor"]).text();
    assert!(found.contains("PORT_FULL") && found.contains("LimitNOFILE"), "{found}");
}

/// These tests limit the latency of a client.
mod real_time {
    use super::*;

    async fn assert_served_in_time(client: &Client, what: &str) {
        let begun = Instant::now();
        assert_served(client, what).await;
        let took = begun.elapsed();
        assert!(took < LATENCY_MAX, "{what}: an honest client waited {took:?}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_http2_rapid_reset_flood_blocks_no_other_client() {
        let mut cluster = Cluster::of(1);
        let client = cluster.node(1).client();
        assert_served_in_time(&client, "before").await;
        let (address, before) = (cluster.node(1).client_address(), resident(cluster.node(1)));
        let flood = move || {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.set_write_timeout(Some(Duration::from_secs(2))).unwrap();
            let mut sent = 0;
            if stream.write_all(&[PREFACE, SETTINGS].concat()).is_err() {
                return sent;
            }
            // HEADERS and RST_STREAM, a hundred pairs at a time.
            for stream_id in (1..40_000_u32).step_by(200) {
                let pairs = (0..100).flat_map(|i| {
                    let id = stream_id + 2 * i;
                    [frame(1, 4, id, &put_headers()), frame(3, 0, id, &8_u32.to_be_bytes())].concat()
                });
                // The node may close the connection, which is a correct defence.
                if stream.write_all(&pairs.collect::<Vec<u8>>()).is_err() {
                    break;
                }
                sent += 100;
            }
            sent
        };
        let floods: Vec<_> = (0..4).map(|_| std::thread::spawn(flood)).collect();
        while floods.iter().any(|flood| !flood.is_finished()) {
            assert_served_in_time(&client, "during").await;
        }
        let sent: u32 = floods.into_iter().map(|flood| flood.join().unwrap()).sum();
        assert!(sent >= 400, "too few calls for a flood: {sent}");
        assert_served_in_time(&client, "after").await;
        let grown = resident(cluster.node(1)) - before;
        assert!(grown < GROWTH_MAX, "the node grew by {grown} bytes");
        assert!(cluster.node_mut(1).running());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn hundreds_of_incomplete_requests_block_no_other_client() {
        let mut cluster = Cluster::of(3);
        let client = cluster.node(1).client();
        let node = cluster.node(1);
        let beginnings: [(SocketAddr, &[u8]); 5] = [
            (node.http_address(), b"GET /get?key=a HTTP/1.1\r\nhost: n\r\nx: "),
            (
                node.http_address(),
                b"PUT /v1/keyspaces/default/keys/k HTTP/1.1\r\nhost: n\r\ncontent-length: 1000\r\n\r\nx",
            ),
            (node.client_address(), b"PRI * HT"),
            (node.client_address(), PREFACE),
            (node.peer_address(), PREFACE),
        ];
        let mut open = Vec::new();
        for _ in 0..60 {
            for (address, beginning) in beginnings {
                let mut stream = TcpStream::connect(address).unwrap();
                stream.write_all(beginning).unwrap();
                open.push(stream);
            }
        }
        for round in 0..10 {
            // Send an occasional byte, so that some connections are slow rather than idle.
            open.iter_mut().step_by(5).for_each(|stream| drop(stream.write_all(b"x")));
            assert_served_in_time(&client, &format!("round {round}")).await;
        }
        assert!(cluster.node(1).is_ready(), "HTTP answers others");
        let members = client.members().await.unwrap();
        assert!(members.iter().all(|member| member.alive), "peers get through: {members:?}");
        drop(open);
        assert!(cluster.node_mut(1).running());
    }
}
