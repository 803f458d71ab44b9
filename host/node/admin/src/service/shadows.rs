//! Reports example conflicts: those that this node has seen most recently, and those on which a shadow resolver
//! under test disagrees with the active resolver.

use mks_logic::cluster::State;
use mks_logic::cluster::access::Right;
use mks_logic::port::ResolverHash;
use mks_logic::replica::shadow::{ReplayReport, Sample, SampleValue, SampleVersion};
use mks_proto::v1::{Conflict, ListConflictsResponse, PluginShadow, ShadowSample, ShadowValue, ShadowVersion};
use mks_registry::Shadows;
use mks_runtime::observe::traffic::Conflicts;
use mks_runtime::security::Caller;

/// The keyspaces that are testing `plugin` as a shadow, with the conflicts on which it and the active resolver
/// disagree.
pub(super) fn shadow_reports(shadows: &Shadows, state: &State, plugin: ResolverHash) -> Vec<PluginShadow> {
    let settings = state.shadowed().into_iter().filter(|(_, shadow)| shadow.plugin == plugin);
    let of = |(id, shadow): (_, mks_logic::cluster::Shadow)| {
        let keyspace = state.keyspaces.get(&id)?;
        // Use an empty report if this node has no test results yet for the shadow resolver.
        let page = shadows.report(id).filter(|page| page.shadow.is_like(&shadow));
        let ReplayReport { stats, failure, samples, .. } = page.unwrap_or_else(|| ReplayReport::new(shadow));
        Some(PluginShadow {
            keyspace: keyspace.name.clone(),
            beside: keyspace.resolver.clone(),
            runs: shadow.runs,
            conflicts: stats.conflicts,
            differs: stats.differs,
            failures: stats.failures,
            dropped: stats.dropped,
            failure: failure.unwrap_or_default(),
            samples: samples.into_iter().map(sample).collect(),
        })
    };
    settings.filter_map(of).collect()
}

/// This node's recent conflicts. They contain keys and values, so the caller gets only those of keyspaces that it may
/// read.
pub(super) fn conflicts(conflicts: &Conflicts, caller: &Caller) -> ListConflictsResponse {
    let state = caller.state();
    let permit = caller.permit(&state);
    let conflict = |found: Sample| {
        let keyspace = state.keyspaces.get(&found.key.keyspace)?;
        let ShadowSample { at_ms, partition_key, sort_key, versions, versions_all, value, .. } = sample(found);
        permit.shows(Right::Read, &keyspace.name).then(|| {
            let resolver = keyspace.resolver.clone();
            let keyspace = keyspace.name.clone();
            Conflict { keyspace, resolver, at_ms, partition_key, sort_key, versions, versions_all, value }
        })
    };
    ListConflictsResponse { conflicts: conflicts.latest().into_iter().filter_map(conflict).collect() }
}

fn sample(sample: Sample) -> ShadowSample {
    let Sample { key, versions, versions_all, active, shadow, at_ms } = sample;
    ShadowSample {
        at_ms,
        partition_key: key.partition_key,
        sort_key: key.sort_key,
        versions: versions.into_iter().map(version).collect(),
        versions_all: u32::try_from(versions_all).unwrap_or(u32::MAX),
        value: active.map(value),
        shadow_value: shadow.map(value),
    }
}

fn version(version: SampleVersion) -> ShadowVersion {
    ShadowVersion {
        node: version.dot.node.0,
        incarnation: version.dot.incarnation.0,
        counter: version.dot.counter,
        written: version.written,
        size: version.size,
        tombstone: version.tombstone,
        digest: version.digest,
        kept: version.active,
        shadow_keeps: version.shadow,
    }
}

fn value(SampleValue { bytes, head }: SampleValue) -> ShadowValue {
    ShadowValue { bytes: bytes as u64, head }
}
