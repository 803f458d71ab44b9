//! The content of a backup while it is collected.

use super::begin::StartedBackup;
use super::copier::PartitionCopier;
use super::source::{BackupSource, CreateOptions, Segment, SnapshotCall};
use crate::error::{Error, ErrorKind, Result, shown};
use crate::files::{Files, each, unless_damaged};
use crate::format::catalog::{Catalog, Definition, PluginInfo, StoredKind, StoredRole};
use crate::format::layout::Part;
use crate::format::manifest::{Lacking, Manifest, StoredKeyspace, StoredPlugin, are_valid_runs};
use crate::format::parts::{Checkpoint, KeyspaceSlice};
use crate::system::now_ms;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use mks_logic::cluster::TRANSACTION_LEVEL;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::OnceLock;

/// Each partition in flight holds about one object in memory, and the file that is made of it.
const PARTITIONS_IN_FLIGHT: usize = 4;

/// One keyspace in one partition, and whether this call has read it.
#[derive(Clone, Debug)]
struct DraftSlice {
    slice: KeyspaceSlice,
    is_current: bool,
}

#[derive(Debug)]
pub(crate) struct ManifestDraft {
    /// The catalog at the start, with only the keyspaces and plugins of this backup.
    catalog: Catalog,
    /// Whether the caller named the keyspaces.
    is_chosen: bool,
    /// Whether a keyspace that the caller named may be lacking. A schedule must save the others.
    is_scheduled: bool,
    lacking: Vec<Lacking>,
    /// By partition and keyspace id. An entry that is not current has the runs of an earlier backup or attempt.
    entries: BTreeMap<(u16, u32), DraftSlice>,
    /// The plugins that have an object, by hash.
    stored_plugins: BTreeMap<[u8; 32], StoredPlugin>,
    plugin_bytes_sent: u64,
    /// While this call reads only one segment of the partitions.
    pub(crate) segment: Option<Segment>,
    /// The partitions that a segment has finished.
    finished: BTreeSet<u16>,
    pub(crate) remarks: Vec<String>,
}

/// The first error with which the cluster failed to deliver each keyspace, by the keyspace's id.
type KeyspaceFailures = BTreeMap<u32, OnceLock<Error>>;

impl ManifestDraft {
    /// Selects the keyspaces that `options` choose.
    pub(crate) fn new(mut catalog: Catalog, options: &CreateOptions) -> Result<Self> {
        let chosen = &options.keyspaces;
        let is_scheduled = options.schedule.is_some();
        let is_unknown = |name: &&String| catalog.keyspaces.iter().all(|other| other.name != **name);
        let absent = |name: &String| Lacking { keyspace: name.clone(), reason: "it does not exist".into() };
        let lacking: Vec<Lacking> = chosen.iter().filter(is_unknown).map(absent).collect();
        if !is_scheduled && let Some(keyspace) = chosen.iter().chain(&options.except).find(is_unknown) {
            let problem = format!("the cluster has no keyspace \"{}\"", shown(keyspace));
            return Err(Error::invalid(problem, "`mks keyspace list` shows the names"));
        }
        let is_chosen = |name| (chosen.is_empty() || chosen.contains(name)) && !options.except.contains(name);
        catalog.keyspaces = catalog.keyspaces.iter().filter(|keyspace| is_chosen(&keyspace.name)).cloned().collect();
        let mut draft = Self {
            catalog: Catalog { plugins: Vec::new(), ..catalog.clone() },
            is_chosen: !chosen.is_empty(),
            is_scheduled,
            lacking,
            entries: BTreeMap::new(),
            stored_plugins: BTreeMap::new(),
            plugin_bytes_sent: 0,
            segment: None,
            finished: BTreeSet::new(),
            remarks: Vec::new(),
        };
        draft.leave_out_regions(&options.without_regions)?;
        draft.refresh_catalog(&catalog).map(|()| draft)
    }

    /// Lists the keyspaces with copies in these regions as lacking, and leaves out those that have no others.
    fn leave_out_regions(&mut self, names: &[String]) -> Result<()> {
        if let Some(name) = names.iter().find(|name| !self.catalog.regions.contains_key(*name)) {
            let problem = format!("the cluster has no region \"{}\" that a backup could leave out", shown(name));
            return Err(Error::invalid(problem, "`mks region list` shows the names"));
        }
        for Definition { id, name: keyspace, .. } in self.catalog.keyspaces.clone() {
            let holding =
                self.catalog.regions.iter().filter(|(_, ids)| ids.contains(&id)).map(|(name, _)| name.clone());
            let (away, asked): (Vec<_>, Vec<_>) = holding.partition(|name| names.contains(name));
            let reason = match (away.join(" and "), asked.is_empty()) {
                (away, _) if away.is_empty() => continue,
                (away, false) => format!("only the writes that region {away} has not yet replicated"),
                (away, true) => {
                    self.remove(id);
                    format!("it is only in region {away}")
                }
            };
            self.lacking.push(Lacking { keyspace, reason });
        }
        Ok(())
    }

    /// Takes over the changes of the cluster's configuration. Records may depend on a plugin that came meanwhile.
    pub(crate) fn refresh_catalog(&mut self, now: &Catalog) -> Result<()> {
        for id in &now.restoring {
            let Some(keyspace) = self.remove(*id) else { continue };
            let remedy = "Wait until `mks restore --status` shows that the restore has finished";
            self.check_not_named(&keyspace, "is being restored", remedy)?;
            self.lacking.push(Lacking { keyspace, reason: "it is being restored".into() });
        }
        if self.catalog.keyspaces.is_empty() {
            let lacking: Vec<String> = self.lacking.iter().map(|lacking| format!(", not {lacking}")).collect();
            let problem = format!("there is no keyspace to back up{}", lacking.concat());
            return Err(Error::invalid(problem, "`mks keyspace list` shows the keyspaces"));
        }
        // A keyspace that was dropped after it was read stays in the backup.
        for keyspace in &mut self.catalog.keyspaces {
            if let Some(changed) = now.keyspaces.iter().find(|other| other.id == keyspace.id) {
                *keyspace = Definition { name: keyspace.name.clone(), ..changed.clone() };
                self.catalog.validators.remove(&keyspace.id);
                self.catalog.validators.extend(now.validators.get_key_value(&keyspace.id));
            }
        }
        for plugin in &now.plugins {
            // Readers of any keyspace may use an inspector as their filter.
            let is_wanted = !self.is_chosen || plugin.role == StoredRole::Inspector || self.uses(plugin);
            if is_wanted && !self.catalog.plugins.contains(plugin) {
                self.catalog.plugins.push(plugin.clone());
            }
        }
        Ok(())
    }

    fn uses(&self, plugin: &PluginInfo) -> bool {
        self.catalog.keyspaces.iter().any(|keyspace| keyspace.resolver_hash == plugin.hash)
            || self.validators().any(|(_, validator)| validator == plugin.hash)
    }

    /// The validators of the keyspaces in the backup.
    fn validators(&self) -> impl Iterator<Item = (u32, [u8; 32])> {
        self.catalog.keyspaces.iter().filter_map(|Definition { id, .. }| Some((*id, *self.catalog.validators.get(id)?)))
    }

    /// Takes a keyspace out of the backup, and returns its name.
    fn remove(&mut self, id: u32) -> Option<String> {
        let at = self.catalog.keyspaces.iter().position(|keyspace| keyspace.id == id)?;
        self.entries.retain(|(_, keyspace), _| *keyspace != id);
        Some(self.catalog.keyspaces.remove(at).name)
    }

    /// Fails if a command asked for the keyspaces by their names.
    fn check_not_named(&self, keyspace: &str, why: &str, remedy: &str) -> Result<()> {
        let is_named = self.is_chosen && !self.is_scheduled;
        if is_named { Err(Error::invalid(format!("the keyspace \"{keyspace}\" {why}"), remedy)) } else { Ok(()) }
    }

    pub(crate) fn keyspace_ids(&self) -> BTreeSet<u32> {
        self.catalog.keyspaces.iter().map(|keyspace| keyspace.id).collect()
    }

    pub(crate) const fn partitions(&self) -> u32 {
        1 << self.catalog.partition_bits
    }

    /// Takes over the plugins of an earlier backup, and the runs of its keyspaces `ids`.
    pub(crate) fn reuse_manifest(&mut self, earlier: Manifest, ids: &BTreeSet<u32>) {
        if earlier.partition_bits != self.catalog.partition_bits {
            return;
        }
        for plugin in earlier.plugins {
            self.stored_plugins.entry(plugin.info.hash).or_insert(plugin);
        }
        for StoredKeyspace { definition, clock, runs } in earlier.keyspaces {
            let empty = DraftSlice {
                slice: KeyspaceSlice { keyspace: definition.id, clock, ..KeyspaceSlice::default() },
                is_current: false,
            };
            if ids.contains(&definition.id) {
                for run in runs {
                    let entry = self.entries.entry((run.partition, definition.id)).or_insert_with(|| empty.clone());
                    entry.slice.runs.push(run);
                }
            }
        }
    }

    /// Takes over the runs of a checkpoint. They are compared with the cluster again, which may have later writes,
    /// unless they are final in the attempt of this call's segment.
    fn reuse_checkpoint(&mut self, partition: u16, checkpoint: Checkpoint, attempt: u128) {
        let is_current = self.segment.is_some() && checkpoint.is_final && checkpoint.attempt == attempt;
        self.finished.extend(is_current.then_some(partition));
        let ids = self.keyspace_ids();
        for slice in checkpoint.slices {
            let is_valid = u32::from(partition) < self.partitions()
                && are_valid_runs(&slice.runs, self.catalog.partition_bits)
                && slice.runs.iter().all(|run| run.partition == partition);
            if is_valid && ids.contains(&slice.keyspace) {
                self.entries.insert((partition, slice.keyspace), DraftSlice { slice, is_current });
            }
        }
    }

    /// Takes over the checkpoints of the unfinished backup `name`.
    pub(crate) async fn reuse_checkpoints(&mut self, files: &Files, name: &str, attempt: u128) -> Result<()> {
        let parts = files.parts().await?.remove(name).unwrap_or_default();
        let partition = |part| if let Part::Checkpoint(partition) = part { Some(partition) } else { None };
        let mut reads = each(parts.into_iter().filter_map(partition).collect(), |partition| async move {
            Ok::<_, Error>((partition, unless_damaged(files.read(&Part::Checkpoint(partition).path(name)).await)?))
        });
        while let Some((partition, checkpoint)) = reads.try_next().await? {
            if let Some(checkpoint) = checkpoint {
                self.reuse_checkpoint(partition, checkpoint, attempt);
            }
        }
        Ok(())
    }

    /// The partitions with a keyspace that this call has not read, or whose objects are missing.
    fn pending_partitions<S: BackupSource>(&self, copier: &PartitionCopier<'_, S>) -> Vec<u16> {
        let is_done = |partition, id| {
            self.entries.get(&(partition, id)).is_some_and(|it| it.is_current && copier.has_runs(&it.slice.runs))
        };
        let is_pending =
            |partition: &u16| self.catalog.keyspaces.iter().any(|keyspace| !is_done(*partition, keyspace.id));
        self.own_partitions().map(|partition| partition as u16).filter(is_pending).collect()
    }

    fn own_partitions(&self) -> Range<u64> {
        let all = self.partitions().into();
        self.segment.map_or(0..all, |segment| segment.share_of(all))
    }

    /// The partitions that segments have finished, as far as this call has seen.
    pub(crate) fn finished(&self) -> BTreeSet<u16> {
        self.finished.clone()
    }

    /// Makes this call compare `partitions` with the cluster again.
    pub(crate) fn reopen(&mut self, partitions: &BTreeSet<u16>) {
        let entries = self.entries.iter_mut().filter(|((partition, _), _)| partitions.contains(partition));
        entries.for_each(|(_, entry)| entry.is_current = false);
    }

    /// The number of partitions that no segment has finished.
    pub(crate) fn unfinished_partitions(&self) -> u32 {
        (0..self.partitions()).filter(|partition| !self.finished.contains(&(*partition as u16))).count() as u32
    }

    fn pending_plugins<S: BackupSource>(&self, copier: &PartitionCopier<'_, S>) -> Vec<PluginInfo> {
        let is_done = |hash| self.stored_plugins.get(hash).is_some_and(|stored| copier.has_object(&stored.object));
        self.catalog.plugins.iter().filter(|plugin| !is_done(&plugin.hash)).cloned().collect()
    }

    /// Whether all keyspaces were read, and the inventory of `copier` has all objects.
    pub(crate) fn is_complete<S: BackupSource>(&self, copier: &PartitionCopier<'_, S>) -> bool {
        self.pending_partitions(copier).is_empty() && self.pending_plugins(copier).is_empty()
    }

    /// Opens the backup's snapshot, if transactions can write its keyspaces.
    pub(crate) async fn open_snapshot<S: BackupSource>(
        &mut self,
        copier: &PartitionCopier<'_, S>,
        started: &StartedBackup,
        call: SnapshotCall,
    ) {
        let is_linearizable = |keyspace: &Definition| keyspace.kind == StoredKind::Linearizable;
        if self.catalog.level >= TRANSACTION_LEVEL && self.catalog.keyspaces.iter().any(is_linearizable) {
            self.remarks.extend(copier.open_snapshot(started.attempt.id, call).await);
        }
    }

    pub(crate) async fn store_plugins<S: BackupSource>(&mut self, copier: &PartitionCopier<'_, S>) -> Result<()> {
        for info in self.pending_plugins(copier) {
            if let Some((stored, bytes_sent)) = copier.copy_plugin(&info).await? {
                self.plugin_bytes_sent += bytes_sent;
                self.stored_plugins.insert(info.hash, stored);
            } else if self.uses(&info) {
                let problem = format!("the plugin {} was removed during the backup", info.full_name());
                return Err(Error::new(ErrorKind::Source, problem, "Nothing needs a repair"));
            } else {
                self.catalog.plugins.retain(|plugin| *plugin != info);
            }
        }
        Ok(())
    }

    /// Reads all pending partitions.
    pub(crate) async fn store_partitions<S: BackupSource>(
        &mut self,
        copier: &PartitionCopier<'_, S>,
        started: &StartedBackup,
    ) -> Result<()> {
        let pending = self.pending_partitions(copier);
        let all = self.own_partitions().count() as u32;
        let done = all - pending.len() as u32;
        copier.meter.update(|progress| {
            progress.partitions = all;
            progress.partitions_done = done;
        });
        let failures: KeyspaceFailures = self.keyspace_ids().into_iter().map(|id| (id, OnceLock::new())).collect();
        let mut read = Vec::new();
        {
            let this = &*self;
            let store = |partition| this.store_partition(copier, started, partition, &failures);
            let mut results = stream::iter(pending).map(store).buffer_unordered(PARTITIONS_IN_FLIGHT);
            while let Some(partition) = results.try_next().await? {
                copier.meter.update(|progress| progress.partitions_done += 1);
                read.push(partition);
            }
        }
        for (id, error) in failures.into_iter().filter_map(|(id, error)| Some((id, error.into_inner()?))) {
            let lacking = self.remove(id).map(|keyspace| Lacking { keyspace, reason: error.problem });
            self.lacking.extend(lacking);
        }
        let mut dropped = self.keyspace_ids();
        dropped.retain(|id| read.iter().any(|(_, slices)| slices.iter().all(|slice| slice.keyspace != *id)));
        for (partition, slices) in read {
            let entry = |slice: KeyspaceSlice| ((partition, slice.keyspace), DraftSlice { slice, is_current: true });
            self.entries.extend(slices.into_iter().map(entry));
        }
        for id in dropped {
            let Some(keyspace) = self.remove(id) else { continue };
            let why = "was dropped during the backup";
            self.check_not_named(&keyspace, why, "Leave it out, or restore it from an earlier backup")?;
            self.remarks.push(format!("the keyspace \"{keyspace}\" {why}, so the backup does not have it"));
        }
        Ok(())
    }

    /// Returns the slices of all keyspaces that can be read. Writes a checkpoint if that took any records.
    async fn store_partition<S: BackupSource>(
        &self,
        copier: &PartitionCopier<'_, S>,
        started: &StartedBackup,
        partition: u16,
        failures: &KeyspaceFailures,
    ) -> Result<(u16, Vec<KeyspaceSlice>)> {
        let mut slices = Vec::new();
        let mut has_read = false;
        let has_failed = |keyspace: &Definition| failures[&keyspace.id].get().is_some();
        for Definition { id, name, .. } in self.catalog.keyspaces.iter().filter(|keyspace| !has_failed(keyspace)) {
            let entry = self.entries.get(&(partition, *id));
            let known = entry.map_or_else(
                || KeyspaceSlice { keyspace: *id, ..KeyspaceSlice::default() },
                |entry| entry.slice.clone(),
            );
            if entry.is_some_and(|entry| entry.is_current) && copier.has_runs(&known.runs) {
                slices.push(known);
                continue;
            }
            match copier.copy_slice(name, partition, known).await {
                Ok(None) => {}
                Ok(Some((slice, read))) => {
                    has_read |= read;
                    slices.push(slice);
                }
                Err(error) if error.kind() == ErrorKind::Source => {
                    let first = failures[id].get_or_init(|| error);
                    if self.catalog.keyspaces.iter().all(has_failed) {
                        return Err(first.clone());
                    }
                    copier.shorten_retries();
                }
                Err(error) => return Err(error),
            }
        }
        // Other segments learn from a checkpoint that the partition is finished.
        if has_read || self.segment.is_some() {
            let is_final = self.segment.is_some();
            let checkpoint = Checkpoint { attempt: started.attempt.id, slices: slices.clone(), is_final };
            copier.files.write(&Part::Checkpoint(partition).path(&started.name), checkpoint).await?;
        }
        Ok((partition, slices))
    }

    pub(crate) fn lacking(&self) -> &[Lacking] {
        &self.lacking
    }

    /// The manifest of the backup, if it ended now.
    pub(crate) fn manifest(&self, StartedBackup { name, attempt, .. }: &StartedBackup, is_encrypted: bool) -> Manifest {
        let mut bytes_sent = self.plugin_bytes_sent;
        let keyspace = |definition: &Definition| {
            let mut stored = StoredKeyspace { definition: definition.clone(), clock: 0, runs: Vec::new() };
            for entry in (0..self.partitions()).filter_map(|at| self.entries.get(&(at as u16, definition.id))) {
                stored.clock = stored.clock.max(entry.slice.clock);
                stored.runs.extend_from_slice(&entry.slice.runs);
                bytes_sent = bytes_sent.saturating_add(entry.slice.bytes_sent);
            }
            stored
        };
        let keyspaces = self.catalog.keyspaces.iter().map(keyspace).collect();
        let plugin = |info: &PluginInfo| {
            self.stored_plugins.get(&info.hash).map(|stored| StoredPlugin { info: info.clone(), object: stored.object })
        };
        let mut manifest = Manifest {
            name: name.clone(),
            id: attempt.id,
            sequence: attempt.sequence,
            cluster: attempt.cluster,
            partition_bits: self.catalog.partition_bits,
            began_ms: attempt.began_ms,
            ended_ms: now_ms().max(attempt.began_ms),
            schedule: attempt.schedule.clone(),
            hints: attempt.hints,
            bytes_sent,
            bytes_reused: 0,
            keyspaces,
            plugins: self.catalog.plugins.iter().filter_map(plugin).collect(),
            users: if is_encrypted { self.catalog.users.clone() } else { None },
            lacking: self.lacking.clone(),
            validators: self.validators().collect(),
            pages: None,
        };
        manifest.bytes_reused = manifest.totals().stored_bytes.saturating_sub(bytes_sent);
        manifest
    }
}
