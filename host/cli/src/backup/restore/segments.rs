//! Lets several processes restore one backup, each a segment of its objects.
//!
//! The cluster knows only how many objects from the start are restored. So each segment loads its share, waits until
//! that number reaches its own start, and then raises it. The first one begins the restore, and the last one ends it.

use super::plan::KeyspaceStep;
use crate::backup::nodes::retry_transient;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use mks_client::Client;
use mks_proto::v1::RestoreStatus;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_PAUSE: Duration = Duration::from_millis(500);
/// The first segment closes all keyspaces before it loads any, so the others need not wait long for the next one.
const JOIN_TIME: Duration = Duration::from_secs(20);

async fn restores(client: &Client, patience: Duration) -> Result<Vec<RestoreStatus>, Failure> {
    let status = retry_transient(patience, async |_| client.status().await).await?;
    Ok(status.backups.unwrap_or_default().restores)
}

/// Waits until the first segment has checked the cluster, and has closed a keyspace.
pub(super) async fn wait_for_start(
    client: &Client,
    backup: &str,
    patience: Duration,
    output: &Output,
) -> Result<(), Failure> {
    let (end, mut remark) = (
        Instant::now() + patience,
        Some("this backup is not being restored: it has ended, or has not begun. Waiting for segment 1"),
    );
    while restores(client, patience).await?.iter().all(|restore| restore.backup != backup) {
        if Instant::now() >= end {
            let text = format!("no restore of {backup} is running. Nothing was written; start segment 1 too");
            return Err(Failure::Unfinished(text));
        }
        remark.take().into_iter().for_each(|remark| output.remark(remark));
        sleep(POLL_PAUSE).await;
    }
    Ok(())
}

/// Waits until the first segment has closed a keyspace, and returns how many of its objects are restored. A segment
/// that closed it itself could begin a new restore just after the end of this one.
pub(super) async fn join(client: &Client, step: &KeyspaceStep<'_>, patience: Duration) -> Result<u64, Failure> {
    let end = Instant::now() + patience.min(JOIN_TIME);
    loop {
        if let Some(done) = done_of(client, step, patience).await? {
            return Ok(done);
        }
        if Instant::now() >= end {
            return Err(Failure::Unfinished(format!(
                "the restore of {} has ended, or segment 1 has not begun it. Nothing was written; give all segments \
                 the same options",
                step.name()
            )));
        }
        sleep(POLL_PAUSE).await;
    }
}

async fn done_of(client: &Client, step: &KeyspaceStep<'_>, patience: Duration) -> Result<Option<u64>, Failure> {
    let mut restores = restores(client, patience).await?.into_iter();
    Ok(restores.find(|restore| restore.keyspace == step.name() && restore.id == step.id).map(|restore| restore.done))
}

/// Names the keyspaces that are still closed for a restore of `backup`.
pub(super) async fn remark_closed(client: &Client, backup: &str, output: &Output) {
    let restores = restores(client, Duration::ZERO).await.unwrap_or_default();
    let closed = Vec::from_iter(restores.into_iter().filter(|one| one.backup == backup).map(|one| one.keyspace));
    if !closed.is_empty() {
        output.remark(&format!("closed to clients until their last segment has ended: {}", closed.join(", ")));
    }
}

/// Waits until the first `count` objects of a keyspace are restored. That may take as long as a whole segment.
pub(super) async fn wait_for_earlier(
    client: &Client,
    (step, count): (&KeyspaceStep<'_>, u64),
    patience: Duration,
    output: &Output,
) -> Result<(), Failure> {
    let name = step.name();
    let mut remark = Some(format!(
        "this segment of {name} is loaded; waiting for the earlier segments, which must use the same total number of \
         segments"
    ));
    loop {
        match done_of(client, step, patience).await? {
            Some(done) if done >= count => return Ok(()),
            Some(_) => remark.take().into_iter().for_each(|remark| output.remark(&remark)),
            None => {
                let text = format!("another command has ended the restore of {name}. `mks epoch` shows which");
                return Err(Failure::Unfinished(text));
            }
        }
        sleep(POLL_PAUSE).await;
    }
}
