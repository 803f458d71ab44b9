//! Tells how long the calls of a connection have waited in its socket.
//!
//! A node that reads more slowly than a client sends would otherwise serve each call after its client has given up.
//! Whenever a connection stops reading, it notes how much its socket still holds. Those bytes had arrived by then.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The least time between two marks.
const MARK_PERIOD: Duration = Duration::from_millis(2);
/// With more marks than this, later calls seem younger than they are.
const MARKS_MAX: usize = 512;
/// A call may wait for its timeout divided by this. The second divisor applies once the queue is more than a burst.
const BURST_DIVISOR: u32 = 2;
const STANDING_DIVISOR: u32 = 8;

/// What is known about the bytes that wait in one socket.
#[derive(Debug)]
pub(super) struct Arrivals {
    read_bytes: u64,
    /// Positions in the stream, each with a time by which all bytes before it had arrived.
    marks: VecDeque<(u64, Instant)>,
    /// The time of the first mark since the socket was last empty.
    queued_since: Option<Instant>,
}

/// When a call has arrived at the latest, and since when its socket has not been empty.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Queued {
    pub(super) arrived: Instant,
    since: Instant,
}

impl Queued {
    /// Whether the call must be refused, so that those behind it are read while they can still end in time.
    pub(super) fn is_late(self, now: Instant, timeout: Duration) -> bool {
        now - self.arrived > timeout / if now - self.since > timeout { STANDING_DIVISOR } else { BURST_DIVISOR }
    }
}

impl Arrivals {
    pub(super) const fn new() -> Self {
        Self { read_bytes: 0, marks: VecDeque::new(), queued_since: None }
    }

    /// Notes that reading pauses. `unread` tells how many bytes the socket holds, which costs a system call.
    pub(super) fn pause(&mut self, now: Instant, unread: impl FnOnce() -> u64) {
        if self.marks.len() < MARKS_MAX && self.marks.back().is_none_or(|(_, at)| now - *at >= MARK_PERIOD) {
            self.marks.push_back((self.read_bytes + unread(), now));
            self.queued_since.get_or_insert(now);
        }
    }

    pub(super) fn read(&mut self, bytes: usize) {
        self.read_bytes += bytes as u64;
        while self.marks.pop_front_if(|(end, _)| *end < self.read_bytes).is_some() {}
    }

    /// Notes that the socket is empty. Marks may be left, because a socket with TLS holds more bytes than it yields.
    pub(super) fn drained(&mut self) {
        self.marks.clear();
        self.queued_since = None;
    }

    /// About the last byte that was read. `None` if it is not known to have waited.
    pub(super) fn queued(&self) -> Option<Queued> {
        Some(Queued { arrived: self.marks.front()?.1, since: self.queued_since? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_as_old_as_the_first_pause_that_has_seen_them() {
        let (start, mut arrivals) = (Instant::now(), Arrivals::new());
        let at = |ms| start + Duration::from_millis(ms);
        arrivals.pause(at(0), || 100);
        arrivals.pause(at(10), || 300);
        let mut arrived_after = |bytes| {
            arrivals.read(bytes);
            arrivals.queued().map(|queued| queued.arrived)
        };
        assert_eq!([100, 1, 199, 1].map(&mut arrived_after), [Some(at(0)), Some(at(10)), Some(at(10)), None]);
    }

    #[test]
    fn bytes_that_follow_an_empty_socket_have_not_waited() {
        let mut arrivals = Arrivals::new();
        arrivals.pause(Instant::now(), || 100);
        arrivals.drained();
        arrivals.read(1);
        assert_eq!(arrivals.queued(), None);
    }

    #[test]
    fn a_call_may_wait_longer_in_a_burst_than_in_a_standing_queue() {
        let since = Instant::now();
        let at = |ms| since + Duration::from_millis(ms);
        let is_late =
            |(arrived, now)| Queued { arrived: at(arrived), since }.is_late(at(now), Duration::from_millis(80));
        assert_eq!([(0, 40), (0, 41), (90, 100), (89, 100)].map(is_late), [false, true, false, true]);
    }
}
