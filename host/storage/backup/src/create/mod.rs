//! Creates a backup. docs/design/backup-format.md explains how that is safe beside a delete.

pub(crate) mod source;
pub(crate) mod chunker;
mod patcher;
mod copier;
mod begin;
mod draft;
mod snapshot;
pub(crate) mod segment;

use crate::delete::lease::{DualClockTime, wait_for_deletes};
use crate::error::{Error, ErrorKind, Result};
use crate::files::{RetryPolicy, unless_damaged};
use crate::format::layout::{DELETED, LATEST, Part, check_name, manifest_path};
use crate::format::manifest::{Lacking, Manifest, Object};
use crate::format::parts::Claim;
use crate::repository::{Listing, Repository};
use crate::system::{now_ms, random_id};
use begin::{StartedBackup, exists_error, new_attempt};
use chunker::ObjectSizes;
use copier::{PartitionCopier, ProgressMeter};
use draft::ManifestDraft;
use source::{BackupSource, CreateOptions, Progress, SnapshotCall};
use std::sync::Arc;
use std::time::Duration;

/// How often a backup stores objects again that a delete has removed meanwhile.
const ROUNDS_MAX: usize = 8;

/// A backup that [`Repository::create`] has finished.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Created {
    pub manifest: Manifest,
    /// The keyspaces that the backup should have, but lacks. Only a manifest of format 2 lists them too.
    pub lacking: Vec<Lacking>,
    /// Whether an earlier call began the backup.
    pub is_resumed: bool,
    /// What this call read and sent.
    pub progress: Progress,
    /// Lines for the operator, such as which keyspaces were dropped meanwhile.
    pub remarks: Vec<String>,
}

impl Repository {
    /// Backs up `source`. Reads and sends only what earlier backups lack.
    ///
    /// The future may be dropped at any time. A later call with the same options then resumes the backup.
    ///
    /// # Errors
    /// If a finished backup has the name, or the repository belongs to another cluster. Also if the store, or all
    /// keyspaces, fail for longer than [`CreateOptions::patience`]. [`Created::lacking`] lists single ones that do.
    pub async fn create(&self, source: &impl BackupSource, options: &CreateOptions) -> Result<Created> {
        self.create_with(source, options, ObjectSizes::DEFAULT).await
    }

    pub(crate) async fn create_with(
        &self,
        source: &impl BackupSource,
        options: &CreateOptions,
        sizes: ObjectSizes,
    ) -> Result<Created> {
        let (this, meter) = self.for_create(options)?;
        let copier = PartitionCopier::new(&this.files, &meter, source, options, sizes);
        let created = copier.renewing_snapshot(this.run(&copier, options)).await;
        copier.close_snapshot().await;
        created.map_err(|error| not_created(&error, options.name.as_deref(), &meter.get().name))
    }

    /// Checks the options. Returns a repository that waits as they say, and the meter to which it reports.
    fn for_create(&self, options: &CreateOptions) -> Result<(Self, Arc<ProgressMeter>)> {
        check_options(options)?;
        let meter = Arc::new(ProgressMeter::new(options.progress.clone()));
        let waits = meter.clone();
        let on_wait = Arc::new(move |reason| waits.update(|progress| progress.waiting = reason));
        Ok((self.with_retries(RetryPolicy { limit: options.patience, on_wait }), meter))
    }

    async fn run<S: BackupSource>(&self, copier: &PartitionCopier<'_, S>, options: &CreateOptions) -> Result<Created> {
        let began_ms = now_ms();
        let catalog = copier.catalog().await?;
        let mut draft = ManifestDraft::new(catalog.clone(), options)?;
        self.claim_repository(catalog.cluster).await?;
        let listing = self.list().await?;
        let started = self.begin(options, new_attempt(options, &catalog, &listing, began_ms), &listing).await?;
        copier.meter.update(|progress| {
            progress.name = started.name.clone();
            progress.partitions = draft.partitions();
        });
        self.load_previous_runs(&mut draft, &started, &listing).await?;
        draft.open_snapshot(copier, &started, SnapshotCall::Begin).await;
        copier.take_inventory().await?;
        draft.store_plugins(copier).await?;
        draft.store_partitions(copier, &started).await?;
        self.finish(copier, draft, (&started, &listing), options).await
    }

    /// Stores what `draft` still lacks, writes the manifest, and removes the temporary files.
    async fn finish<S: BackupSource>(
        &self,
        copier: &PartitionCopier<'_, S>,
        mut draft: ManifestDraft,
        (started, listing): (&StartedBackup, &Listing),
        options: &CreateOptions,
    ) -> Result<Created> {
        draft.refresh_catalog(&copier.catalog().await?)?;
        let mut claims = Vec::new();
        // The backup is safe without these steps, so they get no time for retries.
        let without_retries = self.with_retries(RetryPolicy::of(Duration::ZERO));
        let manifest = match self.commit(copier, &mut draft, started, &mut claims).await {
            Ok(manifest) => manifest,
            Err(error) => {
                let _ = without_retries.abandon(started, &claims, &error).await;
                return Err(error);
            }
        };
        let lacking = draft.lacking().to_vec();
        let mut remarks = draft.remarks;
        if let Err(error) =
            self.with_retries(RetryPolicy::of(options.patience / 20)).remove_temporary_files(started, listing).await
        {
            remarks.push(format!("the backup is complete, but some of its temporary files remain: {}", error.problem));
        }
        Ok(Created { manifest, lacking, is_resumed: started.is_resumed, progress: copier.meter.get(), remarks })
    }

    /// Gives `draft` the runs of the latest backup of each keyspace, and those of the checkpoints.
    async fn load_previous_runs(
        &self,
        draft: &mut ManifestDraft,
        started: &StartedBackup,
        listing: &Listing,
    ) -> Result<()> {
        let mut unknown = draft.keyspace_ids();
        // A backup that began after the first segment may have transactions that this one's snapshot leaves out.
        let is_later = |began_ms| draft.segment.is_some() && began_ms > started.attempt.began_ms;
        let usable =
            listing.backups.iter().filter(|it| it.cluster == started.attempt.cluster && !is_later(it.began_ms));
        for backup in usable.rev().collect::<Vec<_>>() {
            let has = |id: &u32| backup.keyspaces.iter().any(|keyspace| keyspace.id == *id);
            if unknown.iter().any(has)
                && let Some(manifest) = unless_damaged(self.read_manifest(&backup.name).await)?
            {
                draft.reuse_manifest(manifest, &unknown);
                unknown.retain(|id| !has(id));
            }
        }
        for name in started.replaces.iter().chain([&started.name]) {
            draft.reuse_checkpoints(&self.files, name, started.attempt.id).await?;
        }
        Ok(())
    }

    /// Claims all objects, makes sure that they exist, and writes the manifest.
    async fn commit<S: BackupSource>(
        &self,
        copier: &PartitionCopier<'_, S>,
        draft: &mut ManifestDraft,
        started: &StartedBackup,
        claims: &mut Vec<String>,
    ) -> Result<Manifest> {
        for _ in 0..ROUNDS_MAX {
            draft.store_plugins(copier).await?;
            draft.store_partitions(copier, started).await?;
            copier.check_snapshot().await?;
            let mut manifest = draft.manifest(started, self.key_id().is_some());
            manifest.check(&started.name)?;
            if manifest.needs_pages(copier.sizes.named_max) {
                manifest.pages = Some(copier.store_pages(&manifest).await?);
            }
            let ids = Vec::from_iter(manifest.objects().map(|object| object.id));
            let named_max = copier.sizes.named_max;
            // A backup without objects needs a claim too, because a delete waits for it.
            for at in 0..ids.len().div_ceil(named_max).max(1) {
                claims.extend((at == claims.len()).then(|| Part::Claim(random_id()).path(&started.name)));
                self.files
                    .write(&claims[at], Claim(ids.iter().skip(at * named_max).take(named_max).copied().collect()))
                    .await?;
            }
            if self.has_all_objects(copier, draft, manifest.page_objects()).await? {
                self.files.flush().await?;
                manifest.ended_ms = manifest.ended_ms.max(now_ms());
                return self.write_manifest(copier, draft, started, manifest.clone()).await.map(|()| manifest);
            }
            self.check_not_deleted(started).await?;
        }
        let remedy = "Check that no other program or lifecycle rule removes files there";
        Err(Error::new(ErrorKind::Store, format!("objects keep disappearing from {}", self.url), remedy))
    }

    /// Checks the objects that a claim or a manifest has just named. Only deletes that began earlier can remove them.
    async fn has_all_objects<S: BackupSource>(
        &self,
        copier: &PartitionCopier<'_, S>,
        draft: &ManifestDraft,
        pages: &[Object],
    ) -> Result<bool> {
        wait_for_deletes(&self.files, self.lease).await?;
        copier.take_inventory().await?;
        Ok(draft.is_complete(copier) && pages.iter().all(|page| copier.has_object(page)))
    }

    async fn write_manifest<S: BackupSource>(
        &self,
        copier: &PartitionCopier<'_, S>,
        draft: &ManifestDraft,
        started: &StartedBackup,
        manifest: Manifest,
    ) -> Result<()> {
        let path = manifest_path(&started.name);
        let pages = manifest.page_objects().to_vec();
        let file = self.files.encode(&path, manifest.stored_form()).await?;
        let checked = DualClockTime::now();
        self.check_not_deleted(started).await?;
        if !self.files.put_new(&path, file).await? {
            return Err(exists_error());
        }
        // A delete of this backup waits only for the lease time. After that, it may have removed the objects.
        if checked.elapsed() > self.lease / 2
            && self.is_deleted(started).await?
            && !self.has_all_objects(copier, draft, &pages).await?
        {
            self.files.remove(&path).await?;
            return Err(deleted_error());
        }
        Ok(())
    }

    /// Whether a delete of this backup has begun. A delete removes the attempt before its mark, hence this order.
    async fn is_deleted(&self, started: &StartedBackup) -> Result<bool> {
        Ok(self.files.names(DELETED).await?.contains(&started.name)
            || self.read_attempt(&started.name).await?.is_none_or(|found| found.id != started.attempt.id))
    }

    async fn check_not_deleted(&self, started: &StartedBackup) -> Result<()> {
        if !self.is_deleted(started).await? {
            return Ok(());
        }
        // Another call for the same backup removes the attempt when it has finished.
        Err(if self.read_head(&started.name).await?.is_some() { exists_error() } else { deleted_error() })
    }

    /// Removes the claims of a call that failed. Also removes the checkpoints if no call can resume from them.
    async fn abandon(&self, started: &StartedBackup, claims: &[String], error: &Error) -> Result<()> {
        // After a lost answer, the manifest may still be on its way.
        if error.kind() == ErrorKind::Unreachable {
            return Ok(());
        }
        for claim in claims {
            self.files.remove(claim).await?;
        }
        if error.kind() == ErrorKind::Exists || self.read_attempt(&started.name).await?.is_none() {
            self.files.remove_parts(&started.name).await?;
        }
        Ok(())
    }

    async fn remove_temporary_files(&self, started: &StartedBackup, listing: &Listing) -> Result<()> {
        self.remove_leftovers(listing).await?;
        for name in started.replaces.iter().chain([&started.name]) {
            self.files.remove_parts(name).await?;
        }
        Ok(())
    }
}

fn check_options(options: &CreateOptions) -> Result<()> {
    if options.name.as_deref() == Some(LATEST) {
        let problem = "a backup can't be named \"latest\", as that word stands for the newest one";
        return Err(Error::invalid(problem, "Choose another name"));
    }
    options.name.iter().try_for_each(|name| check_name("backup", name))?;
    options.schedule.iter().try_for_each(|name| check_name("schedule", name))
}

fn deleted_error() -> Error {
    let problem = "it was deleted, or a later command has replaced it, while it was being created";
    Error::new(ErrorKind::Deleted, problem, "Create it again if you need it")
}

/// Adds to `error` which backup failed, and how to go on. `started` is its name if the repository has its attempt.
fn not_created(error: &Error, chosen: Option<&str>, started: &str) -> Error {
    let name = Some(started).filter(|name| !name.is_empty()).or(chosen).map(|name| format!(" \"{name}\""));
    let can_resume =
        !started.is_empty() && !matches!(error.kind(), ErrorKind::Exists | ErrorKind::Deleted | ErrorKind::Invalid);
    let then = if can_resume { ". The next try resumes the backup" } else { "" };
    let problem = format!("backup{} not created: {}", name.unwrap_or_default(), error.problem);
    Error::new(error.kind(), problem, format!("{}{then}", error.remedy))
}
