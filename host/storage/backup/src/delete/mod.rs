//! Deletes backups, and then the objects that no backup needs. docs/design/backup-format.md explains the protocol.

pub(crate) mod lease;
mod readers;
pub(crate) mod holds;
pub(crate) mod retention;

use crate::error::{Error, ErrorKind, Result};
use crate::files::{each, unless_damaged};
use crate::format::layout::{BACKUPS, DELETED, LATEST, ObjectId, Part, check_name, deleted_path, manifest_path};
use crate::format::manifest::{Manifest, StoredRun};
use crate::format::parts::{Attempt, Checkpoint, Claim};
use crate::repository::Repository;
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use lease::{Lease, poll_pause};
use retention::Retention;
use std::collections::BTreeSet;
use std::time::Instant;

/// What [`Repository::delete`] or [`Repository::prune`] removed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Deleted {
    /// The names of the deleted backups, finished or not.
    pub backups: Vec<String>,
    pub objects: u64,
    /// The size of the removed objects.
    pub bytes: u64,
    /// Lines for the operator, such as why no space was freed.
    pub remarks: Vec<String>,
}

impl Repository {
    /// Deletes a finished or unfinished backup, and all objects that no other backup needs. Other backups may be
    /// created meanwhile. After an interruption, the same call goes on.
    ///
    /// The [holds](Self::holds) on the backup are removed with it. The caller decides whether they still count.
    ///
    /// # Errors
    /// If there is no such backup, another process reads it, or the store fails.
    pub async fn delete(&self, name: &str) -> Result<Deleted> {
        check_name("backup", name)?;
        if name == LATEST {
            // Repeating an interrupted delete would remove a second backup.
            let remedy = "Nothing was changed. Use the name that `mks backup list` shows";
            return Err(Error::invalid("a delete needs the name of the backup, not \"latest\"", remedy));
        }
        let exists = self.files.parts().await?.contains_key(name)
            || self.files.names(BACKUPS).await?.contains(name)
            || self.files.names(DELETED).await?.contains(name);
        if !exists {
            return Err(self.no_backup(name));
        }
        let deleted = self.delete_all(vec![name.to_owned()]).await?;
        if deleted.backups.is_empty() {
            let problem = format!("a restore or an export is reading the backup \"{name}\"");
            return Err(Error::new(ErrorKind::InUse, problem, "Nothing was deleted. Try again when it has ended"));
        }
        Ok(deleted)
    }

    /// Deletes the backups that `schedule` created of `cluster`, unless `retention` keeps them, a process reads them,
    /// or a restore needs them. Also deletes the unfinished backups of that schedule that a finished one has replaced.
    ///
    /// `needed` has the backups of the cluster's own restores.
    ///
    /// # Errors
    /// If the store fails. The next call goes on.
    pub async fn prune(&self, cluster: u128, schedule: &str, retention: Retention, needed: &[&str]) -> Result<Deleted> {
        let listing = self.list().await?;
        let is_ours = |of: u128, by: Option<&str>| of == cluster && by == Some(schedule);
        let finished: Vec<_> =
            listing.backups.iter().filter(|it| is_ours(it.cluster, it.schedule.as_deref())).collect();
        let kept = retention.kept(&finished);
        let mut names: Vec<String> = finished.iter().map(|backup| backup.name.clone()).collect();
        names.retain(|name| !kept.contains(name.as_str()) && !needed.contains(&name.as_str()));
        let holds = self.holds().await?;
        names.retain(|name| !holds.iter().any(|hold| hold.backup == *name && hold.binds_schedules_of(cluster)));
        let newest = finished.last().map(|backup| (backup.sequence, backup.began_ms));
        let is_replaced = |attempt: Attempt| {
            is_ours(attempt.cluster, attempt.schedule.as_deref())
                && Some((attempt.sequence, attempt.began_ms)) <= newest
        };
        for unfinished in &listing.unfinished {
            if self.read_attempt(&unfinished.name).await?.is_some_and(is_replaced) {
                names.push(unfinished.name.clone());
            }
        }
        // An interrupted delete that has removed its backup has only objects left to free.
        for name in self.files.names(DELETED).await? {
            if !listing.has_manifest(&name) && !names.contains(&name) {
                names.push(name);
            }
        }
        if names.is_empty() { Ok(Deleted::default()) } else { self.delete_all(names).await }
    }

    /// Deletes those of the backups that no process reads.
    async fn delete_all(&self, names: Vec<String>) -> Result<Deleted> {
        let deleted = async {
            let mut backups = Vec::new();
            for name in names {
                if self.remove_backup(&name).await? {
                    backups.push(name);
                }
            }
            let deleted = if backups.is_empty() { Deleted::default() } else { self.sweep().await? };
            for name in &backups {
                self.files.remove(&deleted_path(name)).await?;
            }
            Ok(Deleted { backups, ..deleted })
        };
        deleted.await.map_err(|error| interrupted(&error))
    }

    /// Removes the manifest and the parts of a backup, unless a process reads it. Returns whether they are gone.
    async fn remove_backup(&self, name: &str) -> Result<bool> {
        self.files.put(&deleted_path(name), Bytes::new()).await?;
        // A create with a claim may have missed the mark. It writes its manifest within the lease time, or not at all.
        let marked = Instant::now();
        while marked.elapsed() < self.lease && self.has_claim(name).await? {
            tokio::time::sleep(poll_pause(marked)).await;
        }
        if self.is_being_read(name).await? {
            return self.files.remove(&deleted_path(name)).await.map(|()| false);
        }
        self.release(|hold| hold.backup == name).await?;
        self.files.remove(&manifest_path(name)).await?;
        self.files.remove_parts(name).await.map(|()| true)
    }

    async fn has_claim(&self, name: &str) -> Result<bool> {
        let parts = self.files.parts().await?.remove(name).unwrap_or_default();
        Ok(parts.iter().any(|part| matches!(part, Part::Claim(_))))
    }

    /// Removes the objects that no manifest and no part refers to.
    async fn sweep(&self) -> Result<Deleted> {
        let lease = Lease::take(&self.files, self.lease).await?;
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let work = async {
            let swept = self.sweep_under(&lease).await;
            drop(stop);
            swept
        };
        let (swept, ()) = tokio::join!(work, lease.keep(stopped));
        // After an error, a removal may still be on its way. So the lease stays until it runs out.
        let deleted = swept?;
        lease.release().await.map(|()| deleted)
    }

    async fn sweep_under(&self, lease: &Lease<'_>) -> Result<Deleted> {
        let mut unused = self.files.inventory().await?.0;
        // A create writes its manifest before it removes its parts. So the parts are read first.
        let mut needed = self.objects_of_parts().await?;
        let visit = |manifest: Manifest| needed.extend(manifest.objects().map(|object| object.id));
        let unreadable = self.visit_manifests(visit).await?;
        if !unreadable.is_empty() {
            let remark = |(name, error): (String, Error)| {
                format!(
                    "no space was freed, because it is unknown which objects \"{name}\" needs: {}. Delete it too",
                    error.problem
                )
            };
            return Ok(Deleted { remarks: unreadable.into_iter().map(remark).collect(), ..Deleted::default() });
        }
        unused.retain(|id, _| !needed.contains(id));
        let paths = unused.keys().map(ObjectId::path).collect();
        each(paths, |path: String| async move { lease.remove(&path).await }).try_collect::<()>().await?;
        for id in self.files.known_damaged().await? {
            if !needed.contains(&id) {
                lease.remove(&id.note_path()).await?;
            }
        }
        Ok(Deleted { objects: unused.len() as u64, bytes: unused.values().sum(), ..Deleted::default() })
    }

    /// The objects that unfinished backups refer to. A create does not rely on a damaged part, so that is skipped.
    async fn objects_of_parts(&self) -> Result<BTreeSet<ObjectId>> {
        let mut files = Vec::new();
        for (backup, parts) in self.files.parts().await? {
            files.extend(parts.into_iter().map(|part| (part.path(&backup), part)));
        }
        let mut reads =
            each(files, |(path, part): (String, Part)| async move { self.objects_of_part(&path, part).await });
        let mut needed = BTreeSet::new();
        while let Some(objects) = reads.try_next().await? {
            needed.extend(objects);
        }
        Ok(needed)
    }

    async fn objects_of_part(&self, path: &str, part: Part) -> Result<Vec<ObjectId>> {
        Ok(match part {
            Part::Attempt => Vec::new(),
            Part::Claim(_) => unless_damaged(self.files.read(path).await)?.map_or_else(Vec::new, |Claim(ids)| ids),
            Part::Checkpoint(_) => {
                let checkpoint: Option<Checkpoint> = unless_damaged(self.files.read(path).await)?;
                let runs = checkpoint.iter().flat_map(|it| &it.slices).flat_map(|slice| &slice.runs);
                runs.flat_map(StoredRun::all_objects).map(|object| object.id).collect()
            }
        })
    }
}

fn interrupted(error: &Error) -> Error {
    let problem = format!("the delete is not finished: {}", error.problem);
    let remedy = if error.kind() == ErrorKind::Full { "Make space for two empty files" } else { &error.remedy };
    Error::new(error.kind(), problem, format!("{remedy}. Then delete again; other backups are not affected"))
}
