//! The manifest, which describes one finished backup.
//!
//! The structs that derive `Serialize` are the stored format, in postcard. Their fields must not change. The fields
//! with `serde(skip)` are those of later formats, which append them.

use super::catalog::{Definition, PluginInfo, Validators, are_valid};
use super::codec::{Document, OBJECT_BYTES_MAX, file_bytes_max, from_postcard, to_postcard};
use super::layout::{ObjectId, is_name, manifest_path};
use crate::error::{Error, Result, shown};
use bytes::Bytes;
use mks_logic::cluster::{KEYSPACES_MAX, PLUGINS_MAX};
use mks_logic::model::id::{BUCKETS, Key, KeyspaceId, PartitionId};
use mks_logic::model::time::Hlc;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The most patches of one run. A restore reads each of them.
pub(crate) const PATCHES_MAX: usize = 64;

/// One file with records, a patch, an index or a plugin.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Object {
    pub id: ObjectId,
    /// The number of records, with tombstones and expired values.
    pub records: u32,
    /// The number of keys that had a value when the object was written.
    pub living: u32,
    /// The size of the content.
    pub bytes: u32,
    /// The size of the file, after compression and encryption.
    pub stored_bytes: u32,
}

impl Object {
    fn is_valid(&self) -> bool {
        self.bytes as usize <= OBJECT_BYTES_MAX
            && u64::from(self.stored_bytes) <= file_bytes_max(self.bytes as usize)
            && self.living <= self.records
            && self.records <= self.bytes
    }
}

/// The records of neighbouring buckets of one keyspace in one partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredRun {
    pub partition: u16,
    pub buckets: Range<u16>,
    /// The wrapping sum of the digests of the records.
    pub digest: u128,
    /// The records in the order of their keys. Before format 3, a run with one very large bucket has several objects.
    pub objects: Vec<Object>,
    /// Set if later backups can patch the run, which then has one object.
    #[serde(skip)]
    pub patching: Option<Patching>,
    /// Set if the run is one *section* of a very large bucket: the storage key at which the next section begins.
    #[serde(skip)]
    pub section_end: Option<Vec<u8>>,
}

/// What lets a backup store only the changed records of a run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Patching {
    /// The index of the records in the run's object. Only later backups read it.
    pub index: Object,
    pub patched: Option<Patched>,
}

/// The changes of a run since its object was written.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Patched {
    /// Oldest first.
    pub patches: Vec<Object>,
    /// How all patches together change the index. Only the next backup reads it.
    pub index_changes: Object,
    /// The number of records of the patched run, with tombstones and expired values.
    pub records: u32,
    /// The number of keys that had a value when their record was stored.
    pub living: u32,
    /// The size of the records of the patched run.
    pub bytes: u32,
}

/// The fields of a run that format 3 appends.
pub(crate) type RunDetails = (Option<Patching>, Option<Vec<u8>>);

impl StoredRun {
    pub(crate) const fn new(partition: u16, buckets: Range<u16>) -> Self {
        Self { partition, buckets, digest: 0, objects: Vec::new(), patching: None, section_end: None }
    }

    pub(crate) fn details(&self) -> RunDetails {
        (self.patching.clone(), self.section_end.clone())
    }

    pub(crate) fn set_details(&mut self, details: RunDetails) {
        (self.patching, self.section_end) = details;
    }

    pub(crate) fn patched(&self) -> Option<&Patched> {
        self.patching.as_ref()?.patched.as_ref()
    }

    pub(crate) fn patches(&self) -> &[Object] {
        self.patched().map_or(&[], |patched| &patched.patches)
    }

    /// The objects that only later backups read.
    pub(crate) fn indexes(&self) -> impl Iterator<Item = &Object> {
        let index = self.patching.iter().map(|patching| &patching.index);
        index.chain(self.patched().map(|patched| &patched.index_changes))
    }

    pub(crate) fn all_objects(&self) -> impl Iterator<Item = &Object> {
        self.objects.iter().chain(self.patches()).chain(self.indexes())
    }

    fn totals(&self) -> Totals {
        let content = self.patched().map_or_else(
            || Totals::of(&self.objects),
            |&Patched { records, living, bytes, .. }| Totals {
                records: records.into(),
                living: living.into(),
                bytes: bytes.into(),
                ..Totals::default()
            },
        );
        let Totals { objects, stored_bytes, .. } = Totals::of(self.all_objects());
        Totals { objects, stored_bytes, ..content }
    }
}

/// The part of an appendix that belongs to `runs`. It is empty if no run has an index.
pub(crate) fn patching_of<'a>(runs: impl Iterator<Item = &'a StoredRun> + Clone) -> Vec<Option<Patching>> {
    let is_needed = runs.clone().any(|run| run.patching.is_some());
    if is_needed { runs.map(|run| run.patching.clone()).collect() } else { Vec::new() }
}

/// Undoes [`patching_of`]. Returns `None` if the numbers of runs differ.
pub(crate) fn set_patching(runs: Vec<&mut StoredRun>, patching: Vec<Option<Patching>>) -> Option<()> {
    let fits = patching.is_empty() || patching.len() == runs.len();
    fits.then(|| runs.into_iter().zip(patching).for_each(|(run, patching)| run.patching = patching))
}

/// Whether the runs are valid, in order, and do not overlap.
pub(crate) fn are_valid_runs(runs: &[StoredRun], partition_bits: u8) -> bool {
    let is_valid = |run: &StoredRun| {
        u32::from(run.partition) >> partition_bits == 0
            && !run.buckets.is_empty()
            && u32::from(run.buckets.end) <= BUCKETS
            && !run.objects.is_empty()
            && (run.patching.is_none() || run.objects.len() == 1)
            && (run.section_end.is_none() || run.objects.len() == 1 && run.buckets.len() == 1)
            && run.patches().len() <= PATCHES_MAX
            && run.all_objects().all(Object::is_valid)
    };
    let is_before = |a: &StoredRun, b: &StoredRun| match (&a.section_end, &b.section_end) {
        (Some(end), Some(later)) if (a.partition, &a.buckets) == (b.partition, &b.buckets) => end < later,
        _ => (a.partition, a.buckets.end) <= (b.partition, b.buckets.start),
    };
    runs.iter().all(is_valid) && runs.is_sorted_by(is_before)
}

/// One keyspace of a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredKeyspace {
    pub definition: Definition,
    /// The highest timestamp that the owners had issued or stored when they were read, as the number of an [`Hlc`].
    pub clock: u64,
    /// Ordered by partition and bucket. Buckets outside all runs have no records.
    pub runs: Vec<StoredRun>,
}

/// An object with records, its patches, and its place in a backup.
/// [`Repository::records`](crate::Repository::records) reads it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Piece {
    /// The name of the keyspace.
    pub keyspace: String,
    pub keyspace_id: KeyspaceId,
    pub partition: PartitionId,
    pub buckets: Range<u16>,
    pub object: Object,
    /// Oldest first.
    pub patches: Vec<Object>,
    /// The number of records after the patches.
    pub records: u32,
    /// The digest of the whole run.
    pub run_digest: u128,
}

/// Sums over objects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Totals {
    pub objects: u64,
    /// The number of records, with tombstones and expired values.
    pub records: u64,
    /// The number of keys that had a value when their object was written.
    pub living: u64,
    /// The size of the records and plugins, without those that patches have replaced.
    pub bytes: u64,
    /// The size of the files.
    pub stored_bytes: u64,
}

impl Totals {
    fn of<'a>(objects: impl IntoIterator<Item = &'a Object>) -> Self {
        let of_one = |object: &Object| Self {
            objects: 1,
            records: object.records.into(),
            living: object.living.into(),
            bytes: object.bytes.into(),
            stored_bytes: object.stored_bytes.into(),
        };
        objects.into_iter().map(of_one).sum()
    }
}

impl std::iter::Sum for Totals {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, more| Self {
            objects: sum.objects + more.objects,
            records: sum.records + more.records,
            living: sum.living + more.living,
            bytes: sum.bytes + more.bytes,
            stored_bytes: sum.stored_bytes + more.stored_bytes,
        })
    }
}

impl StoredKeyspace {
    /// The highest timestamp that the owners had issued or stored when they were read.
    #[must_use]
    pub const fn highest_clock(&self) -> Hlc {
        Hlc(self.clock)
    }

    #[must_use]
    pub fn totals(&self) -> Totals {
        self.runs.iter().map(StoredRun::totals).sum()
    }

    #[must_use]
    pub fn piece_count(&self) -> u64 {
        self.runs.iter().map(|run| run.objects.len() as u64).sum()
    }

    /// All pieces, in the order of their keys. The order is fixed, so a restore can resume at an index.
    pub fn pieces(&self) -> impl Iterator<Item = Piece> {
        self.runs.iter().flat_map(|run| self.pieces_of(run))
    }

    pub(crate) fn pieces_of(&self, run: &StoredRun) -> Vec<Piece> {
        let piece = |object: &Object| Piece {
            keyspace: self.definition.name.clone(),
            keyspace_id: KeyspaceId(self.definition.id),
            partition: PartitionId(run.partition),
            buckets: run.buckets.clone(),
            object: *object,
            patches: run.patches().to_vec(),
            records: run.patched().map_or(object.records, |patched| patched.records),
            run_digest: run.digest,
        };
        run.objects.iter().map(piece).collect()
    }
}

/// An uploaded plugin of a backup. [`Repository::plugin`](crate::Repository::plugin) reads its component.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredPlugin {
    pub info: PluginInfo,
    pub object: Object,
}

/// A keyspace that a backup should have, but could not read. If the backup has it, the latest writes may be missing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lacking {
    pub keyspace: String,
    /// One line.
    pub reason: String,
}

impl std::fmt::Display for Lacking {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "keyspace \"{}\" ({})", self.keyspace, shown(&self.reason))
    }
}

/// A finished backup. Its names are checked when it is read, so they are safe in paths and on a terminal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Manifest {
    pub name: String,
    /// Random. It tells this backup from an earlier one of the same name.
    pub id: u128,
    /// Higher than that of all backups that were finished when this one began. It orders backups without a clock.
    pub sequence: u64,
    pub cluster: u128,
    pub partition_bits: u8,
    /// The backup holds all writes that were acknowledged before this time, in Unix milliseconds.
    pub began_ms: u64,
    pub ended_ms: u64,
    /// The schedule that created the backup.
    pub schedule: Option<String>,
    /// The number of hints that were pending when the backup began.
    pub hints: u64,
    /// The size of the objects that this backup uploaded.
    pub bytes_sent: u64,
    /// The size of the objects that the repository already had.
    pub bytes_reused: u64,
    pub keyspaces: Vec<StoredKeyspace>,
    pub plugins: Vec<StoredPlugin>,
    /// The users, in a form that only a cluster reads. `None` in a repository without encryption.
    pub users: Option<Vec<u8>>,
    #[serde(skip)]
    pub lacking: Vec<Lacking>,
    #[serde(skip)]
    pub validators: Validators,
    /// Set if the manifest's file has no runs, because objects hold them.
    #[serde(skip)]
    pub pages: Option<Pages>,
}

/// The objects that hold the runs of a manifest.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Pages {
    pub objects: Vec<Object>,
    /// The sums over the keyspaces and plugins, so that a listing needs no page.
    pub totals: Totals,
}

impl Document for Manifest {
    fn appendix(&self) -> Option<(u8, Vec<u8>)> {
        if let Some(pages) = &self.pages {
            return Some((3, to_postcard(&(&self.lacking, &self.validators, pages))));
        }
        let patching = patching_of(self.keyspaces.iter().flat_map(|keyspace| &keyspace.runs));
        if !self.validators.is_empty() {
            return Some((2, to_postcard(&(patching, &self.lacking, &self.validators))));
        }
        (!patching.is_empty() || !self.lacking.is_empty()).then(|| (2, to_postcard(&(patching, &self.lacking))))
    }

    fn with_appendix(mut self, format: u8, appendix: &[u8]) -> Option<Self> {
        if format == 3 {
            let (lacking, validators, pages) = from_postcard(appendix)?;
            return Some(Self { lacking, validators, pages: Some(pages), ..self });
        }
        let ((patching, lacking), rest) = postcard::take_from_bytes(appendix).ok()?;
        let validators = if rest.is_empty() { Validators::new() } else { from_postcard(rest)? };
        set_patching(self.keyspaces.iter_mut().flat_map(|keyspace| &mut keyspace.runs).collect(), patching)?;
        Some(Self { lacking, validators, ..self })
    }
}

/// A manifest without its runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Summary {
    pub name: String,
    pub id: u128,
    pub sequence: u64,
    pub cluster: u128,
    pub began_ms: u64,
    pub ended_ms: u64,
    pub schedule: Option<String>,
    pub hints: u64,
    pub bytes_sent: u64,
    pub bytes_reused: u64,
    pub keyspaces: Vec<Definition>,
    pub lacking: Vec<Lacking>,
    pub totals: Totals,
}

impl Summary {
    #[must_use]
    pub fn has_keyspace(&self, name: &str) -> bool {
        self.keyspaces.iter().any(|keyspace| keyspace.name == name)
    }
}

impl Manifest {
    #[must_use]
    pub fn keyspace(&self, name: &str) -> Option<&StoredKeyspace> {
        self.keyspaces.iter().find(|keyspace| keyspace.definition.name == name)
    }

    /// The uploaded plugin that a keyspace uses. `None` if its plugin is built in.
    #[must_use]
    pub fn plugin_of(&self, definition: &Definition) -> Option<&StoredPlugin> {
        self.plugins.iter().find(|plugin| plugin.info.hash == definition.resolver_hash)
    }

    /// The validator of a keyspace, if it has one.
    #[must_use]
    pub fn validator_of(&self, definition: &Definition) -> Option<&StoredPlugin> {
        let hash = self.validators.get(&definition.id)?;
        self.plugins.iter().find(|plugin| plugin.info.hash == *hash)
    }

    /// The pieces of `keyspace` that may hold records with this partition key. They hold other records too.
    #[must_use]
    pub fn pieces_of_key(&self, keyspace: &StoredKeyspace, partition_key: &[u8]) -> Vec<Piece> {
        let partition_key = Bytes::copy_from_slice(partition_key);
        let key = Key { keyspace: KeyspaceId(keyspace.definition.id), partition_key, sort_key: Bytes::new() };
        let place = key.place(self.partition_bits);
        let holds = |run: &&StoredRun| run.partition == place.partition.0 && run.buckets.contains(&place.bucket);
        keyspace.runs.iter().filter(holds).flat_map(|run| keyspace.pieces_of(run)).collect()
    }

    /// The sums over all keyspaces and plugins.
    #[must_use]
    pub fn totals(&self) -> Totals {
        if let Some(pages) = &self.pages {
            return pages.totals;
        }
        let plugins = Totals::of(self.plugins.iter().map(|plugin| &plugin.object));
        self.keyspaces.iter().map(StoredKeyspace::totals).chain([plugins]).sum()
    }

    #[must_use]
    pub fn summary(&self) -> Summary {
        Summary {
            name: self.name.clone(),
            id: self.id,
            sequence: self.sequence,
            cluster: self.cluster,
            began_ms: self.began_ms,
            ended_ms: self.ended_ms,
            schedule: self.schedule.clone(),
            hints: self.hints,
            bytes_sent: self.bytes_sent,
            bytes_reused: self.bytes_reused,
            keyspaces: self.keyspaces.iter().map(|keyspace| keyspace.definition.clone()).collect(),
            lacking: self.lacking.clone(),
            totals: self.totals(),
        }
    }

    pub(crate) fn objects(&self) -> impl Iterator<Item = &Object> {
        let runs = self.keyspaces.iter().flat_map(|keyspace| &keyspace.runs);
        let plugins = self.plugins.iter().map(|plugin| &plugin.object);
        runs.flat_map(StoredRun::all_objects).chain(plugins).chain(self.page_objects())
    }

    pub(crate) fn page_objects(&self) -> &[Object] {
        self.pages.as_ref().map_or(&[], |pages| &pages.objects)
    }

    /// Checks a manifest that was read as the backup `name`.
    pub(crate) fn check(&self, name: &str) -> Result<()> {
        let has_names = self.name == name
            && self.schedule.as_deref().is_none_or(is_name)
            && self.lacking.len() <= 2 * KEYSPACES_MAX
            && self.lacking.iter().all(|lacking| is_name(&lacking.keyspace))
            && are_valid(self.keyspaces.iter().map(|keyspace| &keyspace.definition));
        // A backup has the plugins of its beginning and of its end.
        let has_plugins = self.plugins.len() <= 2 * PLUGINS_MAX
            && self.plugins.iter().all(|plugin| plugin.info.is_valid() && plugin.object.is_valid());
        let has_numbers = (1..=16).contains(&self.partition_bits)
            && self.page_objects().iter().all(Object::is_valid)
            && self.began_ms.max(self.ended_ms) <= Hlc::LAST.ms()
            && self.keyspaces.iter().all(|keyspace| are_valid_runs(&keyspace.runs, self.partition_bits));
        if has_names && has_plugins && has_numbers {
            return Ok(());
        }
        Err(Error::damaged(&manifest_path(name), "it has an invalid name or number"))
    }
}
