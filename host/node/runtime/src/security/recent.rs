//! A bounded map of recent client activity. Clients choose the keys, so the map must not grow without limit.

use std::collections::BTreeMap;

const ENTRIES_MAX: usize = 1_024;

/// A map that evicts the least recently used half of its entries when it is full.
#[derive(Debug)]
pub(super) struct LruMap<K, V>(BTreeMap<K, LruEntry<V>>);

#[derive(Debug, Default)]
pub(super) struct LruEntry<V> {
    pub(super) value: V,
    /// When this map entry was last used, in Unix milliseconds.
    pub(super) last_ms: u64,
}

impl<K, V> Default for LruMap<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord, V: Default> LruMap<K, V> {
    pub(super) fn touch(&mut self, key: K, now_ms: u64) -> &mut V {
        if self.0.len() >= ENTRIES_MAX && !self.0.contains_key(&key) {
            let mut all: Vec<_> = std::mem::take(&mut self.0).into_iter().collect();
            all.sort_by_key(|(_, used)| used.last_ms);
            self.0.extend(all.drain(ENTRIES_MAX / 2..));
        }
        let used = self.0.entry(key).or_default();
        used.last_ms = now_ms;
        &mut used.value
    }

    pub(super) fn get(&self, key: &K) -> Option<&LruEntry<V>> {
        self.0.get(key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&K, &LruEntry<V>)> {
        self.0.iter()
    }
}

impl<V> LruEntry<V> {
    /// Whether the entry's last use is less than `span_ms` away from `now_ms`. The last use may appear to be in the
    /// future, because the clock can be set back.
    pub(super) const fn is_within(&self, span_ms: u64, now_ms: u64) -> bool {
        now_ms.abs_diff(self.last_ms) < span_ms
    }
}
