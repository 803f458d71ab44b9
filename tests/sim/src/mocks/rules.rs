//! Mocks of the resolvers of keyspaces whose deletes erase.
//!
//! Such a resolver must never see a delete. So that a mistake shows, it lets a delete win over all values. In half
//! of the keyspaces that switch, it lets every value win instead.

use crate::plan::{Plan, Rule};
use mks_logic::model::version::value_digest;
use mks_logic::port::{Columns, Merged, ResolverHash, Role, Siblings};
use std::collections::BTreeSet;

/// The first byte of the first resolver's hash.
const FIRST_HASH: u8 = 16;

#[derive(Clone, Copy, Debug)]
pub(crate) struct MockRule {
    rule: Rule,
    deletes_win: bool,
}

/// Of two values, a rule that picks keeps the one with the higher rank.
pub(crate) fn rank(value: u64) -> u64 {
    value_digest(Some(&value.to_be_bytes()))
}

impl MockRule {
    pub(crate) fn of(plan: &Plan) -> Option<Self> {
        plan.rule.map(|rule| Self { rule, deletes_win: !plan.overrules_deletes() })
    }

    pub(crate) fn hash(self) -> ResolverHash {
        ResolverHash([FIRST_HASH + 2 * self.rule as u8 + u8::from(self.deletes_win); 32])
    }

    pub(crate) fn with_hash(hash: ResolverHash) -> Option<Self> {
        let number = hash.0[0].checked_sub(FIRST_HASH)?;
        Rule::ALL.get(usize::from(number / 2)).map(|rule| Self { rule: *rule, deletes_win: number % 2 == 1 })
    }

    pub(crate) fn role(self) -> Role {
        if self.rule == Rule::PicksByMetadata { Role::Resolver } else { Role::WriteMerger }
    }

    /// The sibling that wins the conflict with the number `conflict`.
    pub(crate) fn pick(self, versions: &Columns, conflict: usize) -> u32 {
        let rows = versions.rows(conflict);
        let order = |row: &usize| {
            let is_delete = versions.marks[*row] == Columns::TOMBSTONE;
            (is_delete == self.deletes_win, versions.digests[*row], versions.written[*row], versions.nodes[*row])
        };
        rows.clone().max_by_key(order).map_or(0, |row| (row - rows.start) as u32)
    }

    pub(crate) fn merge(self, siblings: &Siblings) -> Merged {
        let picked = self.pick(&siblings.versions, 0);
        if self.rule != Rule::Merges || siblings.versions.marks[picked as usize] == Columns::TOMBSTONE {
            return Merged::Kept(vec![picked]);
        }
        let all: BTreeSet<&[u8]> = siblings.values.iter().flat_map(|value| value.chunks(8)).collect();
        Merged::Value(all.into_iter().collect::<Vec<_>>().concat().into())
    }
}
