//! Native stand-ins for the resolver components, and the ways in which a component may fail.

use crate::types;
use bytes::Bytes;
use mks_logic::model::id::Dot;
use mks_logic::model::time::Hlc;
use mks_logic::port::{
    Columns, DataTypes, Merged, NewState, Resolve, ResolveError, ResolverHash, Siblings, TypeError, Verdict,
};
use mks_logic::replica::shadow::{Findings, Trial};
use std::collections::BTreeSet;

/// The code of last-write-wins.
pub const LWW_CODE: ResolverHash = ResolverHash([1; 32]);
/// The code that keeps all siblings.
pub const KEEP_CODE: ResolverHash = ResolverHash([2; 32]);

/// The code that merges for readers: a merged value is all values, one after the other.
pub const UNION_CODE: ResolverHash = ResolverHash([5; 32]);
/// The code by which owners join values: each number once, in order. A delete is for good.
pub const JOIN_CODE: ResolverHash = ResolverHash([6; 32]);

/// The code that shadows the keyspace in runs where code is uploaded. It decides nothing, so it may do anything.
pub const RIVAL_CODE: ResolverHash = ResolverHash([9; 32]);
/// All that it says where it shadows a data type.
const RIVAL: Bytes = Bytes::from_static(b"rival");

/// The other version of a code: it does the same, and has another hash.
#[must_use]
pub const fn rebuilt(code: ResolverHash) -> ResolverHash {
    ResolverHash([code.0[0] ^ REBUILT; 32])
}

/// The first version of a code.
const fn first(code: ResolverHash) -> ResolverHash {
    ResolverHash([code.0[0] & !REBUILT; 32])
}

/// What tells two versions apart.
const REBUILT: u8 = 0x80;

/// What the resolver of one node does.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Rules {
    /// It settles.
    #[default]
    Work,
    /// Every call traps.
    Trap,
    /// Every call runs out of its budget.
    Budget,
    /// Every answer names a row that is not there.
    Nonsense,
    /// One verdict too few.
    Short,
    /// It keeps the first write instead of the last: only a mutation does this, and a rival.
    Wrong,
}

impl Rules {
    /// The ways to fail that a node must live with.
    pub const FAILURES: [Self; 4] = [Self::Trap, Self::Budget, Self::Nonsense, Self::Short];
}

/// Asks a rival about a conflict that was settled: it fails in any way, or settles otherwise.
pub fn rehearse(trial: &Trial) {
    let how = trial.bytes() % (1 + Rules::FAILURES.len());
    let rules = Rules::FAILURES.get(how).copied().unwrap_or(Rules::Wrong);
    let Findings { conflicts, differs, samples, failure } = trial.run(&rules, &rules);
    let fits = conflicts == trial.conflicts() && differs <= conflicts && samples.len() as u64 <= differs;
    assert!(fits && failure.is_some() == (rules != Rules::Wrong), "{rules:?}: {trial:?}");
}

impl Resolve for Rules {
    fn settle(&self, resolver: ResolverHash, conflicts: &Columns) -> Result<Vec<Verdict>, ResolveError> {
        let resolver = first(resolver);
        if ![LWW_CODE, KEEP_CODE, RIVAL_CODE].contains(&resolver) {
            return Err(ResolveError::Unknown(resolver));
        }
        let keep = |i: usize| {
            let rows = conflicts.rows(i);
            let start = rows.start;
            let stamp = |row: &usize| {
                (conflicts.written[*row], conflicts.marks[*row], conflicts.nodes[*row], conflicts.digests[*row])
            };
            let kept = if *self == Self::Wrong { rows.min_by_key(stamp) } else { rows.max_by_key(stamp) };
            Verdict::Keep((kept.unwrap_or(start) - start) as u32)
        };
        let all = 0..conflicts.len();
        match self {
            Self::Work if resolver == KEEP_CODE => Ok(all.map(|_| Verdict::KeepAll).collect()),
            Self::Work | Self::Wrong => Ok(all.map(keep).collect()),
            Self::Trap => Err(ResolveError::Failed("it was told to trap".into())),
            Self::Budget => Err(ResolveError::Failed("out of budget".into())),
            Self::Nonsense => Ok(all.map(|i| Verdict::Keep(conflicts.rows(i).len() as u32)).collect()),
            Self::Short => Ok(all.skip(1).map(keep).collect()),
        }
    }

    fn has(&self, resolver: ResolverHash) -> bool {
        [LWW_CODE, KEEP_CODE, JOIN_CODE].contains(&first(resolver))
    }

    fn merge(&self, resolver: ResolverHash, siblings: &Siblings) -> Result<Merged, ResolveError> {
        let resolver = first(resolver);
        if ![UNION_CODE, JOIN_CODE, RIVAL_CODE].contains(&resolver) {
            return Err(ResolveError::Unknown(resolver));
        }
        match self {
            Self::Wrong if resolver != UNION_CODE => Ok(Merged::Kept(vec![0])),
            Self::Work if resolver == JOIN_CODE => Ok(joined(siblings)),
            Self::Work | Self::Wrong => Ok(Merged::Value(siblings.values.concat().into())),
            Self::Trap => Err(ResolveError::Failed("it was told to trap".into())),
            Self::Budget => Err(ResolveError::Failed("out of budget".into())),
            Self::Nonsense => Ok(Merged::Kept(vec![siblings.values.len() as u32])),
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

impl Rules {
    /// A data type fails as a resolver does; what is nonsense there is none here. `Ok(true)`: it is the rival, and has
    /// an answer of its own.
    fn is_rival(self, data_type: ResolverHash) -> Result<bool, TypeError> {
        let is_rival = data_type == RIVAL_CODE;
        let fails = matches!(self, Self::Trap | Self::Budget) || (is_rival && self != Self::Wrong);
        if fails { Err(TypeError::Failed("it was told to".into())) } else { Ok(is_rival) }
    }
}

impl DataTypes for Rules {
    fn apply(
        &self,
        data_type: ResolverHash,
        (dot, _): (Dot, Hlc),
        states: &[Bytes],
        operation: &Bytes,
    ) -> Result<NewState, TypeError> {
        if self.is_rival(data_type)? {
            return Ok(NewState { state: RIVAL, reply: None });
        }
        types::apply(first(data_type), dot, states, operation)
    }

    fn join(&self, data_type: ResolverHash, states: &[Bytes]) -> Result<Bytes, TypeError> {
        if self.is_rival(data_type)? { Ok(RIVAL) } else { types::join(first(data_type), states) }
    }

    fn view(&self, data_type: ResolverHash, states: &[Bytes], _: &Bytes) -> Result<Bytes, TypeError> {
        if self.is_rival(data_type)? { Ok(RIVAL) } else { types::view(first(data_type), states) }
    }
}
