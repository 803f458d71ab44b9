//! Chooses what a restore writes for one record of a backup.

use crate::cluster::Keyspace;
use crate::model::kind::KeyspaceKind;
use crate::model::lineage;
use crate::model::record::Record;
use crate::model::version::{Version, value_digest};
use crate::port::{DataTypes, States};
use crate::protocol::error::OpError;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

#[derive(Clone, Debug)]
pub(super) struct Write {
    /// `None` for a delete.
    pub(super) value: Option<Bytes>,
    /// In Unix milliseconds. Zero: never.
    pub(super) expires_ms: u64,
    /// Its place among all versions of the record, from 1 on. So it does not change when another one expires.
    pub(super) number: u64,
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
    pub(super) kind: KeyspaceKind,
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
        let kind = keyspace.kind();
        let is_typed = keyspace.typed();
        if is_typed {
            let all = joined_state(keyspace, types, record, wall_ms)?.into_iter().collect();
            return Ok(Self { kind, is_typed, all, values: Vec::new(), shown: Vec::new() });
        }
        let mut versions: Vec<&Version> = record.versions().iter().filter(|v| !Version::is_marker(v.dot)).collect();
        versions.sort_by_key(|version| version.timestamp());
        if kind == KeyspaceKind::LastWriteWins {
            // An owner whose resolver has failed keeps overwritten versions too. No reader may see them again.
            versions.drain(..versions.len().saturating_sub(1));
        }
        // Another resolver may prefer a delete to later writes. It also needs the deletes of an open conflict.
        let keeps_deletes = matches!(kind, KeyspaceKind::MetadataResolver | KeyspaceKind::ValueResolver);
        let write = |(version, number): (&&Version, u64)| Write {
            value: if version.is_absent(wall_ms) { None } else { version.value.clone() },
            expires_ms: version.expires_ms,
            number,
        };
        let mut all: Vec<Write> = versions.iter().zip(1..).map(write).collect();
        all.retain(|write| keeps_deletes || write.value.is_some());
        let values = all.iter().filter_map(|write| write.value.clone()).collect();
        let shown = versions.into_iter().filter(|version| !version.is_absent(wall_ms)).map(VisibleValue::of).collect();
        Ok(Self { kind, is_typed, all, values, shown })
    }

    /// Asks the data type, if the keyspace has one, for the value of the state.
    pub(super) fn view_state(&mut self, keyspace: &Keyspace, types: &dyn DataTypes) -> Result<(), OpError> {
        if !self.is_typed {
            return Ok(());
        }
        let Some(state) = self.all.first().and_then(|write| write.value.clone()) else { return Ok(()) };
        let value =
            types.view(keyspace.resolver_hash, &[state], &Bytes::new()).map_err(|error| OpError::Type { error })?;
        self.shown = vec![VisibleValue { digest: value_digest(Some(&value)), expires_ms: 0 }];
        self.values = vec![value];
        Ok(())
    }

    /// Whether the values become siblings, which a repeated write would double.
    pub(super) const fn has_siblings(&self) -> bool {
        matches!(self.kind, KeyspaceKind::Siblings | KeyspaceKind::MergeAtRead)
    }

    /// Whether a resolver may prefer the key's present value to that of the backup.
    pub(super) const fn may_lose(&self) -> bool {
        matches!(
            self.kind,
            KeyspaceKind::ErasingResolver | KeyspaceKind::MetadataResolver | KeyspaceKind::ValueResolver
        )
    }

    pub(super) fn has_value(&self) -> bool {
        self.all.iter().any(|write| write.value.is_some())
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
    let living = lineage::living_states(record.versions(), wall_ms);
    let (states, plugin) = (States::of(&living), keyspace.resolver_hash);
    if states.is_empty() {
        return Ok(None);
    }
    let join = || states.trimmed(types, plugin).and_then(|states| types.join(plugin, &states));
    let joined = states.single().cloned().map_or_else(join, Ok).map_err(|error| OpError::Type { error })?;
    Ok(Some(Write { value: Some(joined), expires_ms: lineage::expires_ms(living.iter()), number: 1 }))
}
