//! The replicated state of a document.

use crate::field::{Content, Field, Nulls, Seen, Timestamp};
use mks_guest_sdk::data_type::Context;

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

    /// Returns only the removals, under an actor that has written nothing else. With their own actors, the version
    /// vector would also cover the expired values, and remove them from a renewed document.
    pub(crate) fn expire(mut self) -> Self {
        // Equal removals get equal actors, and others don't. No node has the id 0, so each removal now sorts below the
        // writes of its own operation, as that of a `replace` must.
        let actor = (0, self.root.hash_removals(0));
        self.root.keep_removals(actor);
        let seen = Seen((!self.root.is_empty()).then_some((actor, 1)).into_iter().collect());
        Self { seen, root: self.root }
    }

    /// Returns the same JSON as one patch. Unlike a `replace`, it hides no concurrent write of another field.
    pub(crate) fn restate(&self, context: &Context) -> Result<Self, String> {
        let mut restated = Self::default();
        let timestamp = restated.next_timestamp(context)?;
        restated.root.patch(timestamp, &self.to_json(), Nulls::Keep)?;
        Ok(restated)
    }

    pub(crate) fn forget(&mut self, stable: u64) {
        self.root.drop_losers(None);
        self.root.forget_removals(stable);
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
