//! Tests malformed and abusive input on the gRPC port. The node must respond or disconnect, count the input, and keep
//! serving.

use super::fake::{FakeNode, HELD, key, until};
use super::http::{ask, raw};
use bytes::Bytes;
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use mks_proto::v1::{GetRequest, PutRequest, SessionResponse, WriteResponse};
use mks_runtime::net::BufferBudget;
use mks_runtime::observe::metrics::Surface;
use prost::Message;
use std::time::Duration;
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

const PUT: &str = "/mks.v1.Kv/Put";

/// A protobuf message that does not match the node's schema, because its field 1 is a number.
#[derive(Clone, PartialEq, Message)]
struct WrongSchema {
    #[prost(uint64, tag = "1")]
    number: u64,
}

/// Sends one raw HTTP/2 request, and returns the HTTP status and the gRPC status.
async fn send(node: &FakeNode, request: Request<Body>) -> Option<(u16, Option<Code>)> {
    let stream = TcpStream::connect(node.grpc).await.unwrap();
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let response = sender.send_request(request).await.ok()?;
    let code = response.headers().get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
    Some((response.status().as_u16(), code))
}

fn request(path: &str) -> hyper::http::request::Builder {
    let uri = format!("http://node{path}");
    Request::post(uri).header("te", "trailers")
}

fn framed(body: &'static [u8]) -> Body {
    let length = u32::try_from(body.len()).unwrap().to_be_bytes();
    let message = [&[0][..], &length, body].concat();
    Body::new(axum::body::Body::from(message))
}

fn unframed(body: &'static [u8]) -> Body {
    Body::new(axum::body::Body::from(body))
}

async fn assert_serves(node: &FakeNode) {
    let put = PutRequest { key: key("still"), value: "here".into(), options: None };
    node.kv().await.put(put).await.unwrap();
}

#[tokio::test]
async fn invalid_http2_closes_the_connection_and_is_counted() {
    let node = FakeNode::start().await;
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let inputs = [
        [0xFF; 64].to_vec(),
        b"short".to_vec(),
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03 a greeting in TLS".to_vec(),
        // Three invalid HTTP/2 frames: an oversized one (16 MiB), SETTINGS with a wrong length, and DATA for a stream
        // that was never opened.
        [&preface[..], b"\xff\xff\xff\x00\x00\x00\x00\x00\x01"].concat(),
        [&preface[..], b"\x00\x00\x05\x04\x00\x00\x00\x00\x00hello"].concat(),
        [&preface[..], b"\x00\x00\x00\x04\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x09x"].concat(),
    ];
    for (i, input) in inputs.iter().enumerate() {
        let before = node.handle.metrics.malformed_count(Surface::Grpc);
        let mut stream = TcpStream::connect(node.grpc).await.unwrap();
        let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, input).await;
        let _ = tokio::io::AsyncWriteExt::shutdown(&mut stream).await;
        let mut answer = Vec::new();
        let _ = tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut answer).await;
        let counted = || node.handle.metrics.malformed_count(Surface::Grpc) > before;
        until(&format!("input {i} is counted"), counted).await;
    }
    assert_serves(&node).await;
}

#[tokio::test]
async fn an_http1_request_on_the_grpc_port_gets_status_505() {
    let node = FakeNode::start().await;
    let answer = raw(node.grpc, b"GET /health HTTP/1.1\r\nhost: n\r\n\r\n").await;
    let answer = String::from_utf8(answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 505 "), "{answer}");
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    assert!(head.contains(&format!("content-length: {}", body.len())), "{answer}");
}

#[tokio::test]
async fn a_connection_without_data_is_not_counted_as_malformed() {
    let node = FakeNode::start().await;
    drop(TcpStream::connect(node.grpc).await.unwrap());
    assert_serves(&node).await;
    assert_eq!(node.handle.metrics.malformed_count(Surface::Grpc), 0);
}

#[tokio::test]
async fn malformed_messages_are_refused_and_counted() {
    let node = FakeNode::start().await;
    let grpc = "application/grpc";
    let huge = unframed(b"\0\xff\xff\xff\xffx");
    let inputs = [
        ("a web page", request(PUT).header("content-type", "text/html"), framed(b""), 415, None),
        ("no content type", request(PUT), framed(b""), 415, None),
        ("a length of 4 GiB", request(PUT).header("content-type", grpc), huge, 200, Some(Code::OutOfRange)),
        (
            "half a message",
            request(PUT).header("content-type", grpc),
            unframed(b"\0\0\0\0\x09abc"),
            200,
            Some(Code::Internal),
        ),
        ("no message", request(PUT).header("content-type", grpc), unframed(b""), 200, Some(Code::Internal)),
        ("garbage", request(PUT).header("content-type", grpc), framed(b"\xff\xff\xff\xff"), 200, Some(Code::Internal)),
        (
            "an unknown method",
            request("/mks.v1.Kv/Steal").header("content-type", grpc),
            framed(b""),
            200,
            Some(Code::Unimplemented),
        ),
        (
            "an unknown service",
            request("/mks.v1.Peer/Stream").header("content-type", grpc),
            framed(b""),
            200,
            Some(Code::Unimplemented),
        ),
        (
            "a gzip bomb",
            request(PUT).header("content-type", grpc).header("grpc-encoding", "gzip"),
            unframed(b"\x01\0\0\0\x04\x1f\x8b\x08\0"),
            200,
            Some(Code::Unimplemented),
        ),
    ];
    for (what, request, body, http, code) in inputs {
        let before = node.handle.metrics.malformed_count(Surface::Grpc);
        let answer = send(&node, request.body(body).unwrap()).await;
        assert_eq!(answer, Some((http, code)), "{what}");
        assert_eq!(node.handle.metrics.malformed_count(Surface::Grpc), before + 1, "{what}");
    }
    assert!(node.seen().is_empty());
    assert_serves(&node).await;
}

#[tokio::test]
async fn metadata_has_a_limit() {
    let node = FakeNode::start().await;
    let request = request(PUT).header("content-type", "application/grpc").header("x", "x".repeat(100 << 10));
    let answer = send(&node, request.body(framed(b"")).unwrap()).await;
    assert!(matches!(answer, None | Some((431, _))), "{answer:?}");
    assert!(node.seen().is_empty());
    assert_serves(&node).await;
}

#[tokio::test]
async fn a_deeply_nested_message_is_refused() {
    let node = FakeNode::start().await;
    // Build a protobuf message that is nested a thousand levels deep.
    let mut nested = Vec::new();
    for _ in 0..1_000 {
        let mut outer = vec![0x0A];
        prost::encoding::encode_varint(nested.len() as u64, &mut outer);
        outer.extend_from_slice(&nested);
        nested = outer;
    }
    let request = request(PUT).header("content-type", "application/grpc");
    let answer = send(&node, request.body(framed(nested.leak())).unwrap()).await.unwrap();
    assert!(matches!(answer, (200, Some(Code::Internal | Code::InvalidArgument))), "{answer:?}");
    assert_serves(&node).await;
}

#[tokio::test]
async fn a_session_with_an_incompatible_schema_ends_with_an_error() {
    let node = FakeNode::start().await;
    let mut client = Grpc::new(node.channel().await);
    client.ready().await.unwrap();
    let codec = ProstCodec::<WrongSchema, SessionResponse>::default();
    let path = PathAndQuery::from_static("/mks.v1.Kv/Session");
    let requests = tokio_stream::iter([WrongSchema { number: 7 }]);
    let mut responses = client.streaming(tonic::Request::new(requests), path, codec).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().welcome.is_some());
    assert_eq!(responses.message().await.unwrap_err().code(), Code::Internal);
    assert_eq!(node.handle.metrics.malformed_count(Surface::Grpc), 1);
    until("the session is closed", || node.handle.metrics.sessions_open() == 0).await;

    let codec = ProstCodec::<WrongSchema, WriteResponse>::default();
    client.ready().await.unwrap();
    let unary =
        client.unary(tonic::Request::new(WrongSchema { number: 7 }), PathAndQuery::from_static(PUT), codec).await;
    assert_eq!(unary.unwrap_err().code(), Code::Internal);
    assert_serves(&node).await;
}

/// An older node must ignore the fields that a newer client adds.
#[tokio::test]
async fn fields_that_are_unknown_are_skipped() {
    let node = FakeNode::start().await;
    let mut bytes = PutRequest { key: key("k"), value: "v".into(), options: None }.encode_to_vec();
    // Append a protobuf field that the node does not know: number 99, a string.
    bytes.extend_from_slice(&[0x9A, 0x06, 3, b'n', b'e', b'w']);
    let request = request(PUT).header("content-type", "application/grpc");
    let answer = send(&node, request.body(framed(bytes.leak())).unwrap()).await;
    assert_eq!(answer, Some((200, None)), "no status in the headers means that the answer is a message");
    assert_eq!(node.seen().len(), 1);
}

#[tokio::test]
async fn cancelled_calls_do_not_stop_the_node_from_serving() {
    let node = FakeNode::start().await;
    let stream = TcpStream::connect(node.grpc).await.unwrap();
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let bytes = PutRequest { key: key(HELD), value: "v".into(), options: None }.encode_to_vec().leak();
    for round in 1..=200 {
        let request = request(PUT).header("content-type", "application/grpc").body(framed(bytes)).unwrap();
        if sender.ready().await.is_err() {
            // The node is allowed to close the connection of a client that sends a flood of requests.
            break;
        }
        let call = tokio::spawn(sender.send_request(request));
        if round % 2 == 0 {
            tokio::task::yield_now().await;
        }
        call.abort();
    }
    assert_serves(&node).await;
    node.release();
    assert_serves(&node).await;
}

/// The node refuses an oversized message by closing its HTTP/2 stream. The rest of the message still arrives on the
/// closed stream, and must not make the node close the connection.
#[tokio::test]
async fn large_messages_that_are_refused_do_not_end_the_connection() {
    let node = FakeNode::start().await;
    let stream = TcpStream::connect(node.grpc).await.unwrap();
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let large = || {
        let head = Bytes::from_static(&[0, 4, 0, 0, 0]);
        let rest = std::iter::repeat_n(Bytes::from_static(&[0; 16 << 10]), 4 << 10);
        let chunks = tokio_stream::iter(std::iter::once(head).chain(rest).map(Ok::<_, std::convert::Infallible>));
        Body::new(axum::body::Body::from_stream(chunks))
    };
    let mut calls = Vec::new();
    for _ in 0..300 {
        sender.ready().await.unwrap();
        let request = request(PUT).header("content-type", "application/grpc").body(large()).unwrap();
        calls.push(tokio::spawn(sender.send_request(request)));
    }
    for call in calls {
        let answer = call.await.unwrap().unwrap();
        let code = answer.headers().get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
        assert_eq!(code, Some(Code::OutOfRange));
    }
    let put = PutRequest { key: key("k"), value: "v".into(), options: None }.encode_to_vec().leak();
    let request = request(PUT).header("content-type", "application/grpc").body(framed(put)).unwrap();
    assert_eq!(sender.send_request(request).await.unwrap().headers().get(Status::GRPC_STATUS), None);
}

/// Connects an HTTP/2 client that simulates a slow reader. Its flow-control window lets the node send only 16 KiB of
/// unread data per response.
async fn slow_client(node: &FakeNode) -> http2::SendRequest<Body> {
    let stream = TcpStream::connect(node.grpc).await.unwrap();
    let mut protocol = http2::Builder::new(TokioExecutor::new());
    protocol.initial_stream_window_size(16_384_u32);
    let (sender, connection) = protocol.handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

/// Sends a get, and does not read the body of the response.
async fn get_unread(client: &mut http2::SendRequest<Body>, name: &'static str) -> Result<Response<Incoming>, Code> {
    let get = GetRequest { key: key(name), options: None }.encode_to_vec().leak();
    let request = request("/mks.v1.Kv/Get").header("content-type", "application/grpc").body(framed(get)).unwrap();
    let response = client.send_request(request).await.unwrap();
    let code = response.headers().get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
    code.map_or(Ok(response), Err)
}

#[tokio::test]
async fn calls_above_the_limit_of_a_connection_are_queued() {
    let node = FakeNode::start().await;
    let kv = node.kv().await;
    let total = 1_500;
    let calls: Vec<_> = (0..total)
        .map(|_| {
            let mut kv = kv.clone();
            tokio::spawn(async move { kv.get(GetRequest { key: key(HELD), options: None }).await })
        })
        .collect();
    until("the connection is full", || node.held() == 1_024).await;
    tokio::task::yield_now().await;
    assert_eq!(node.held(), 1_024);
    node.release();
    until("the rest follows", || node.held() == total - 1_024).await;
    node.release();
    for call in calls {
        assert_eq!(call.await.unwrap().unwrap_err().code(), Code::NotFound);
    }
}

/// The node closes the connection of a client that reads nothing for 2 s.
mod real_time {
    use super::*;

    #[tokio::test]
    async fn unread_responses_do_not_exhaust_the_memory() {
        // Unread responses may use 1 MiB in total, enough for four values of 200 KiB and the room that they leave for
        // smaller ones. One connection's share fits only one such value.
        let node = FakeNode::start_with(|handle| handle.buffer_budget = BufferBudget::new(1 << 20)).await;
        let large = PutRequest { key: key("large"), value: vec![b'x'; 200 << 10].into(), options: None };
        node.kv().await.put(large).await.unwrap();
        let medium = PutRequest { key: key("medium"), value: vec![b'x'; 100 << 10].into(), options: None };
        node.kv().await.put(medium).await.unwrap();
        let mut slow = slow_client(&node).await;
        let first = get_unread(&mut slow, "large").await.unwrap();
        assert_eq!(get_unread(&mut slow, "large").await.unwrap_err(), Code::ResourceExhausted);

        let mut others = Vec::new();
        for _ in 0..3 {
            let mut other = slow_client(&node).await;
            let answer = get_unread(&mut other, "large").await.expect("a slow client does not block others");
            others.push((other, answer));
        }
        assert_eq!(ask(&node, "GET", "/get?key=large").await.error(), (503, "BUSY".into()));
        assert_eq!(ask(&node, "GET", "/get?key=medium").await.status, 200);
        assert_serves(&node).await;
        assert_eq!(ask(&node, "GET", "/get?key=still").await.status, 200, "small responses are still sent");

        drop((first, others));
        let served = async {
            while ask(&node, "GET", "/get?key=large").await.status != 200
                || get_unread(&mut slow, "large").await.is_err()
            {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), served).await.expect("the memory is released");
    }
}
