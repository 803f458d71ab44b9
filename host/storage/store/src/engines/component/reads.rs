//! Gets and scans. If the plugin says where its values lie, the calling thread reads them without the plugin's lock.

use super::plugin::SharedPlugin;
use crate::engine;
use bytes::Bytes;
use mks_logic::port::{KeyRange, Location, Locations, Page, Read, StoreError, Table, UNREADABLE, Visit};

/// The first page of a scan is small, because many scans end after a few keys. Each further page is this much larger.
const PAGE_GROWTH: u32 = 4;
/// The sizes of pages that the plugin reads itself.
const PAGE_BYTES_MIN: u32 = 4 << 10;
const PAGE_BYTES_MAX: u32 = 256 << 10;
/// The sizes of pages of locations. A thread of low priority holds the plugin's lock for one of them.
const PAGE_KEYS_MIN: u32 = 8;
const PAGE_KEYS_MAX: u32 = 128;

/// A damaged value in these tables reads as [`UNREADABLE`], so that the node can restore or drop this one entry.
const REPAIRABLE: &[Table] = &[Table::Records, Table::Hints];
/// The node rebuilds the digests that a scan finds damaged. A get must fail there, or a receipt would seem absent.
const REPAIRABLE_IN_SCANS: &[Table] = &[Table::Records, Table::Hints, Table::Digests];

impl SharedPlugin {
    pub(super) fn get(&self, view: Option<u32>, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if !self.has_locator {
            return self.lock().get(view, table, key);
        }
        let Some(location) = self.lock().locate(view, table, key)? else { return Ok(None) };
        // An unreadable beacon would pass for a lost write.
        let is_repairable = REPAIRABLE.contains(&table) && key != engine::KEYS_END;
        mark_damage(self.fetch(&location, view, table, key), is_repairable)
    }

    /// Reads a located value. If it is not there, the plugin has moved it or the disk has damaged it. The plugin's own
    /// read tells which.
    fn fetch(&self, at: &Location, view: Option<u32>, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match at.read(&*self.files) {
            Some(value) => Ok(Some(value.into())),
            None => self.lock().get(view, table, key),
        }
    }

    pub(super) fn view(&self) -> Box<dyn Read + Send + '_> {
        let view = PluginView { plugin: self, number: self.lock().open_view() };
        if self.has_locator { Box::new(LocatingView(view)) } else { Box::new(view) }
    }
}

fn mark_damage(read: Result<Option<Bytes>, StoreError>, is_repairable: bool) -> Result<Option<Bytes>, StoreError> {
    match read {
        Err(StoreError::Corrupt(_)) if is_repairable => Ok(Some(Bytes::from_static(&[UNREADABLE]))),
        other => other,
    }
}

/// Returns the keys of `start..end` that users of the store can have written, or `None` if there are none.
fn key_range(table: Table, start: &[u8], end: Option<&[u8]>) -> Option<KeyRange> {
    engine::clamp(start, end).map(|(start, end)| KeyRange { table, start: start.to_vec(), end: end.to_vec() })
}

/// A snapshot inside the plugin. Dropping this handle closes the snapshot.
struct PluginView<'a> {
    plugin: &'a SharedPlugin,
    number: Result<u32, StoreError>,
}

impl Drop for PluginView<'_> {
    fn drop(&mut self) {
        if let Ok(number) = self.number {
            self.plugin.lock().close_view(number);
        }
    }
}

impl Read for PluginView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.plugin.get(Some(self.number.clone()?), table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let Some(mut range) = key_range(table, start, end) else { return Ok(()) };
        let number = self.number.clone()?;
        let mut bytes = PAGE_BYTES_MIN;
        while range.start < range.end {
            // Lock the plugin only to fetch a page, so that a slow `visit` does not block other reads and writes.
            let Page { rows, is_last } = self.plugin.lock().page(number, &range, bytes)?;
            let is_done = rows.names().zip(rows.iter()).any(|(key, value)| visit(key, value).is_break()) || is_last;
            if is_done {
                break;
            }
            let Some(last) = rows.names().last() else { break };
            range.skip(last, false);
            bytes = PAGE_BYTES_MAX.min(bytes * PAGE_GROWTH);
        }
        Ok(())
    }
}

/// A snapshot inside a plugin that says where its values lie. A scan reads only the values that it visits.
struct LocatingView<'a>(PluginView<'a>);

impl LocatingView<'_> {
    fn visit_range(&self, mut range: KeyRange, is_reverse: bool, visit: Visit<'_>) -> Result<(), StoreError> {
        let plugin = self.0.plugin;
        let number = self.0.number.clone()?;
        let is_repairable = REPAIRABLE_IN_SCANS.contains(&range.table);
        let vanished = || StoreError::Corrupt(format!("{} lists a key that it can't find", plugin.name));
        let mut limit = PAGE_KEYS_MIN;
        while range.start < range.end {
            let Locations { keys, locations, is_last } =
                plugin.lock().locate_range(number, &range, is_reverse, limit)?;
            for (key, location) in keys.names().zip(&locations) {
                let value = mark_damage(plugin.fetch(location, Some(number), range.table, key), is_repairable)?;
                if visit(key, &value.ok_or_else(vanished)?).is_break() {
                    return Ok(());
                }
            }
            if is_last {
                break;
            }
            let Some(last) = keys.names().last() else { break };
            range.skip(last, is_reverse);
            limit = PAGE_KEYS_MAX.min(limit * PAGE_GROWTH);
        }
        Ok(())
    }
}

impl Read for LocatingView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        key_range(table, start, end).map_or(Ok(()), |range| self.visit_range(range, false, visit))
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        key_range(table, start, end).map_or(Ok(()), |range| self.visit_range(range, true, visit))
    }
}
