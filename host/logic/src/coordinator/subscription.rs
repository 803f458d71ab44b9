//! The state of one client's watch on the node that the client is connected to.
//!
//! A watch has one request for changes ([`Poll`]) for each of its partitions. That request either waits at an owner
//! until a change occurs, or reads pending changes. This module chooses the partition to read next, and decides when
//! the client gets a resume token.
//!
//! The caller sends the requests. It reads changes only while the client accepts messages, so a slow client costs
//! bounded memory.

use crate::model::id::PartitionId;
use crate::model::time::MonoUs;
use crate::protocol::page::Listed;
use crate::protocol::watch::{Cursor, Poll, Polled};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// Maximum number of partitions whose changes one watch reads at the same time.
const READS_MAX: usize = 8;
/// How often a watch sends a resume token if it covers several partitions. Tokens are sent rarely because their size
/// grows with the number of partitions.
const TOKEN_PERIOD_US: u64 = 1_000_000;
/// How long a watch must be idle before it sends a resume token for changes that no token covers yet.
const TOKEN_AFTER_QUIET_US: u64 = 100_000;

/// One message that a watch sends to its client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notice {
    /// Identifies the watched partition that this message is about, as an index into [`Subscription::polls`].
    pub poll: usize,
    pub partition: PartitionId,
    /// The keys that this message reports as possibly changed, each with its current versions.
    pub changes: Vec<Listed>,
    /// Whether the client must discard its copy of this partition's keys. The watch then sends all existing keys again.
    pub reset: bool,
    /// Whether the watch has caught up. The client then has all existing keys that it requested, and receives new
    /// changes of every watched partition.
    pub live: bool,
    /// Whether the message carries a resume token. The token holds the current cursor of each watched partition.
    pub has_token: bool,
}

/// The state of one client's watch: a long poll for each partition, and the time of the last resume token.
#[derive(Debug)]
pub struct Subscription {
    polls: Vec<Poll>,
    /// The indexes of the partitions that have unread changes and still need a read request.
    due: VecDeque<usize>,
    /// The number of unanswered requests that read a partition's changes. Long polls, which only wait for a change, are
    /// not counted.
    reads: usize,
    live: bool,
    last_token_us: MonoUs,
    /// When the next resume token is due, and the index of the partition that changed last. `None` if the last message
    /// had a token.
    token_due: Option<(MonoUs, usize)>,
}

impl Subscription {
    /// Starts a watch, or resumes a watch from a resume token. The first request for each partition reads the existing
    /// changes at once, and does not wait for a new change.
    #[must_use]
    pub fn new(mut polls: Vec<Poll>, now_us: MonoUs) -> Self {
        polls.iter_mut().for_each(|poll| poll.waits = false);
        Self { due: (0..polls.len()).collect(), polls, reads: 0, live: false, last_token_us: now_us, token_due: None }
    }

    /// The current request for changes (poll) of each watched partition.
    #[must_use]
    pub fn polls(&self) -> &[Poll] {
        &self.polls
    }

    /// The number of partitions whose changes this watch is reading now.
    #[must_use]
    pub const fn reads(&self) -> usize {
        self.reads
    }

    /// Whether the watch has a partition with unread changes, and is below its limit of concurrent reads.
    #[must_use]
    pub fn can_read(&self) -> bool {
        self.reads < READS_MAX && !self.due.is_empty()
    }

    /// Picks the next watched partition with unread changes. Returns the index of that partition's request in
    /// [`Self::polls`]. The caller must send the request, and pass the answer to [`Self::answered`].
    pub fn next_read(&mut self) -> Option<usize> {
        let index = self.due.pop_front_if(|_| self.reads < READS_MAX)?;
        self.reads += 1;
        Some(index)
    }

    /// Handles an owner's answer to a watch's request for a partition's changes. Returns the message for the client, if
    /// any.
    ///
    /// If the owner has more changes, [`Self::next_read`] returns the partition again later. If it has none
    /// ([`Poll::waits`]), the caller must at once send a long poll for the next change.
    pub fn answered(&mut self, now_us: MonoUs, index: usize, polled: Polled) -> Option<Notice> {
        let Polled { changes, cursor, reset, more, .. } = polled;
        let poll = &mut self.polls[index];
        let owner = |cursor: &Cursor| cursor.source.map(|source| source.node);
        let changed_owner = owner(&poll.cursor).is_some_and(|before| Some(before) != owner(&cursor));
        self.reads -= usize::from(!poll.waits);
        poll.cursor = cursor;
        poll.waits = !more;
        if more && poll.cursor.pass.is_some() {
            // The watch is partway through this partition's existing keys. Finish them before starting another
            // partition. That keeps the resume token small, because the token stores a key for each half-read
            // partition.
            self.due.push_front(index);
        } else if more {
            self.due.push_back(index);
        }
        let was_live = self.live;
        self.live = poll.cursor.is_live() && (was_live || self.polls.iter().all(|poll| poll.cursor.is_live()));
        // Earlier resume tokens are outdated after a partition is reset or its watch moves to another owner, so send a
        // new one.
        let needs_token =
            reset || changed_owner || self.live != was_live || now_us >= self.last_token_us + TOKEN_PERIOD_US;
        if changes.is_empty() && !needs_token {
            return None;
        }
        Some(Notice { changes, reset, ..self.notice(now_us, index, needs_token || self.polls.len() == 1) })
    }

    /// Returns when the watch must send its client a pending resume token. Call [`Self::tick`] at that time.
    #[must_use]
    pub fn next_wake(&self) -> Option<MonoUs> {
        self.token_due.map(|(at_us, _)| at_us)
    }

    /// Once a watch goes idle, sends a resume token if its last message had none. This lets the client resume after the
    /// latest changes.
    pub fn tick(&mut self, now_us: MonoUs) -> Option<Notice> {
        let (_, index) = self.token_due.filter(|(at_us, _)| *at_us <= now_us)?;
        Some(self.notice(now_us, index, true))
    }

    fn notice(&mut self, now_us: MonoUs, poll: usize, has_token: bool) -> Notice {
        self.token_due = (!has_token).then_some((now_us + TOKEN_AFTER_QUIET_US, poll));
        if has_token {
            self.last_token_us = now_us;
        }
        let partition = self.polls[poll].span.partition;
        Notice { poll, partition, changes: Vec::new(), reset: false, live: self.live, has_token }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::{Epoch, Incarnation, NodeId};
    use crate::protocol::page::{Show, Span};
    use crate::protocol::watch::{LogPosition, Since};
    use crate::testing::{LWW, key};

    fn watch(partitions: u16) -> Subscription {
        let span = |partition| Span::of_partition(LWW, PartitionId(partition));
        let poll =
            |partition| Poll { span: span(partition), show: Show::Keys, cursor: Cursor::new(false), waits: false };
        Subscription::new((0..partitions).map(poll).collect(), 0)
    }

    /// Builds a response from `owner` to a watch's poll, with `changes` changes and no more to follow.
    fn answer(owner: u64, changes: usize) -> Polled {
        let source = Some(LogPosition { node: NodeId(owner), incarnation: Incarnation(1), position: 1 });
        let change = Listed { key: key("k"), versions: Vec::new(), context: None, value_bytes: 0, is_excluded: false };
        let cursor = Cursor { since: Since::Watermark(Epoch(1)), source, pass: None };
        Polled { changes: vec![change; changes], ..Polled::empty(cursor, false) }
    }

    /// Test helper: returns a caught-up watch of two partitions that both read their changes from node 1. The watch
    /// sent its last resume token at time zero.
    fn live_watch() -> Subscription {
        let mut watch = watch(2);
        assert_eq!([watch.next_read(), watch.next_read(), watch.next_read()], [Some(0), Some(1), None]);
        assert_eq!(watch.answered(0, 0, answer(1, 0)), None);
        assert!(watch.answered(0, 1, answer(1, 0)).is_some_and(|notice| notice.live && notice.has_token));
        watch
    }

    #[test]
    fn a_watch_reads_a_bounded_number_of_pages_at_a_time() {
        let mut watch = watch(16);
        assert_eq!(core::iter::from_fn(|| watch.next_read()).count(), READS_MAX);
        watch.answered(0, 0, answer(1, 0));
        assert_eq!((watch.next_read(), watch.can_read()), (Some(READS_MAX), false));
    }

    #[test]
    fn changes_of_several_partitions_get_their_token_after_a_pause_or_a_period() {
        let mut watch = live_watch();
        assert!(watch.answered(10, 0, answer(1, 1)).is_some_and(|notice| !notice.has_token));
        assert_eq!((watch.next_wake(), watch.tick(TOKEN_AFTER_QUIET_US)), (Some(10 + TOKEN_AFTER_QUIET_US), None));
        assert!(watch.tick(10 + TOKEN_AFTER_QUIET_US).is_some_and(|notice| notice.has_token));
        assert!(watch.answered(2 * TOKEN_PERIOD_US, 1, answer(1, 1)).is_some_and(|notice| notice.has_token));
        assert_eq!(watch.next_wake(), None);
    }

    #[test]
    fn a_reset_and_a_change_of_the_owner_get_a_token_at_once() {
        for polled in [Polled { reset: true, ..answer(1, 0) }, answer(2, 0)] {
            assert!(live_watch().answered(10, 0, polled).is_some_and(|notice| notice.has_token));
        }
    }
}
