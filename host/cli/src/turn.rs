//! Scans and watches wait while their nodes serve as many streams as they may.

use crate::output::remark;
use mks_client::Error;
use std::sync::Once;
use std::time::{Duration, Instant};

const AGAIN: Duration = Duration::from_millis(500);

/// Asks for the next message of a stream until a node has a place for it, or the deadline has passed.
pub(crate) async fn in_turn<T>(
    deadline: Option<Duration>,
    mut next: impl AsyncFnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    static REMARK: Once = Once::new();
    let begun = Instant::now();
    loop {
        let answer = next().await;
        let has_time = deadline.is_none_or(|deadline| begun.elapsed() + AGAIN < deadline);
        let busy = answer.as_ref().err().and_then(Error::detail).filter(|detail| detail.reason == "BUSY");
        let Some(busy) = busy.filter(|_| has_time) else { return answer };
        REMARK.call_once(|| remark(&format!("waiting for a turn: {}", busy.message)));
        tokio::time::sleep(AGAIN).await;
    }
}
