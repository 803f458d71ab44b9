//! The events that the disk threads and the peer streams send to the event loop, and their queue.
//!
//! The queue is limited by the size of its events. The logic counts a value only when it sees it, and disks and peers
//! can deliver large values much faster than that.

use crate::observe::trace::Parent;
use mks_logic::model::id::NodeId;
use mks_logic::model::time::{Clocks, MonoUs};
use mks_logic::protocol::job::{Done, Outcome, PluginOutput};
use mks_logic::protocol::message::{Message, PageOutcome, ReadOutcome, Tag};
use mks_logic::protocol::timing::FrameTiming;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};

/// The queue has this many slots. An event takes one, and another one for each [`SLOT_BYTES`] of its values.
const SLOTS: usize = 4_096;
const SLOT_BYTES: usize = 4 << 10;

/// A decoded frame from a peer.
#[derive(Debug)]
pub struct PeerFrame {
    pub from: NodeId,
    pub clock: Clocks,
    pub timing: FrameTiming,
    /// The time on the peer's monotonic clock that this node must echo. `None` for bulk frames.
    pub sent_us: Option<MonoUs>,
    /// The feature level that the peer supports.
    pub level: u32,
    pub messages: Vec<Message>,
    /// The approximate size of the messages.
    pub bytes: usize,
    /// The trace contexts of the traced requests.
    pub traces: Vec<(Tag, Parent)>,
}

/// An input of the event loop that comes from one of this node's own threads or tasks.
#[derive(Debug)]
pub enum Event {
    Frame(PeerFrame),
    /// This node's outgoing stream to a peer has come up, or has broken.
    Link {
        peer: NodeId,
        up: bool,
    },
    /// A peer opened its stream to this node.
    Arrived {
        peer: NodeId,
    },
    /// The results of completed disk jobs. A disk thread sends several results together, so that the event loop wakes
    /// up less often.
    Done(Vec<Done>),
    /// The store has failed permanently, or a disk thread has panicked. The node must stop.
    StoreBroken(String),
}

impl Event {
    /// An event that is larger than the queue takes all of it.
    fn slots(&self) -> usize {
        let bytes = match self {
            Self::Frame(frame) => frame.bytes,
            Self::Done(jobs) => jobs.iter().map(result_bytes).sum(),
            Self::Link { .. } | Self::Arrived { .. } | Self::StoreBroken(_) => 0,
        };
        SLOTS.min(1 + bytes / SLOT_BYTES)
    }
}

/// The size of the values that a job has found for a client.
pub(super) fn result_bytes(done: &Done) -> usize {
    match &done.outcome {
        Outcome::Found(ReadOutcome::Record(record)) => record.value_bytes(),
        Outcome::Listed(PageOutcome::Page(page)) => page.bytes(),
        Outcome::Called(PluginOutput::View(Ok(answer))) => answer.len(),
        _ => 0,
    }
}

/// Creates the queue of an event loop.
#[must_use]
pub fn queue() -> (EventSender, EventReceiver) {
    let ((sender, receiver), free) = (mpsc::unbounded_channel(), Arc::new(Semaphore::new(SLOTS)));
    (EventSender { events: sender, free: Arc::clone(&free) }, EventReceiver { events: receiver, free })
}

/// The event loop has ended.
#[derive(Debug)]
pub struct Stopped;

#[derive(Clone, Debug)]
pub struct EventSender {
    events: mpsc::UnboundedSender<(Event, usize)>,
    free: Arc<Semaphore>,
}

impl EventSender {
    /// Waits until the queue has room for the event.
    pub(crate) async fn send(&self, event: Event) -> Result<(), Stopped> {
        let slots = event.slots();
        self.free.acquire_many(slots as u32).await.map_err(|_| Stopped)?.forget();
        self.events.send((event, slots)).map_err(|_| Stopped)
    }

    /// [`Self::send`] for a disk thread.
    pub(crate) fn blocking_send(&self, event: Event) -> Result<(), Stopped> {
        futures_executor::block_on(self.send(event))
    }
}

#[derive(Debug)]
pub struct EventReceiver {
    events: mpsc::UnboundedReceiver<(Event, usize)>,
    free: Arc<Semaphore>,
}

impl EventReceiver {
    /// The next event, or `None` if all senders have gone.
    pub async fn recv(&mut self) -> Option<Event> {
        self.events.recv().await.map(|queued| self.release(queued))
    }

    pub(crate) fn try_recv(&mut self) -> Option<Event> {
        self.events.try_recv().ok().map(|queued| self.release(queued))
    }

    /// The number of events in the queue.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.events.len()
    }

    fn release(&self, (event, slots): (Event, usize)) -> Event {
        self.free.add_permits(slots);
        event
    }
}

impl Drop for EventReceiver {
    fn drop(&mut self) {
        self.free.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use mks_logic::model::time::Hlc;
    use std::pin::pin;

    fn frame_with(bytes: usize) -> Event {
        Event::Frame(PeerFrame {
            from: NodeId(1),
            clock: Hlc::ZERO.into(),
            timing: FrameTiming::default(),
            sent_us: None,
            level: 0,
            messages: Vec::new(),
            bytes,
            traces: Vec::new(),
        })
    }

    fn events_that_fit(bytes: usize) -> usize {
        let (sender, _receiver) = queue();
        (0..).take_while(|_| sender.send(frame_with(bytes)).now_or_never().is_some()).count()
    }

    #[test]
    fn the_queue_holds_many_small_events_or_few_large_ones() {
        assert_eq!([100, 1 << 20, 64 << 20].map(events_that_fit), [SLOTS, 15, 1]);
    }

    #[test]
    fn a_sender_waits_until_the_event_loop_takes_an_event_or_ends() {
        let (sender, mut receiver) = queue();
        sender.blocking_send(frame_with(10 << 20)).unwrap();
        let (mut second, mut third) =
            (pin!(sender.send(frame_with(10 << 20))), pin!(sender.send(frame_with(10 << 20))));
        assert!(second.as_mut().now_or_never().is_none() && third.as_mut().now_or_never().is_none());
        assert!(receiver.try_recv().is_some());
        assert!(matches!((second.now_or_never(), third.as_mut().now_or_never()), (Some(Ok(())), None)));
        drop(receiver);
        assert!(matches!(third.now_or_never(), Some(Err(Stopped))));
    }
}
