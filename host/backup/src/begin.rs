//! The start of a backup: it gets its name, and a new attempt or the one that was interrupted.

use crate::catalog::Catalog;
use crate::error::{Error, ErrorKind, Result};
use crate::header::Header;
use crate::layout::{DELETED, HEADER, Part, name_at};
use crate::manifest::Manifest;
use crate::parts::Attempt;
use crate::repository::{Found, Listing, Repository};
use crate::source::CreateOptions;
use crate::system::{now_ms, random_id};

/// A backup that may now read the cluster.
#[derive(Debug)]
pub(crate) struct Begun {
    pub(crate) name: String,
    pub(crate) attempt: Attempt,
    pub(crate) is_resumed: bool,
    /// An unfinished backup without a chosen name that is too old to resume. This one uses its runs, and replaces it.
    pub(crate) replaces: Option<String>,
}

pub(crate) enum Start {
    Begun(Begun),
    /// An earlier call was interrupted after it had written this manifest.
    Finished(Manifest),
}

impl Repository {
    /// Makes sure that the repository exists, has an intact header, and belongs to `cluster`.
    pub(crate) async fn adopt(&self, cluster: u128) -> Result<()> {
        let header = Header { cluster, key_id: self.files.codec.key_id.clone() };
        let mut found = self.find().await?;
        if matches!(found, Found::Nothing) {
            if self.files.put_new(HEADER, header.encode()).await? {
                return Ok(());
            }
            // Another process was faster.
            found = self.find().await?;
        }
        match found {
            Found::Intact(found) => found.check_cluster(cluster),
            Found::Rebuilt(found) => {
                found.check_cluster(cluster)?;
                self.files.put(HEADER, header.encode()).await
            }
            Found::Nothing => Err(Error::damaged(HEADER, "it exists, but can't be read")),
        }
    }

    pub(crate) async fn begin(&self, options: &CreateOptions, new: Attempt, listing: &Listing) -> Result<Start> {
        let deleted = self.files.names(DELETED).await?;
        let Some(name) = &options.name else {
            return self.begin_unnamed(new, listing, |name| deleted.contains(name)).await.map(Start::Begun);
        };
        if deleted.contains(name) {
            let problem = "a delete of a backup with this name is not finished";
            return Err(Error::new(ErrorKind::Deleted, problem, "Run that delete again, or choose another name"));
        }
        let can_resume = |found: &Attempt| found.cluster == new.cluster && found.is_fresh(new.began_ms);
        if listing.has_manifest(name) {
            let Some(found) = self.read_attempt(name).await?.filter(can_resume) else { return Err(exists()) };
            let manifest = self.read_manifest(name).await?.filter(|manifest| manifest.id == found.id);
            self.files.remove_parts(name).await?;
            return manifest.filter(|_| found.keyspaces == new.keyspaces).map(Start::Finished).ok_or_else(exists);
        }
        let (path, mut found) = (Part::Attempt.path(name), None);
        let file = self.files.encode(&path, new.clone()).await?;
        if !self.files.put_new(&path, file.clone()).await? {
            found = self.read_attempt(name).await?.filter(can_resume);
            if found.is_none() {
                self.files.put(&path, file).await?;
            }
        }
        let (name, is_resumed) = (name.clone(), found.is_some());
        Ok(Start::Begun(Begun { name, attempt: found.unwrap_or(new), is_resumed, replaces: None }))
    }

    async fn begin_unnamed(&self, new: Attempt, listing: &Listing, is_deleted: impl Fn(&str) -> bool) -> Result<Begun> {
        let mut newest: Option<(String, Attempt)> = None;
        for name in listing.unfinished.iter().map(|unfinished| &unfinished.name).filter(|name| !is_deleted(name)) {
            let Some(found) = self.read_attempt(name).await? else { continue };
            let is_same_call = !found.is_named
                && (found.cluster, &found.schedule, &found.keyspaces) == (new.cluster, &new.schedule, &new.keyspaces);
            if is_same_call && newest.as_ref().is_none_or(|(_, newest)| newest.began_ms < found.began_ms) {
                newest = Some((name.clone(), found));
            }
        }
        let replaces = match newest {
            Some((name, attempt)) if attempt.is_fresh(new.began_ms) => {
                return Ok(Begun { name, attempt, is_resumed: true, replaces: None });
            }
            newest => newest.map(|(name, _)| name),
        };
        let (time, mut number) = (name_at(new.schedule.as_deref(), new.began_ms), 1);
        loop {
            let name = if number == 1 { time.clone() } else { format!("{time}-{number}") };
            let path = Part::Attempt.path(&name);
            let is_free = !listing.has_manifest(&name) && !is_deleted(&name);
            if is_free && self.files.put_new(&path, self.files.encode(&path, new.clone()).await?).await? {
                return Ok(Begun { name, attempt: new, is_resumed: false, replaces });
            }
            number += 1;
        }
    }

    /// Removes the parts that calls left when they were interrupted after writing their manifests.
    pub(crate) async fn remove_leftovers(&self, listing: &Listing) -> Result<()> {
        for name in self.files.parts().await?.into_keys() {
            let Some(backup) = listing.backups.iter().find(|backup| backup.name == name) else { continue };
            // The parts of a recent named backup let its own call report success.
            let is_needed = |found: Attempt| found.id != backup.id || (found.is_named && found.is_fresh(now_ms()));
            if self.read_attempt(&name).await?.is_some_and(|found| !is_needed(found)) {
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
        id: random_id(),
        sequence: listing.backups.last().map_or(1, |latest| latest.sequence.saturating_add(1)),
        cluster: catalog.cluster,
        began_ms,
        schedule: options.schedule.clone(),
        hints: catalog.hints,
        is_named: options.name.is_some(),
        keyspaces,
    }
}

pub(crate) fn exists() -> Error {
    let remedy = "It was not changed. Choose another name, or delete it first";
    Error::new(ErrorKind::Exists, "a finished backup has this name", remedy)
}
