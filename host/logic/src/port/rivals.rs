//! Passes the versions of one key to a resolver that sees values.

use super::{Columns, Merged, Policy, Resolve, ResolveError, ResolverHash, Siblings};
use crate::model::erasure;
use crate::model::id::Key;
use crate::model::kind::KeyspaceKind;
use crate::model::version::Version;
use alloc::vec::Vec;

/// Converts the versions of one key into the input of a value resolver.
#[must_use]
pub fn siblings(key: &Key, versions: &[Version]) -> Siblings {
    let mut columns = Columns::default();
    for version in versions {
        let size = version.value_bytes() as u32;
        columns.row(version.dot, version.written.0, size, version.is_tombstone(), version.digest);
    }
    columns.close();
    let key = [&key.partition_key[..], &key.sort_key[..]].concat().into();
    let values = versions.iter().map(|version| version.value.clone().unwrap_or_default()).collect();
    Siblings { key, versions: columns, values }
}

pub(crate) fn kept(versions: &[Version], rows: &[u32]) -> Vec<Version> {
    rows.iter().filter_map(|row| versions.get(*row as usize).cloned()).collect()
}

/// The versions of a read that take two calls: a delete from before deletes began to erase is judged without the values
/// that have followed it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TwoConflicts {
    key: Key,
    old: Vec<Version>,
    later: Vec<Version>,
}

impl TwoConflicts {
    /// `None` if one call decides between the `rivals`.
    pub(crate) fn of(policy: Policy, key: &Key, rivals: &[Version]) -> Option<Self> {
        let deletes =
            rivals.iter().filter(|version| version.is_tombstone() && policy.kind == KeyspaceKind::ErasingResolver);
        let deleted = deletes.map(|delete| delete.written).max()?;
        let (old, later): (Vec<_>, Vec<_>) = rivals.iter().cloned().partition(|version| version.written <= deleted);
        (!later.is_empty()).then(|| Self { key: key.clone(), old, later })
    }

    pub(crate) fn bytes(&self) -> usize {
        self.old.iter().chain(&self.later).map(Version::value_bytes).sum()
    }

    /// Returns the rivals of the last call, and its verdict.
    pub(crate) fn merge(
        &self,
        resolve: &dyn Resolve,
        resolver: ResolverHash,
    ) -> (Vec<Version>, Result<Merged, ResolveError>) {
        let Self { key, old, later } = self;
        let undecided = |error| ([&old[..], later].concat(), Err(error));
        let survivors = match resolve.merge(resolver, &siblings(key, old)) {
            Ok(verdict) if !verdict.fits(old.len()) => return undecided(ResolveError::Unknown(resolver)),
            Ok(Merged::Value(value)) => alloc::vec![erasure::merged(old, value)],
            Ok(Merged::Kept(rows)) => kept(old, &rows),
            Err(error) => return undecided(error),
        };
        let mut rivals: Vec<_> = survivors.iter().chain(later).filter(|one| !one.is_tombstone()).cloned().collect();
        rivals.sort_by_key(|version| version.dot);
        let verdict = match &rivals[..] {
            [_] => Ok(Merged::Kept(alloc::vec![0])),
            rivals => resolve.merge(resolver, &siblings(key, rivals)),
        };
        (rivals, verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::time::Hlc;
    use crate::port::Role;
    use crate::testing::{FakeResolver, WORDS_PLUGIN, key, version};

    #[test]
    fn an_old_delete_is_judged_without_the_values_that_follow_it() {
        let policy = Policy::new(KeyspaceKind::ErasingResolver, WORDS_PLUGIN, Role::WriteMerger);
        let values = [Some("deleted"), None, Some("eggs"), Some("milk")];
        let rivals: Vec<Version> =
            values.into_iter().zip(1..).map(|(value, at)| version(1, at, Hlc(at), value)).collect();
        assert_eq!(TwoConflicts::of(policy, &key("k"), &rivals[..2]), None);
        let conflicts = TwoConflicts::of(policy, &key("k"), &rivals).unwrap();
        let merged = Ok(Merged::Value("eggs milk".into()));
        assert_eq!(conflicts.merge(&FakeResolver::Work, WORDS_PLUGIN), (rivals[2..].to_vec(), merged));
        assert!(matches!(conflicts.merge(&FakeResolver::Fail, WORDS_PLUGIN), (all, Err(_)) if all == rivals));
    }
}
