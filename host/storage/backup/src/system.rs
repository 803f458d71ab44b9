//! The wall clock, random numbers, and threads for work that blocks.

use rand::TryRng as _;
use std::time::{SystemTime, UNIX_EPOCH};
use time::UtcDateTime;

/// The wall clock in Unix milliseconds.
pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

pub(crate) fn utc(unix_ms: u64) -> UtcDateTime {
    UtcDateTime::from_unix_timestamp((unix_ms / 1_000).cast_signed()).unwrap_or(UtcDateTime::MAX)
}

pub(crate) fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    rand::rngs::SysRng.try_fill_bytes(&mut bytes).expect("getrandom does not fail after the system has started");
    bytes
}

pub(crate) fn random_id() -> u128 {
    u128::from_le_bytes(random_bytes())
}

/// Runs `work` on a thread that may block. The work goes on if the future is dropped.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime shuts down, and is about to drop this future.
        Err(Err(_)) => std::future::pending().await,
    }
}
