//! For tests: the body of a request that arrives in pieces.

use bytes::Bytes;
use hyper::body::{Body, Frame};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

pub(super) struct Pieces(VecDeque<Bytes>);

impl Pieces {
    /// Splits `bytes` into pieces of `piece_bytes` each.
    pub(super) fn of(bytes: &[u8], piece_bytes: usize) -> Self {
        Self(bytes.chunks(piece_bytes).map(Bytes::copy_from_slice).collect())
    }
}

impl Body for Pieces {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.pop_front().map(|piece| Ok(Frame::data(piece))))
    }
}
