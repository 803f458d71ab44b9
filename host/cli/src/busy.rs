//! Retries scans and watches while their nodes are at their stream limit.

use crate::output::remark;
use mks_client::Error;
use std::sync::Once;
use std::time::{Duration, Instant};

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Requests the next message of a stream, and retries on BUSY until the deadline passes.
pub(crate) async fn retry_while_busy<T>(
    deadline: Option<Duration>,
    mut next: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    static REMARK: Once = Once::new();
    let begun = Instant::now();
    loop {
        let answer = next().await;
        let has_time = deadline.is_none_or(|deadline| begun.elapsed() + RETRY_DELAY < deadline);
        let busy = answer.as_ref().err().and_then(Error::detail).filter(|detail| detail.reason == "BUSY");
        let Some(busy) = busy.filter(|_| has_time) else { return answer };
        REMARK.call_once(|| remark(&format!("waiting for a turn: {}", busy.message)));
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
