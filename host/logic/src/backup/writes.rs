//! Chooses what a restore writes for one record of a backup.

use crate::cluster::{Keyspace, KeyspaceKind};
use crate::model::lineage;
use crate::model::record::Record;
use crate::model::version::{Version, value_digest};
use crate::port::DataTypes;
use crate::protocol::error::OpError;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// What becomes of concurrent writes of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ConflictMode {
    LastWriteWins,
    /// Another resolver decides, in a plain keyspace.
    Resolved,
    /// They become siblings, in a causal keyspace.
    Siblings,
    /// A data type joins them, in a causal keyspace.
    Joined,
    /// There are none, in a linearizable keyspace.
    Paxos,
}

impl ConflictMode {
    fn of(keyspace: &Keyspace) -> Self {
        match keyspace.kind {
            KeyspaceKind::Linearizable => Self::Paxos,
            KeyspaceKind::Causal if keyspace.typed() => Self::Joined,
            KeyspaceKind::Causal => Self::Siblings,
            KeyspaceKind::Plain if keyspace.is_last_write_wins() => Self::LastWriteWins,
            KeyspaceKind::Plain => Self::Resolved,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Write {
    /// `None` for a delete.
    pub(super) value: Option<Bytes>,
    /// In Unix milliseconds. Zero: never.
    pub(super) expires_ms: u64,
}

/// What a read shows of a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct VisibleValue {
    pub(super) digest: u64,
    pub(super) expires_ms: u64,
}

impl VisibleValue {
    pub(super) const fn of(version: &Version) -> Self {
        Self { digest: version.digest, expires_ms: version.expires_ms }
    }
}

/// The writes that bring one record back.
#[derive(Debug)]
pub(super) struct RestoreWrites {
    pub(super) conflicts: ConflictMode,
    pub(super) is_typed: bool,
    /// In the order in which they are sent.
    pub(super) all: Vec<Write>,
    /// The values that a read returns afterwards. For a data type, only [`Self::view_state`] sets them.
    pub(super) values: Vec<Bytes>,
    /// The digests and expiry times of `values`.
    pub(super) shown: Vec<VisibleValue>,
}

impl RestoreWrites {
    /// Chooses the writes for `record` at `wall_ms`. If a data type has concurrent states, its plugin joins them.
    pub(super) fn of(
        keyspace: &Keyspace,
        types: &dyn DataTypes,
        record: &Record,
        wall_ms: u64,
    ) -> Result<Self, OpError> {
        let conflicts = ConflictMode::of(keyspace);
        let is_typed = keyspace.typed();
        if is_typed {
            let all = joined_state(keyspace, types, record, wall_ms)?.into_iter().collect();
            return Ok(Self { conflicts, is_typed, all, values: Vec::new(), shown: Vec::new() });
        }
        let mut versions: Vec<&Version> = record.versions().iter().collect();
        versions.sort_by_key(|version| version.timestamp());
        if conflicts == ConflictMode::LastWriteWins {
            // An owner whose resolver has failed keeps overwritten versions too. No reader may see them again.
            versions.drain(..versions.len().saturating_sub(1));
        }
        // Another resolver may prefer a delete to later writes. It also needs the deletes of an open conflict.
        versions.retain(|version| conflicts == ConflictMode::Resolved || !version.is_absent(wall_ms));
        let write = |version: &&Version| Write {
            value: version.value.clone().filter(|_| !version.is_absent(wall_ms)),
            expires_ms: version.expires_ms,
        };
        let all: Vec<Write> = versions.iter().map(write).collect();
        let values = all.iter().filter_map(|write| write.value.clone()).collect();
        let shown = versions.into_iter().filter(|version| !version.is_absent(wall_ms)).map(VisibleValue::of).collect();
        Ok(Self { conflicts, is_typed, all, values, shown })
    }

    /// Asks the data type, if the keyspace has one, for the value of the state.
    pub(super) fn view_state(&mut self, keyspace: &Keyspace, types: &dyn DataTypes) -> Result<(), OpError> {
        let Some(state) = self.all.first().and_then(|write| write.value.clone()).filter(|_| self.is_typed) else {
            return Ok(());
        };
        let value =
            types.view(keyspace.resolver_hash, &[state], &Bytes::new()).map_err(|error| OpError::Type { error })?;
        self.shown = vec![VisibleValue { digest: value_digest(Some(&value)), expires_ms: 0 }];
        self.values = vec![value];
        Ok(())
    }

    pub(super) fn has_value(&self) -> bool {
        self.all.iter().any(|write| write.value.is_some())
    }

    /// Whether `present` are siblings that an interruption of the writes could have left.
    pub(super) fn may_be_begun(&self, present: &[VisibleValue]) -> bool {
        self.conflicts == ConflictMode::Siblings
            && self.shown.first().is_some_and(|first| present.contains(first))
            && present.iter().all(|one| self.shown.contains(one))
    }

    /// Whether `present` are the values that the writes would leave.
    pub(super) fn would_leave(&self, present: &[VisibleValue]) -> bool {
        present.iter().all(|one| self.shown.contains(one)) && self.shown.iter().all(|one| present.contains(one))
    }
}

fn joined_state(
    keyspace: &Keyspace,
    types: &dyn DataTypes,
    record: &Record,
    wall_ms: u64,
) -> Result<Option<Write>, OpError> {
    let alive = lineage::alive(record.versions(), wall_ms);
    let states: Vec<Bytes> = alive.clone().filter_map(|state| state.value.clone()).collect();
    let joined = match &states[..] {
        [] => return Ok(None),
        [state] => state.clone(),
        _ => types.join(keyspace.resolver_hash, &states).map_err(|error| OpError::Type { error })?,
    };
    Ok(Some(Write { value: Some(joined), expires_ms: lineage::expires_ms(alive) }))
}
