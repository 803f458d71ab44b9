//! One place in a document: the writes that have reached it, and the fields below it.

use crate::text;
use mks_guest_sdk::codec::push_json;
use mks_guest_sdk::data_type::Actor;
use std::collections::BTreeMap;

/// The time and the unique id of a write. The greater timestamp wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Timestamp {
    pub(crate) time: u64,
    pub(crate) actor: Actor,
    pub(crate) counter: u64,
}

/// What a write has put into a field. An overridden value turns into a removal, so that variant is the greatest.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Content {
    /// Any JSON but an object. It hides all earlier writes below its field.
    Value(String),
    /// The field is an object, and keeps its members.
    Object,
    /// The field is absent. That hides all earlier writes below it.
    Removal,
}

/// What `null` means in an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Nulls {
    /// It removes a field, as in a merge patch.
    Remove,
    /// It is a value, as in a whole document.
    Keep,
}

/// For each actor, the counter of its latest write that a state has seen (a version vector).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Seen(pub(crate) BTreeMap<Actor, u64>);

impl Seen {
    pub(crate) fn covers(&self, timestamp: Timestamp) -> bool {
        self.0.get(&timestamp.actor).is_some_and(|counter| timestamp.counter <= *counter)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Field {
    /// Sorted by their timestamps, which all differ.
    pub(crate) writes: Vec<(Timestamp, Content)>,
    /// None of them is empty.
    pub(crate) members: BTreeMap<String, Field>,
}

impl Field {
    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.members.is_empty()
    }

    /// Calls `visit` for each write of this field and of those below it.
    pub(crate) fn for_each_write(&self, visit: &mut impl FnMut(Timestamp, &Content)) {
        self.writes.iter().for_each(|(timestamp, content)| visit(*timestamp, content));
        self.members.values().for_each(|member| member.for_each_write(visit));
    }

    /// Returns the content that wins, unless the timestamp `hidden` of a field above hides it.
    fn winner(&self, hidden: Option<Timestamp>) -> Option<&Content> {
        self.writes.last().filter(|(timestamp, _)| Some(*timestamp) > hidden).map(|(_, content)| content)
    }

    /// Returns the timestamp up to which writes below this field are hidden.
    fn hides(&self, hidden: Option<Timestamp>) -> Option<Timestamp> {
        self.writes
            .iter()
            .rfind(|(_, content)| *content != Content::Object)
            .map(|(timestamp, _)| *timestamp)
            .max(hidden)
    }

    /// Appends the field as JSON. An absent one gives `null`.
    pub(crate) fn push_json(&self, json: &mut String, hidden: Option<Timestamp>) {
        match self.winner(hidden) {
            Some(Content::Value(value)) => json.push_str(value),
            Some(Content::Removal) | None => json.push_str("null"),
            Some(Content::Object) => {
                let hidden = self.hides(hidden);
                let is_present = |field: &Self| field.winner(hidden).is_some_and(|won| *won != Content::Removal);
                json.push('{');
                for (i, (name, member)) in self.members.iter().filter(|(_, member)| is_present(member)).enumerate() {
                    json.push_str(if i == 0 { "" } else { "," });
                    push_json(json, name);
                    json.push(':');
                    member.push_json(json, hidden);
                }
                json.push('}');
            }
        }
    }

    /// Overrides this field and all below it.
    pub(crate) fn set(&mut self, timestamp: Timestamp, content: Content) {
        *self = Self { writes: vec![(timestamp, content)], members: BTreeMap::new() };
    }

    /// Applies a minified merge patch. `timestamp` must be greater than all others.
    pub(crate) fn patch(&mut self, timestamp: Timestamp, patch: &str, nulls: Nulls) -> Result<(), String> {
        if !patch.starts_with('{') {
            let removes = patch == "null" && nulls == Nulls::Remove;
            self.set(timestamp, if removes { Content::Removal } else { Content::Value(patch.into()) });
            return Ok(());
        }
        self.writes.reserve_exact(1);
        self.writes.push((timestamp, Content::Object));
        for (name, patch) in text::members(patch)? {
            self.members.entry(name).or_default().patch(timestamp, patch.get(), nulls)?;
        }
        Ok(())
    }

    /// Drops the writes that have lost. Each field keeps its winner, and a removal that hides writes below it.
    pub(crate) fn drop_losers(&mut self, hidden: Option<Timestamp>) {
        let (latest, hides) = (self.writes.last().map(|(timestamp, _)| *timestamp), self.hides(hidden));
        self.writes.retain(|(timestamp, _)| Some(*timestamp) > hidden && [latest, hides].contains(&Some(*timestamp)));
        if let [(_, overridden), _] = &mut self.writes[..] {
            *overridden = Content::Removal;
        }
        self.edit_members(|member| member.drop_losers(hides));
    }

    /// Drops the removals up to the time `stable`. The writes that they hide must be gone.
    pub(crate) fn forget_removals(&mut self, stable: u64) {
        self.writes.retain(|(timestamp, content)| *content != Content::Removal || timestamp.time > stable);
        self.edit_members(|member| member.forget_removals(stable));
    }

    /// The time of the latest write that has removed or replaced all that this field had before.
    fn removed_at(&self) -> Option<u64> {
        self.hides(None).map(|timestamp| timestamp.time)
    }

    /// Continues `hash` with the place and the time of each field's latest removal, by FNV-1a.
    pub(crate) fn hash_removals(&self, hash: u64) -> u64 {
        let feed = |hash, bytes: &[u8]| {
            bytes.iter().fold(hash, |hash: u64, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
        };
        let hash = feed(hash, &self.removed_at().unwrap_or_default().to_le_bytes());
        let hash =
            self.members.iter().fold(hash, |hash, (name, member)| member.hash_removals(feed(hash, name.as_bytes())));
        // No name has this byte.
        feed(hash, &[0xFF])
    }

    /// Keeps only the latest removal of each field, as the first write of `actor`. A value counts as the removal of
    /// those before it.
    pub(crate) fn keep_removals(&mut self, actor: Actor) {
        let removal = self.removed_at().map(|time| (Timestamp { time, actor, counter: 1 }, Content::Removal));
        self.writes = Vec::from_iter(removal);
        self.edit_members(|member| member.keep_removals(actor));
    }

    /// Drops the writes from before the time `cutoff`. A later write has also written all objects above it.
    pub(crate) fn drop_before(&mut self, cutoff: u64) {
        self.writes.retain(|(timestamp, _)| timestamp.time >= cutoff);
        self.edit_members(|member| member.drop_before(cutoff));
    }

    fn edit_members(&mut self, mut edit: impl FnMut(&mut Self)) {
        self.members.values_mut().for_each(&mut edit);
        self.members.retain(|_, member| !member.is_empty());
    }

    /// Joins the same field of another state. A write goes if the state that lacks it has seen it.
    pub(crate) fn join(&mut self, mut other: Self, ours: &Seen, theirs: &Seen) {
        self.writes.retain_mut(|(timestamp, content)| {
            match other.writes.binary_search_by_key(timestamp, |write| write.0) {
                Ok(i) => {
                    let (_, same_write) = other.writes.remove(i);
                    if same_write > *content {
                        *content = same_write;
                    }
                    true
                }
                Err(_) => !theirs.covers(*timestamp),
            }
        });
        other.writes.retain(|(timestamp, _)| !ours.covers(*timestamp));
        if self.writes.is_empty() {
            self.writes = other.writes;
        } else {
            self.writes.append(&mut other.writes);
            self.writes.sort_unstable();
        }
        for (name, member) in &mut self.members {
            member.join(other.members.remove(name).unwrap_or_default(), ours, theirs);
        }
        for (name, mut member) in other.members {
            member.join(Self::default(), theirs, ours);
            self.members.insert(name, member);
        }
        self.members.retain(|_, member| !member.is_empty());
    }
}
