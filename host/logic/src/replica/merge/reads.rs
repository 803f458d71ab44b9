//! Merges the records that owners return for a read, and decides which of their versions the client sees.
//!
//! A read that needs a verdict of the resolver and has none fails. Only a causal keyspace can return siblings instead.

use crate::index::metadata::Row;
use crate::model::erasure::{self, Survivors};
use crate::model::id::Key;
use crate::model::kind::KeyspaceKind;
use crate::model::record::Record;
use crate::model::version::{Version, value_digest};
use crate::port::{
    Columns, Merged, Policy, Resolve, ResolveError, ResolverHash, Role, TwoConflicts, Verdict, kept, siblings,
};
use crate::protocol::error::OpError;
use crate::protocol::message::Refused;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// How much of each part of a key an error shows.
const KEY_BYTES_SHOWN: usize = 100;

/// Calls a resolver that needs only metadata, and returns its verdicts. Returns `None` if the plugin is unavailable,
/// fails or returns invalid verdicts; all siblings are then kept.
///
/// # Errors
/// `Refused::Busy` if this node lacks the capacity to run the plugin now. The conflicting writes may succeed on a
/// retry.
pub(super) fn verdicts(
    resolve: &dyn Resolve,
    resolver: ResolverHash,
    columns: &Columns,
) -> Result<Option<Vec<Verdict>>, Refused> {
    if resolver == ResolverHash::NONE {
        return Ok(None);
    }
    match resolve.resolve(resolver, columns) {
        Ok(verdicts) => Ok(columns.fits(&verdicts).then_some(verdicts)),
        Err(ResolveError::NoSpace(_)) => Err(Refused::Busy),
        Err(_) => Ok(None),
    }
}

pub(super) fn describe(rows: impl Iterator<Item = Row>, columns: &mut Columns) {
    for row in rows {
        columns.row(row.dot, row.written.0, row.size, row.tombstone, row.digest);
    }
    columns.close();
}

fn verdict(resolve: &dyn Resolve, resolver: ResolverHash, versions: &[Version]) -> Option<Verdict> {
    let mut columns = Columns::default();
    describe(versions.iter().map(Row::of), &mut columns);
    verdicts(resolve, resolver, &columns).ok()??.pop()
}

/// The versions that a resolver which needs only metadata keeps. `None` if it gives no verdict.
pub(super) fn picked(resolve: &dyn Resolve, resolver: ResolverHash, versions: &[Version]) -> Option<Vec<Version>> {
    match if versions.len() > 1 { verdict(resolve, resolver, versions)? } else { Verdict::KeepAll } {
        Verdict::Keep(row) => Some(alloc::vec![versions[row as usize].clone()]),
        Verdict::KeepAll => Some(versions.to_vec()),
    }
}

/// Whether the rules of [`erasure`] apply. A marker tells a node that has not yet heard of the keyspace's change.
fn erases(policy: Policy, versions: &[Version]) -> bool {
    !policy.kind.is_causal()
        && (policy.kind == KeyspaceKind::ErasingResolver
            || versions.iter().any(|version| Version::is_marker(version.dot)))
}

/// The merge of the records of one key, without superseded and erased versions. A resolver that needs only metadata has
/// decided about the rest.
#[derive(Debug)]
pub struct Reading {
    pub record: Record,
    policy: Policy,
    lacks_verdict: bool,
}

impl Reading {
    #[must_use]
    pub fn of(resolve: &dyn Resolve, policy: Policy, records: impl IntoIterator<Item = Record>) -> Self {
        let mut records = records.into_iter();
        let mut record = records.next().unwrap_or_default();
        records.for_each(|other| record.merge(other));
        let picks = policy.role == Role::Resolver;
        let mut lacks_verdict = false;
        if record.versions().len() > 1 && erases(policy, record.versions()) {
            let mut survivors = Survivors::of(record.into_versions());
            if picks {
                let pick = |versions: &[Version]| picked(resolve, policy.resolver, versions);
                match survivors.resolve_old_conflict(pick).then(|| pick(&survivors.values)).flatten() {
                    Some(kept) => survivors.values = kept,
                    None => lacks_verdict = true,
                }
            }
            record = Record::of_all(survivors.into_versions());
        } else if record.versions().len() > 1 && picks {
            match verdict(resolve, policy.resolver, record.versions()) {
                Some(Verdict::Keep(row)) => record.keep(row as usize, policy.kind.is_causal()),
                Some(Verdict::KeepAll) => {}
                // In a causal keyspace, such a resolver keeps all siblings anyway.
                None => lacks_verdict = !policy.kind.is_causal(),
            }
        }
        Self { record, policy, lacks_verdict }
    }

    /// The values that the client sees, unless a resolver must still merge them: see [`rivals`].
    ///
    /// # Errors
    /// [`OpError::NoVerdict`].
    pub fn into_values(self, key: &Key, wall_ms: u64) -> Result<Vec<Version>, OpError> {
        let Self { record, policy, lacks_verdict } = self;
        let mut versions = record.into_versions();
        if lacks_verdict {
            let undecided = if erases(policy, &versions) { rivals(policy, key, versions, wall_ms)? } else { versions };
            return visible(policy, key, undecided, None, wall_ms);
        }
        versions.retain(|version| !version.is_absent(wall_ms));
        Ok(versions)
    }

    /// Like [`Self::into_values`], but also calls a resolver that sees values. That may be slow, so it is not for the
    /// event loop.
    ///
    /// # Errors
    /// [`OpError::NoVerdict`].
    pub fn into_merged_values(self, resolve: &dyn Resolve, key: &Key, wall_ms: u64) -> Result<Vec<Version>, OpError> {
        let policy = self.policy;
        if !policy.role.sees_values() {
            return self.into_values(key, wall_ms);
        }
        let rivals = rivals(policy, key, self.record.into_versions(), wall_ms)?;
        if let Some((rivals, merged)) =
            TwoConflicts::of(policy, key, &rivals).map(|both| both.merge(resolve, policy.resolver))
        {
            return visible(policy, key, rivals, merged.ok(), wall_ms);
        }
        let merged = (rivals.len() > 1).then(|| resolve.merge(policy.resolver, &siblings(key, &rivals)).ok());
        visible(policy, key, rivals, merged.flatten(), wall_ms)
    }
}

/// The record of a [`Reading`].
#[must_use]
pub fn merge(resolve: &dyn Resolve, policy: Policy, records: impl IntoIterator<Item = Record>) -> Record {
    Reading::of(resolve, policy, records).record
}

/// The versions of a [`Reading`] between which a resolver that sees values must decide.
///
/// # Errors
/// [`OpError::NoVerdict`] if they are [`TwoConflicts`], and this node has not heard that deletes erase.
pub fn rivals(policy: Policy, key: &Key, mut versions: Vec<Version>, wall_ms: u64) -> Result<Vec<Version>, OpError> {
    if !erases(policy, &versions) {
        versions.retain(|version| !(version.is_expired(wall_ms) || policy.hides_deletes && version.is_tombstone()));
        return Ok(versions);
    }
    // A value that has expired since the latest write still competes, as it does on the owners.
    let mut survivors = Survivors::of(versions);
    match survivors.take_old_conflict() {
        None => Ok(survivors.values),
        Some(conflict) if survivors.values.is_empty() => Ok(conflict),
        Some(conflict) if policy.kind == KeyspaceKind::ErasingResolver => Ok([conflict, survivors.values].concat()),
        Some(_) => Err(no_verdict(policy, key)),
    }
}

/// The values that the client sees, once the resolver has made `merged` of the `rivals`, or has given no verdict.
///
/// # Errors
/// [`OpError::NoVerdict`] if one of the rivals may have replaced or removed a value among them.
pub fn visible(
    policy: Policy,
    key: &Key,
    rivals: Vec<Version>,
    merged: Option<Merged>,
    wall_ms: u64,
) -> Result<Vec<Version>, OpError> {
    let count = rivals.len();
    let mut versions = match merged.filter(|merged| merged.fits(count)) {
        Some(Merged::Value(value)) if erases(policy, &rivals) => alloc::vec![erasure::merged(&rivals, value)],
        // The reader gets the latest timestamp and the earliest expiry of the siblings.
        Some(Merged::Value(value)) => {
            let ends = rivals.iter().map(|version| version.expires_ms).filter(|ends| *ends > 0).min();
            let (digest, expires_ms) = (value_digest(Some(&value)), ends.unwrap_or(0));
            let latest = rivals.into_iter().max_by_key(Version::timestamp);
            return Ok(latest
                .map(|latest| Version { value: Some(value), digest, expires_ms, ..latest })
                .into_iter()
                .collect());
        }
        Some(Merged::Kept(rows)) => kept(&rivals, &rows),
        None => {
            let values = rivals.iter().filter(|version| !version.is_absent(wall_ms)).count();
            // The siblings of a causal keyspace are concurrent, so none has replaced another. But a single value
            // beside a delete would look like the verdict.
            if count > 1 && (values == 1 || values > 1 && !policy.kind.is_causal()) {
                return Err(no_verdict(policy, key));
            }
            rivals
        }
    };
    versions.retain(|version| !version.is_absent(wall_ms));
    Ok(versions)
}

fn no_verdict(policy: Policy, key: &Key) -> OpError {
    let shown = |part: &[u8]| part[..part.len().min(KEY_BYTES_SHOWN)].escape_ascii().to_string();
    let parts = [&key.partition_key, &key.sort_key].into_iter().filter(|part| !part.is_empty());
    let parts: Vec<String> = parts.map(|part| alloc::format!("\"{}\"", shown(part))).collect();
    OpError::NoVerdict { key: parts.join(" "), is_quarantined: policy.resolver == ResolverHash::NONE }
}
