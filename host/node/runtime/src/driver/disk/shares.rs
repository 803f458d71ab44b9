//! Divides the plugin work of a group commit among its keyspaces.
//!
//! One call of a resolver decides the conflicts of all keyspaces that use it, so the call itself names no keyspace.

use crate::observe::traffic::PluginWork;
use mks_logic::index::digest::key_hash;
use mks_logic::model::id::{Key, KeyspaceId};
use mks_logic::port::Role;
use std::collections::BTreeMap;
use std::time::Duration;

/// Divides the `time` of one plugin among the keyspaces of its `writes`: by conflicts, or by writes if there were none.
///
/// `conflicts` has the hash of each key that the plugin got as a conflict, in the form in which the plugin got the key.
pub(super) fn divide<'a>(
    writes: impl Iterator<Item = (&'a Key, Role)> + Clone,
    partition_bits: u8,
    conflicts: &[u64],
    time: Duration,
) -> Vec<(KeyspaceId, PluginWork)> {
    let mut keyspaces = writes.clone().map(|(key, _)| key.keyspace);
    let Some(first) = keyspaces.next() else { return Vec::new() };
    if keyspaces.all(|keyspace| keyspace == first) {
        return vec![(first, PluginWork { conflicts: conflicts.len() as u64, concurrent_writes: 0, time })];
    }
    let mut weights: BTreeMap<KeyspaceId, u32> = BTreeMap::new();
    let mut count = |keyspace| *weights.entry(keyspace).or_default() += 1;
    if conflicts.is_empty() {
        writes.for_each(|(key, _)| count(key.keyspace));
    } else {
        let hash = |key: &Key, role| match role {
            Role::Resolver => key_hash(&key.engine_key(partition_bits)),
            _ => key_hash(&[&key.partition_key[..], &key.sort_key[..]].concat()),
        };
        let by_hash: BTreeMap<_, _> = writes.map(|(key, role)| (hash(key, role), key.keyspace)).collect();
        conflicts.iter().filter_map(|hash| by_hash.get(hash).copied()).for_each(count);
    }
    let all: u32 = weights.values().sum();
    let work = |weight: u32| PluginWork {
        conflicts: if conflicts.is_empty() { 0 } else { weight.into() },
        concurrent_writes: 0,
        time: time * weight / all,
    };
    weights.into_iter().map(|(keyspace, weight)| (keyspace, work(weight))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(role: Role, conflicts: impl Fn(&[Key]) -> Vec<u64>) -> Vec<(u32, u64, u128)> {
        let key = |(keyspace, name): (u32, &'static str)| Key {
            keyspace: KeyspaceId(keyspace),
            partition_key: name.into(),
            sort_key: "s".into(),
        };
        let keys = [(1, "a"), (1, "b"), (1, "c"), (2, "d")].map(key);
        let shares = divide(keys.iter().map(|key| (key, role)), 8, &conflicts(&keys), Duration::from_millis(8));
        shares.into_iter().map(|(keyspace, work)| (keyspace.0, work.conflicts, work.time.as_millis())).collect()
    }

    #[test]
    fn a_keyspace_without_conflicts_gets_no_share_of_a_shared_resolver() {
        assert_eq!(shares(Role::Resolver, |keys| vec![key_hash(&keys[3].engine_key(8))]), [(2, 1, 8)]);
        assert_eq!(shares(Role::WriteMerger, |_| vec![key_hash(b"as"), key_hash(b"ds")]), [(1, 1, 4), (2, 1, 4)]);
    }

    #[test]
    fn the_time_of_a_shared_data_type_is_divided_by_writes() {
        assert_eq!(shares(Role::DataType, |_| Vec::new()), [(1, 0, 6), (2, 0, 2)]);
    }
}
