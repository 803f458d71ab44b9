//! Serves one client's watch: long-polls the owners for changed keys, and reserves memory for the results.

use super::delivery::{RESERVED_FOR, ResponseStream, RetryLimit, StreamClient, call_with_retries, deliver, read_into};
use crate::net::{Reservation, Unread};
use crate::service::call::OpenCall;
use crate::service::handle::Handle;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _, try_unfold};
use mks_format::cursor;
use mks_format::fault::{Fault, Reason};
use mks_format::token::TokenSigner;
use mks_logic::coordinator::subscription::{self, Subscription};
use mks_logic::model::id::PartitionId;
use mks_logic::model::time::MonoUs;
use mks_logic::port::InspectError;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::{Operation, OperationKind};
use mks_logic::protocol::page::{Filter, Listed, Listing, Show};
use mks_logic::protocol::request::{CallPart, Request};
use mks_logic::protocol::watch::{Poll, Polled};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// The timeout of a watch's long poll to an owner. If no key changes, the owner replies after half of the timeout.
const POLL_MS: u64 = 10_000;
/// How long a watch retries a failed request for changes. The watch then ends, so that its client tries another node.
const RETRY_LIMIT: RetryLimit = RetryLimit::AfterFailure(Duration::from_secs(10));
/// How often a watch checks whether the restore of its keyspace has ended.
const RESTORE_PAUSE: Duration = Duration::from_millis(500);

/// One message of a watch stream. The client receives it as a `WatchResponse` of kv.proto.
#[derive(Debug)]
pub struct Notice {
    /// The partition that contains the changed keys of this message.
    pub partition: PartitionId,
    pub changes: Vec<Listed>,
    /// Signs the causal context of each changed key, which turns the context into a token for the client.
    pub signer: TokenSigner,
    /// The token that resumes the watch after this message. If empty, the previous token remains valid.
    pub token: Bytes,
    /// If true, the watch of this partition starts over and sends all existing keys again. The client must discard the
    /// keys that it has received from this partition.
    pub reset: bool,
    /// Whether the watch has caught up. The client has then received all existing keys that it requested, and the node
    /// polls every partition for new changes.
    pub live: bool,
    /// Counts this message's changes against the node's memory budget until the message is dropped.
    pub(crate) _reservation: Option<Reservation>,
}

/// A validated watch request.
#[derive(Debug)]
pub struct WatchPlan {
    /// The first request for changes to each watched partition.
    pub polls: Vec<Poll>,
    pub filter: Option<Arc<Filter>>,
}

/// Starts a watch.
///
/// # Errors
/// [`Reason::Busy`] if the node is overloaded, or its clients would watch too many partitions.
/// [`Reason::Restoring`] if the keyspace is closed. The error of a filter that refuses its argument.
pub async fn start(
    handle: &Handle,
    reader: StreamClient,
    WatchPlan { polls, filter }: WatchPlan,
) -> Result<ResponseStream<Notice>, Fault> {
    handle.check_serves_streams()?;
    let StreamClient { caller, unread, stopping, timeout } = reader;
    let keyspace = polls.first().ok_or_else(Fault::wrong_answer)?.span.keyspace;
    OpError::if_restoring(&handle.state.load(), keyspace).map_or(Ok(()), Err)?;
    let slot = handle.scans.watch(keyspace, polls.len() as u32).ok_or_else(|| {
        let max = handle.limits.watched_partitions_max;
        let message = format!(
            "the clients of this node would watch more than {max} partitions (limits.watched_partitions_max); the \
             watch was not started. Ask another node, or raise the limit"
        );
        Fault::new(Reason::Busy, message)
    })?;
    if let Some(filter) = &filter {
        try_filter(handle, &polls[0], filter).await?;
    }
    let first = Request::new(Operation::Watch(Box::new(Poll { waits: false, ..polls[0].clone() })));
    let turn = handle.open(&first, 1, timeout).await?;
    let watch = Watch {
        turn,
        handle: Arc::new(handle.clone()),
        filter,
        subscription: Subscription::new(polls, 0),
        began: Instant::now(),
        running: FuturesUnordered::new(),
        unread,
    };
    let notices = try_unfold(watch, |mut watch| async {
        let notice = watch.next().await?;
        // With changes, the watch may have to wait for its client, and must not hold its turn meanwhile.
        watch.turn.take_if(|_| notice.live || !notice.changes.is_empty());
        Ok(Some((notice, watch)))
    });
    Ok(caller.guard(OperationKind::Watch.into(), keyspace, deliver(notices, slot, stopping), |notice| &notice.changes))
}

/// Reads at most one key through a filter. A wrong argument would otherwise end the watch only at its first change.
async fn try_filter(handle: &Handle, poll: &Poll, filter: &Arc<Filter>) -> Result<(), Fault> {
    let span = poll.span.split(&poll.span.after(&poll.span.start)).0;
    let listing = Listing { span, show: Show::Count, limit: 1, scans: false };
    let request =
        Request { filter: Some(Arc::clone(filter)), quorum: Some(1), ..Request::new(Operation::List(listing)) };
    match handle.call(request).await {
        Err(OpError::Inspector { error: InspectError::NoSpace(_) }) => Ok(()),
        Err(error @ OpError::Inspector { .. }) => Err(error.into()),
        // The polls retry or report all other errors.
        _ => Ok(()),
    }
}

/// Sends a poll, and waits for as long as its keyspace is being restored. The watcher then gets the restored values.
async fn poll_through_restores(handle: &Handle, request: &Request) -> Result<Answer, Fault> {
    loop {
        match call_with_retries(handle, request, RETRY_LIMIT).await {
            Err(fault) if fault.reason == Reason::Restoring => sleep(RESTORE_PAUSE).await,
            result => return result,
        }
    }
}

/// The result of one long poll of a watch: the poll's index in [`Subscription::polls`], the owner's reply, and the
/// memory reserved for that reply.
type PollResult = Result<(usize, Polled, Option<Reservation>), Fault>;

struct Watch {
    handle: Arc<Handle>,
    subscription: Subscription,
    filter: Option<Arc<Filter>>,
    /// When the watch started. `subscription` measures all times from this instant.
    began: Instant,
    running: FuturesUnordered<BoxFuture<'static, PollResult>>,
    /// Covers the polls until the watch has its first changes or has caught up, for [`RESERVED_FOR`] at most. Each
    /// later one waits for its own turn.
    turn: Option<OpenCall>,
    unread: Arc<Unread>,
}

impl Watch {
    async fn next(&mut self) -> Result<Notice, Fault> {
        let unread = Arc::clone(&self.unread);
        // Memory reservations are granted from a queue. Request the reservation outside the loop, so that the watch
        // keeps its place in that queue across iterations.
        let mut next_page = pin!(unread.reserve_page());
        loop {
            while self.subscription.reads() > 0
                && self.subscription.can_read()
                && let Some(reservation) = unread.reserve_spare_page()
            {
                self.read_next(reservation);
            }
            let wake_us = self.subscription.next_wake();
            tokio::select! {
                biased;
                reservation = &mut next_page, if self.subscription.reads() == 0 && self.subscription.can_read() => {
                    next_page.set(unread.reserve_page());
                    self.read_next(reservation);
                }
                answered = self.running.next(), if !self.running.is_empty() => {
                    let (at, polled, reservation) = answered.ok_or_else(Fault::wrong_answer)??;
                    let notice = self.subscription.answered(self.now_us(), at, polled);
                    if self.subscription.polls()[at].waits {
                        self.send(at, None);
                    }
                    if let Some(notice) = notice {
                        return Ok(self.with_tokens(notice, reservation));
                    }
                }
                () = sleep_until(self.began + RESERVED_FOR), if self.turn.is_some() => self.turn = None,
                () = sleep_until(self.began + Duration::from_micros(wake_us.unwrap_or(0))), if wake_us.is_some() => {
                    if let Some(notice) = self.subscription.tick(self.now_us()) {
                        return Ok(self.with_tokens(notice, None));
                    }
                }
            }
        }
    }

    fn now_us(&self) -> MonoUs {
        self.began.elapsed().as_micros() as u64
    }

    fn read_next(&mut self, reservation: Reservation) {
        if let Some(at) = self.subscription.next_read() {
            self.send(at, Some(reservation));
        }
    }

    fn request(&self, at: usize) -> Request {
        let poll = Box::new(self.subscription.polls()[at].clone());
        let part = if self.turn.is_some() { CallPart::Continues } else { CallPart::Whole };
        Request {
            part,
            deadline_ms: Some(POLL_MS),
            filter: self.filter.clone(),
            ..Request::new(Operation::Watch(poll))
        }
    }

    /// Long-polls a replica of one partition for changed keys. `at` is an index into [`Subscription::polls`]. A poll
    /// that fetches data needs `reservation` as memory for the reply.
    fn send(&self, at: usize, mut reservation: Option<Reservation>) {
        let handle = Arc::clone(&self.handle);
        let request = self.request(at);
        self.running.push(Box::pin(async move {
            let call = poll_through_restores(&handle, &request);
            let answer = match &mut reservation {
                Some(reservation) => read_into(reservation, Box::pin(call)).await,
                None => call.await,
            };
            let Answer::Polled(polled) = answer? else { return Err(Fault::wrong_answer()) };
            if let Some(reservation) = &mut reservation {
                reservation.resize(polled.changes.iter().map(Listed::bytes).sum());
            }
            if polled.replayed_bytes > 0 {
                handle.scans.throttle(request.operation.first_keyspace(), polled.replayed_bytes).await;
            }
            Ok((at, *polled, reservation))
        }));
    }

    /// Adds to a watch message the token with which the client can resume, and the signer for its causal contexts.
    fn with_tokens(&self, notice: subscription::Notice, reservation: Option<Reservation>) -> Notice {
        let subscription::Notice { poll, partition, changes, reset, live, has_token } = notice;
        let salt = cursor::salt(self.handle.state.load().cluster, self.filter.as_deref());
        let token = if has_token { cursor::encode_watch(salt, self.subscription.polls()) } else { Bytes::new() };
        Notice {
            partition,
            changes,
            signer: self.handle.signer(&self.request(poll)),
            token,
            reset,
            live,
            _reservation: reservation,
        }
    }
}
