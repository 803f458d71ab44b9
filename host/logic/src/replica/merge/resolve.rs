//! Calls a keyspace's resolver on the concurrent versions of a group commit.

use super::MergeStats;
use super::reads::{describe, verdicts};
use super::working_copy::WorkingCopy;
use crate::index::digest;
use crate::port::{Columns, ResolverHash, Role, Verdict};
use crate::protocol::job::WriteJob;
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
        if copy.erases() && !copy.begin_erasing(ports, &jobs[copy.first].write.key) {
            stats.unresolved += u64::from(copy.failed.is_none());
            copy.limit_siblings();
            continue;
        }
        if copy.live.len() < 2 {
            continue;
        }
        if copy.policy.role == Role::WriteMerger {
            let key = &copy.key.clone();
            copy.has_verdict = copy.resolve_by_value(ports, key, &jobs[copy.first].write.key, collector);
            stats.conflicts += 1;
            stats.unresolved += u64::from(!copy.has_verdict);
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
                collector
                    .add_by_metadata(&jobs[copy.first].write.key, resolver, verdict, |columns| describe(rows, columns));
            }
            copy.has_verdict = verdict.is_some();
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
