//! Tests a *shadow* plugin on a keyspace's real conflicts. Its results are compared with those of the active plugin,
//! and never affect data.
//!
//! Each conflict is saved as a [`Replay`] once the write or read is done. A background thread runs the shadow on it,
//! and records differences in a [`ReplayLog`]. Skipped conflicts and failures are counted separately. Every owner runs
//! its own tests, so one write counts N times.
//!
//! A shadow data type repeats operations and queries instead, and must give the same answers.

use crate::cluster::{Shadow, Shadows};
use crate::model::id::{Dot, Key, KeyspaceId};
use crate::port::{Columns, DataTypes, Merged, Resolve, ResolveError, ResolverHash, Siblings, Verdict};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;
pub use typed::Called;

mod typed;

/// The maximum number of example conflicts that are kept per keyspace when a shadow plugin is tested. The oldest
/// examples are evicted.
pub const SAMPLES_MAX: usize = 16;
/// The maximum number of conflicts that plugin test reports keep as examples of differing results, for all keyspaces
/// together.
pub const SAMPLES_OF_ALL_MAX: usize = 64;
/// The maximum number of versions that the test report of a shadow resolver shows for one example conflict.
pub const SAMPLE_VERSIONS_MAX: usize = 16;
/// The test report of a shadow resolver truncates each merged value to this many bytes.
pub const SAMPLE_BYTES_MAX: usize = 64;

/// Conflicts that a keyspace's active plugin has resolved. A shadow plugin resolves them again, so that the results can
/// be compared.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Replay {
    pub keyspace: KeyspaceId,
    /// The keyspace's active plugin, and the shadow plugin that is tested against it.
    pub shadow: Shadow,
    resolved: RecordedWork,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum RecordedWork {
    /// Conflicts that an owner resolved from the metadata of the versions.
    Metadata { keys: Vec<Key>, conflicts: Columns, verdicts: Vec<Verdict> },
    /// A conflict that the resolver merged from the siblings' values, during a write or a read.
    Values { key: Key, siblings: Siblings, merged: Merged },
    /// An operation or a query that the keyspace's CRDT plugin has run.
    DataType { key: Key, called: Called },
}

/// The result of testing a shadow plugin against the active plugin, on the conflicts of one [`Replay`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    /// The number of conflicts that the shadow plugin received.
    pub conflicts: u64,
    /// The number of conflicts that the shadow plugin resolved differently from the active plugin.
    pub differs: u64,
    /// The latest conflicts that the shadow plugin resolved differently from the active plugin.
    pub samples: Vec<Sample>,
    /// The error, if the call to the shadow plugin failed. All conflicts in that call then count as failed.
    pub failure: Option<ResolveError>,
}

/// An example of a conflict, with the results of the keyspace's active resolver and of its shadow, if it has one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sample {
    pub key: Key,
    /// At most [`SAMPLE_VERSIONS_MAX`] of the conflicting versions. A version has priority if the active resolver and
    /// the shadow resolver disagree on it.
    pub versions: Vec<SampleVersion>,
    /// The total number of versions in the conflict. The test report may list only some of them.
    pub versions_all: usize,
    /// The merged value, if the keyspace's current conflict resolver produced one.
    pub active: Option<SampleValue>,
    /// The merged value, if the shadow resolver produced one.
    pub shadow: Option<SampleValue>,
    /// The time when this conflict was recorded, in milliseconds since 1970.
    pub at_ms: u64,
}

/// The metadata of a conflicting version, and whether the active resolver and the shadow resolver keep the version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SampleVersion {
    pub dot: Dot,
    /// The timestamp of the write.
    pub written: u64,
    /// Size of the value in bytes.
    pub size: u32,
    pub tombstone: bool,
    /// Hash of the value.
    pub digest: u64,
    /// Whether the keyspace's current conflict resolver keeps this sibling.
    pub active: bool,
    /// Whether the shadow resolver would keep this version.
    pub shadow: bool,
}

/// The size and the first bytes of a value that a resolver merged from siblings, as shown in a plugin test report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SampleValue {
    /// The size of the merged value before truncation, in bytes.
    pub bytes: usize,
    /// The first bytes of the value, at most [`SAMPLE_BYTES_MAX`].
    pub head: Bytes,
}

/// Returns the shadow plugin that the keyspace is testing against the plugin `active`. Returns `None` if there is no
/// such test, or if the test is paused.
fn shadow_for(shadows: &Shadows, keyspace: KeyspaceId, active: ResolverHash) -> Option<Shadow> {
    shadows.get(&keyspace).copied().filter(|shadow| shadow.runs && shadow.active == active)
}

/// Collects the conflicts of one commit, so that shadow plugins can be tested on them.
#[derive(Debug)]
pub(crate) struct ShadowCollector<'a> {
    shadows: &'a Shadows,
    replays: BTreeMap<KeyspaceId, Replay>,
    /// The calls that need values (CRDT operations and merges by value), saved for testing a shadow plugin. One entry
    /// per call.
    by_value: Vec<Replay>,
}

impl<'a> ShadowCollector<'a> {
    pub(crate) const fn new(shadows: &'a Shadows) -> Self {
        Self { shadows, replays: BTreeMap::new(), by_value: Vec::new() }
    }

    /// Saves a conflict that was decided from metadata alone, so that a shadow resolver can be tested on it later. Does
    /// nothing if the keyspace has no shadow.
    pub(crate) fn add_by_metadata(
        &mut self,
        key: &Key,
        active: ResolverHash,
        verdict: Verdict,
        describe: impl FnOnce(&mut Columns),
    ) {
        let keyspace = key.keyspace;
        let Some(shadow) = shadow_for(self.shadows, keyspace, active) else { return };
        let none = || RecordedWork::Metadata { keys: Vec::new(), conflicts: Columns::default(), verdicts: Vec::new() };
        let replay = self.replays.entry(keyspace).or_insert_with(|| Replay { keyspace, shadow, resolved: none() });
        if let RecordedWork::Metadata { keys, conflicts, verdicts } = &mut replay.resolved {
            describe(conflicts);
            keys.push(key.clone());
            verdicts.push(verdict);
        }
    }

    /// Saves the siblings and the result of a merge by value, so that a shadow resolver can be tested on them later.
    /// Does nothing if the keyspace has no shadow.
    pub(crate) fn add_by_value(&mut self, key: &Key, active: ResolverHash, siblings: &Siblings, merged: &Merged) {
        self.by_value.extend(Replay::by_value(self.shadows, active, key, siblings, merged));
    }

    /// Saves an applied CRDT operation, so that a shadow plugin can be tested on it later. Does nothing if the keyspace
    /// has no shadow.
    pub(crate) fn add_operation(&mut self, key: &Key, active: ResolverHash, called: impl FnOnce() -> Called) {
        self.by_value.extend(Replay::by_type(self.shadows, active, key, called));
    }

    pub(crate) fn replays(self) -> Vec<Replay> {
        self.replays.into_values().chain(self.by_value).collect()
    }
}

impl Replay {
    /// Captures the siblings and the result of a value resolver's merge, so that a shadow resolver can repeat the merge
    /// as a test. Returns `None` if the keyspace has no shadow.
    #[must_use]
    pub fn by_value(
        shadows: &Shadows,
        active: ResolverHash,
        key: &Key,
        siblings: &Siblings,
        merged: &Merged,
    ) -> Option<Self> {
        let keyspace = key.keyspace;
        let shadow = shadow_for(shadows, keyspace, active)?;
        let resolved = RecordedWork::Values { key: key.clone(), siblings: siblings.clone(), merged: merged.clone() };
        Some(Self { keyspace, shadow, resolved })
    }

    #[must_use]
    pub fn conflicts(&self) -> u64 {
        match &self.resolved {
            RecordedWork::Metadata { verdicts, .. } => verdicts.len() as u64,
            RecordedWork::Values { .. } | RecordedWork::DataType { .. } => 1,
        }
    }

    /// The approximate memory, in bytes, that these conflicts take while they are queued for testing a shadow plugin.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let of_key = |key: &Key| size_of::<Key>() + key.partition_key.len() + key.sort_key.len();
        match &self.resolved {
            // The metadata of one version takes 45 bytes in the resolver's columnar input.
            RecordedWork::Metadata { keys, conflicts, .. } => {
                keys.iter().map(of_key).sum::<usize>() + conflicts.nodes.len() * 45
            }
            RecordedWork::Values { key, siblings, merged } => {
                let merged = if let Merged::Value(value) = merged { value.len() } else { 0 };
                of_key(key) + siblings.values.iter().map(Bytes::len).sum::<usize>() + merged
            }
            RecordedWork::DataType { key, called } => of_key(key) + called.bytes(),
        }
    }

    /// Runs the shadow plugin on the recorded conflicts, and compares its results with those of the active plugin.
    #[must_use]
    pub fn run(&self, resolve: &dyn Resolve, types: &dyn DataTypes) -> Findings {
        let found = match &self.resolved {
            RecordedWork::Metadata { keys, conflicts, verdicts } => {
                self.run_by_metadata(resolve, keys, conflicts, verdicts)
            }
            RecordedWork::Values { key, siblings, merged } => self.run_by_value(resolve, key, siblings, merged),
            RecordedWork::DataType { key, called } => self.run_by_type(types, key, called),
        };
        let mut findings = found.unwrap_or_else(|error| Findings { failure: Some(error), ..Findings::default() });
        findings.conflicts = self.conflicts();
        findings
    }

    fn run_by_metadata(
        &self,
        resolve: &dyn Resolve,
        keys: &[Key],
        conflicts: &Columns,
        verdicts: &[Verdict],
    ) -> Result<Findings, ResolveError> {
        let theirs = resolve.resolve(self.shadow.plugin, conflicts)?;
        if !conflicts.fits(&theirs) {
            return Err(ResolveError::InvalidAnswer("it names versions that do not exist".to_string()));
        }
        let both = verdicts.iter().copied().zip(theirs).enumerate();
        let differing: Vec<(usize, (Verdict, Verdict))> = both.filter(|(_, (ours, theirs))| ours != theirs).collect();
        let newest = &differing[differing.len().saturating_sub(SAMPLES_MAX)..];
        let sample = |&(i, (ours, theirs)): &(usize, (Verdict, Verdict))| {
            let key = keys.get(i)?;
            Some(Sample::new(key, conflicts, i, |row| (verdict_keeps(ours, row), verdict_keeps(theirs, row))))
        };
        let samples = newest.iter().filter_map(sample).collect();
        Ok(Findings { differs: differing.len() as u64, samples, ..Findings::default() })
    }

    fn run_by_value(
        &self,
        resolve: &dyn Resolve,
        key: &Key,
        siblings: &Siblings,
        merged: &Merged,
    ) -> Result<Findings, ResolveError> {
        let theirs = resolve.merge(self.shadow.plugin, siblings)?;
        if !theirs.fits(siblings.values.len()) {
            return Err(ResolveError::InvalidAnswer("it names versions that do not exist".to_string()));
        }
        if shown(siblings, merged) == shown(siblings, &theirs) {
            return Ok(Findings::default());
        }
        let sample = Sample::of_merges(key, siblings, merged, &theirs);
        Ok(Findings { differs: 1, samples: alloc::vec![sample], ..Findings::default() })
    }
}

const fn verdict_keeps(verdict: Verdict, row: usize) -> bool {
    match verdict {
        Verdict::Keep(kept) => kept as usize == row,
        Verdict::KeepAll => true,
    }
}

/// The values that a client would read after this merge.
fn shown<'a>(siblings: &'a Siblings, merged: &'a Merged) -> Vec<&'a Bytes> {
    match merged {
        Merged::Value(value) => alloc::vec![value],
        Merged::Kept(rows) => {
            let lives = |row: &usize| siblings.versions.marks.get(*row).is_some_and(|m| m & Columns::TOMBSTONE == 0);
            rows.iter().map(|row| *row as usize).filter(lives).filter_map(|row| siblings.values.get(row)).collect()
        }
    }
}

impl Sample {
    /// Builds an example conflict for the test report of a shadow resolver. The callback `kept(i)` returns two flags:
    /// whether the active resolver keeps version `i`, and whether the shadow does.
    pub(super) fn new(key: &Key, columns: &Columns, conflict: usize, kept: impl Fn(usize) -> (bool, bool)) -> Self {
        let rows = columns.rows(conflict);
        let version = |(i, row): (usize, usize)| {
            let (active, shadow) = kept(i);
            let tombstone = columns.marks[row] & Columns::TOMBSTONE != 0;
            let written = columns.written[row];
            let size = columns.sizes[row];
            let digest = columns.digests[row];
            SampleVersion { dot: columns.dot(row), written, size, tombstone, digest, active, shadow }
        };
        let mut versions: Vec<SampleVersion> = rows.clone().enumerate().map(version).collect();
        if versions.len() > SAMPLE_VERSIONS_MAX {
            versions.sort_by_key(|version| version.active == version.shadow);
            versions.truncate(SAMPLE_VERSIONS_MAX);
        }
        Self { versions, versions_all: rows.len(), ..Self::of(key) }
    }

    fn of_merges(key: &Key, siblings: &Siblings, active: &Merged, shadow: &Merged) -> Self {
        let keeps = |merged: &Merged, row: usize| match merged {
            Merged::Kept(rows) => rows.iter().any(|kept| *kept as usize == row),
            Merged::Value(_) => false,
        };
        let value = |merged: &Merged| match merged {
            Merged::Kept(_) => None,
            Merged::Value(value) => Some(SampleValue::new(value)),
        };
        let sample = Self::new(key, &siblings.versions, 0, |row| (keeps(active, row), keeps(shadow, row)));
        Self { active: value(active), shadow: value(shadow), ..sample }
    }

    /// Creates an empty test report entry for a conflict on `key`. The caller fills in the versions and values.
    fn of(key: &Key) -> Self {
        // Copy the key, because a slice would keep the whole message buffer alive.
        let copied = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let (partition_key, sort_key) = (copied(&key.partition_key), copied(&key.sort_key));
        let key = Key { keyspace: key.keyspace, partition_key, sort_key };
        Self { key, versions: Vec::new(), versions_all: 0, active: None, shadow: None, at_ms: 0 }
    }
}

impl SampleValue {
    #[must_use]
    pub fn new(value: &Bytes) -> Self {
        Self { bytes: value.len(), head: Bytes::copy_from_slice(&value[..value.len().min(SAMPLE_BYTES_MAX)]) }
    }
}

/// The results of shadow tests since this process started, by keyspace. A shadow test runs a proposed plugin on the
/// same inputs as the keyspace's current plugin, and compares their results.
#[derive(Clone, Debug, Default)]
pub struct ReplayLog(BTreeMap<KeyspaceId, ReplayReport>);

/// The accumulated results of testing a shadow plugin against one keyspace's active plugin.
#[derive(Clone, Debug)]
pub struct ReplayReport {
    /// The keyspace's active plugin, and the shadow plugin that is tested against it.
    pub shadow: Shadow,
    pub stats: ReplayStats,
    /// The most recent error of the shadow plugin.
    pub failure: Option<String>,
    /// Conflicts that the shadow plugin resolved differently from the active plugin, oldest first.
    pub samples: VecDeque<Sample>,
}

/// The statistics of testing a shadow plugin on a keyspace's conflicts: the number of conflicts with each outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplayStats {
    /// The number of conflicts that the shadow plugin received.
    pub conflicts: u64,
    /// The number of conflicts that the shadow plugin resolved differently from the active plugin.
    pub differs: u64,
    /// The number of conflicts on which the shadow plugin failed.
    pub failures: u64,
    /// The number of conflicts on which the shadow plugin was not tested. Either the queue of conflicts was full, the
    /// shadow had just failed, or this node lacks the shadow.
    pub dropped: u64,
}

impl ReplayReport {
    #[must_use]
    pub fn new(shadow: Shadow) -> Self {
        Self { shadow, stats: ReplayStats::default(), failure: None, samples: VecDeque::new() }
    }
}

impl ReplayLog {
    /// Starts a report for each new pair of a shadow and an active plugin. Deletes the reports of shadows that have
    /// stopped.
    pub fn set_shadows(&mut self, shadows: &Shadows) {
        self.0.retain(|keyspace, report| shadows.get(keyspace).is_some_and(|shadow| report.shadow.is_like(shadow)));
        for (&keyspace, &shadow) in shadows {
            self.0.entry(keyspace).or_insert_with(|| ReplayReport::new(shadow)).shadow = shadow;
        }
    }

    /// Adds a shadow plugin's test results to the keyspace's report. Ignores the results if the keyspace has since
    /// changed or ended that test.
    pub fn record(&mut self, replay: &Replay, findings: Findings, now_ms: u64) {
        let Some(report) = self.report(replay) else { return };
        report.stats.conflicts += findings.conflicts;
        report.stats.differs += findings.differs;
        if let Some(error) = findings.failure {
            report.stats.failures += findings.conflicts;
            report.failure = Some(error.to_string());
        }
        report.samples.extend(findings.samples.into_iter().map(|sample| Sample { at_ms: now_ms, ..sample }));
        let too_many = report.samples.len().saturating_sub(SAMPLES_MAX);
        report.samples.drain(..too_many);
        self.evict_samples();
    }

    /// Counts a batch of recorded conflicts, `replay`, as skipped: the shadow was never run on them.
    pub fn record_dropped(&mut self, replay: &Replay) {
        if let Some(report) = self.report(replay) {
            report.stats.dropped += replay.conflicts();
        }
    }

    #[must_use]
    pub fn of(&self, keyspace: KeyspaceId) -> Option<&ReplayReport> {
        self.0.get(&keyspace)
    }

    pub fn reports(&self) -> impl Iterator<Item = (KeyspaceId, &ReplayReport)> {
        self.0.iter().map(|(keyspace, report)| (*keyspace, report))
    }

    fn report(&mut self, replay: &Replay) -> Option<&mut ReplayReport> {
        self.0.get_mut(&replay.keyspace).filter(|report| report.shadow.is_like(&replay.shadow))
    }

    /// Evicts example conflicts from the keyspace that has the most, so that one keyspace can't displace those of the
    /// others.
    fn evict_samples(&mut self) {
        while self.0.values().map(|report| report.samples.len()).sum::<usize>() > SAMPLES_OF_ALL_MAX {
            let Some(report) = self.0.values_mut().max_by_key(|report| report.samples.len()) else { return };
            report.samples.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;
