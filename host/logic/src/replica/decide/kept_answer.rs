//! What the trail keeps of an operation's answer, for a retry.
//!
//! ```text
//! u32 hash of the question | u64 expiry, if the operation counts in a window | the answer
//! ```

use crate::model::trail::{ANSWER_BYTES_MAX, QUESTION_HASH_BYTES};
use crate::protocol::job::Command;
use bytes::{Buf as _, Bytes};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Whether the operation sets the lifetime of a new value only. Its answer then belongs to one window, which may have
/// ended when a retry comes.
const fn has_window(command: &Command) -> bool {
    command.keeps_expiry && command.expires_ms != 0
}

const fn expiry_bytes(command: &Command) -> usize {
    if has_window(command) { size_of::<u64>() } else { 0 }
}

/// Identifies the question and the layout, so that a retry never gets the answer to another question.
fn hash(command: &Command, question: &[u8]) -> [u8; QUESTION_HASH_BYTES] {
    (xxh3_64_with_seed(question, has_window(command).into()) as u32).to_le_bytes()
}

/// The size of the longest answer that can be kept.
pub(super) const fn bytes_max(command: &Command) -> usize {
    ANSWER_BYTES_MAX - expiry_bytes(command)
}

pub(super) fn encode(command: &Command, answer: &[u8], expires_ms: u64) -> Bytes {
    let hash = hash(command, command.question.as_deref().unwrap_or_default());
    [&hash, &expires_ms.to_le_bytes()[..expiry_bytes(command)], answer].concat().into()
}

/// Returns the answer, and the expiry if it was kept. `None` if `command` asks another question, or none.
pub(super) fn decode(command: &Command, mut kept: Bytes) -> Option<(Bytes, Option<u64>)> {
    if kept.try_get_u32_le().ok()?.to_le_bytes() != hash(command, command.question.as_ref()?) {
        return None;
    }
    let expires_ms = has_window(command).then(|| kept.try_get_u64_le()).transpose().ok()?;
    Some((kept, expires_ms))
}
