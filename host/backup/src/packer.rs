//! Copies what has changed from a cluster into objects, one keyspace and partition at a time.

use crate::catalog::{Catalog, PluginInfo};
use crate::codec::OBJECT_BYTES_MAX;
use crate::cutter::{Cutter, Sizes, encode_object};
use crate::error::{Error, ErrorKind, Result, shown};
use crate::files::{Files, Inventory};
use crate::layout::ObjectId;
use crate::manifest::{Object, StoredPlugin, StoredRun};
use crate::parts::Slice;
use crate::source::{CreateOptions, OnProgress, Progress, Source, SourceError};
use crate::system::{blocking, now_ms, random_id};
use bytes::Bytes;
use mks_logic::backup::{Run, Step, plan};
use mks_logic::model::id::{KeyspaceId, PartitionId};
use mks_logic::port::ResolverHash;
use mks_logic::protocol::pack::{Pack, Packed};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The progress of a backup, and the callback that gets it.
pub(crate) struct Meter(Mutex<Progress>, Option<OnProgress>);

impl Meter {
    pub(crate) fn new(callback: Option<OnProgress>) -> Self {
        Self(Mutex::default(), callback)
    }

    pub(crate) fn get(&self) -> Progress {
        lock(&self.0).clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Progress)) {
        let mut progress = lock(&self.0);
        change(&mut progress);
        if let Some(callback) = &self.1 {
            callback(&progress);
        }
    }
}

/// The objects that need no upload.
#[derive(Default)]
struct Present {
    inventory: Inventory,
    /// The objects that a verification found damaged. They are not in the inventory.
    noted: BTreeSet<ObjectId>,
}

pub(crate) struct Packer<'a, S> {
    pub(crate) files: &'a Files,
    pub(crate) meter: &'a Meter,
    source: &'a S,
    sizes: Sizes,
    /// Makes each owner compare a partition with the others again before it answers.
    attempt: u64,
    bytes_per_second: u64,
    /// Until when the bytes that were read use up the rate.
    busy_until: Mutex<Instant>,
    present: Mutex<Present>,
}

impl<'a, S: Source> Packer<'a, S> {
    pub(crate) fn new(
        files: &'a Files,
        meter: &'a Meter,
        source: &'a S,
        options: &CreateOptions,
        sizes: Sizes,
    ) -> Self {
        let (attempt, bytes_per_second) = (random_id() as u64, options.bytes_per_second);
        let (busy_until, present) = (Mutex::new(Instant::now()), Mutex::default());
        Self { files, meter, source, sizes, attempt, bytes_per_second, busy_until, present }
    }

    /// Lists the objects that the repository has now.
    pub(crate) async fn take_inventory(&self) -> Result<()> {
        let (mut inventory, noted) = (self.files.inventory().await?, self.files.noted().await?);
        for id in &noted {
            inventory.0.remove(id);
        }
        *lock(&self.present) = Present { inventory, noted };
        Ok(())
    }

    pub(crate) fn has(&self, object: &Object) -> bool {
        lock(&self.present).inventory.has(object)
    }

    pub(crate) fn has_all(&self, runs: &[StoredRun]) -> bool {
        runs.iter().flat_map(|run| &run.objects).all(|object| self.has(object))
    }

    /// Asks the cluster for `what` until it answers. Returns `None` if that no longer exists.
    async fn ask<T, F>(&self, what: &str, call: impl Fn() -> F) -> Result<Option<T>>
    where
        F: Future<Output = Result<T, SourceError>>,
    {
        let transient = |error: &SourceError| matches!(error, SourceError::Transient(_)).then(|| shown(error));
        let (why, remedy) = match self.files.patience.retry(transient, call).await {
            Ok(answer) => return Ok(Some(answer)),
            Err(SourceError::Dropped) => return Ok(None),
            Err(SourceError::Fatal(why)) => (why, "Remove the cause".to_owned()),
            Err(SourceError::Transient(why)) => {
                (why, format!("Gave up after {} s. Check `mks status`", self.files.patience.limit.as_secs()))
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
        self.ask(what, || self.source.pack(pack.clone())).await
    }

    /// Stores one keyspace in one partition. Reuses the unchanged runs of `known`. Returns the slice, and whether any
    /// records were read. Returns `None` if the keyspace was dropped.
    pub(crate) async fn slice(&self, name: &str, partition: u16, known: Slice) -> Result<Option<(Slice, bool)>> {
        let what = format!("partition {partition} of keyspace \"{name}\"");
        let place = (KeyspaceId(known.keyspace), PartitionId(partition));
        let Some(answer) = self.pack(&what, &Pack::digests(self.attempt, place.0, place.1)).await? else {
            return Ok(None);
        };
        let mut slice = Slice { clock: known.clock.max(answer.clock.0), runs: Vec::new(), ..known };
        let runs: Vec<Run> =
            known.runs.iter().map(|run| Run { buckets: run.buckets.clone(), digest: run.digest }).collect();
        let mut has_read = false;
        for step in plan(&runs, &answer.digests) {
            let buckets = match step {
                Step::Reuse(index) if self.has_all(&known.runs[index..=index]) => {
                    slice.runs.push(known.runs[index].clone());
                    continue;
                }
                // The same records give the same objects, which repairs the earlier backups too.
                Step::Reuse(index) => runs[index].buckets.clone(),
                Step::Read(buckets) => buckets,
            };
            let overlaps = |run: &&Run| run.buckets.start < buckets.end && buckets.start < run.buckets.end;
            let is_known_run = runs.iter().filter(overlaps).count() == 1;
            let cutter = Cutter::new((self.files.codec.clone(), self.sizes), place, buckets.clone(), is_known_run);
            if self.read(&what, partition, buckets, cutter, &mut slice).await?.is_none() {
                return Ok(None);
            }
            has_read = true;
        }
        Ok(Some((slice, has_read)))
    }

    /// Reads `buckets` page by page, uploads their objects, and adds their runs to `slice`.
    async fn read(
        &self,
        what: &str,
        partition: u16,
        buckets: Range<u16>,
        mut cutter: Cutter,
        slice: &mut Slice,
    ) -> Result<Option<()>> {
        let mut next = Some(Pack::records(self.attempt, KeyspaceId(slice.keyspace), PartitionId(partition), buckets));
        while let Some(pack) = next {
            let Some(page) = self.pack(what, &pack).await? else { return Ok(None) };
            if page.rest.as_ref().is_some_and(|rest| *rest <= pack.span.start) {
                return Err(wrong_answer(what));
            }
            let (records, bytes) = (page.records.len() as u64, page.bytes() as u64);
            let (is_last, may_go_on) = (page.rest.is_none(), self.charge(bytes));
            next = page.rest.map(|rest| pack.after(rest));
            let cut = blocking(move || {
                let now_ms = now_ms();
                page.records.into_iter().try_for_each(|(key, record)| cutter.add(key, record, now_ms)).ok()?;
                if is_last {
                    cutter.finish();
                }
                Some(cutter)
            });
            cutter = cut.await.ok_or_else(|| wrong_answer(what))?;
            slice.clock = slice.clock.max(page.clock.0).max(cutter.clock.0);
            self.meter.update(|all| {
                (all.records_read, all.bytes_read) = (all.records_read + records, all.bytes_read + bytes)
            });
            for (object, file) in std::mem::take(&mut cutter.ready) {
                slice.bytes_sent = slice.bytes_sent.saturating_add(self.upload(object, file).await?);
            }
            if may_go_on > Instant::now() {
                tokio::time::sleep_until(may_go_on.into()).await;
            }
        }
        slice.runs.append(&mut cutter.runs);
        Ok(Some(()))
    }

    /// Counts `bytes` against the rate, and returns when the next page may be read.
    fn charge(&self, bytes: u64) -> Instant {
        let micros = bytes.saturating_mul(1_000_000).checked_div(self.bytes_per_second).unwrap_or(0);
        let mut busy_until = lock(&self.busy_until);
        *busy_until = Instant::now().max(*busy_until) + Duration::from_micros(micros);
        *busy_until
    }

    /// Uploads an object unless the repository has it. Returns the number of bytes that were sent.
    async fn upload(&self, object: Object, file: Bytes) -> Result<u64> {
        if self.has(&object) {
            return Ok(0);
        }
        let bytes = file.len() as u64;
        self.files.put(&object.id.path(), file).await?;
        let was_noted = {
            let mut present = lock(&self.present);
            present.inventory.0.insert(object.id, bytes);
            present.noted.remove(&object.id)
        };
        if was_noted {
            self.files.flush().await?;
            self.files.remove(&object.id.note_path()).await?;
        }
        self.meter.update(|all| (all.objects_sent, all.bytes_sent) = (all.objects_sent + 1, all.bytes_sent + bytes));
        Ok(bytes)
    }

    /// Stores the component of a plugin. Returns the plugin and the bytes sent, or `None` if it was removed.
    pub(crate) async fn plugin(&self, info: &PluginInfo) -> Result<Option<(StoredPlugin, u64)>> {
        let (what, hash, codec) = (format!("the plugin {}", info.full_name()), info.hash, self.files.codec.clone());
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
