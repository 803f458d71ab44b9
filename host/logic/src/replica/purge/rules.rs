//! Decides whether a record may be purged. All owners of a partition must reach the same verdict for the same record
//! and GC watermark, so no verdict depends on a local clock.

use super::probe::yields_to_later_writes;
use crate::cluster::{Horizon, PurgeRule, Watermark};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::trail::Trail;
use crate::model::version::Version;
use crate::port::{Resolve, ResolverHash};
use crate::protocol::job::Purge;
use alloc::collections::BTreeMap;

/// What a purge does with a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Purge,
    /// The record is deleted or has expired, but can't be purged yet.
    Wait,
    /// The record has a value that will expire.
    AwaitExpiry,
    /// Keep the record. Later purges need not look at it unless it is written again.
    Keep,
}

impl Verdict {
    const fn purge_if(is_safe: bool) -> Self {
        if is_safe { Self::Purge } else { Self::Wait }
    }

    fn of_living(record: &Record) -> Self {
        if record.is_absent(u64::MAX) { Self::AwaitExpiry } else { Self::Keep }
    }
}

/// Decides which records one batch of tombstone GC may purge, according to each keyspace's conflict resolution.
pub(super) struct PurgeRules<'a> {
    watermark: Watermark,
    horizon: Option<Horizon>,
    resolve: &'a dyn Resolve,
    /// Caches the result of [`yields_to_later_writes`] for each resolver: whether its tombstones are safe to purge.
    probed: BTreeMap<ResolverHash, Option<bool>>,
}

impl<'a> PurgeRules<'a> {
    pub(super) fn new(purge: &Purge, resolve: &'a dyn Resolve) -> Self {
        Self { watermark: purge.watermark, horizon: purge.horizon, resolve, probed: BTreeMap::new() }
    }

    pub(super) fn verdict(&mut self, rule: PurgeRule, record: &Record) -> Verdict {
        let Some(latest) = record.last_write() else { return Verdict::Keep };
        match (rule, self.horizon) {
            _ if record.has_holds() => Verdict::Wait,
            (PurgeRule::Latest, _) => self.by_latest(latest),
            (PurgeRule::Causal, Some(horizon)) => self.causal_verdict(record, horizon),
            (PurgeRule::Erased, Some(horizon)) => self.erased_verdict(record, horizon),
            (PurgeRule::IfResolverYields(resolver), Some(_)) => self.by_resolver(record, resolver),
            // Older releases can't purge these tombstones, and all owners must purge alike. So keep them until every
            // node is upgraded, which `horizon` signals.
            (PurgeRule::Causal | PurgeRule::Erased | PurgeRule::IfResolverYields(_), None) | (PurgeRule::Never, _) => {
                Verdict::Keep
            }
        }
    }

    fn is_covered(&self, version: &Version) -> bool {
        self.watermark.covers(version.epoch, version.written)
    }

    /// An expired value hides all earlier versions, just as a tombstone does. So an expired value is also purged only
    /// after the GC watermark has passed it.
    fn by_latest(&self, latest: &Version) -> Verdict {
        let horizon_ms = self.horizon.map_or(0, |horizon| horizon.expired_ms);
        if latest.is_absent(horizon_ms) {
            // In a linearizable keyspace, a purge also erases the ids of the key's writes. A coordinator assumes that
            // all those writes were created before the GC watermark, and that no recent first attempt repeats one.
            let may_forget = |trail: &Trail| {
                Hlc::from_ms(trail.latest_made_ms()) <= self.watermark.clock && !trail.awaits_first_attempt(horizon_ms)
            };
            Verdict::purge_if(self.is_covered(latest) && latest.trail.as_deref().is_none_or(may_forget))
        } else if latest.expires_ms == 0 {
            Verdict::Keep
        } else {
            Verdict::AwaitExpiry
        }
    }

    /// All later writes have timestamps above the watermark. So they survive on an owner that still has the marker.
    fn erased_verdict(&self, record: &Record, horizon: Horizon) -> Verdict {
        if !record.is_absent(horizon.expired_ms) {
            return Verdict::of_living(record);
        }
        Verdict::purge_if(record.versions().iter().all(|version| self.is_covered(version)))
    }

    fn causal_verdict(&self, record: &Record, horizon: Horizon) -> Verdict {
        if !record.is_absent(horizon.expired_ms) {
            return Verdict::of_living(record);
        }
        let versions = record.versions();
        let hides_others = !record.superseded().is_empty() || versions.iter().any(|v| v.lineage.cutoff > Hlc::ZERO);
        let epoch = if hides_others { horizon.causal } else { self.watermark.epoch };
        let watermark = Watermark { epoch, ..self.watermark };
        // An owner that still has a CRDT's tombstone would delete any new value dated before its cutoff. So purge only
        // once all new writes are sure to be later than the cutoff.
        Verdict::purge_if(versions.iter().all(|v| watermark.covers(v.epoch, v.written.max(v.lineage.cutoff))))
    }

    fn by_resolver(&mut self, record: &Record, resolver: ResolverHash) -> Verdict {
        if !record.versions().iter().all(Version::is_tombstone) {
            return Verdict::Keep;
        }
        match *self.probed.entry(resolver).or_insert_with(|| yields_to_later_writes(self.resolve, resolver)) {
            Some(true) => Verdict::purge_if(record.versions().iter().all(|version| self.is_covered(version))),
            Some(false) => Verdict::Keep,
            None => Verdict::Wait,
        }
    }
}
