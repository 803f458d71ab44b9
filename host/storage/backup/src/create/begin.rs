//! The start of a backup: it gets its name, and finds the interrupted attempts whose objects it can use.

use super::source::CreateOptions;
use crate::error::{Error, ErrorKind, Result};
use crate::format::catalog::Catalog;
use crate::format::header::Header;
use crate::format::layout::{DELETED, HEADER, Part, name_at};
use crate::format::parts::Attempt;
use crate::repository::{HeaderState, Listing, Repository};
use crate::system::random_id;
use std::collections::BTreeSet;

/// A backup that may now read the cluster.
#[derive(Debug)]
pub(crate) struct StartedBackup {
    pub(crate) name: String,
    pub(crate) attempt: Attempt,
    pub(crate) is_resumed: bool,
    /// The unfinished backups of the same call without a name, oldest first. This one uses their runs, and ends them.
    pub(crate) replaces: Vec<String>,
}

impl Repository {
    /// Makes sure that the repository exists, has an intact header, and belongs to `cluster`.
    pub(crate) async fn claim_repository(&self, cluster: u128) -> Result<()> {
        let header = Header { cluster, key_id: self.files.codec.key_id.clone() };
        let mut found = self.find().await?;
        if matches!(found, HeaderState::Nothing) {
            if self.has_existed {
                let problem = format!("the backup repository in {} has vanished", self.url);
                let remedy = "Nothing was written. Check that this location is mounted";
                return Err(Error::new(ErrorKind::NoRepository, problem, remedy));
            }
            if self.files.put_new(HEADER, header.encode()).await? {
                return Ok(());
            }
            // Another process was faster.
            found = self.find().await?;
        }
        match found {
            HeaderState::Intact(found) => found.check_cluster(cluster),
            HeaderState::Rebuilt(found) => {
                found.check_cluster(cluster)?;
                self.files.put(HEADER, header.encode()).await
            }
            HeaderState::Nothing => Err(Error::damaged(HEADER, "it exists, but can't be read")),
        }
    }

    pub(crate) async fn begin(
        &self,
        options: &CreateOptions,
        new: Attempt,
        listing: &Listing,
    ) -> Result<StartedBackup> {
        let deleted = self.files.names(DELETED).await?;
        let Some(name) = &options.name else {
            return self.begin_unnamed(new, listing, |name| deleted.contains(name)).await;
        };
        if deleted.contains(name) {
            let problem = "a delete of a backup with this name is not finished";
            return Err(Error::new(ErrorKind::Deleted, problem, "Run that delete again, or choose another name"));
        }
        if listing.has_manifest(name) {
            self.remove_leftovers(listing).await?;
            return Err(exists_error());
        }
        let path = Part::Attempt.path(name);
        let mut found = None;
        let file = self.files.encode(&path, new.clone()).await?;
        if !self.files.put_new(&path, file.clone()).await? {
            found = self.read_attempt(name).await?.filter(|found| found.cluster == new.cluster);
            if found.is_none() {
                self.files.put(&path, file).await?;
            }
        }
        // The earlier call may still run. With another id, it would take its backup for deleted.
        let attempt = Attempt { id: found.as_ref().map_or(new.id, |found| found.id), ..new };
        Ok(StartedBackup { name: name.clone(), attempt, is_resumed: found.is_some(), replaces: Vec::new() })
    }

    /// Finds the unfinished backups of the same call as `new`, oldest first. Removes those whose checkpoints later
    /// ones have too, so that a call which keeps failing leaves few files.
    async fn interrupted(&self, new: &Attempt, names: Vec<&String>) -> Result<Vec<String>> {
        let mut attempts = Vec::new();
        for name in names {
            let Some(found) = self.read_attempt(name).await? else { continue };
            let is_same_call = !found.is_named
                && (found.cluster, &found.schedule, &found.keyspaces) == (new.cluster, &new.schedule, &new.keyspaces);
            attempts.extend(is_same_call.then(|| (found.began_ms, name.clone())));
        }
        if attempts.len() < 2 {
            return Ok(attempts.into_iter().map(|(_, name)| name).collect());
        }
        attempts.sort();
        let mut parts = self.files.parts().await?;
        let mut seen = BTreeSet::new();
        let mut useful = Vec::new();
        for (_, name) in attempts.into_iter().rev() {
            let known = seen.len();
            seen.extend(parts.remove(&name).unwrap_or_default());
            if seen.len() > known { useful.insert(0, name) } else { self.files.remove_parts(&name).await? }
        }
        Ok(useful)
    }

    /// Begins a backup that is named after its time. An interrupted backup gives it its objects, but not its name.
    async fn begin_unnamed(
        &self,
        new: Attempt,
        listing: &Listing,
        is_deleted: impl Fn(&str) -> bool,
    ) -> Result<StartedBackup> {
        let unfinished = listing.unfinished.iter().map(|unfinished| &unfinished.name);
        let replaces = self.interrupted(&new, unfinished.filter(|name| !is_deleted(name)).collect()).await?;
        let time = name_at(new.schedule.as_deref(), new.began_ms);
        let mut number = 1;
        loop {
            let name = if number == 1 { time.clone() } else { format!("{time}-{number}") };
            let path = Part::Attempt.path(&name);
            let is_free = !listing.has_manifest(&name) && !is_deleted(&name);
            if is_free && self.files.put_new(&path, self.files.encode(&path, new.clone()).await?).await? {
                return Ok(StartedBackup { name, attempt: new, is_resumed: !replaces.is_empty(), replaces });
            }
            number += 1;
        }
    }

    /// Removes the parts that calls left when they were interrupted after writing their manifests.
    pub(crate) async fn remove_leftovers(&self, listing: &Listing) -> Result<()> {
        for name in self.files.parts().await?.into_keys() {
            let Some(backup) = listing.backups.iter().find(|backup| backup.name == name) else { continue };
            if self.read_attempt(&name).await?.is_some_and(|found| found.id == backup.id) {
                self.files.remove_parts(&name).await?;
            }
        }
        Ok(())
    }
}

/// The attempt of a backup that began at `began_ms`, before it read `catalog`.
pub(crate) fn new_attempt(options: &CreateOptions, catalog: &Catalog, listing: &Listing, began_ms: u64) -> Attempt {
    let mut keyspaces = options.keyspaces.clone();
    keyspaces.sort();
    keyspaces.dedup();
    Attempt {
        id: options.id.unwrap_or_else(random_id),
        sequence: listing.backups.last().map_or(1, |latest| latest.sequence.saturating_add(1)),
        cluster: catalog.cluster,
        began_ms,
        schedule: options.schedule.clone(),
        hints: catalog.hints,
        is_named: options.name.is_some(),
        keyspaces,
    }
}

pub(crate) fn exists_error() -> Error {
    let remedy = "It was not changed. Choose another name, or delete it first";
    Error::new(ErrorKind::Exists, "a finished backup has this name", remedy)
}
