//! Calls a keyspace's resolver on concurrent versions, for group commits and for reads.

use super::MergeStats;
use super::working_copy::WorkingCopy;
use crate::index::digest;
use crate::index::metadata::Row;
use crate::model::id::Key;
use crate::model::record::Record;
use crate::model::version::{Version, value_digest};
use crate::port::{Columns, Merged, Policy, Resolve, ResolveError, ResolverHash, Role, Siblings, Verdict};
use crate::protocol::job::WriteJob;
use crate::protocol::message::Refused;
use crate::replica::ports::Ports;
use crate::replica::shadow::ShadowCollector;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// Resolves the conflicts of a group commit. A resolver that needs only metadata is called once for all its conflicts.
/// A resolver that needs values is called once for each conflict.
pub(super) fn resolve_conflicts(
    ports: Ports<'_>,
    jobs: &[WriteJob],
    working_copies: &mut [WorkingCopy],
    collector: &mut ShadowCollector<'_>,
) -> MergeStats {
    let mut stats = MergeStats::default();
    let mut by_resolver: BTreeMap<ResolverHash, (Columns, Vec<&mut WorkingCopy>)> = BTreeMap::new();
    let records = working_copies.len();
    for copy in working_copies.iter_mut().filter(|copy| copy.failed.is_none() && copy.live.len() > 1) {
        if copy.policy.role == Role::WriteMerger {
            let key = &copy.key.clone();
            stats.conflicts += 1;
            stats.unresolved += u64::from(!copy.resolve_by_value(ports, key, &jobs[copy.first].key, collector));
        }
        if copy.policy.role != Role::Resolver {
            copy.limit_siblings();
            continue;
        }
        let (columns, conflicts) = by_resolver
            .entry(copy.policy.resolver)
            .or_insert_with(|| (Columns::with_capacity(records), Vec::with_capacity(records)));
        describe(copy.live.iter().map(|c| c.row), columns);
        columns.keys.push(digest::key_hash(&copy.key));
        conflicts.push(copy);
    }
    for (resolver, (columns, conflicts)) in by_resolver {
        stats.conflicts += conflicts.len() as u64;
        let verdicts = verdicts(ports.resolve, resolver, &columns);
        for (i, copy) in conflicts.into_iter().enumerate() {
            let verdict = match &verdicts {
                Ok(verdicts) => verdicts.as_ref().map(|v| v[i]),
                Err(refused) => {
                    copy.failed = Some(*refused);
                    continue;
                }
            };
            if let Some(verdict) = verdict {
                let rows = copy.live.iter().map(|c| c.row);
                collector.add_by_metadata(&jobs[copy.first].key, resolver, verdict, |columns| describe(rows, columns));
            }
            match verdict {
                Some(Verdict::Keep(row)) => copy.keep(row as usize),
                Some(Verdict::KeepAll) => {}
                None => stats.unresolved += 1,
            }
            copy.limit_siblings();
        }
    }
    stats
}

/// Calls the conflict resolver plugin, and returns its verdicts. Returns `None` if the plugin is unavailable, fails or
/// returns invalid verdicts; all siblings are then kept.
///
/// # Errors
/// `Refused::Busy` if this node lacks the capacity to run the plugin now. The conflicting writes may succeed on a
/// retry.
fn verdicts(resolve: &dyn Resolve, resolver: ResolverHash, columns: &Columns) -> Result<Option<Vec<Verdict>>, Refused> {
    if resolver == ResolverHash::NONE {
        return Ok(None);
    }
    match resolve.resolve(resolver, columns) {
        Ok(verdicts) => Ok(columns.fits(&verdicts).then_some(verdicts)),
        Err(ResolveError::NoSpace(_)) => Err(Refused::Busy),
        Err(_) => Ok(None),
    }
}

fn describe(rows: impl Iterator<Item = Row>, columns: &mut Columns) {
    for row in rows {
        columns.row(row.dot, row.written.0, row.size, row.tombstone, row.digest);
    }
    columns.close();
}

/// Merges the records that several owners returned for a read, and drops superseded versions. A resolver that needs
/// only metadata then resolves any remaining conflict.
#[must_use]
pub fn merge(resolve: &dyn Resolve, policy: Policy, records: impl IntoIterator<Item = Record>) -> Record {
    let mut records = records.into_iter();
    let mut merged = records.next().unwrap_or_default();
    records.for_each(|record| merged.merge(record));
    if merged.versions().len() > 1 && policy.role == Role::Resolver {
        let mut columns = Columns::default();
        describe(merged.versions().iter().map(Row::of), &mut columns);
        if let Ok(Some(verdicts)) = verdicts(resolve, policy.resolver, &columns)
            && let [Verdict::Keep(row)] = &verdicts[..]
        {
            merged.keep(*row as usize, policy.causal);
        }
    }
    merged
}

/// Converts the versions of one key into the input of a value resolver.
#[must_use]
pub fn siblings(key: &Key, versions: &[Version]) -> Siblings {
    let mut columns = Columns::default();
    describe(versions.iter().map(Row::of), &mut columns);
    let key = [&key.partition_key[..], &key.sort_key[..]].concat().into();
    let values = versions.iter().map(|version| version.value.clone().unwrap_or_default()).collect();
    Siblings { key, versions: columns, values }
}

/// Applies a resolver's output to the siblings. A merged value gets the siblings' latest timestamp and earliest expiry.
/// An invalid output leaves the siblings unchanged.
#[must_use]
pub fn resolved(versions: Vec<Version>, merged: Merged) -> Vec<Version> {
    match merged {
        Merged::Value(value) => {
            let latest = versions.iter().max_by_key(|version| version.timestamp()).cloned();
            let ends = versions.iter().map(|version| version.expires_ms).filter(|ends| *ends > 0).min();
            let digest = value_digest(Some(&value));
            let merge = |latest| Version { value: Some(value), digest, expires_ms: ends.unwrap_or(0), ..latest };
            latest.map(merge).into_iter().collect()
        }
        Merged::Kept(rows) => {
            let kept: Option<Vec<Version>> = rows.iter().map(|row| versions.get(*row as usize).cloned()).collect();
            kept.filter(|kept| !kept.is_empty()).unwrap_or(versions)
        }
    }
}
