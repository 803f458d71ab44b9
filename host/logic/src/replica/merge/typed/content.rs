//! Computes the version that a write of a data type leaves. `docs/design/causality.md` has the rules.

use crate::model::id::{Dot, Incarnation};
use crate::model::lineage::{self, Cutoffs};
use crate::model::time::Hlc;
use crate::model::version::{Lineage, Version};
use crate::port::{Edit, NewState, ResolverHash, States, TypeError};
use crate::protocol::job::{Apply, ApplyAction, WriteJob};
use crate::replica::Ports;
use crate::replica::shadow::{Called, ShadowCollector};
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

/// The current value of a key that holds a CRDT, before a write is applied.
pub(super) struct CurrentValue {
    /// The key's CRDT states that are neither deleted nor expired.
    pub(super) states: States,
    /// The states that have expired, and the remains of deletes. They may have removals.
    expired: States,
    /// The creation time and the delete cutoff that the updated state inherits. States created before the cutoff count
    /// as deleted.
    lineage: Lineage,
    /// When the value expires, in Unix milliseconds. Zero means never.
    expires_ms: u64,
    /// When the content was last changed.
    changed: Hlc,
    /// The cutoff with which this write deletes or replaces the value.
    cutoff_all: Hlc,
    /// Whether all versions are of earlier epochs than the write.
    is_first_of_epoch: bool,
}

impl CurrentValue {
    /// Whether the key has had a value that was deleted or has expired.
    pub(super) fn was_removed(&self) -> bool {
        self.lineage.cutoff.max(self.lineage.expired_by) > Hlc::ZERO
    }

    pub(super) fn of(versions: &[Version], job: &WriteJob, apply: &Apply) -> Self {
        let cutoffs = Cutoffs::of(versions, apply.wall_ms);
        let living = lineage::living_states(versions, apply.wall_ms);
        let births = living.iter().filter_map(|state| cutoffs.birth(state));
        let now = job.write.version.written.max(cutoffs.expired);
        // As a cutoff, an expiry would also remove the states that another node has renewed.
        let cutoff = cutoffs.deleted;
        let mut expired_by = versions.iter().map(|version| version.lineage.expired_by).max().unwrap_or_default();
        if cutoffs.expired > cutoffs.deleted {
            expired_by = now.max(expired_by.next());
        }
        let born = births.clone().min().unwrap_or(now);
        let trims = cutoffs.trims && cutoff > Hlc::ZERO;
        let changed = living.iter().map(Version::changed).max();
        Self {
            states: States::of(&living),
            expired: States::of(&lineage::expired_states(versions, apply.wall_ms)),
            lineage: Lineage { born, cutoff, trims, expired_by, ..Lineage::NONE },
            changed: changed.unwrap_or_default(),
            expires_ms: lineage::expires_ms(living.iter()),
            cutoff_all: births.map(Hlc::next).fold(now, Hlc::max),
            is_first_of_epoch: versions.iter().all(|version| version.epoch < job.write.version.epoch),
        }
    }

    /// The lineage of a state that clears the value. It has no new cutoff, but all later operations get new actors.
    fn cleared_lineage(&self) -> Lineage {
        let expired_by = self.cutoff_all.max(self.lineage.expired_by.next());
        Lineage { born: self.cutoff_all, expired_by, ..self.lineage }
    }
}

/// The content of the new version that results from a CRDT write.
pub(super) struct NewContent {
    /// `None` for a tombstone.
    pub(super) state: Option<Bytes>,
    pub(super) lineage: Lineage,
    pub(super) expires_ms: u64,
    pub(super) reply: Option<Bytes>,
}

impl NewContent {
    const fn tombstone(lineage: Lineage) -> Self {
        Self { state: None, lineage: Lineage { born: Hlc::ZERO, ..lineage }, expires_ms: 0, reply: None }
    }

    const fn state(state: Bytes, lineage: Lineage, expires_ms: u64) -> Self {
        Self { state: Some(state), lineage, expires_ms, reply: None }
    }
}

/// A CRDT write, with the value that it has found.
pub(super) struct TypedWrite<'a> {
    pub(super) job: &'a WriteJob,
    pub(super) apply: &'a Apply,
    pub(super) base: CurrentValue,
    pub(super) dot: Dot,
    pub(super) plugin: ResolverHash,
    pub(super) ports: Ports<'a>,
}

impl TypedWrite<'_> {
    pub(super) fn content(
        &self,
        action: &ApplyAction,
        collector: &mut ShadowCollector<'_>,
    ) -> Result<NewContent, TypeError> {
        let CurrentValue { states, lineage, expires_ms, .. } = &self.base;
        match action {
            ApplyAction::Operate(operation) => self.operate(operation, collector),
            ApplyAction::Put(value) => self.operate(&self.ports.types.replacement(self.plugin, value)?, collector),
            ApplyAction::Delete => self.delete(),
            ApplyAction::Replace(state) => self.replace(self.validated(state)?),
            ApplyAction::Fill(state) if states.is_empty() => self.fill(self.validated(state)?),
            // A retry replicates the key's current state, and the value has since been deleted or has expired.
            ApplyAction::Rewrite(_) | ApplyAction::Touch if states.is_empty() => self.absent(&self.inputs()?, *lineage),
            ApplyAction::Fill(state) if !self.job.write.restores => self.import_again(self.validated(state)?),
            ApplyAction::Rewrite(_) | ApplyAction::Fill(_) => self.repeat(*expires_ms),
            ApplyAction::Touch => self.repeat(self.job.write.version.expires_ms),
        }
    }

    /// Whether the key has the value of `state`. An import that was restated has other bytes, so only a view can tell.
    pub(super) fn has_value_of(&self, state: &Bytes) -> bool {
        let Ok(states) = self.trimmed(&self.base.states) else { return false };
        if !self.keeps_removals() {
            return self.apply.keeps_removals && self.join(&states).is_ok_and(|joined| joined == state);
        }
        let view = |states: &[Bytes]| self.ports.types.view(self.plugin, states, &Bytes::new()).ok();
        view(&states).is_some_and(|value| view(core::slice::from_ref(state)) == Some(value))
    }

    /// Writes the value that the key already has, so that it survives an earlier delete that is still on its way.
    fn import_again(&self, state: Bytes) -> Result<NewContent, TypeError> {
        let CurrentValue { lineage, expires_ms, .. } = self.base;
        let content = match self.cleared()? {
            Some(cleared) => self.restated(&state, cleared, self.base.cleared_lineage())?,
            None if self.keeps_removals() && self.trims() => self.restated(&state, self.inputs()?, lineage)?,
            None => NewContent::state(self.join(&self.inputs()?)?, lineage, expires_ms),
        };
        Ok(NewContent { expires_ms, ..content })
    }

    fn operate(&self, operation: &Bytes, collector: &mut ShadowCollector<'_>) -> Result<NewContent, TypeError> {
        let (actor, now) = (self.actor(self.base.lineage), self.now());
        // A type that trims gets the timestamp as its counter, so that its dots tell old content from new. That takes
        // another actor, because a rollback may bring the lower counters back.
        let timed = Dot { incarnation: Incarnation(actor.0 ^ 1), counter: now.0, ..self.dot };
        let at = (if self.trims() { timed } else { Dot { incarnation: actor, ..self.dot } }, now);
        let keeps_expiry = self.apply.keeps_expiry && !self.base.states.is_empty();
        let expires_ms = if keeps_expiry { self.base.expires_ms } else { self.job.write.version.expires_ms };
        let states = self.inputs()?;
        let NewState { state, reply } = self.ports.types.apply(self.plugin, at, &states, operation)?;
        let (operation, made) = (operation.clone(), state.clone());
        collector.add_operation(&self.job.write.key, self.plugin, || Called::Operation { at, states, operation, made });
        Ok(NewContent { reply, ..NewContent::state(state, self.base.lineage, expires_ms) })
    }

    /// The same content must not pass for newer than a concurrent delete, which would leave an empty value.
    fn repeat(&self, expires_ms: u64) -> Result<NewContent, TypeError> {
        let lineage = Lineage { changed: self.base.changed, ..self.base.lineage };
        Ok(NewContent::state(self.join(&self.inputs()?)?, lineage, expires_ms))
    }

    fn delete(&self) -> Result<NewContent, TypeError> {
        if let Some(cleared) = self.cleared()? {
            return self.absent(&cleared, self.base.cleared_lineage());
        }
        let trims = self.apply.keeps_removals || self.trims();
        Ok(NewContent::tombstone(Lineage { cutoff: self.base.cutoff_all, trims, ..Lineage::NONE }))
    }

    /// The version of an absent key that has these `removals`.
    fn absent(&self, removals: &[Bytes], lineage: Lineage) -> Result<NewContent, TypeError> {
        if removals.is_empty() {
            return Ok(NewContent::tombstone(lineage));
        }
        Ok(NewContent::state(self.join(removals)?, lineage, Version::REMAINS_EXPIRE_MS))
    }

    fn replace(&self, state: Bytes) -> Result<NewContent, TypeError> {
        let CurrentValue { lineage, cutoff_all, .. } = self.base;
        let expires_ms = self.job.write.version.expires_ms;
        if self.apply.closed_at.is_some() || !self.apply.keeps_removals || self.trims() && !self.keeps_removals() {
            return Ok(self.replace_all(state));
        }
        if let Some(cleared) = self.cleared()? {
            return self.restated(&state, cleared, self.base.cleared_lineage());
        }
        let lineage = Lineage { born: cutoff_all, cutoff: cutoff_all, trims: true, ..lineage };
        if self.keeps_removals() {
            self.restated(&state, Vec::new(), lineage)
        } else {
            Ok(NewContent::state(state, lineage, expires_ms))
        }
    }

    /// Stores `state` with its own dots. A trimmed state may have seen them, and would hide their content. So this
    /// cutoff does not trim.
    fn replace_all(&self, state: Bytes) -> NewContent {
        let CurrentValue { lineage, cutoff_all, .. } = self.base;
        let cutoff = self.apply.closed_at.map_or(cutoff_all, |closed_at| closed_at.max(lineage.cutoff));
        let trims = lineage.trims && cutoff == lineage.cutoff;
        NewContent::state(state, Lineage { born: cutoff, cutoff, trims, ..lineage }, self.job.write.version.expires_ms)
    }

    fn fill(&self, state: Bytes) -> Result<NewContent, TypeError> {
        let lineage = self.base.lineage;
        let is_open = self.apply.closed_at.is_none();
        if is_open && self.keeps_removals() {
            return self.restated(&state, self.inputs()?, lineage);
        }
        if is_open && self.apply.keeps_removals && lineage.trims && self.trims() {
            return Ok(self.replace_all(state));
        }
        // An expired value with a later birth would count as a part of this one.
        let closed_at = if lineage.expired_by == Hlc::ZERO { self.apply.closed_at } else { None };
        let born = closed_at.map_or(lineage.born, |closed_at| closed_at.max(lineage.cutoff));
        Ok(NewContent::state(state, Lineage { born, ..lineage }, self.job.write.version.expires_ms))
    }

    /// Joins `removals` with the value of `state`, as an update of an actor that makes no other.
    fn restated(&self, state: &Bytes, mut removals: Vec<Bytes>, lineage: Lineage) -> Result<NewContent, TypeError> {
        let dot = Dot { incarnation: Incarnation(self.actor(lineage).0 ^ 2), counter: self.now().0, ..self.dot };
        removals.push(self.ports.types.edit(self.plugin, state, Edit::Restate(dot, self.now()))?);
        Ok(NewContent::state(self.join(&removals)?, lineage, self.job.write.version.expires_ms))
    }

    /// The states on which the write builds: the living ones, and the removals of the expired ones.
    fn inputs(&self) -> Result<Vec<Bytes>, TypeError> {
        let mut states = self.trimmed(&self.base.states)?;
        if !self.base.expired.is_empty() && self.keeps_removals() {
            for expired in self.trimmed(&self.base.expired)? {
                states.extend(self.edit_if_readable(&expired, Edit::Expire(self.now()))?);
            }
        }
        self.without_stable_removals(states)
    }

    /// What a delete leaves of each state. `None` if it must set a cutoff instead.
    fn cleared(&self) -> Result<Option<Vec<Bytes>>, TypeError> {
        if !self.keeps_removals() || self.trims() {
            return Ok(None);
        }
        let states = [self.trimmed(&self.base.states)?, self.trimmed(&self.base.expired)?].concat();
        let cleared = states.iter().map(|state| self.edit_if_readable(state, Edit::Clear(self.now())));
        let cleared: Option<Vec<Bytes>> = cleared.collect::<Result<_, _>>()?;
        cleared.map(|states| self.without_stable_removals(states)).transpose()
    }

    /// The stable time moves once in an epoch. So only the first write of a key in each epoch pays for this call, and
    /// the first one after an expiry.
    fn without_stable_removals(&self, states: Vec<Bytes>) -> Result<Vec<Bytes>, TypeError> {
        let may_have_stable = self.base.is_first_of_epoch || !self.base.expired.is_empty();
        let is_due = may_have_stable && self.apply.stable > Hlc::ZERO && !states.is_empty();
        if !is_due || !self.ports.types.keeps_removals(self.plugin) {
            return Ok(states);
        }
        let joined = self.join(&states)?;
        Ok(vec![self.edit_if_readable(&joined, Edit::Forget(self.apply.stable))?.unwrap_or(joined)])
    }

    /// A state that the plugin can't read must not keep its key from being deleted, or from starting again.
    fn edit_if_readable(&self, state: &Bytes, edit: Edit) -> Result<Option<Bytes>, TypeError> {
        match self.ports.types.edit(self.plugin, state, edit) {
            Err(TypeError::Refused(_)) => Ok(None),
            edited => edited.map(Some),
        }
    }

    /// Joining a state with itself forces the plugin to decode it.
    fn validated(&self, state: &Bytes) -> Result<Bytes, TypeError> {
        self.join(&[state.clone(), state.clone()]).map_err(|error| match error {
            TypeError::Failed(reason) => TypeError::Refused(format!("it can't read this state: {reason}")),
            error => error,
        })
    }

    fn join(&self, states: &[Bytes]) -> Result<Bytes, TypeError> {
        self.ports.types.join(self.plugin, states)
    }

    fn trimmed(&self, states: &States) -> Result<Vec<Bytes>, TypeError> {
        states.trimmed(self.ports.types, self.plugin)
    }

    fn trims(&self) -> bool {
        self.ports.types.trims(self.plugin)
    }

    fn keeps_removals(&self) -> bool {
        self.apply.keeps_removals && self.ports.types.keeps_removals(self.plugin)
    }

    fn actor(&self, lineage: Lineage) -> Incarnation {
        lineage.actor(self.ports.dots.actor(self.dot.incarnation))
    }

    const fn now(&self) -> Hlc {
        self.job.write.version.written
    }
}
