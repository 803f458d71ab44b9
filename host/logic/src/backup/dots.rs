//! Chooses the dots of the siblings that a restore writes.
//!
//! A sibling's dot follows from its record, its place in that record, and the restore. So a repeated or late write is
//! the same version, whenever and wherever it arrives, and a reader can tell that a key lacks some of its siblings.

use crate::model::context::{Context, Span};
use crate::model::id::{Dot, Incarnation, NodeId};
use crate::model::record::Record;
use crate::model::version::Version;
use xxhash_rust::xxh3::xxh3_64;

/// The dots of the siblings of one record, in one restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SiblingDots {
    /// The upper half of the incarnation, with a hash of the record.
    record: u32,
    /// The lower half.
    restore: u32,
}

impl SiblingDots {
    pub(super) fn new(record: &Record, restore: u128) -> Self {
        let marked = Version::RESTORED_BIT | (record.digest() % Version::RESTORED_BIT);
        Self { record: (marked >> 32) as u32, restore: xxh3_64(&restore.to_le_bytes()) as u32 }
    }

    fn dot(self, number: u64) -> Dot {
        let incarnation = Incarnation(u64::from(self.record) << 32 | u64::from(self.restore));
        Dot { node: NodeId(0), incarnation, counter: number }
    }

    /// The dots of the restore that has chosen `dot`, if that belongs to the same record.
    fn of(self, dot: Dot) -> Option<Self> {
        Some(Self { restore: dot.incarnation.0 as u32, ..self }).filter(|dots| dots.dot(dot.counter) == dot)
    }

    /// The request id that carries the dot of the sibling `number` to its coordinator.
    pub(super) fn request_id(self, number: u64) -> u128 {
        u128::from(self.dot(number).incarnation.0) << 64 | u128::from(number)
    }

    /// The dots with which to write the siblings `numbers` to a key that has the versions `present` and the context
    /// `seen`. Also returns whether they continue an interrupted restore, which may be another one than this.
    pub(super) fn adapted(self, numbers: &[u64], present: &[Version], seen: &Context) -> (Self, bool) {
        let begun = present.iter().find_map(|version| self.of(version.dot));
        let mut dots = begun.unwrap_or(self);
        // A dot that a client has superseded stays so.
        let is_spent = |dot: Dot| seen.covers(dot) && present.iter().all(|version| version.dot != dot);
        while numbers.iter().any(|number| is_spent(dots.dot(*number))) {
            dots.restore = dots.restore.wrapping_add(1);
        }
        (dots, begun == Some(dots) && numbers.iter().any(|number| !seen.covers(dots.dot(*number))))
    }

    /// Finds the siblings that two restores have written at once. All restores agree that the lower dot stays. Returns
    /// the dots and the number of one sibling that stays, and the context of those that must go.
    pub(super) fn doubles(self, present: &[Version]) -> Option<(Self, u64, Context)> {
        let restored = || present.iter().map(|version| version.dot).filter(|dot| self.of(*dot).is_some());
        let is_double = |dot: &Dot| restored().any(|other| other.counter == dot.counter && other < *dot);
        let span = |Dot { node, incarnation, counter }| Span { node, incarnation, first: counter, last: counter };
        if !restored().any(|dot| is_double(&dot)) {
            return None;
        }
        let kept = restored().min()?;
        Some((self.of(kept)?, kept.counter, restored().filter(is_double).map(span).collect()))
    }

    /// Removes these dots from a context, so that a write with it supersedes none of the restored siblings.
    pub(super) fn spare(self, context: &Context) -> Context {
        let Dot { node, incarnation, .. } = self.dot(0);
        context.spans().iter().filter(|span| (span.node, span.incarnation) != (node, incarnation)).copied().collect()
    }
}
