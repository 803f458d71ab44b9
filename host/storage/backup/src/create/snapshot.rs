//! Holds the cluster's snapshot for a backup, so that the backup has each transaction whole or not at all.

use super::copier::PartitionCopier;
use super::source::{BackupSource, SnapshotCall, SourceError};
use crate::error::{Error, ErrorKind, Result, shown};
use crate::files::RetryPolicy;
use mks_logic::cluster::SNAPSHOT_LEASE_MS;
use mks_logic::model::id::Epoch;
use std::time::Duration;

/// How often a backup renews its snapshot.
const RENEW_EVERY: Duration = Duration::from_millis(SNAPSHOT_LEASE_MS / 12);
/// How long a backup waits for a leader of the epoch log. In a disaster, one without a snapshot is better than none.
const LEADER_WAIT: Duration = Duration::from_secs(30);

impl<S: BackupSource> PartitionCopier<'_, S> {
    async fn ask_for_snapshot(&self, backup: u128, call: SnapshotCall) -> Result<Epoch, SourceError> {
        let transient = |error: &SourceError| matches!(error, SourceError::Transient(_)).then(|| shown(error));
        let retries = RetryPolicy { limit: self.files.retries.limit.min(LEADER_WAIT), ..self.files.retries.clone() };
        retries.retry(transient, || self.source.snapshot(backup, call)).await
    }

    /// Opens the snapshot that all further reads use. Returns a remark for the operator if there is none.
    pub(crate) async fn open_snapshot(&self, backup: u128, call: SnapshotCall) -> Option<String> {
        let opened = self.ask_for_snapshot(backup, call).await;
        opened.map(|epoch| self.snapshot.get_or_init(|| (backup, epoch))).err().map(|error| {
            format!(
                "the backup may have parts of the transactions that ran meanwhile, because the cluster could not open a \
                 snapshot: {}",
                shown(&error)
            )
        })
    }

    /// Runs `work`, and keeps the snapshot open meanwhile.
    pub(crate) async fn renewing_snapshot<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let renew = async {
            loop {
                tokio::time::sleep(RENEW_EVERY).await;
                if let Err(error) = self.check_snapshot().await {
                    return error;
                }
            }
        };
        tokio::select! {
            done = work => done,
            error = renew => Err(error),
        }
    }

    /// Renews the snapshot. Fails if it has closed, because keys may then have dropped the values that it needs.
    ///
    /// Without a leader, no snapshot closes. An owner also refuses to read one that it knows to be closed.
    pub(crate) async fn check_snapshot(&self) -> Result<()> {
        let Some(&(backup, epoch)) = self.snapshot.get() else { return Ok(()) };
        if self.ask_for_snapshot(backup, SnapshotCall::Join).await.is_ok_and(|open| open != epoch) {
            let problem = "the cluster has closed its snapshot, because it was silent for an hour or was begun again";
            return Err(Error::new(ErrorKind::Source, problem, "Nothing needs a repair"));
        }
        Ok(())
    }

    /// Closes the snapshot. If that fails, its lease runs out.
    pub(crate) async fn close_snapshot(&self) {
        if let Some((backup, _)) = self.snapshot.get() {
            let _ = self.source.snapshot(*backup, SnapshotCall::Close).await;
        }
    }
}
