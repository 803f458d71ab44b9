//! Erasing deletes: the store removes deleted and expired values, and the keyspace's resolver chooses among the rest.
//!
//! A resolver can't do that alone. If the highest value wins, take a put of 10, a delete, and a put of 3. An owner that
//! has missed the delete drops the 3, and another one keeps it. `docs/design/erasure.md` has the whole design.
//!
//! A record holds its living values and, if they don't tell it all, one *marker*: a tombstone that sums up all writes
//! that the record has met. No rule here reads a clock, so owners that have met the same writes store the same bytes.

use crate::model::id::{Dot, Epoch};
use crate::model::lineage;
use crate::model::time::Hlc;
use crate::model::version::{Lineage, Version};
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Reverse;
use xxhash_rust::xxh3::xxh3_64;

/// What a record must remember of its writes, also of the deletes and of the puts that have lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Marker {
    /// The latest timestamp. A delete must exceed it, because another owner may still hold a put that has lost here.
    latest: Hlc,
    /// The wall clock of the latest write. The timestamp can't tell it, because it stays ahead after a wrong clock.
    wall_ms: u64,
    /// Values that were born before this timestamp are deleted.
    pub cutoff: Hlc,
    epoch: Epoch,
}

impl Marker {
    #[must_use]
    pub fn of(version: &Version) -> Self {
        let Version { written, epoch, lineage, .. } = *version;
        let wall = if lineage.expired_by == Hlc::ZERO { written } else { lineage.expired_by.min(written) };
        let carried = Some(KnownDelete::of(version)).filter(|delete| delete.erases).unwrap_or_default().at;
        let cutoff = if is_erasing_delete(version) { written.next() } else { carried };
        Self { latest: version.written_until(), wall_ms: wall.ms(), cutoff, epoch }
    }

    /// Whether no attempt of any write can be later than the latest delete.
    #[must_use]
    pub fn ends_with_delete(self) -> bool {
        self.latest < self.cutoff
    }

    fn of_all(versions: &[Version]) -> Self {
        versions.iter().map(Self::of).reduce(Self::join).unwrap_or_default()
    }

    fn join(self, other: Self) -> Self {
        let (latest, Reverse(wall_ms)) =
            (self.latest, Reverse(self.wall_ms)).max((other.latest, Reverse(other.wall_ms)));
        Self { latest, wall_ms, cutoff: self.cutoff.max(other.cutoff), epoch: self.epoch.max(other.epoch) }
    }

    /// The stored form. Its dot is a hash of its content, so digests tell two markers apart. The hash is part of the
    /// stored format.
    #[must_use]
    pub fn to_version(self) -> Version {
        let Self { latest: written, wall_ms, cutoff, epoch } = self;
        let dot = Dot { counter: hash([written.0, wall_ms, cutoff.0, epoch.0]), ..Version::MARKER_DOT };
        let lineage = Lineage { cutoff, expired_by: Hlc::from_ms(wall_ms), ..Lineage::NONE };
        Version { dot, written, epoch, expires_ms: 0, digest: 0, value: None, lineage, trail: None }
    }

    fn has_expired(self, value: &Version) -> bool {
        // A stored value that has come without its marker lacks its wall clock. Its timestamp must not stand in.
        let knows_wall = value.written_until() < self.latest || value.lineage.expired_by != Hlc::ZERO;
        knows_wall && value.is_expired(self.wall_ms)
    }
}

/// The delete that an owner must know before it judges a put. One that erases outranks each old delete.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct KnownDelete {
    /// False for a delete from before the keyspace's deletes began to erase. It may have won, or not.
    pub erases: bool,
    /// The cutoff, or the timestamp of an old delete. Zero if there is no delete.
    pub at: Hlc,
}

impl KnownDelete {
    /// The delete that a put carries in its lineage. Only data types trim, so here that flag marks an old delete.
    #[must_use]
    pub fn of(put: &Version) -> Self {
        let Lineage { cutoff, trims, .. } = put.lineage;
        Self { erases: cutoff > Hlc::ZERO && !trims, at: cutoff }
    }

    pub const fn add_to(self, put: &mut Version) {
        put.lineage.cutoff = self.at;
        put.lineage.trims = !self.erases;
    }

    /// Repeats the old delete that a put carries, with its timestamp, for an owner that has missed it.
    #[must_use]
    pub fn old_tombstone(put: &Version) -> Option<Version> {
        let Self { at: written, .. } = Some(Self::of(put)).filter(|delete| !delete.erases && delete.at > Hlc::ZERO)?;
        let dot = Dot { counter: hash([written.0, put.epoch.0]), ..Version::REPEATED_DELETE_DOT };
        Some(Version { dot, written, expires_ms: 0, digest: 0, value: None, lineage: Lineage::NONE, ..put.clone() })
    }
}

/// The lineage with which a coordinator sends a put or a delete. `cutoff` is the latest one that it knows for the key.
#[must_use]
pub const fn lineage_of_write(wall_ms: u64, cutoff: Hlc) -> Lineage {
    Lineage { cutoff, expired_by: Hlc::from_ms(wall_ms), ..Lineage::NONE }
}

/// A delete from before the keyspace's deletes began to erase has no lineage.
fn is_erasing_delete(version: &Version) -> bool {
    version.is_tombstone() && version.lineage != Lineage::NONE && !Version::is_marker(version.dot)
}

/// The timestamp of a value's oldest part.
fn birth(version: &Version) -> Hlc {
    if version.lineage.born == Hlc::ZERO { version.written } else { version.lineage.born }
}

fn hash<const N: usize>(numbers: [u64; N]) -> u64 {
    xxh3_64(numbers.map(u64::to_le_bytes).as_flattened()).max(1)
}

/// Like [`Version::merged`], but the result is as old as its oldest part, so that a delete of that part removes it. If
/// the merge has added nothing to one of the parts, the result is as young as that one. An old delete among the parts
/// has no TTL, and does not lift that of the values.
#[must_use]
pub fn merged(parts: &[Version], value: Bytes) -> Version {
    let expires_ms = lineage::expires_ms(parts.iter().filter(|part| !part.is_tombstone()));
    let with_ttl = |part: &Version| Version { expires_ms, ..part.clone() };
    let timed: Vec<_> =
        parts.iter().map(|part| if part.is_tombstone() { with_ttl(part) } else { part.clone() }).collect();
    let merged = Version::merged(&timed, value);
    let same_as_merged =
        parts.iter().filter(|part| (part.expires_ms, &part.value) == (merged.expires_ms, &merged.value));
    match same_as_merged.map(birth).max().or_else(|| parts.iter().map(birth).min()) {
        Some(born) if born < merged.written => {
            let dot = Dot { counter: hash([merged.dot.counter, born.0]), ..merged.dot };
            Version { dot, lineage: Lineage { born, ..Lineage::NONE }, ..merged }
        }
        _ => merged,
    }
}

/// The versions of a key, without those that a delete or an expiry has removed.
#[derive(Clone, Debug, Default)]
pub struct Survivors {
    pub marker: Marker,
    /// Ordered by dot. The resolver chooses among them.
    pub values: Vec<Version>,
    /// Tombstones from before the keyspace's deletes began to erase.
    old_deletes: Vec<Version>,
    /// How many merged values a delete has removed, although they had a later part that no survivor has.
    pub discarded: u64,
}

impl Survivors {
    /// `versions` must be ordered by dot.
    #[must_use]
    pub fn of(versions: Vec<Version>) -> Self {
        let marker = Marker::of_all(&versions);
        let mut survivors = Self { marker, ..Self::default() };
        let mut cut_off = Vec::new();
        for version in versions.into_iter().filter(|v| !Version::is_marker(v.dot) && !is_erasing_delete(v)) {
            if birth(&version) < marker.cutoff {
                cut_off.extend((version.written >= marker.cutoff).then_some(version.written));
            } else if !marker.has_expired(&version) {
                survivors.add(Version { lineage: Lineage { born: version.lineage.born, ..Lineage::NONE }, ..version });
            }
        }
        let is_lost = |latest: &&Hlc| survivors.values.iter().all(|value| value.written < **latest);
        survivors.discarded = cut_off.iter().filter(is_lost).count() as u64;
        survivors
    }

    #[must_use]
    pub fn known_delete(&self) -> KnownDelete {
        let old = self.old_deletes.iter().map(|delete| KnownDelete { erases: false, at: delete.written });
        let cutoff = self.marker.cutoff;
        old.fold(KnownDelete { erases: cutoff > Hlc::ZERO, at: cutoff }, Ord::max)
    }

    fn add(&mut self, version: Version) {
        let list = if version.is_tombstone() { &mut self.old_deletes } else { &mut self.values };
        list.insert(list.partition_point(|other| other.dot < version.dot), version);
    }

    /// Takes out the old deletes and the values that precede one of them, if there are such values.
    ///
    /// The resolver decides between these as it did before, because an old delete that had lost must not begin to
    /// erase. Later values start from nothing.
    pub fn take_old_conflict(&mut self) -> Option<Vec<Version>> {
        let latest = self.old_deletes.iter().map(|delete| delete.written).max()?;
        let mut conflict: Vec<Version> = self.values.extract_if(.., |value| value.written <= latest).collect();
        if conflict.is_empty() {
            return None;
        }
        conflict.append(&mut self.old_deletes);
        conflict.sort_by_key(|version| version.dot);
        Some(conflict)
    }

    /// Lets `decide` resolve the [old conflict](Self::take_old_conflict). Returns false if it gives no verdict.
    pub fn resolve_old_conflict(&mut self, decide: impl FnOnce(&[Version]) -> Option<Vec<Version>>) -> bool {
        let Some(conflict) = self.take_old_conflict() else { return true };
        let verdict = decide(&conflict);
        let is_resolved = verdict.is_some();
        verdict.unwrap_or(conflict).into_iter().for_each(|version| self.add(version));
        is_resolved
    }

    /// The versions to store, ordered by dot.
    #[must_use]
    pub fn into_versions(self) -> Vec<Version> {
        let Self { marker, values: mut versions, mut old_deletes, .. } = self;
        versions.append(&mut old_deletes);
        // An owner orders writes by the timestamps alone, and those don't tell the time in the dot of a retry.
        let hides_latest = versions.iter().all(|version| version.written < marker.latest);
        if Marker::of_all(&versions) != marker || hides_latest && marker.latest > Hlc::ZERO {
            versions.push(marker.to_version());
        }
        versions.sort_by_key(|version| version.dot);
        versions
    }
}

#[cfg(test)]
mod tests;
