//! A minimal client for unary gRPC calls, to mks and to etcd.
//!
//! The load generator may share its cores with the servers, so its own cost lowers their rate. A generated client
//! passes each call through several tasks, and sends it with a system call of its own. This one uses HTTP/2 directly.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::RecvStream;
use h2::client::SendRequest;
use mks_client::Credentials;
use mks_tls::CorkedStream;
use prost::Message;
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::Mutex;
use tonic::codegen::http::header::{CONTENT_TYPE, TE};
use tonic::codegen::http::uri::{Authority, PathAndQuery, Scheme};
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response, Uri};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The windows of HTTP/2 flow control, as a generated client has them.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 5 << 20;
/// The limit of calls in flight until the server has announced its own.
const FIRST_STREAMS_MAX: usize = 100;
/// A message begins with a flag for compression, and with its length.
const PREFIX_BYTES: usize = 5;

/// A connection to one server, which opens again after it has broken. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Connection(Rc<Shared>);

#[derive(Debug)]
struct Shared {
    address: Authority,
    credentials: Credentials,
    headers: HeaderMap,
    sender: Mutex<SendRequest<Bytes>>,
}

impl Connection {
    pub(crate) async fn open(address: &str, credentials: &Credentials) -> Option<Self> {
        let mut metadata = MetadataMap::new();
        if let Some(token) = credentials.authorization() {
            metadata.insert("authorization", token.clone());
        }
        let mut headers = metadata.into_headers();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        let sender = Mutex::new(handshake(address, credentials).await.ok()?);
        Some(Self(Rc::new(Shared {
            address: address.parse().ok()?,
            credentials: credentials.clone(),
            headers,
            sender,
        })))
    }

    /// Calls a method such as `/mks.v1.Kv/Put`. A call whose connection breaks fails with `UNAVAILABLE`.
    pub(crate) async fn call<A: Message + Default>(
        &self,
        method: &'static str,
        question: &impl Message,
    ) -> Result<A, Status> {
        let mut sender = self.sender().await?;
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(self.0.address.clone());
        let uri = uri.path_and_query(PathAndQuery::from_static(method)).build();
        let mut request = uri.and_then(|uri| Request::post(uri).body(())).map_err(internal)?;
        *request.headers_mut() = self.0.headers.clone();
        let (response, mut body) = sender.send_request(request, false).map_err(unavailable)?;
        body.send_data(encode(question)?, true).map_err(unavailable)?;
        decode(receive(response.await.map_err(unavailable)?).await?)
    }

    async fn sender(&self) -> Result<SendRequest<Bytes>, Status> {
        let mut sender = self.0.sender.lock().await;
        if let Ok(ready) = sender.clone().ready().await {
            return Ok(ready);
        }
        // The box keeps the state of a TLS handshake out of each call's future.
        *sender = Box::pin(handshake(self.0.address.as_str(), &self.0.credentials)).await?;
        Ok(sender.clone())
    }
}

async fn handshake(address: &str, credentials: &Credentials) -> Result<SendRequest<Bytes>, Status> {
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, credentials.open(address)).await.map_err(unavailable)?;
    let (sender, connection) = h2::client::Builder::new()
        .enable_push(false)
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_max_send_streams(FIRST_STREAMS_MAX)
        .handshake(CorkedStream::new(stream.map_err(unavailable)?))
        .await
        .map_err(unavailable)?;
    tokio::spawn(connection);
    Ok(sender)
}

/// Reads the body of a response, and returns it if the status is OK.
async fn receive(response: Response<RecvStream>) -> Result<Bytes, Status> {
    let (head, mut body) = response.into_parts();
    let mut bytes = BytesMut::new();
    while let Some(part) = body.data().await {
        let part = part.map_err(unavailable)?;
        bytes.extend_from_slice(&part);
        body.flow_control().release_capacity(part.len()).map_err(unavailable)?;
    }
    // An error has no trailers, and its status is in the headers.
    let trailers = body.trailers().await.map_err(unavailable)?.unwrap_or(head.headers);
    if trailers.get("grpc-status").is_some_and(|code| Code::from_bytes(code.as_bytes()) == Code::Ok) {
        return Ok(bytes.freeze());
    }
    // A proxy that reaches no server answers without a gRPC status.
    Err(Status::from_header_map(&trailers).unwrap_or_else(|| unavailable(head.status)))
}

fn encode(message: &impl Message) -> Result<Bytes, Status> {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(length.try_into().map_err(internal)?);
    message.encode(&mut bytes).map_err(internal)?;
    Ok(bytes.into())
}

fn decode<A: Message + Default>(mut bytes: Bytes) -> Result<A, Status> {
    match (bytes.try_get_u8(), bytes.try_get_u32()) {
        (Ok(0), Ok(length)) if length as usize == bytes.len() => A::decode(bytes).map_err(internal),
        _ => Err(internal("the response is not one uncompressed message")),
    }
}

fn unavailable(cause: impl Display) -> Status {
    Status::unavailable(cause.to_string())
}

fn internal(cause: impl Display) -> Status {
    Status::internal(cause.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    /// Serves one connection after the other. The name of the method selects the answer.
    async fn serve(listener: TcpListener) {
        loop {
            let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
            while let Some(Ok((request, mut respond))) = connection.accept().await {
                let token = request.headers()["authorization"].to_str().unwrap();
                let (message, status) = match request.uri().path() {
                    "/break" => break,
                    "/token" => (encode(&token.to_owned()).unwrap(), Some(Status::ok(""))),
                    "/large" => (encode(&"x".repeat(6 << 20)).unwrap(), Some(Status::ok(""))),
                    "/empty" => (Bytes::new(), Some(Status::ok(""))),
                    "/refuse" => (Bytes::new(), Some(Status::not_found(""))),
                    _ => (encode(&()).unwrap(), None),
                };
                let mut body = respond.send_response(Response::new(()), false).unwrap();
                body.send_data(message, status.is_none()).unwrap();
                if let Some(status) = status {
                    body.send_trailers(status.into_http::<()>().headers().clone()).unwrap();
                }
            }
        }
    }

    #[tokio::test]
    async fn only_a_complete_answer_is_a_success_and_a_broken_connection_opens_again() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(serve(listener));
        let connection = Connection::open(&address, &Credentials::default().with_token("t").unwrap()).await.unwrap();
        let call = async |method| connection.call::<String>(method, &()).await.map_err(|status| status.code());
        assert_eq!(call("/large").await.unwrap().len(), 6 << 20);
        assert_eq!(call("/refuse").await, Err(Code::NotFound));
        assert_eq!(call("/empty").await, Err(Code::Internal));
        assert_eq!(call("/no-status").await, Err(Code::Unavailable));
        assert_eq!(call("/break").await, Err(Code::Unavailable));
        assert_eq!(call("/token").await.unwrap(), "Bearer t");
    }
}
