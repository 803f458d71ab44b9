//! Calls an open storage engine plugin, and validates its answers.
//!
//! The store decides how to handle a failed call. This module only discards the failed instance.

use crate::runtime::bindings::engine_extensions::{capacity, formats, locator};
use crate::runtime::bindings::storage_engine::engine as wit;
use crate::runtime::engine::{Deadline, HostState, check_shape, shorten};
use bytes::Bytes;
use mks_logic::port::{
    Change, EngineMemory, EngineStats, FreeSpace, KeyRange, Location, Locations, MAINTAIN_BYTES, Page, PluginEngine,
    Rows, StoreError, Table,
};
use wasmtime::Store;

/// The deadline for a storage engine plugin's `open`, which may read all stored data.
const OPEN_DEADLINE: Deadline = Deadline::new(600_000);
/// The size limit for the keys and values of one write batch. The storage engine plugin briefly holds two copies of the
/// batch in memory.
const BATCH_BYTES_MAX: usize = 48 << 20;

/// An instance of a storage engine plugin, with its required and its optional exports.
pub(super) struct Instance {
    pub(super) store: Store<HostState>,
    pub(super) exports: wit::Guest,
    pub(super) locator: Option<locator::Guest>,
    pub(super) capacity: Option<capacity::Guest>,
    pub(super) formats: Option<formats::Guest>,
}

/// An open storage engine plugin. After a fatal failure, the plugin instance is dropped, and only the error is kept.
pub(crate) struct RunningEngine {
    name: String,
    deadline: Deadline,
    instance: Result<Instance, StoreError>,
}

impl RunningEngine {
    /// Calls the plugin's `open`. Later calls have `deadline`.
    pub(super) fn open(
        name: String,
        instance: Instance,
        config: wit::Config<'_>,
        deadline: Deadline,
    ) -> Result<Self, StoreError> {
        let mut running = Self { name, deadline: OPEN_DEADLINE, instance: Ok(instance) };
        running.call(|Instance { store, exports, .. }| exports.call_open(store, config))?;
        Ok(Self { deadline, ..running })
    }

    /// The size of the instance's linear memory, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.instance.as_ref().map_or(0, |instance| instance.store.data().memory_bytes())
    }

    /// Calls a plugin function that can return a `Failure`, and converts the failure into a `StoreError`.
    fn call<T>(
        &mut self,
        call: impl FnOnce(&mut Instance) -> wasmtime::Result<Result<T, wit::Failure>>,
    ) -> Result<T, StoreError> {
        self.invoke(call)?.map_err(|failure| {
            let said = |why| self.said(why);
            // The contract has one failure for a full disk and for full memory.
            let was_disk_full = self.instance.as_ref().is_ok_and(|instance| instance.store.data().was_disk_full);
            match failure {
                wit::Failure::Full(why) if was_disk_full => StoreError::Full(said(why)),
                wit::Failure::Full(why) => StoreError::MemoryFull(said(why)),
                wit::Failure::Damaged(why) => StoreError::Corrupt(said(why)),
                wit::Failure::Refused(why) => StoreError::Io(said(why)),
                wit::Failure::Broken(why) => self.poison(why),
            }
        })
    }

    fn said(&self, why: String) -> String {
        format!("{}: {}", self.name, shorten(why))
    }

    fn invoke_locator<T>(
        &mut self,
        call: impl FnOnce(&locator::Guest, &mut Store<HostState>) -> wasmtime::Result<T>,
    ) -> Result<T, StoreError> {
        self.invoke(|Instance { store, locator, .. }| {
            call(locator.as_ref().ok_or_else(|| wasmtime::format_err!("it exports no locator"))?, store)
        })
    }

    fn invoke<T>(&mut self, call: impl FnOnce(&mut Instance) -> wasmtime::Result<T>) -> Result<T, StoreError> {
        let instance = self.instance.as_mut().map_err(|end| end.clone())?;
        self.deadline.start(&mut instance.store);
        instance.store.data_mut().was_disk_full = false;
        let answer = call(instance).map_err(|error| self.deadline.explain_call(&instance.store, &error));
        answer.map_err(|reason| self.poison(reason))
    }

    /// Discards the instance, whose state is unknown after a failure. All later calls return the same fatal error.
    fn poison(&mut self, why: String) -> StoreError {
        let end = StoreError::Fatal(format!("the storage engine {} failed: {}", self.name, shorten(why)));
        tracing::error!("{end}");
        self.instance = Err(end.clone());
        end
    }
}

/// Returns the number that identifies `table` in calls to a storage engine plugin. The numbers follow the order of the
/// variants of [`Table`].
fn table_number(table: Table) -> u8 {
    table as u8
}

/// One change, as a row of the contract's `batch`.
struct Row<'a> {
    kind: wit::Kind,
    table: Table,
    key: &'a [u8],
    value: &'a [u8],
}

impl<'a> Row<'a> {
    fn of(change: &'a Change) -> Self {
        match change {
            Change::Put { table, key, value } => Self { kind: wit::Kind::Put, table: *table, key, value },
            Change::Delete { table, key } => Self { kind: wit::Kind::Delete, table: *table, key, value: &[] },
            Change::DeleteRange { table, start, end } => {
                Self { kind: wit::Kind::DeleteRange, table: *table, key: start, value: end }
            }
        }
    }
}

fn location(locator::Location { file, offset, length, checksum }: locator::Location) -> Location {
    Location { file, offset, length, checksum }
}

/// Limits a plugin's figures to what a memory can have, so that the node can calculate with them.
fn memory(capacity::MemoryUse { used_bytes, limit_bytes }: capacity::MemoryUse) -> EngineMemory {
    let bytes_max = u32::MAX.into();
    EngineMemory { used_bytes: used_bytes.min(bytes_max), limit_bytes: limit_bytes.clamp(1, bytes_max) }
}

impl PluginEngine for RunningEngine {
    fn write(&mut self, batch: &[Change]) -> Result<(), StoreError> {
        let changes = || batch.iter().map(Row::of);
        let key_bytes: usize = changes().map(|row| row.key.len()).sum();
        let value_bytes: usize = changes().map(|row| row.value.len()).sum();
        if key_bytes + value_bytes > BATCH_BYTES_MAX {
            let why = format!("the batch has more than {BATCH_BYTES_MAX} bytes, which is the limit of {}", self.name);
            return Err(StoreError::Io(why));
        }
        let (kinds, tables): (Vec<_>, Vec<_>) = changes().map(|row| (row.kind, table_number(row.table))).unzip();
        let mut rows = Rows {
            names: Vec::with_capacity(key_bytes),
            name_ends: Vec::with_capacity(batch.len()),
            values: Vec::with_capacity(value_bytes),
            ends: Vec::with_capacity(batch.len()),
        };
        changes().for_each(|row| rows.push(&[row.key], row.value));
        let Rows { names, name_ends, values, ends } = &rows;
        let batch = wit::Batch { kinds: &kinds, tables: &tables, keys: names, key_ends: name_ends, values, ends };
        self.call(|Instance { store, exports, .. }| exports.call_write(store, batch))
    }

    fn get(&mut self, view: Option<u32>, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let get =
            |Instance { store, exports, .. }: &mut Instance| exports.call_get(store, view, table_number(table), key);
        Ok(self.call(get)?.map(Bytes::from))
    }

    fn page(&mut self, view: u32, range: &KeyRange, bytes: u32) -> Result<Page, StoreError> {
        let found = self.call(|Instance { store, exports, .. }| {
            exports.call_scan(store, view, table_number(range.table), &range.start, Some(&range.end), bytes)
        })?;
        let wit::Page { keys, key_ends, values, ends, is_last } = found;
        let rows = Rows { names: keys, name_ends: key_ends, values, ends };
        check_shape(&rows.values, &rows.ends, rows.len())
            .and_then(|()| check_shape(&rows.names, &rows.name_ends, rows.len()))
            .and_then(|()| check_keys(&rows, range, false, is_last))
            .map_err(|why| self.poison(why))?;
        Ok(Page { rows, is_last })
    }

    fn has_locator(&self) -> bool {
        self.instance.as_ref().is_ok_and(|instance| instance.locator.is_some())
    }

    fn locate(&mut self, view: Option<u32>, table: Table, key: &[u8]) -> Result<Option<Location>, StoreError> {
        let found = self.invoke_locator(|locator, store| locator.call_locate(store, view, table_number(table), key))?;
        Ok(found.map(location))
    }

    fn locate_range(
        &mut self,
        view: u32,
        range: &KeyRange,
        is_reverse: bool,
        limit: u32,
    ) -> Result<Locations, StoreError> {
        let KeyRange { table, start, end } = range;
        let found = self.invoke_locator(|locator, store| {
            locator.call_locate_range(store, view, table_number(*table), start, end, is_reverse, limit)
        })?;
        let locator::Locations { keys, key_ends, locations, is_last } =
            found.map_err(|why| StoreError::Io(self.said(why)))?;
        let keys = Rows { names: keys, name_ends: key_ends, ..Rows::default() };
        check_shape(&keys.names, &keys.name_ends, locations.len())
            .and_then(|()| check_keys(&keys, range, is_reverse, is_last))
            .map_err(|why| self.poison(why))?;
        Ok(Locations { keys, locations: locations.into_iter().map(location).collect(), is_last })
    }

    fn open_view(&mut self) -> Result<u32, StoreError> {
        self.invoke(|Instance { store, exports, .. }| exports.call_open_view(store))
    }

    fn close_view(&mut self, view: u32) {
        // Ignore a failure to close the snapshot: the next call of the storage engine returns the same error.
        drop(self.invoke(|Instance { store, exports, .. }| exports.call_close_view(store, view)));
    }

    fn stats(&mut self) -> Result<EngineStats, StoreError> {
        let wit::Figures { entries, pressure } =
            self.invoke(|Instance { store, exports, .. }| exports.call_stats(store))?;
        let used = self.invoke(|Instance { store, capacity, .. }| {
            capacity.as_ref().map(|capacity| capacity.call_memory(store)).transpose()
        })?;
        Ok(EngineStats {
            records: entries.get(usize::from(table_number(Table::Records))).copied().unwrap_or(0),
            pressure: if pressure.is_nan() { 0.0 } else { pressure.into() },
            memory: used.map(memory),
        })
    }

    fn maintain(&mut self, free: FreeSpace) -> Result<bool, StoreError> {
        let (bytes, is_urgent) = match free {
            FreeSpace::Enough => (MAINTAIN_BYTES, false),
            FreeSpace::Low => (MAINTAIN_BYTES, true),
            FreeSpace::Exhausted => (0, true),
        };
        self.call(|Instance { store, exports, .. }| exports.call_maintain(store, bytes, is_urgent))
    }

    fn upgrade_format(&mut self) -> Result<(), StoreError> {
        let upgraded = self.invoke(|Instance { store, formats, .. }| {
            formats.as_ref().map(|formats| formats.call_upgrade(store)).transpose()
        })?;
        upgraded.unwrap_or(Ok(())).map_err(|why| StoreError::Io(self.said(why)))
    }
}

/// Validates the keys of a page. A scan continues after the last key, so a wrong key could make it loop or skip data.
fn check_keys(rows: &Rows, range: &KeyRange, is_reverse: bool, is_last: bool) -> Result<(), String> {
    let is_inside = rows.names().all(|key| *range.start <= *key && *key < *range.end);
    if !is_inside || !rows.names().is_sorted_by(|a, b| if is_reverse { a > b } else { a < b }) {
        return Err("a page of a scan has keys outside the range, or not in order".to_owned());
    }
    if rows.name_ends.is_empty() && !is_last {
        Err("a scan returned an empty page that is not the last one".to_owned())
    } else {
        Ok(())
    }
}
