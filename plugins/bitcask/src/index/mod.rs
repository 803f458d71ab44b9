//! The in-memory index: for each table, a sorted map from each key to the place of its value.

mod meter;
mod block;
mod leaf;
mod node;
#[cfg(test)]
mod tests;

use crate::entry::Pointer;
use meter::Meter;
use mks_guest_sdk::engine::Change;
use node::Node;
use std::rc::Rc;

pub(crate) use leaf::Leaf;

/// The number of keys for one call of [`Index::prefetch`]. Their paths fit into the CPU's cache.
pub(crate) const PREFETCH_KEYS: usize = 32;

/// The index of all tables. A clone is a snapshot that shares all unchanged tree nodes. It must only be read.
#[derive(Clone, Debug)]
pub(crate) struct Index {
    tables: Vec<Table>,
    meter: Rc<Meter>,
}

#[derive(Clone, Debug)]
struct Table {
    root: Rc<Node>,
    keys: u64,
}

/// The key at which a walk over all tables continues.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bookmark {
    pub(crate) table: u8,
    pub(crate) key: Vec<u8>,
}

impl Bookmark {
    /// Moves on to `key`, or to the start of the next table.
    pub(crate) fn advance(&mut self, key: Option<Vec<u8>>) {
        self.table += u8::from(key.is_none());
        self.key = key.unwrap_or_default();
    }
}

impl Index {
    pub(crate) fn new(tables: u8) -> Self {
        let meter = Rc::default();
        Self { tables: (0..tables).map(|_| Table { root: Node::empty(&meter), keys: 0 }).collect(), meter }
    }

    pub(crate) fn tables(&self) -> u8 {
        self.tables.len() as u8
    }

    /// Returns the number of keys in each table.
    pub(crate) fn counts(&self) -> impl Iterator<Item = u64> {
        self.tables.iter().map(|table| table.keys)
    }

    /// Returns the number of keys in all tables.
    pub(crate) fn keys(&self) -> u64 {
        self.counts().sum()
    }

    /// Returns the memory of the current index.
    pub(crate) fn bytes(&self) -> u64 {
        self.meter.current.get()
    }

    /// Returns the memory of the current index and of all its snapshots.
    pub(crate) fn bytes_with_views(&self) -> u64 {
        self.meter.total.get()
    }

    pub(crate) fn get(&self, table: u8, key: &[u8]) -> Option<Pointer> {
        self.tables.get(usize::from(table))?.root.get(key)
    }

    /// Loads the paths to the first [`PREFETCH_KEYS`] keys into the CPU's cache.
    ///
    /// A lookup in a large index spends most of its time on cache misses, one after another. Here those of several keys
    /// overlap.
    pub(crate) fn prefetch<'a>(&self, keys: impl Iterator<Item = (u8, &'a [u8])>) {
        let path = |(table, key): (u8, &'a [u8])| Some((&self.tables.get(usize::from(table))?.root, key));
        let mut paths = Vec::with_capacity(PREFETCH_KEYS);
        paths.extend(keys.take(PREFETCH_KEYS).filter_map(path));
        Node::prefetch(paths);
    }

    fn edit<T>(&mut self, table: u8, key: &[u8], edit: impl FnOnce(&mut Leaf) -> T) -> T {
        let Table { root, keys } = &mut self.tables[usize::from(table)];
        Node::edit(root, key, |leaf| {
            *keys -= leaf.len() as u64;
            let result = edit(leaf);
            *keys += leaf.len() as u64;
            result
        })
    }

    /// Applies a change. A put stores `pointer`. Calls `dead` with the key length and pointer of each value that goes.
    pub(crate) fn apply(&mut self, change: Change<'_>, pointer: Pointer, mut dead: impl FnMut(usize, Pointer)) {
        let mut remove_if = |is_removed: bool, key: &[u8], pointer| {
            if is_removed {
                dead(key.len(), pointer);
            }
            is_removed
        };
        match change {
            Change::Put { table, key, .. } => {
                if let Some(before) = self.edit(table, key, |leaf| leaf.insert(key, pointer)) {
                    dead(key.len(), before);
                }
            }
            Change::Delete { table, key } => {
                self.edit(table, key, |leaf| leaf.remove_while(key, |other, old| remove_if(other == key, other, old)));
            }
            Change::DeleteRange { table, start, end } => {
                while let Some(first) = self.first_key(table, start).filter(|first| **first < *end) {
                    self.edit(table, &first, |leaf| {
                        leaf.remove_while(start, |key, old| remove_if(key < end, key, old))
                    });
                }
            }
        }
    }

    fn first_key(&self, table: u8, start: &[u8]) -> Option<Vec<u8>> {
        let mut first = None;
        self.visit(table, start, |key, _| {
            first = Some(key.to_vec());
            false
        });
        first
    }

    /// Adds the keys of a leaf, which must all be greater than the table's keys.
    pub(crate) fn append(&mut self, table: u8, leaf: &Leaf) {
        if leaf.len() > 0 {
            self.edit(table, leaf.first_key(), |last| last.append(leaf));
        }
    }

    /// Visits the leaves from the one whose range holds `start`. Stops and returns false when `visit` returns false.
    /// Only an empty table has an empty leaf.
    pub(crate) fn leaves(&self, table: u8, start: &[u8], mut visit: impl FnMut(&Leaf) -> bool) -> bool {
        self.tables[usize::from(table)].root.leaves_from(start, &mut visit)
    }

    /// Visits the keys from `start` on in ascending order, until `visit` returns false.
    pub(crate) fn visit(&self, table: u8, start: &[u8], mut visit: impl FnMut(&[u8], Pointer) -> bool) {
        self.leaves(table, start, |leaf| leaf.visit(start, &mut visit));
    }

    /// Visits the keys below `end` in descending order, until `visit` returns false.
    pub(crate) fn visit_back(&self, table: u8, end: Option<&[u8]>, mut visit: impl FnMut(&[u8], Pointer) -> bool) {
        self.tables[usize::from(table)].root.leaves_back(end, &mut |leaf| {
            // Front coding can only be read forwards.
            let (mut keys, mut entries) = (Vec::new(), Vec::with_capacity(leaf.len()));
            leaf.visit(&[], |key, pointer| {
                let is_inside = end.is_none_or(|end| key < end);
                if is_inside {
                    entries.push((keys.len()..keys.len() + key.len(), pointer));
                    keys.extend_from_slice(key);
                }
                is_inside
            });
            entries.into_iter().rev().all(|(key, pointer)| visit(&keys[key], pointer))
        });
    }
}
