//! Creates a backup in segments: each of several processes reads a share of the partitions, and the last one to end
//! writes the manifest.
//!
//! All segments use the attempt of the first. A checkpoint with its id was read after it began, so the backup has all
//! writes from before that time. A checkpoint that is older than a call may be of an abandoned run, so that call
//! compares it with the cluster again: in its own share, and in all shares if it writes the manifest.

use super::begin::{StartedBackup, new_attempt};
use super::chunker::ObjectSizes;
use super::copier::PartitionCopier;
use super::draft::ManifestDraft;
use super::source::{BackupSource, CreateOptions, Progress, Segment, SnapshotCall};
use super::{Created, deleted_error, not_created};
use crate::error::{Error, ErrorKind, Result};
use crate::repository::Repository;
use crate::system::now_ms;

/// How [`Repository::create_segment`] has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Segmented {
    /// This call has finished the backup.
    Created(Box<Created>),
    /// Other segments still have this many partitions to read. Zero: one of them has finished the backup.
    Stored { partitions_left: u32, progress: Progress },
}

impl Repository {
    /// Reads one segment of the backup that `options` name. A later call for that segment resumes it.
    ///
    /// # Errors
    /// Those of [`Self::create`]. Also if the segments were given different keyspaces.
    pub async fn create_segment(
        &self,
        source: &impl BackupSource,
        options: &CreateOptions,
        segment: Segment,
    ) -> Result<Segmented> {
        self.create_segment_with(source, options, segment, ObjectSizes::DEFAULT).await
    }

    pub(crate) async fn create_segment_with(
        &self,
        source: &impl BackupSource,
        options: &CreateOptions,
        segment: Segment,
        sizes: ObjectSizes,
    ) -> Result<Segmented> {
        let (this, meter) = self.for_create(options)?;
        let copier = PartitionCopier::new(&this.files, &meter, source, options, sizes);
        let ended = copier.renewing_snapshot(this.run_segment(&copier, options, segment)).await;
        if matches!(ended, Ok(Segmented::Created(_) | Segmented::Stored { partitions_left: 0, .. })) {
            copier.close_snapshot().await;
        }
        ended.map_err(|error| not_created(&error, options.name.as_deref(), &meter.get().name))
    }

    async fn run_segment<S: BackupSource>(
        &self,
        copier: &PartitionCopier<'_, S>,
        options: &CreateOptions,
        segment: Segment,
    ) -> Result<Segmented> {
        let began_ms = now_ms();
        let catalog = copier.catalog().await?;
        if options.name.is_none() || !options.without_regions.is_empty() {
            return Err(Error::invalid(
                "a backup in segments must have a name, and can't leave out regions",
                "Name the backup and include all regions, or do not use segments",
            ));
        }
        let mut draft = ManifestDraft::new(catalog.clone(), options)?;
        draft.segment = Some(segment);
        self.claim_repository(catalog.cluster).await?;
        let listing = self.list().await?;
        let started = self.begin(options, new_attempt(options, &catalog, &listing, began_ms), &listing).await?;
        let attempt = self.read_attempt(&started.name).await?.ok_or_else(deleted_error)?;
        if attempt.keyspaces != started.attempt.keyspaces {
            let remedy = "Give all segments the same options, or delete the unfinished backup";
            return Err(Error::invalid("it was begun with other keyspaces", remedy));
        }
        let started = StartedBackup { attempt, is_resumed: false, ..started };
        copier.meter.update(|progress| progress.name = started.name.clone());
        self.load_previous_runs(&mut draft, &started, &listing).await?;
        draft.open_snapshot(copier, &started, SnapshotCall::Join).await;
        let mut earlier = draft.finished();
        draft.reopen(&earlier);
        copier.take_inventory().await?;
        draft.store_partitions(copier, &started).await?;
        // Each segment looks only after it has written its own checkpoints. So the last one sees all.
        self.files.flush().await?;
        draft.reuse_checkpoints(&self.files, &started.name, started.attempt.id).await?;
        let partitions_left = draft.unfinished_partitions();
        let stored = |partitions_left| Segmented::Stored { partitions_left, progress: copier.meter.get() };
        let ended = if partitions_left == 0 {
            let own = segment.share_of(draft.partitions().into());
            earlier.retain(|partition| !own.contains(&u64::from(*partition)));
            draft.reopen(&earlier);
            draft.segment = None;
            copier.take_inventory().await?;
            self.finish(copier, draft, (&started, &listing), options).await.map(|done| Segmented::Created(done.into()))
        } else {
            let checked = self.check_not_deleted(&started).await;
            if let Err(error) = &checked {
                let _ = self.abandon(&started, &[], error).await;
            }
            checked.map(|()| stored(partitions_left))
        };
        match ended {
            Err(error) if error.kind() == ErrorKind::Exists => {
                let is_ours = self.read_head(&started.name).await?.is_some_and(|found| found.id == started.attempt.id);
                if is_ours { Ok(stored(0)) } else { Err(error) }
            }
            ended => ended,
        }
    }
}
