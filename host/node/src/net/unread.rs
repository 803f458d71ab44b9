//! Answers that clients have not read. Each of them has a bound of its own; this is the one for all together, or a
//! client that asks for much and reads slowly could fill the memory.
//!
//! Libraries for HTTP take an answer whole, however little of it the client lets them send. So it counts until its last
//! byte was written, and not until somebody took it.

use super::Intake;
use super::intake::SMALL_BYTES;
use crate::fault::{Fault, Reason};
use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use mks_logic::event::{Answer, Reply};
use mks_logic::id::NodeId;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

/// Of the room for answers one connection takes one of so many parts at most: others are served while it reads slowly.
const PARTS: usize = 4;
/// A call takes as much by itself, so an answer that is no longer is not counted.
const FREE_BYTES: usize = 8 << 10;

/// What one connection has not read of its answers.
#[derive(Debug)]
pub struct Unread {
    intake: Arc<Intake>,
    bytes: AtomicUsize,
    /// Counts the connections of this process, from 1.
    connection: u64,
}

impl Unread {
    /// Of a connection that is new.
    pub(crate) fn new(intake: Arc<Intake>) -> Arc<Self> {
        let connection = 1 + intake.connections.fetch_add(1, Ordering::Relaxed);
        Arc::new(Self { intake, bytes: AtomicUsize::new(0), connection })
    }

    /// A number that no other connection has, on `node` or on another one.
    pub(crate) const fn connection(&self, node: NodeId) -> u64 {
        node.0.rotate_left(32) ^ self.connection
    }

    /// Bytes of further answers that this connection may ask for: the fewer, the more lies here already.
    pub(crate) fn room(&self) -> usize {
        let bytes_max = self.intake.bytes_max;
        let own = (bytes_max / PARTS).saturating_sub(self.bytes.load(Ordering::Relaxed));
        own.min(bytes_max.saturating_sub(self.intake.unread.load(Ordering::Relaxed)) / PARTS)
    }

    /// Takes room for the values of a reply, until the outcome is dropped.
    ///
    /// # Errors
    /// [`Reason::Busy`] when there is too little: then the reply must go, too. What a write says is never refused, for
    /// the write was done.
    pub(crate) fn hold(self: Arc<Self>, reply: &Reply) -> Result<Held, Fault> {
        let bytes = reply.as_ref().map_or(0, Answer::read_bytes);
        let held = Held::new(self, bytes);
        if bytes > 0 { held.check().map(|()| held) } else { Ok(held) }
    }
}

/// Room that an answer takes; given back when dropped.
#[derive(Debug)]
pub struct Held {
    unread: Arc<Unread>,
    bytes: usize,
}

impl Held {
    fn new(unread: Arc<Unread>, bytes: usize) -> Self {
        // Most answers have no values, and shall cost nothing.
        if bytes > 0 {
            unread.bytes.fetch_add(bytes, Ordering::Relaxed);
            unread.intake.unread.fetch_add(bytes, Ordering::Relaxed);
        }
        Self { unread, bytes }
    }

    /// Says so when there is too much with it.
    fn check(&self) -> Result<(), Fault> {
        let Unread { intake, bytes: own, .. } = &*self.unread;
        let (own, all) = (own.load(Ordering::Relaxed), intake.unread.load(Ordering::Relaxed));
        let small = self.bytes <= SMALL_BYTES;
        let room = if small { intake.bytes_max.saturating_mul(2) } else { intake.bytes_max };
        let part = intake.bytes_max / PARTS;
        let (who, held, limit) = if all > room {
            ("clients have", all, room)
        } else if own > part.max(self.bytes) && !small {
            // Whoever has read all before it gets any answer.
            ("this client has", own, part)
        } else {
            return Ok(());
        };
        let message = format!(
            "answers that {who} not read yet hold {held} bytes of memory on this node, the limit is {limit}. Read \
             them first, or ask for less at once"
        );
        Err(Fault::new(Reason::Busy, message))
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.unread.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
            self.unread.intake.unread.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

/// The body of an answer: what is taken of it counts until it was written.
#[derive(Debug)]
pub(crate) struct Outgoing<B> {
    body: B,
    unread: Arc<Unread>,
}

impl<B> Outgoing<B> {
    pub(crate) const fn new(body: B, unread: Arc<Unread>) -> Self {
        Self { body, unread }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Outgoing<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let Self { body, unread } = &mut *self;
        let counted = |data: Bytes| {
            if data.len() <= FREE_BYTES {
                return data;
            }
            let held = Held::new(Arc::clone(unread), data.len());
            Bytes::from_owner(Counted { data, _held: held })
        };
        Pin::new(body).poll_frame(cx).map_ok(|frame| frame.map_data(counted))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Bytes that take room for as long as they are there.
struct Counted {
    data: Bytes,
    _held: Held,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(bytes: usize) -> Reply {
        Ok(Answer::Viewed { answer: Some(vec![7; bytes].into()) })
    }

    #[test]
    fn who_does_not_read_leaves_room_for_others() {
        let (intake, large) = (Intake::new(8 * SMALL_BYTES), answer(SMALL_BYTES + 1));
        let client = || Unread::new(Arc::clone(&intake));
        let slow = client();
        let first = Arc::clone(&slow).hold(&large).unwrap();
        let refused = Arc::clone(&slow).hold(&large).unwrap_err();
        assert_eq!(refused.reason, Reason::Busy);
        assert!(refused.message.contains("this client has"), "{refused}");
        assert!(slow.room() < client().room());

        let mut others: Vec<_> = (0..6).map(|_| client().hold(&large).expect("there is room for others")).collect();
        let refused = client().hold(&large).unwrap_err();
        assert!(refused.message.contains("clients have"), "{refused}");
        others.push(slow.hold(&answer(SMALL_BYTES)).expect("small answers go on"));
        client().hold(&answer(0)).expect("nothing takes no room");
        drop((first, others));
        assert_eq!(intake.unread.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn what_was_taken_counts_until_it_was_written() {
        let intake = Intake::new(usize::MAX);
        let held = || intake.unread.load(Ordering::Relaxed);
        let take = |bytes: usize| {
            let mut body = Outgoing::new(axum::body::Body::from(vec![7_u8; bytes]), Unread::new(Arc::clone(&intake)));
            assert_eq!(body.size_hint().exact(), Some(bytes as u64), "HTTP says how long it is");
            let mut context = Context::from_waker(std::task::Waker::noop());
            let Poll::Ready(Some(Ok(frame))) = Pin::new(&mut body).poll_frame(&mut context) else {
                panic!("it is there")
            };
            frame.into_data().unwrap()
        };
        let data = take(100_000);
        assert_eq!((data.len(), held()), (100_000, 100_000));
        drop(data);
        assert_eq!(held(), 0);
        let _small = take(FREE_BYTES);
        assert_eq!(held(), 0);
    }
}
