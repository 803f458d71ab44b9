//! Charges a response body to the memory budget until it has been written to the client. Handing it to the HTTP library
//! is not enough, because the library buffers it.
//!
//! The body is handed over in small chunks, so that the node can tell a slow client from a stalled one.

pub(super) mod messages;

use super::unread::{Pool, Reservation, Unread, UnwrittenChunk};
use bytes::Bytes;
use hyper::Response;
use hyper::body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// Responses up to this size are exempt from the memory limit, because every open RPC uses about this much anyway.
const FREE_BYTES: usize = 8 << 10;
const CHUNK_BYTES: usize = 128 << 10;

#[derive(Debug)]
pub struct Outgoing<B> {
    body: B,
    unread: Arc<Unread>,
    pool: Pool,
    /// The remainder of the current response body frame, which this wrapper still has to pass to the HTTP library for
    /// sending.
    rest: Bytes,
    /// Whether the body's first frame has been sent. A small first frame is exempt from the memory budget. Later frames
    /// are not, because a stream could pile up many.
    has_begun: bool,
}

impl<B> Outgoing<B> {
    pub fn wrap(response: Response<B>, unread: Arc<Unread>) -> Response<Self> {
        let pool = response.extensions().get().copied().unwrap_or_default();
        response.map(|body| Self { body, unread, pool, rest: Bytes::new(), has_begun: false })
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Outgoing<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let Self { body, unread, pool, rest, has_begun } = &mut *self;
        if rest.is_empty() {
            let frame = ready!(Pin::new(body).poll_frame(cx));
            let data = match frame.map(|frame| frame.map(Frame::into_data)) {
                Some(Ok(Ok(data))) => data,
                Some(Ok(Err(trailers))) => return Poll::Ready(Some(Ok(trailers))),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            };
            if !std::mem::replace(has_begun, true) && data.len() <= FREE_BYTES {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            let held = Reservation::new(Arc::clone(unread), *pool, data.len());
            *rest = Bytes::from_owner(UnsentBytes { data, _until_dropped: held });
        }
        let data = if rest.len() > CHUNK_BYTES { rest.split_to(CHUNK_BYTES) } else { std::mem::take(rest) };
        let chunk: UnsentBytes<UnwrittenChunk> = UnsentBytes { data, _until_dropped: unread.send() };
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(chunk)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let inner = self.body.size_hint();
        let rest = self.rest.len() as u64;
        let mut hint = SizeHint::new();
        hint.set_lower(inner.lower() + rest);
        if let Some(upper) = inner.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}

/// Bytes of a response, with a guard that counts them as unsent. The guard is dropped when the HTTP library releases
/// the bytes.
struct UnsentBytes<G> {
    data: Bytes,
    _until_dropped: G,
}

impl<G> AsRef<[u8]> for UnsentBytes<G> {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}
