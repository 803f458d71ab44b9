//! Encodes the messages of a long gRPC response, each into a buffer of its own.
//!
//! tonic keeps one buffer for a whole stream. After one large message, each open watch or session would hold that much
//! memory until it ends, and no budget would count it.

use crate::net::call_limits::HEAD_BYTES;
use bytes::{BufMut as _, Bytes};
use futures_util::stream::{Empty, empty};
use futures_util::{Stream, StreamExt as _};
use hyper::HeaderMap;
use hyper::body::Frame;
use parking_lot::Mutex;
use prost::Message;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tonic::Status;
use tonic::body::Body;

/// What a handler gives tonic in place of its stream.
pub(crate) type Placeholder<T> = Empty<Result<T, Status>>;

/// Carries the real body past tonic, in the extensions of a response.
#[derive(Clone)]
struct RealBody(Arc<Mutex<Body>>);

/// The response of a handler whose stream may stay open for long.
pub(crate) fn long_response<T: Message>(
    messages: impl Stream<Item = Result<T, Status>> + Send + Unpin + 'static,
) -> tonic::Response<Placeholder<T>> {
    let mut response = tonic::Response::new(empty());
    response.extensions_mut().insert(RealBody(Arc::new(Body::new(Encoded(Some(messages))).into())));
    response
}

/// Gives a [`long_response`] its body.
pub(crate) fn with_real_body(mut response: hyper::Response<Body>) -> hyper::Response<Body> {
    if let Some(RealBody(body)) = response.extensions_mut().remove() {
        *response.body_mut() = std::mem::take(&mut body.lock());
    }
    response
}

/// `None` after the trailers.
struct Encoded<S>(Option<S>);

impl<T: Message, S: Stream<Item = Result<T, Status>> + Unpin> hyper::body::Body for Encoded<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(messages) = &mut self.0 else { return Poll::Ready(None) };
        let status = match ready!(messages.poll_next_unpin(cx)) {
            Some(Ok(message)) => return Poll::Ready(Some(Ok(Frame::data(encoded(&message))))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.0 = None;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }
}

fn encoded(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(HEAD_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
    message.encode(&mut bytes).expect("a vector has room for any message");
    bytes.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::body::Body as _;

    #[test]
    fn a_stream_keeps_no_part_of_a_sent_message_and_ends_with_its_first_error() {
        let messages = [Ok(vec![7_u8; 3]), Err(Status::aborted("why")), Ok(Vec::new())];
        let mut body = Encoded(Some(futures_util::stream::iter(messages)));
        let mut next = || match Pin::new(&mut body).poll_frame(&mut Context::from_waker(std::task::Waker::noop())) {
            Poll::Ready(frame) => frame.map(Result::unwrap),
            Poll::Pending => panic!("all messages are ready"),
        };
        let message = next().unwrap().into_data().unwrap();
        assert_eq!(message, [0, 0, 0, 0, 5, 0x0A, 3, 7, 7, 7][..]);
        assert!(message.is_unique());
        let status = Status::from_header_map(&next().unwrap().into_trailers().unwrap()).unwrap();
        assert_eq!((status.code(), status.message()), (tonic::Code::Aborted, "why"));
        assert!(next().is_none());
    }
}
