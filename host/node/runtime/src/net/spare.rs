//! The few connections that a full port still serves: for health checks, and to answer other requests with `BUSY`.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

const SPARE_MAX: usize = 32;
/// A spare connection has at least this time for its request, before a newer one replaces it.
const SPARE_TIME_MIN: Duration = Duration::from_millis(100);
/// A spare connection is closed after this time.
const SPARE_TIME_MAX: Duration = Duration::from_secs(5);

/// The spare connections of one port, the oldest first.
#[derive(Default)]
pub(super) struct SpareConnections(VecDeque<SpareConnection>);

struct SpareConnection {
    accepted: Instant,
    /// Dropping the task closes the connection.
    task: JoinSet<()>,
}

impl SpareConnections {
    /// Starts to serve `connection`. Closes the oldest one if there are too many, so leaked connections can't keep
    /// other clients from their answer.
    pub(super) async fn add(&mut self, connection: impl Future<Output = ()> + Send + 'static) {
        self.0.retain_mut(|spare| spare.task.try_join_next().is_none());
        if self.0.len() >= SPARE_MAX
            && let Some(mut oldest) = self.0.pop_front()
        {
            drop(timeout_at(oldest.accepted + SPARE_TIME_MIN, oldest.task.join_next()).await);
            oldest.task.shutdown().await;
        }
        let mut task = JoinSet::new();
        task.spawn(async { drop(timeout(SPARE_TIME_MAX, connection).await) });
        self.0.push_back(SpareConnection { accepted: Instant::now(), task });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn a_new_connection_replaces_the_oldest_after_that_has_had_its_time() {
        let (mut spares, begun) = (SpareConnections::default(), Instant::now());
        let (oldest, open) = oneshot::channel::<()>();
        spares.add(async { open.await.unwrap() }).await;
        for _ in 1..SPARE_MAX {
            spares.add(pending()).await;
        }
        let (serve, served) = oneshot::channel();
        spares.add(async { serve.send(()).unwrap() }).await;
        assert!(oldest.is_closed() && begun.elapsed() >= SPARE_TIME_MIN);
        served.await.unwrap();
    }
}
