//! Takes and checks the holds by which a repository knows of unfinished restores.

use super::state;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use crate::ui::units::moment;
use anyhow::anyhow;
use mks_backup::{Hold, Holder, Manifest, Repository};
use mks_client::Client;
use mks_format::warning::Code;

/// What a cluster says about its unfinished restores.
pub(super) struct ClusterRestores {
    cluster: u128,
    /// The name of each one's backup, with its holder.
    unfinished: Vec<(String, Holder)>,
    /// A caller without the right `observe` sees only the restores of its own keyspaces.
    shows_all: bool,
}

impl ClusterRestores {
    pub(super) async fn fetch(client: &Client) -> Result<Self, Failure> {
        let status = client.status().await?;
        let cluster = state::cluster_id(&status)?;
        let restores = status.backups.unwrap_or_default().restores.into_iter();
        let unfinished = restores.map(|one| (one.backup, Holder::of_restore(cluster, &one.keyspace))).collect();
        let shows_all = status.warning_details.iter().all(|warning| warning.code != Code::Hidden.word());
        Ok(Self { cluster, unfinished, shows_all })
    }

    pub(super) fn lists(&self, hold: &Hold) -> bool {
        self.unfinished.iter().any(|(backup, holder)| *backup == hold.backup && *holder == hold.holder)
    }
}

pub(super) async fn take(
    repository: &Repository,
    manifest: &Manifest,
    holders: &[Holder],
    output: &Output,
) -> Result<(), Failure> {
    if !repository.hold(manifest, holders).await? {
        output.remark(&format!(
            "the repository is not writable, so this restore can't protect its backup from deletion. If the restore is \
             interrupted, keep the backup, and resume with `mks restore {} ...`",
            manifest.name
        ));
    }
    Ok(())
}

pub(super) fn hold_text(Hold { backup, holder, since_ms }: &Hold) -> String {
    let since = moment(*since_ms);
    format!("backup {backup} is held by the {} of {since} UTC in cluster {:032x}", holder.kind(), holder.cluster)
}

/// Fails if an unfinished restore needs the backup. `mks restore --abort` leaves its holds, so the cluster is asked.
pub(super) async fn check_delete(repository: &Repository, backup: &str, client: &Client) -> Result<(), Failure> {
    let mut holds = repository.holds().await?;
    holds.retain(|hold| hold.backup == backup);
    if holds.is_empty() {
        return Ok(());
    }
    let refuse =
        |hold, remedy| Err(anyhow!("{}. Nothing was deleted; {remedy}, or add --force", hold_text(hold)).into());
    let restores = ClusterRestores::fetch(client).await.ok();
    for hold in &holds {
        match restores.as_ref().filter(|restores| restores.cluster == hold.holder.cluster) {
            _ if hold.holder.is_undo => return refuse(hold, "repeat that `mks restore` to finish it"),
            Some(restores) if restores.lists(hold) => return refuse(hold, "finish or abort that restore"),
            Some(restores) if restores.shows_all => {}
            Some(_) => {
                return refuse(
                    hold,
                    "delete it as a user with the right `observe`, who can see whether that restore has finished",
                );
            }
            None => return refuse(hold, "name a node of that cluster with --addr"),
        }
    }
    Ok(())
}
