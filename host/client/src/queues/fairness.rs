//! Makes clients take turns when they update the same key.
//!
//! After a conflict, all losers learn the new value at the same time, and the one closest to the key's coordinator wins
//! the next round. A few close clients could so starve all others. A pause after a lost round would not help, because
//! it outdates the loser's value. Instead the *winner* of a contested update pauses before it updates that key again.

use crate::transport::routes::name_of;
use mks_proto::v1::Key;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// A winner pauses for the time of this many attempts, so that about as many other clients get a turn.
const ATTEMPTS_SKIPPED: u32 = 16;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The maximum number of keys whose pauses a client remembers.
const KEYS_MAX: usize = 64;

/// The keys for which this client has recently won a contested update, and when it may start the next update of each.
#[derive(Debug, Default)]
pub(crate) struct UpdatePauses(Mutex<VecDeque<(Key, Instant)>>);

impl UpdatePauses {
    /// When the next update of `key` may start. `None`: at once.
    pub(crate) fn paused_until(&self, key: &Key) -> Option<Instant> {
        let is_paused = |(paused, until): &&(Key, Instant)| name_of(paused) == name_of(key) && *until > Instant::now();
        self.0.lock().iter().find(is_paused).map(|(_, until)| *until)
    }

    /// Records a contested update that has succeeded. `attempt` is the mean duration of its attempts.
    pub(crate) fn record_win(&self, key: Key, attempt: Duration) {
        let mut pauses = self.0.lock();
        let now = Instant::now();
        pauses.retain(|(paused, until)| name_of(paused) != name_of(&key) && *until > now);
        pauses.truncate(KEYS_MAX - 1);
        pauses.push_front((key, now + (attempt * ATTEMPTS_SKIPPED).min(PAUSE_MAX)));
    }
}
