//! Copies what has changed from a cluster into objects, one keyspace and partition at a time.

use super::chunker::{CheckedRecord, ChunkMode, Chunker, ObjectSizes, RecordSink, encode_object};
use super::patcher::RunPatcher;
use super::source::{BackupSource, CreateOptions, OnProgress, Progress, SourceError};
use crate::error::{Error, ErrorKind, Result, shown};
use crate::files::{Files, Inventory, RetryPolicy};
use crate::format::catalog::{Catalog, PluginInfo};
use crate::format::codec::OBJECT_BYTES_MAX;
use crate::format::layout::ObjectId;
use crate::format::manifest::{Manifest, Object, Pages, StoredPlugin, StoredRun};
use crate::format::parts::KeyspaceSlice;
use crate::object::RecordChecker;
use crate::system::{blocking, now_ms, random_id};
use bytes::Bytes;
use mks_logic::backup::{Run, Step, plan};
use mks_logic::model::id::{Epoch, KeyspaceId, PartitionId};
use mks_logic::port::ResolverHash;
use mks_logic::protocol::pack::{Pack, Packed};
use mks_pacing::TokenBucket;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use std::slice;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// The progress of a backup, and the callback that gets it.
pub(crate) struct ProgressMeter {
    progress: Mutex<Progress>,
    callback: Option<OnProgress>,
}

impl ProgressMeter {
    pub(crate) fn new(callback: Option<OnProgress>) -> Self {
        Self { progress: Mutex::default(), callback }
    }

    pub(crate) fn get(&self) -> Progress {
        self.progress.lock().clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Progress)) {
        let mut progress = self.progress.lock();
        change(&mut progress);
        if let Some(callback) = &self.callback {
            callback(&progress);
        }
    }
}

/// The objects that need no upload.
#[derive(Default)]
struct StoredObjects {
    inventory: Inventory,
    /// The objects that a verification found damaged. They are not in the inventory.
    noted: BTreeSet<ObjectId>,
}

/// Reads partitions and plugins from a cluster, and uploads the objects that the repository lacks.
pub(crate) struct PartitionCopier<'a, S> {
    pub(crate) files: &'a Files,
    pub(crate) meter: &'a ProgressMeter,
    pub(super) source: &'a S,
    /// The id of the backup and the epoch of its snapshot, once it has one.
    pub(super) snapshot: OnceLock<(u128, Epoch)>,
    pub(crate) sizes: ObjectSizes,
    /// Makes each owner compare a partition with the others again before it answers.
    attempt: u64,
    without_regions: Vec<String>,
    /// Zero means no limit.
    bytes_per_second: u64,
    read_limit: Mutex<TokenBucket>,
    began: Instant,
    present: Mutex<StoredObjects>,
    /// How long to repeat a request while the cluster is unavailable.
    retries: Mutex<RetryPolicy>,
}

/// One keyspace in one partition, while it is read.
struct SliceInProgress {
    /// How errors name it.
    what: String,
    partition: u16,
    sizes: ObjectSizes,
    /// The storage keys to which reads are limited, while one section is read.
    section: Option<Range<Bytes>>,
    slice: KeyspaceSlice,
}

impl<'a, S: BackupSource> PartitionCopier<'a, S> {
    pub(crate) fn new(
        files: &'a Files,
        meter: &'a ProgressMeter,
        source: &'a S,
        options: &CreateOptions,
        sizes: ObjectSizes,
    ) -> Self {
        Self {
            files,
            meter,
            source,
            snapshot: OnceLock::new(),
            sizes,
            attempt: random_id() as u64,
            without_regions: options.without_regions.clone(),
            bytes_per_second: options.bytes_per_second,
            read_limit: Mutex::new(TokenBucket::new(Duration::ZERO)),
            began: Instant::now(),
            present: Mutex::default(),
            retries: Mutex::new(files.retries.clone()),
        }
    }

    /// Shortens all further waits for the cluster. Other keyspaces may need the owners that one has waited for in vain.
    pub(crate) fn shorten_retries(&self) {
        self.retries.lock().limit = self.files.retries.limit / 10;
    }

    /// Lists the objects that the repository has now.
    pub(crate) async fn take_inventory(&self) -> Result<()> {
        let mut inventory = self.files.inventory().await?;
        let noted = self.files.known_damaged().await?;
        for id in &noted {
            inventory.0.remove(id);
        }
        *self.present.lock() = StoredObjects { inventory, noted };
        Ok(())
    }

    pub(crate) fn has_object(&self, object: &Object) -> bool {
        self.present.lock().inventory.has(object)
    }

    pub(crate) fn has_runs(&self, runs: &[StoredRun]) -> bool {
        runs.iter().flat_map(StoredRun::all_objects).all(|object| self.has_object(object))
    }

    /// Asks the cluster for `what` until it answers. Returns `None` if that no longer exists.
    async fn ask<T, F>(&self, what: &str, call: impl Fn() -> F) -> Result<Option<T>>
    where
        F: Future<Output = Result<T, SourceError>>,
    {
        let transient = |error: &SourceError| matches!(error, SourceError::Transient(_)).then(|| shown(error));
        let retries = self.retries.lock().clone();
        let (why, remedy) = match retries.retry(transient, call).await {
            Ok(answer) => return Ok(Some(answer)),
            Err(SourceError::Dropped) => return Ok(None),
            Err(SourceError::Fatal(why)) => (why, "Remove the cause".to_owned()),
            Err(SourceError::Transient(why)) => {
                (why, format!("Gave up after {} s. Check `mks status`", retries.limit.as_secs()))
            }
        };
        Err(Error::new(ErrorKind::Source, format!("can't read {what}: {}", shown(why.trim_end_matches('.'))), remedy))
    }

    pub(crate) async fn catalog(&self) -> Result<Catalog> {
        let what = "the list of keyspaces";
        let catalog = self.ask(what, || self.source.catalog()).await?.ok_or_else(|| wrong_answer(what))?;
        catalog.check().map(|()| catalog)
    }

    async fn pack(&self, what: &str, pack: &Pack) -> Result<Option<Packed>> {
        let snapshot = self.snapshot.get().map(|(_, epoch)| *epoch);
        let pack = Pack { without_regions: self.without_regions.clone(), snapshot, ..pack.clone() };
        self.ask(what, || self.source.pack(pack.clone())).await
    }

    /// Stores one keyspace in one partition. Reuses or patches the runs of `known`. Returns the slice, and whether any
    /// records were read. Returns `None` if the keyspace was dropped.
    pub(crate) async fn copy_slice(
        &self,
        name: &str,
        partition: u16,
        known: KeyspaceSlice,
    ) -> Result<Option<(KeyspaceSlice, bool)>> {
        let what = format!("partition {partition} of keyspace \"{name}\"");
        let asked = Pack::digests(self.attempt, KeyspaceId(known.keyspace), PartitionId(partition));
        let Some(answer) = self.pack(&what, &asked).await? else { return Ok(None) };
        let slice = KeyspaceSlice { clock: known.clock.max(answer.clock.0), runs: Vec::new(), ..known };
        let mut reading = SliceInProgress { what, partition, sizes: self.sizes, section: None, slice };
        // The sections of a bucket are planned together, because an owner has one digest for all.
        let groups: Vec<&[StoredRun]> = known.runs.chunk_by(|a, b| a.buckets == b.buckets).collect();
        let described = |group: &&[StoredRun]| Run {
            buckets: group[0].buckets.clone(),
            digest: group.iter().fold(0, |sum, run| sum.wrapping_add(run.digest)),
            has_index: group[0].patching.is_some() || group[0].section_end.is_some(),
        };
        let runs: Vec<Run> = groups.iter().map(described).collect();
        let mut has_read = false;
        for step in plan(&runs, &answer.digests) {
            let stored = match step {
                Step::Reuse(index) if self.has_runs(groups[index]) => {
                    reading.slice.runs.extend_from_slice(groups[index]);
                    continue;
                }
                Step::Reuse(index) | Step::Patch(index) if groups[index][0].section_end.is_some() => {
                    self.patch_sections(&mut reading, groups[index]).await?
                }
                Step::Patch(index) if self.has_runs(groups[index]) => {
                    self.patch(&mut reading, &groups[index][0], &answer.digests).await?
                }
                // The same records give the same objects, which repairs the earlier backups too.
                Step::Reuse(index) | Step::Patch(index) => self.store_again(&mut reading, &groups[index][0]).await?,
                Step::Read(buckets) => {
                    let overlaps = |run: &&Run| run.buckets.start < buckets.end && buckets.start < run.buckets.end;
                    let is_known_run = runs.iter().filter(overlaps).count() == 1;
                    let mode = if is_known_run { ChunkMode::Whole } else { ChunkMode::Buckets };
                    self.store(&mut reading, buckets, mode).await?
                }
            };
            if stored.is_none() {
                return Ok(None);
            }
            has_read = true;
        }
        Ok(Some((reading.slice, has_read)))
    }

    /// Reads the sections of a bucket one by one, and stores what has changed in each.
    async fn patch_sections(&self, reading: &mut SliceInProgress, sections: &[StoredRun]) -> Result<Option<()>> {
        let (partition, buckets) = (PartitionId(reading.partition), &sections[0].buckets);
        let mut start = partition.bucket_start(buckets.start);
        for (at, run) in sections.iter().enumerate() {
            let end = if at + 1 < sections.len() { run.section_end.clone() } else { None };
            let end = end.map_or_else(|| partition.bucket_start(buckets.end), Bytes::from);
            reading.section = Some(std::mem::replace(&mut start, end.clone())..end);
            let stored = if self.has_runs(slice::from_ref(run)) {
                // Any other digest than the stored one makes the patcher read the section.
                self.patch(reading, run, &[(buckets.start, !run.digest)]).await?
            } else {
                self.store_again(reading, run).await?
            };
            if stored.is_none() {
                return Ok(None);
            }
        }
        reading.section = None;
        Ok(Some(()))
    }

    async fn store_again(&self, reading: &mut SliceInProgress, run: &StoredRun) -> Result<Option<()>> {
        let Some(keys) = reading.section.clone() else {
            return self.store(reading, run.buckets.clone(), ChunkMode::Whole).await;
        };
        let before = reading.slice.runs.len();
        let stored = self.store(reading, run.buckets.clone(), ChunkMode::Within(run.buckets.start)).await?;
        if let Some(last) = reading.slice.runs[before..].last_mut() {
            last.section_end = Some(keys.end.into());
        }
        Ok(stored)
    }

    /// Stores all records of `buckets` as new runs.
    async fn store(&self, reading: &mut SliceInProgress, buckets: Range<u16>, mode: ChunkMode) -> Result<Option<()>> {
        let codec = self.files.codec.clone();
        let chunker = Chunker::new(codec, reading.sizes, reading.partition, buckets.clone(), mode);
        let Some(mut chunker) = self.read(reading, buckets, chunker).await? else { return Ok(None) };
        let mut chunker = blocking(move || {
            chunker.finish();
            chunker
        })
        .await;
        self.upload_all(reading, chunker.take_ready()).await?;
        reading.slice.runs.append(&mut chunker.runs);
        Ok(Some(()))
    }

    /// Stores the changes of `run` as a patch, or else the whole run again.
    async fn patch(
        &self,
        reading: &mut SliceInProgress,
        run: &StoredRun,
        digests: &[(u16, u128)],
    ) -> Result<Option<()>> {
        if let Some(mut patcher) = RunPatcher::begin(self.files, run, digests).await? {
            for buckets in patcher.reads() {
                let Some(fed) = self.read(reading, buckets, patcher).await? else { return Ok(None) };
                patcher = fed;
            }
            let codec = self.files.codec.clone();
            let sizes = reading.sizes;
            if let Some((patched, objects)) = blocking(move || patcher.finish(&codec, sizes)).await {
                self.upload_all(reading, objects).await?;
                let section_end = reading.section.as_ref().map(|keys| keys.end.to_vec());
                reading.slice.runs.push(StoredRun { section_end, ..patched });
                return Ok(Some(()));
            }
        }
        self.store_again(reading, run).await
    }

    /// Reads `buckets` page by page into `sink`, and uploads the objects that it makes meanwhile.
    async fn read<K: RecordSink>(
        &self,
        reading: &mut SliceInProgress,
        buckets: Range<u16>,
        mut sink: K,
    ) -> Result<Option<K>> {
        let keyspace = KeyspaceId(reading.slice.keyspace);
        let partition = PartitionId(reading.partition);
        let mut checker = RecordChecker::new(keyspace, partition, buckets.clone());
        let mut first = Pack::records(self.attempt, keyspace, partition, buckets);
        if let Some(Range { start, end }) = reading.section.clone() {
            (first.span.start, first.span.end) = (start, end);
        }
        let mut next = Some(first);
        while let Some(pack) = next
            && !sink.has_given_up()
        {
            let Some(page) = self.pack(&reading.what, &pack).await? else { return Ok(None) };
            if page.rest.as_ref().is_some_and(|rest| *rest <= pack.span.start) {
                return Err(wrong_answer(&reading.what));
            }
            let records = page.records.len() as u64;
            let bytes = page.bytes() as u64;
            let may_go_on = self.charge(bytes);
            next = page.rest.map(|rest| pack.after(rest));
            let fed = blocking(move || {
                let now_ms = now_ms();
                let mut clock = page.clock;
                for (key, record) in page.records {
                    let item = CheckedRecord::new(&mut checker, key, record, now_ms).ok()?;
                    clock = clock.max(item.clock);
                    sink.add(item);
                }
                Some((checker, sink, clock))
            });
            let clock;
            (checker, sink, clock) = fed.await.ok_or_else(|| wrong_answer(&reading.what))?;
            reading.slice.clock = reading.slice.clock.max(clock.0);
            self.meter.update(|all| {
                all.records_read += records;
                all.bytes_read += bytes;
            });
            self.upload_all(reading, sink.take_ready()).await?;
            if may_go_on > Instant::now() {
                tokio::time::sleep_until(may_go_on.into()).await;
            }
        }
        Ok(Some(sink))
    }

    async fn upload_all(&self, reading: &mut SliceInProgress, objects: Vec<(Object, Bytes)>) -> Result<()> {
        for (object, file) in objects {
            reading.slice.bytes_sent = reading.slice.bytes_sent.saturating_add(self.upload(object, file).await?);
        }
        Ok(())
    }

    /// Counts `bytes` against the rate, and returns when the next page may be read.
    fn charge(&self, bytes: u64) -> Instant {
        if self.bytes_per_second == 0 {
            return self.began;
        }
        let now = self.began.elapsed();
        self.began + now + self.read_limit.lock().spend(now, bytes, self.bytes_per_second)
    }

    /// Uploads an object unless the repository has it. Returns the number of bytes that were sent.
    async fn upload(&self, object: Object, file: Bytes) -> Result<u64> {
        if self.has_object(&object) {
            return Ok(0);
        }
        let bytes = file.len() as u64;
        self.files.put(&object.id.path(), file).await?;
        let was_noted = {
            let mut present = self.present.lock();
            present.inventory.0.insert(object.id, bytes);
            present.noted.remove(&object.id)
        };
        if was_noted {
            self.files.flush().await?;
            self.files.remove(&object.id.note_path()).await?;
        }
        self.meter.update(|all| {
            all.objects_sent += 1;
            all.bytes_sent += bytes;
        });
        Ok(bytes)
    }

    /// Stores the runs of `manifest` as pages.
    pub(crate) async fn store_pages(&self, manifest: &Manifest) -> Result<Pages> {
        let mut objects = Vec::new();
        for content in manifest.page_contents(self.sizes.target) {
            let codec = self.files.codec.clone();
            let (object, file) = blocking(move || encode_object(&codec, &content)).await;
            self.upload(object, file).await?;
            objects.push(object);
        }
        Ok(Pages { objects, totals: manifest.totals() })
    }

    /// Stores the component of a plugin. Returns the plugin and the bytes sent, or `None` if it was removed.
    pub(crate) async fn copy_plugin(&self, info: &PluginInfo) -> Result<Option<(StoredPlugin, u64)>> {
        let what = format!("the plugin {}", info.full_name());
        let hash = info.hash;
        let codec = self.files.codec.clone();
        let Some(component) = self.ask(&what, || self.source.plugin(ResolverHash(hash))).await? else {
            return Ok(None);
        };
        let encoded = blocking(move || {
            let is_it = component.len() <= OBJECT_BYTES_MAX && blake3::hash(&component) == hash;
            is_it.then(|| encode_object(&codec, &component))
        });
        let (object, file) = encoded.await.ok_or_else(|| wrong_answer(&what))?;
        Ok(Some((StoredPlugin { info: info.clone(), object }, self.upload(object, file).await?)))
    }
}

fn wrong_answer(what: &str) -> Error {
    let problem = format!("the cluster sent invalid data for {what}");
    Error::new(ErrorKind::Source, problem, "Use the same release of mks as the cluster, and run `mks doctor`")
}
