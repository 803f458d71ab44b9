//! gRPC clients that were given the HTTP port: they learn the address for clients instead of losing the connection.

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use mks_tls::Stream;
use std::convert::Infallible;
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;

/// How long such a client may stay.
const STAY: Duration = Duration::from_secs(10);
/// Calls that it may make at once.
const STREAMS_MAX: u32 = 8;

/// True when a client begins as in HTTP/2, which gRPC needs and this port does not speak.
pub(super) async fn speaks_http2(stream: &Stream) -> bool {
    // With TLS, the handshake has refused such a client.
    let Some(stream) = stream.plain() else { return false };
    let mut head = [0; 4];
    // A client sends its first bytes together. Where they come one by one, the parser of HTTP/1 refuses them.
    matches!(stream.peek(&mut head).await, Ok(4) if head == *b"PRI ")
}

/// Answers every call with the address that is for clients, where this node knows it.
pub(super) async fn redirect(stream: Stream, clients: Option<String>) {
    let right = clients.map_or_else(|| "see [listen] client".to_owned(), |address| format!("it is {address}"));
    let status = Status::unimplemented(format!("this is the HTTP port of a node; gRPC has its own port: {right}"));
    let service = service_fn(move |_: Request<Incoming>| {
        let answer: Response<Body> = status.clone().into_http();
        async move { Ok::<_, Infallible>(answer) }
    });
    let mut protocol = http2::Builder::new(TokioExecutor::new());
    let connection = protocol.max_concurrent_streams(STREAMS_MAX).serve_connection(TokioIo::new(stream), service);
    // It fails where the client goes away, and then no client is left to tell.
    drop(tokio::time::timeout(STAY, connection).await);
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;
    use tonic::Code;
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_client::HealthClient;

    #[tokio::test]
    async fn a_grpc_client_learns_which_port_is_for_clients() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let stream = listener.accept().await.unwrap().0.into();
            assert!(speaks_http2(&stream).await);
            redirect(stream, Some("node-1:7400".to_owned())).await;
        });
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
        let status = HealthClient::new(endpoint.connect().await.unwrap()).check(HealthCheckRequest::default()).await;
        let status = status.unwrap_err();
        assert_eq!(status.code(), Code::Unimplemented);
        assert!(status.message().contains("HTTP port") && status.message().contains("node-1:7400"), "{status}");
    }
}
