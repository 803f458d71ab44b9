//! Measures the messages that are queued for one peer, and limits their memory.

use super::VALUE_BYTES_MAX;
use bytes::Bytes;
use mks_logic::model::version::Version;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::message::{Message, PageOutcome, ReadOutcome, WriteOutcome};
use mks_logic::protocol::page::Listed;
use mks_logic::protocol::write::Write;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A message of this size or more is large. It occupies a link of 10 Mbit/s for 13 ms.
pub(super) const LARGE_BYTES: usize = 16 << 10;
/// The most messages that are queued for one peer. Further messages are dropped, as a network could drop them.
const MESSAGES_MAX: usize = 65_536;
/// Small messages may always use the limit of bytes divided by this, and so may large ones. So neither kind can crowd
/// out the other.
const RESERVE_DIVISOR: usize = 8;

/// The size of the queues of messages to one peer. It is tracked here because their channels are unbounded.
#[derive(Debug, Default)]
pub(super) struct OutboxSize {
    messages: AtomicUsize,
    small_bytes: AtomicUsize,
    large_bytes: AtomicUsize,
}

impl OutboxSize {
    /// Counts a message of `bytes`, unless the outbox is full. The first message of its kind may exceed `bytes_max`.
    pub(super) fn try_add(&self, bytes: usize, bytes_max: usize) -> bool {
        let alike = self.bytes_of_kind(bytes).load(Ordering::Relaxed);
        let all = self.small_bytes.load(Ordering::Relaxed) + self.large_bytes.load(Ordering::Relaxed);
        let fits = alike == 0 || all + bytes <= bytes_max || alike + bytes <= bytes_max / RESERVE_DIVISOR;
        if !fits || self.messages.load(Ordering::Relaxed) >= MESSAGES_MAX {
            return false;
        }
        self.messages.fetch_add(1, Ordering::Relaxed);
        self.bytes_of_kind(bytes).fetch_add(bytes, Ordering::Relaxed);
        true
    }

    pub(super) fn subtract(&self, bytes: usize) {
        self.messages.fetch_sub(1, Ordering::Relaxed);
        self.bytes_of_kind(bytes).fetch_sub(bytes, Ordering::Relaxed);
    }

    const fn bytes_of_kind(&self, bytes: usize) -> &AtomicUsize {
        if bytes >= LARGE_BYTES { &self.large_bytes } else { &self.small_bytes }
    }
}

/// The size of a message's values, plus an allowance for the rest.
pub(super) fn message_bytes(message: &Message) -> usize {
    let value = |version: &Version| version.value.as_ref().map_or(0, Bytes::len);
    64 + match message {
        Message::Write { write: Write { version, superseded, .. }, .. }
        | Message::StoreHint { version, superseded, .. } => value(version) + superseded.bytes(),
        Message::Found { outcome: ReadOutcome::Record(record), .. }
        | Message::Written { outcome: WriteOutcome::DedupAnswer(Some((_, record))), .. } => {
            record.versions().iter().map(value).sum::<usize>() + record.superseded().bytes()
        }
        Message::Relay { write, .. } => message_bytes(write),
        Message::Forward { request, .. } => request.bytes(),
        Message::Sync { ask, .. } => ask.bytes(),
        Message::Synced { answer, .. } => answer.bytes(),
        Message::Paxos { ask, .. } => ask.bytes(),
        Message::Voted { vote, .. } => vote.bytes(),
        Message::Forwarded { reply: Err(OpError::ConditionFailed { current: Some(current) }), .. } => value(current),
        Message::Forwarded { reply: Ok(Answer::Found { versions, .. }), .. } => versions.iter().map(value).sum(),
        Message::Forwarded { reply: Ok(Answer::Viewed { answer: Some(answer), .. }), .. } => answer.len(),
        Message::Forwarded { reply: Ok(Answer::Listed { found, .. }), .. } => found.iter().map(Listed::bytes).sum(),
        Message::Forwarded { reply: Ok(Answer::Polled(polled)), .. } => polled.changes.iter().map(Listed::bytes).sum(),
        Message::Forwarded { reply: Ok(Answer::Applied { reply, answer, .. }), .. } => {
            reply.iter().chain(answer).map(Bytes::len).sum()
        }
        // A page of a backup is never refused as oversized, because its record may fill a whole frame.
        Message::Forwarded { reply: Ok(stepped @ Answer::Stepped(_)), .. } => stepped.read_bytes(),
        Message::Forwarded { reply: Ok(Answer::Packed(page)), .. } => {
            page.records.iter().map(|(key, record)| key.len() + record.len()).sum::<usize>().min(VALUE_BYTES_MAX)
        }
        Message::Listed { outcome: PageOutcome::Page(page), .. } => page.bytes(),
        Message::Dedup { .. }
        | Message::Claim { .. }
        | Message::Claimed { .. }
        | Message::Cancel { .. }
        | Message::Written { .. }
        | Message::Read { .. }
        | Message::Found { .. }
        | Message::List { .. }
        | Message::Listed { .. }
        | Message::Forwarded { .. } => 0,
    }
}
