//! Takes and releases the holds by which a repository knows of unfinished restores.

use super::nodes::one_line;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use anyhow::{Context as _, anyhow};
use mks_backup::{Hold, Repository};
use mks_client::Client;
use mks_proto::v1::StatusResponse;

pub(super) fn cluster_id(status: &StatusResponse) -> Result<u128, Failure> {
    Ok(u128::from_str_radix(&status.cluster, 16).context("the node names no cluster. Nothing was changed")?)
}

pub(super) async fn take(repository: &Repository, backup: &str, holder: u128, output: &Output) -> Result<(), Failure> {
    if !repository.hold(&Hold { backup: backup.to_owned(), holder }).await? {
        output.remark(&format!(
            "the repository can't be written, so it won't know of this restore. If that is interrupted, keep the \
             backup, and repeat it as `mks restore {backup} ...`"
        ));
    }
    Ok(())
}

/// Releases the cluster's hold on a backup, unless the cluster has an unfinished restore of it.
pub(super) async fn release_if_ended(repository: &Repository, backup: &str, client: &Client) -> Result<(), Failure> {
    let status = client.status().await?;
    let own = Hold { backup: backup.to_owned(), holder: cluster_id(&status)? };
    if status.backups.is_some_and(|backups| backups.restores.iter().all(|restore| restore.backup != backup)) {
        repository.release(|hold| *hold == own).await?;
    }
    Ok(())
}

/// Fails if a restore holds the backup. Only then is the cluster asked, as `mks restore --abort` leaves its hold.
pub(super) async fn check_none(repository: &Repository, backup: &str, client: &Client) -> Result<(), Failure> {
    let is_held = async || repository.holds().await.map(|holds| holds.iter().any(|hold| hold.backup == backup));
    if !is_held().await? {
        return Ok(());
    }
    let refusal = format!(
        "a restore of backup {backup} is running or was interrupted. Nothing was deleted; finish that restore, or add \
         --force"
    );
    match release_if_ended(repository, backup, client).await {
        Ok(()) if is_held().await? => Err(anyhow!(refusal).into()),
        Err(Failure::Request(error)) => {
            Err(anyhow!("{refusal}. No cluster said that it has ended: {}", one_line(&error)).into())
        }
        result => result,
    }
}
