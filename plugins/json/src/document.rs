//! The replicated state of a document.

use crate::field::{Content, Field, Nulls, Seen, Timestamp};
use mks_guest_sdk::data_type::Context;

/// The most removals that a document remembers after an operation.
pub const REMOVALS_MAX: usize = 1_000;

/// A JSON document, with what replicas need to merge it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Document {
    /// Covers all writes of `root`.
    pub(crate) seen: Seen,
    pub(crate) root: Field,
}

impl Document {
    /// Applies minified `json`: a merge patch, or with [`Nulls::Keep`] a whole document.
    pub(crate) fn change(&mut self, context: &Context, json: &str, nulls: Nulls) -> Result<(), String> {
        let mut timestamp = self.next_timestamp(context)?;
        if nulls == Nulls::Keep {
            self.root.set(timestamp, Content::Removal);
            // The write follows the removal by its counter alone, so that no other actor's operation fits between them.
            timestamp.counter += 1;
            self.seen.0.insert(timestamp.actor, timestamp.counter);
        }
        self.root.patch(timestamp, json, nulls)?;
        self.root.drop_losers(None);
        self.limit_removals();
        Ok(())
    }

    /// Returns a timestamp above all that the document has. It may come from a backup of a cluster with other clocks.
    fn next_timestamp(&mut self, context: &Context) -> Result<Timestamp, String> {
        let mut latest = 0;
        self.root.for_each_write(&mut |timestamp, _| latest = timestamp.time.max(latest));
        let seen = self.seen.0.entry(context.actor()).or_default();
        if latest.max(context.now).max(context.counter).max(*seen) >= u64::MAX - 2 {
            return Err("the document has no timestamp left; delete the key, and write it again".into());
        }
        *seen = context.counter.max(*seen + 1);
        Ok(Timestamp { time: context.now.max(latest + 1), actor: context.actor(), counter: *seen })
    }

    fn limit_removals(&mut self) {
        let mut removals = Vec::new();
        self.root.for_each_write(&mut |timestamp, content| {
            removals.extend((*content == Content::Removal).then_some(timestamp))
        });
        if let Some(last) = removals.len().checked_sub(REMOVALS_MAX + 1) {
            self.root.forget_removals(*removals.select_nth_unstable(last).1);
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        if self.seen.0.is_empty() {
            *self = other;
            return;
        }
        self.root.join(other.root, &self.seen, &other.seen);
        for (actor, counter) in other.seen.0 {
            let seen = self.seen.0.entry(actor).or_default();
            *seen = counter.max(*seen);
        }
    }

    pub(crate) fn to_json(&self) -> String {
        let mut json = String::new();
        self.root.push_json(&mut json, None);
        json
    }
}
