//! Repeats calls that the client has given up. Each command has its own rule for which errors to wait out.

use crate::ui::output::remark;
use mks_client::Error;
use std::sync::Once;
use std::time::{Duration, Instant};

const BUSY_PAUSE: Duration = Duration::from_millis(500);

/// Repeats `call` until it succeeds, or until `pause_after` returns `None` for its error.
pub(crate) async fn retry<T>(
    mut call: impl AsyncFnMut() -> Result<T, Error>,
    mut pause_after: impl FnMut(&Error) -> Option<Duration>,
) -> Result<T, Error> {
    loop {
        let result = call().await;
        let Some(pause) = result.as_ref().err().and_then(&mut pause_after) else { return result };
        tokio::time::sleep(pause).await;
    }
}

/// Requests the next message of a scan or a watch. Retries until the deadline while nodes are at their stream limit.
pub(crate) async fn retry_while_busy<T>(
    deadline: Option<Duration>,
    next: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    static REMARK: Once = Once::new();
    let begun = Instant::now();
    let pause_after = |error: &Error| {
        let has_time = deadline.is_none_or(|deadline| begun.elapsed() + BUSY_PAUSE < deadline);
        let busy = error.detail().filter(|detail| detail.reason == "BUSY" && has_time)?;
        REMARK.call_once(|| remark(&format!("waiting for a turn: {}", busy.message)));
        Some(BUSY_PAUSE)
    };
    retry(next, pause_after).await
}
