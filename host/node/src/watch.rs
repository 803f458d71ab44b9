//! One watch of a client: a poll for each of its partitions, and one token for all their cursors.
//!
//! A partition either waits at its owner for a change, or has changes to read. Only a few are read at a time, and only
//! while the client takes them. So a slow client costs a bounded number of pages.

use crate::cursor;
use crate::fault::{Fault, Reason};
use crate::handle::Handle;
use crate::net::{Held, Unread};
use crate::stream::{Parts, Patience, Reader, call_patiently, deliver, read_into};
use crate::token::Seals;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _, try_unfold};
use mks_logic::answer::Answer;
use mks_logic::id::PartitionId;
use mks_logic::operation::{Operation, OperationKind};
use mks_logic::page::Listed;
use mks_logic::request::Request;
use mks_logic::watch::{Cursor, Poll, Polled};
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Pages that one watch reads at the same time.
const READS_MAX: usize = 8;
/// The deadline of a poll. An owner without changes answers after half of it.
const POLL_MS: u64 = 10_000;
/// How long a poll is tried again. Then the watch ends, so that its client tries another node.
const PATIENCE: Patience = Patience::AfterFailure(Duration::from_secs(10));
/// A token grows with the number of partitions, so a watch of several sends one only this often.
const TOKEN_PERIOD: Duration = Duration::from_secs(1);
/// It also sends one when no change has followed the last for this time.
const TOKEN_AFTER_QUIET: Duration = Duration::from_millis(100);

/// One message for the client: see `WatchResponse` in kv.proto.
#[derive(Debug)]
pub struct Notice {
    /// The partition of the changes.
    pub partition: PartitionId,
    /// See [`Polled::changes`].
    pub changes: Vec<Listed>,
    /// Turns the causal contexts of the changes into tokens.
    pub seals: Seals,
    /// Continues the watch behind this message; empty: the last one stays.
    pub token: Bytes,
    /// See [`Polled::reset`].
    pub reset: bool,
    /// All cursors are live: see [`Cursor::is_live`].
    pub live: bool,
    /// The memory of `changes`.
    pub(crate) _room: Option<Held>,
}

/// Starts a watch with these first polls, one for each partition.
///
/// # Errors
/// [`Reason::Busy`] when the node's clients watch too many partitions.
pub(crate) fn start(handle: &Handle, reader: Reader, polls: Vec<Poll>) -> Result<Parts<Notice>, Fault> {
    let Reader { caller, unread, stopping } = reader;
    let reads = (OperationKind::Watch.into(), polls.first().ok_or_else(Fault::wrong_answer)?.span.keyspace);
    let place = handle.scans.watch(polls.len() as u32).ok_or_else(|| {
        let max = handle.limits.watched_partitions_max;
        let message = format!(
            "the clients of this node would watch more than {max} partitions (limits.watched_partitions_max); the \
             watch was not started. Ask another node, or raise the limit"
        );
        Fault::new(Reason::Busy, message)
    })?;
    let watch = Watch {
        handle: Arc::new(handle.clone()),
        due: (0..polls.len()).collect(),
        polls,
        running: FuturesUnordered::new(),
        reads: 0,
        live: false,
        token_at: Instant::now(),
        token_due: None,
        unread,
    };
    let notices = try_unfold(watch, |mut watch| async { Ok(Some((watch.next().await?, watch))) });
    Ok(caller.guard(reads, deliver(notices, place, stopping), |notice| &notice.changes))
}

/// The position of a poll in [`Watch::polls`], its answer, and the memory of its changes.
type Answered = Result<(usize, Polled, Option<Held>), Fault>;

struct Watch {
    handle: Arc<Handle>,
    /// The present poll of each partition.
    polls: Vec<Poll>,
    /// Polls that have changes to read, and wait for their turn.
    due: VecDeque<usize>,
    running: FuturesUnordered<BoxFuture<'static, Answered>>,
    /// Running polls that read.
    reads: usize,
    live: bool,
    /// When the last token was made.
    token_at: Instant,
    /// When the changes since that token get theirs, and the poll of the last change.
    token_due: Option<(Instant, usize)>,
    unread: Arc<Unread>,
}

impl Watch {
    async fn next(&mut self) -> Result<Notice, Fault> {
        let unread = Arc::clone(&self.unread);
        // It keeps its place among other streams while polls answer.
        let mut turn = pin!(unread.reserve_page());
        loop {
            while (1..READS_MAX).contains(&self.reads)
                && !self.due.is_empty()
                && let Some(room) = unread.reserve_spare_page()
            {
                self.read_next(room);
            }
            let (token_due, last) = self.token_due.unwrap_or((self.token_at, 0));
            tokio::select! {
                biased;
                room = &mut turn, if self.reads == 0 && !self.due.is_empty() => {
                    turn.set(unread.reserve_page());
                    self.read_next(room);
                }
                answered = self.running.next(), if !self.running.is_empty() => {
                    let (at, polled, room) = answered.ok_or_else(Fault::wrong_answer)??;
                    if let Some(notice) = self.answered(at, polled, room) {
                        return Ok(notice);
                    }
                }
                () = sleep_until(token_due), if self.token_due.is_some() => return Ok(self.notice(last, true)),
            }
        }
    }

    fn read_next(&mut self, room: Held) {
        if let Some(at) = self.due.pop_front() {
            self.reads += 1;
            self.send(at, Some(room));
        }
    }

    fn request(&self, at: usize) -> Request {
        Request { deadline_ms: Some(POLL_MS), ..Request::new(Operation::Watch(Box::new(self.polls[at].clone()))) }
    }

    /// Only a poll that reads needs `room`.
    fn send(&self, at: usize, mut room: Option<Held>) {
        let (handle, request) = (Arc::clone(&self.handle), self.request(at));
        self.running.push(Box::pin(async move {
            let call = call_patiently(&handle, &request, PATIENCE);
            let answer = match &mut room {
                Some(room) => read_into(room, Box::pin(call)).await,
                None => call.await,
            };
            let Answer::Polled(polled) = answer? else { return Err(Fault::wrong_answer()) };
            if let Some(room) = &mut room {
                room.resize(polled.changes.iter().map(Listed::bytes).sum());
            }
            if polled.replayed_bytes > 0 {
                handle.scans.pace().read(polled.replayed_bytes).await;
            }
            Ok((at, *polled, room))
        }));
    }

    /// Prepares the next poll of a partition. Returns what the client must hear of the answer.
    fn answered(&mut self, at: usize, polled: Polled, room: Option<Held>) -> Option<Notice> {
        let Polled { changes, cursor, reset, more, .. } = polled;
        let poll = &mut self.polls[at];
        let owner = |cursor: &Cursor| cursor.source.map(|source| source.node);
        let changed_owner = owner(&poll.cursor).is_some_and(|before| Some(before) != owner(&cursor));
        self.reads -= usize::from(!poll.waits);
        (poll.cursor, poll.waits) = (cursor, !more);
        if poll.waits {
            self.send(at, None);
        } else if poll.cursor.pass.is_some() {
            // An unfinished pass has a key in the token, so it ends before another one begins.
            self.due.push_front(at);
        } else {
            self.due.push_back(at);
        }
        let was_live = self.live;
        self.live =
            self.polls[at].cursor.is_live() && (was_live || self.polls.iter().all(|poll| poll.cursor.is_live()));
        // After a reset or a change of the owner, an earlier token would lead back to a state that the client has left.
        let needs_token = reset || changed_owner || self.live != was_live || self.token_at.elapsed() >= TOKEN_PERIOD;
        if changes.is_empty() && !needs_token {
            return None;
        }
        Some(Notice { changes, reset, _room: room, ..self.notice(at, needs_token || self.polls.len() == 1) })
    }

    /// A message about the partition of a poll, still without changes.
    fn notice(&mut self, at: usize, has_token: bool) -> Notice {
        let mut token = Bytes::new();
        self.token_due = (!has_token).then(|| (Instant::now() + TOKEN_AFTER_QUIET, at));
        if has_token {
            token = cursor::seal_watch(self.handle.state.load().cluster, &self.polls);
            self.token_at = Instant::now();
        }
        let (partition, seals) = (self.polls[at].span.partition, self.handle.seals(&self.request(at)));
        Notice { partition, changes: Vec::new(), seals, token, reset: false, live: self.live, _room: None }
    }
}
