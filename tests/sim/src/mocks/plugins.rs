//! Native mocks of the resolver and data type plugins, with the ways in which a plugin can fail.

use super::data_types::{self, SET_PLUGIN};
use super::rules::MockRule;
use bytes::Bytes;
use mks_logic::model::id::Dot;
use mks_logic::model::time::Hlc;
use mks_logic::port::{
    Columns, DataTypes, Edit, Merged, NewState, Resolve, ResolveError, ResolverHash, Siblings, TypeError, Verdict,
};
use mks_logic::replica::shadow::{Findings, Replay};
use std::collections::BTreeSet;

/// The last-write-wins resolver.
pub const LWW_PLUGIN: ResolverHash = ResolverHash([1; 32]);
/// The hash of the mock resolver that keeps all siblings.
pub const KEEP_PLUGIN: ResolverHash = ResolverHash([2; 32]);

/// The resolver that merges on reads. The merged value is the concatenation of all siblings.
pub const UNION_PLUGIN: ResolverHash = ResolverHash([5; 32]);
/// Identifies the mock conflict resolver that merges on writes. That resolver treats values as sets of numbers, and
/// returns their sorted union. It keeps a deleted key deleted.
pub const JOIN_PLUGIN: ResolverHash = ResolverHash([6; 32]);

/// The hash of the mock shadow plugin. A shadow runs beside the real plugin only for comparison, so a shadow's wrong
/// results must do no harm.
pub const SHADOW_PLUGIN: ResolverHash = ResolverHash([9; 32]);
/// The fixed bytes that the mock shadow plugin returns from any CRDT call. A shadow plugin runs beside the real plugin
/// only for comparison.
const SHADOW_OUTPUT: Bytes = Bytes::from_static(b"rival");

/// Each mock plugin has two versions that behave identically. Given the hash of one, returns the hash of the other.
#[must_use]
pub const fn other_version(plugin: ResolverHash) -> ResolverHash {
    ResolverHash([plugin.0[0] ^ VERSION_BIT; 32])
}

/// Each mock plugin has two versions. Given the hash of either version, returns the hash of the first version.
const fn first_version(plugin: ResolverHash) -> ResolverHash {
    ResolverHash([plugin.0[0] & !VERSION_BIT; 32])
}

/// Each mock plugin has two versions. This bit distinguishes their hashes.
const VERSION_BIT: u8 = 0x80;

/// The mock plugins of one simulated node. Each variant is one way to work or to fail.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum MockPlugins {
    #[default]
    Healthy,
    /// Every plugin call fails with a WebAssembly trap.
    Trap,
    /// Every plugin call exceeds its execution budget.
    Budget,
    /// The conflict resolver always selects a sibling that does not exist.
    BadIndex,
    /// The conflict resolver always returns an incomplete result.
    Short,
    /// The conflict resolver wrongly keeps the earliest write instead of the latest. Used by one injected bug and by
    /// the shadow plugin.
    Wrong,
    /// Healthy, but no data type trims its states. This is a deliberate bug.
    Untrimmed,
    /// Healthy, but an expired set forgets its removals. This is a deliberate bug.
    Forgetful,
    /// Healthy, but an imported state keeps its dots. This is a deliberate bug.
    Unrestated,
}

impl MockPlugins {
    /// The plugin failures that a node must tolerate.
    pub const FAILURES: [Self; 4] = [Self::Trap, Self::Budget, Self::BadIndex, Self::Short];
}

/// Tests the report that compares a shadow plugin with the real plugin. Runs a mock shadow that fails or returns wrong
/// results, and asserts that the report is consistent.
pub fn run_shadow(replay: &Replay) {
    let how = replay.bytes() % (1 + MockPlugins::FAILURES.len());
    let plugins = MockPlugins::FAILURES.get(how).copied().unwrap_or(MockPlugins::Wrong);
    let Findings { conflicts, differs, samples, failure } = replay.run(&plugins, &plugins);
    let fits = conflicts == replay.conflicts() && differs <= conflicts && samples.len() as u64 <= differs;
    assert!(fits && failure.is_some() == (plugins != MockPlugins::Wrong), "{plugins:?}: {replay:?}");
}

impl Resolve for MockPlugins {
    fn resolve(&self, resolver: ResolverHash, conflicts: &Columns) -> Result<Vec<Verdict>, ResolveError> {
        let resolver = first_version(resolver);
        let rule = MockRule::with_hash(resolver);
        if rule.is_none() && ![LWW_PLUGIN, KEEP_PLUGIN, SHADOW_PLUGIN].contains(&resolver) {
            return Err(ResolveError::Unknown(resolver));
        }
        let keep = |i: usize| {
            let rows = conflicts.rows(i);
            let start = rows.start;
            let rank = |row: &usize| {
                (conflicts.written[*row], conflicts.marks[*row], conflicts.nodes[*row], conflicts.digests[*row])
            };
            let kept = if *self == Self::Wrong { rows.min_by_key(rank) } else { rows.max_by_key(rank) };
            Verdict::Keep(rule.map_or((kept.unwrap_or(start) - start) as u32, |rule| rule.pick(conflicts, i)))
        };
        let all = 0..conflicts.len();
        match self {
            Self::Healthy | Self::Untrimmed | Self::Forgetful | Self::Unrestated if resolver == KEEP_PLUGIN => {
                Ok(all.map(|_| Verdict::KeepAll).collect())
            }
            Self::Healthy | Self::Untrimmed | Self::Forgetful | Self::Unrestated | Self::Wrong => {
                Ok(all.map(keep).collect())
            }
            Self::Trap => Err(ResolveError::Failed("injected trap".into())),
            Self::Budget => Err(ResolveError::Failed("out of budget".into())),
            Self::BadIndex => Ok(all.map(|i| Verdict::Keep(conflicts.rows(i).len() as u32)).collect()),
            Self::Short => Ok(all.skip(1).map(keep).collect()),
        }
    }

    fn has(&self, resolver: ResolverHash) -> bool {
        let resolver = first_version(resolver);
        [LWW_PLUGIN, KEEP_PLUGIN, JOIN_PLUGIN].contains(&resolver) || MockRule::with_hash(resolver).is_some()
    }

    fn merge(&self, resolver: ResolverHash, siblings: &Siblings) -> Result<Merged, ResolveError> {
        let resolver = first_version(resolver);
        match MockRule::with_hash(resolver) {
            Some(rule) if *self == Self::Healthy => return Ok(rule.merge(siblings)),
            None if ![UNION_PLUGIN, JOIN_PLUGIN, SHADOW_PLUGIN].contains(&resolver) => {
                return Err(ResolveError::Unknown(resolver));
            }
            _ => {}
        }
        match self {
            Self::Wrong if resolver != UNION_PLUGIN => Ok(Merged::Kept(vec![0])),
            Self::Healthy | Self::Untrimmed | Self::Forgetful | Self::Unrestated if resolver == JOIN_PLUGIN => {
                Ok(joined(siblings))
            }
            Self::Healthy | Self::Untrimmed | Self::Forgetful | Self::Unrestated | Self::Wrong => {
                Ok(Merged::Value(siblings.values.concat().into()))
            }
            Self::Trap => Err(ResolveError::Failed("injected trap".into())),
            Self::Budget => Err(ResolveError::Failed("out of budget".into())),
            Self::BadIndex => Ok(Merged::Kept(vec![siblings.values.len() as u32])),
            Self::Short => Ok(Merged::Kept(Vec::new())),
        }
    }
}

fn joined(siblings: &Siblings) -> Merged {
    if let Some(deleted) = siblings.versions.marks.iter().position(|mark| *mark == Columns::TOMBSTONE) {
        return Merged::Kept(vec![deleted as u32]);
    }
    let all: BTreeSet<&[u8]> = siblings.values.iter().flat_map(|value| value.chunks(8)).collect();
    Merged::Value(all.into_iter().collect::<Vec<_>>().concat().into())
}

impl MockPlugins {
    /// Returns whether `data_type` is the shadow plugin, which runs beside the real plugin only for comparison.
    ///
    /// # Errors
    /// Returns an injected fault. `Trap` and `Budget` always fail, `Wrong` never fails, and the other variants fail
    /// only for the shadow plugin.
    fn is_shadow(self, data_type: ResolverHash) -> Result<bool, TypeError> {
        let is_shadow = data_type == SHADOW_PLUGIN;
        let fails = matches!(self, Self::Trap | Self::Budget) || (is_shadow && self != Self::Wrong);
        if fails { Err(TypeError::Failed("injected fault".into())) } else { Ok(is_shadow) }
    }
}

impl DataTypes for MockPlugins {
    fn apply(
        &self,
        data_type: ResolverHash,
        (dot, _): (Dot, Hlc),
        states: &[Bytes],
        operation: &Bytes,
    ) -> Result<NewState, TypeError> {
        if self.is_shadow(data_type)? {
            return Ok(NewState { state: SHADOW_OUTPUT, reply: None });
        }
        data_types::apply(first_version(data_type), dot, states, operation)
    }

    fn join(&self, data_type: ResolverHash, states: &[Bytes]) -> Result<Bytes, TypeError> {
        if self.is_shadow(data_type)? { Ok(SHADOW_OUTPUT) } else { data_types::join(first_version(data_type), states) }
    }

    fn replacement(&self, data_type: ResolverHash, value: &Bytes) -> Result<Bytes, TypeError> {
        self.is_shadow(data_type).map(|_| [data_types::REPLACE, value].concat().into())
    }

    fn trims(&self, data_type: ResolverHash) -> bool {
        first_version(data_type) == SET_PLUGIN && !matches!(self, Self::Untrimmed)
    }

    fn drop_before(&self, data_type: ResolverHash, state: &Bytes, cutoff: Hlc) -> Result<Bytes, TypeError> {
        self.is_shadow(data_type)?;
        data_types::drop_before(state, cutoff)
    }

    fn keeps_removals(&self, _: ResolverHash) -> bool {
        !matches!(self, Self::Untrimmed)
    }

    fn edit(&self, data_type: ResolverHash, state: &Bytes, edit: Edit) -> Result<Bytes, TypeError> {
        self.is_shadow(data_type)?;
        match (self, edit) {
            (Self::Forgetful, Edit::Expire(_)) => data_types::join(first_version(data_type), &[]),
            (Self::Unrestated, Edit::Restate(..)) => Ok(state.clone()),
            _ => data_types::edit(first_version(data_type), state, edit),
        }
    }

    fn view(&self, data_type: ResolverHash, states: &[Bytes], query: &Bytes) -> Result<Bytes, TypeError> {
        if self.is_shadow(data_type)? {
            return Ok(SHADOW_OUTPUT);
        }
        if *query == data_types::ID_QUERY {
            data_types::id(states)
        } else {
            data_types::view(first_version(data_type), states)
        }
    }
}
