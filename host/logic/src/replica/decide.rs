//! Applies clients' requests to the latest version of a key in a linearizable keyspace.
//!
//! This is the change function of CASPaxos. It checks conditions, recognizes retries, and calls the data type and
//! its validator. It touches no store: the result takes effect only when a majority of the owners accept it.

mod kept_answer;
mod transaction;

use crate::model::holds::Holds;
use crate::model::id::{Dot, Incarnation, Key};
use crate::model::time::Hlc;
use crate::model::trail::{Arrival, Attempt, Trail, TrailEntry};
use crate::model::version::{Lineage, Version, value_digest};
use crate::port::{DataTypes, Edit, Inspectors, NewState, ResolverHash, TypeError, validate_state};
use crate::protocol::job::{Action, Command, Decided, Decision, Draft};
use crate::protocol::operation::Condition;
use alloc::format;
use alloc::sync::Arc;
use bytes::Bytes;

/// A state forgets its removals each time that it grows past a multiple of this size.
const FORGET_EVERY_BYTES: usize = 4 << 10;

/// What a round needs to call the data type of its key, and the validators of its commands.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "borrowed trait objects")]
pub struct TypePlugins<'a> {
    pub types: &'a dyn DataTypes,
    pub inspectors: &'a dyn Inspectors,
    pub key: &'a Key,
    pub data_type: ResolverHash,
    pub has_documents: bool,
}

impl TypePlugins<'_> {
    fn view(self, state: Option<&Bytes>, question: &Bytes) -> Result<Bytes, TypeError> {
        self.types.view(self.data_type, state.map_or(&[], core::slice::from_ref), question)
    }
}

/// The state of a key while the requests of a round are applied to it.
struct Register<'a> {
    draft: &'a Draft,
    plugins: Option<TypePlugins<'a>>,
    value: Option<Bytes>,
    digest: u64,
    expires_ms: u64,
    /// Without its holds.
    trail: Trail,
    holds: Holds,
    is_change: bool,
}

/// What a write would store, and what its client would get.
struct Evaluated {
    value: Option<Bytes>,
    reply: Option<Bytes>,
    answer: Option<Bytes>,
}

/// Applies the requests of `draft` in order. Returns the version to propose, and the result of each request.
#[must_use]
pub fn decide(draft: &Draft, plugins: Option<TypePlugins<'_>>) -> Decision {
    let mut register = Register::of(draft, plugins);
    let revisions = (draft.ballot.0 + 1).saturating_sub(Draft::COMMANDS_MAX as u64)..=draft.ballot.0;
    let results = draft.commands.iter().zip(revisions).map(|(command, at)| register.run(command, Hlc(at))).collect();
    let mut trail = core::mem::take(&mut register.trail);
    trail.replace_holds(core::mem::take(&mut register.holds));
    Decision { version: register.version(trail), is_change: register.is_change, results }
}

impl<'a> Register<'a> {
    fn of(draft: &'a Draft, plugins: Option<TypePlugins<'a>>) -> Self {
        let base = draft.base.as_ref();
        let trail = base.and_then(|base| base.trail.as_deref().cloned());
        // Only whole rounds are purged. The watermark may lie among the revisions of a later round.
        let purged_ballot = Hlc(draft.purged.written.0 - draft.purged.written.0 % Draft::COMMANDS_MAX as u64);
        let mut trail = trail.unwrap_or_else(|| Trail::forgetting(purged_ballot));
        let mut holds = trail.replace_holds(Holds::default());
        holds.forget_saved(&draft.snapshots);
        let (value, digest, expires_ms) =
            base.map_or((None, 0, 0), |base| (base.value.clone(), base.digest, base.expires_ms));
        let mut register = Self { draft, plugins, value, digest, expires_ms, trail, holds, is_change: false };
        register.expire();
        register
    }

    /// Replaces an expired value by a tombstone. Otherwise a node with a slower clock could still read the value after
    /// this round has reported it as absent. Under an intent, the value stays as the transaction has found it.
    fn expire(&mut self) {
        let has_expired = (1..=self.draft.wall_ms.max(self.draft.purged.expired_ms)).contains(&self.expires_ms);
        if has_expired && self.holds.intent.is_none() {
            self.value = None;
            self.digest = 0;
            self.expires_ms = 0;
            self.is_change = true;
        }
    }

    fn version(&self, trail: Trail) -> Version {
        Version {
            dot: Version::REGISTER_DOT,
            written: self.draft.ballot,
            epoch: self.draft.epoch,
            expires_ms: self.expires_ms,
            digest: self.digest,
            value: self.value.clone(),
            lineage: Lineage::NONE,
            trail: Some(Arc::new(trail)),
        }
    }

    /// The revision of the key's value, or `None` if the key is absent.
    fn revision(&self) -> Option<Hlc> {
        self.value.is_some().then_some(self.trail.revision)
    }

    /// The key's value for a reply to a client, or `None` if the key is absent.
    fn current(&self) -> Option<Version> {
        self.revision().map(|revision| self.version(Trail::of_revision(revision)))
    }

    /// The result of a write whose condition does not hold.
    fn condition_failed(&self) -> Decided {
        let documents = self.plugins.filter(|plugins| plugins.has_documents);
        let Some((plugins, current)) = documents.zip(self.current()) else {
            return Decided::ConditionFailed(self.current());
        };
        plugins.view(current.value.as_ref(), &Bytes::new()).map_or_else(Decided::NotApplied, |value| {
            Decided::DocumentDiffers(Version { digest: value_digest(Some(&value)), value: Some(value), ..current })
        })
    }

    /// Runs one request. If it writes, its revision is `revision`.
    fn run(&mut self, command: &Command, revision: Hlc) -> Decided {
        if let Some(step) = &command.step {
            return self.run_step(command, step, revision);
        }
        if command.action == Action::Read {
            return self.read(command.sight);
        }
        if let Err(blocked) = self.check_free() {
            return blocked;
        }
        if let Some(earlier) = self.trail.find(command.id) {
            return self.repeat_outcome(command, earlier);
        }
        if self.may_be_forgotten(command) {
            return Decided::Forgotten;
        }
        let result = self.write(command, revision);
        let is_applied = matches!(result, Decided::Applied { .. });
        // Record the rejection of a retry too. Another attempt may still be on its way, and must not succeed after the
        // client was told that the write failed.
        let may_have_copy = command.arrival.attempt != Attempt::First || command.proposed.is_some();
        if is_applied || result.is_rejection() && may_have_copy {
            let entry = TrailEntry { id: command.id, revision, is_applied, ..Self::times_of(command.arrival) };
            self.trail.push(entry, self.draft.trail_writes_max);
            if let Decided::Applied { answer: Some(answer), expires_ms, .. } = &result {
                self.trail.keep_answer(command.id, kept_answer::encode(command, answer, *expires_ms));
            }
            self.is_change = true;
        }
        result
    }

    /// What the trail records of a write's arrival.
    fn times_of(Arrival { attempt, at_ms, id_ms }: Arrival) -> TrailEntry {
        let latest_ms = id_ms.map_or(at_ms, |id_ms| id_ms.max(at_ms));
        TrailEntry { attempt, arrived_ms: at_ms, ahead_ms: latest_ms - at_ms, ..TrailEntry::default() }
    }

    /// Gives a retry the outcome of its earlier attempt.
    fn repeat_outcome(&self, command: &Command, earlier: TrailEntry) -> Decided {
        if earlier.is_applied {
            let kept = self.trail.answer(earlier.id).and_then(|kept| kept_answer::decode(command, kept));
            let (answer, expires_ms) = kept.unzip();
            let expires_ms = expires_ms.flatten().unwrap_or(self.expires_ms);
            return Decided::Applied { revision: earlier.revision, reply: None, answer, expires_ms };
        }
        match command.condition {
            Some(condition) if !condition.holds(self.revision()) => self.condition_failed(),
            // A plugin may have refused the earlier attempt, although its condition held.
            Some(_) if command.action.is_typed() => self.repeat_refusal(command, earlier),
            // The condition holds by now, so the current value would contradict the failure. Show the state that the
            // earlier attempt found instead. Its value is gone, but the trail may still have its revision.
            Some(Condition::Absent) => self.trail.revision_before(earlier).map_or(Decided::Forgotten, |revision| {
                Decided::ConditionFailed(Some(self.version(Trail::of_revision(revision))))
            }),
            Some(Condition::Present) => Decided::ConditionFailed(None),
            Some(Condition::Revision(_)) => Decided::Forgotten,
            None => self.repeat_refusal(command, earlier),
        }
    }

    /// The trail does not store the text of a refusal. So this asks the plugins again, and discards any new state.
    fn repeat_refusal(&self, command: &Command, earlier: TrailEntry) -> Decided {
        let refusal = self.evaluate(command, earlier.revision).err().filter(TypeError::is_refusal);
        let unknown = || TypeError::Refused("an earlier attempt of this request was refused".into());
        Decided::NotApplied(refusal.unwrap_or_else(unknown))
    }

    /// Whether another copy of the write could be among the writes that the trail no longer lists.
    fn may_be_forgotten(&self, command: &Command) -> bool {
        let forgotten = &self.trail.forgotten;
        // A write that expects a revision can only have been applied directly after that revision.
        if let Some(Condition::Revision(expected)) = command.condition
            && (forgotten.revision <= expected || self.revision() == Some(expected))
        {
            return false;
        }
        forgotten.may_include(command.arrival)
            || command.proposed.is_some_and(|proposed| proposed <= forgotten.revision)
    }

    fn write(&mut self, command: &Command, revision: Hlc) -> Decided {
        if command.condition.is_some_and(|condition| !condition.holds(self.revision())) {
            return self.condition_failed();
        }
        match self.evaluate(command, revision) {
            Ok(Evaluated { value, reply, answer }) => {
                let expires_ms = self.next_expiry(command, value.is_some());
                self.store(value, expires_ms);
                Decided::Applied { revision, reply, answer, expires_ms }
            }
            Err(error) => Decided::NotApplied(error),
        }
    }

    /// When the value expires that `command` writes, if it `leaves_value`.
    const fn next_expiry(&self, command: &Command, leaves_value: bool) -> u64 {
        match self.value {
            _ if !leaves_value => 0,
            Some(_) if command.keeps_expiry => self.expires_ms,
            _ => command.expires_ms,
        }
    }

    fn store(&mut self, value: Option<Bytes>, expires_ms: u64) {
        self.digest = value_digest(value.as_deref());
        (self.value, self.expires_ms) = (value, expires_ms);
        // A write that has waited for long may bring a value that has already expired.
        self.expire();
    }

    /// Computes a write, and answers its question.
    fn evaluate(&self, command: &Command, revision: Hlc) -> Result<Evaluated, TypeError> {
        let (value, reply) = self.next_value(command, revision)?;
        if let (Some(plugins), Some(validator), Some(state)) = (self.plugins, command.validator, &value) {
            validate_state((plugins.types, plugins.data_type), (plugins.inspectors, validator), plugins.key, state)?;
        }
        let asked = self.plugins.zip(command.question.as_ref());
        let answer = asked.map(|(plugins, question)| plugins.view(value.as_ref(), question)).transpose()?;
        let bytes = answer.as_ref().map_or(0, Bytes::len);
        let bytes_max = kept_answer::bytes_max(command);
        // The retry of a transaction gets no answers.
        if bytes > bytes_max && command.step.is_none() {
            return Err(TypeError::Refused(format!(
                "the answer has {bytes} bytes, but a linearizable key keeps at most {bytes_max} for a retry. \
                 Ask for less, or apply the operation and view the value in two requests"
            )));
        }
        Ok(Evaluated { value, reply, answer })
    }

    /// Returns the value after a write, and the data type's reply to the client.
    fn next_value(&self, command: &Command, revision: Hlc) -> Result<(Option<Bytes>, Option<Bytes>), TypeError> {
        let data_type = || {
            let plugins = self.plugins.ok_or(TypeError::Unknown(ResolverHash::NONE))?;
            Ok((plugins.types, plugins.data_type))
        };
        let apply = |operation: &Bytes| {
            // All operations run in one sequence, so the plugin sees a single actor whose counter is the revision.
            // Two keys can have equal revisions. Each key is its own actor, so that the dots still differ.
            let (types, plugin) = data_type()?;
            let incarnation = Incarnation(self.draft.key_hash);
            let at = (Dot { incarnation, counter: revision.0, ..Version::REGISTER_DOT }, revision);
            let applied = types.apply(plugin, at, self.value.as_slice(), operation);
            if let Err(TypeError::Failed(reason)) = &applied {
                let input_bytes = self.value.as_ref().map_or(0, Bytes::len) + operation.len();
                types.blame(plugin, self.draft.key_hash, command.connection, input_bytes, reason);
            }
            let NewState { mut state, reply } = applied?;
            // No write is concurrent with another, so each removal is stable at once.
            let steps = |state: &Bytes| state.len() / FORGET_EVERY_BYTES;
            if steps(&state) > self.value.as_ref().map_or(0, steps) && types.keeps_removals(plugin) {
                state = types.edit(plugin, &state, Edit::Forget(revision))?;
            }
            Ok((Some(state), reply))
        };
        match &command.action {
            Action::Read | Action::Check | Action::Touch => Ok((self.value.clone(), None)),
            Action::Put(value) => Ok((Some(value.clone()), None)),
            Action::Delete => Ok((None, None)),
            Action::Apply(operation) => apply(operation),
            Action::PutDocument(value) => {
                apply(&data_type().and_then(|(types, plugin)| types.replacement(plugin, value))?)
            }
            // Joining the state with itself makes the plugin decode it, which validates the client's input.
            Action::PutState(state) => {
                match data_type().and_then(|(types, plugin)| types.join(plugin, &[state.clone(), state.clone()])) {
                    Ok(state) => Ok((Some(state), None)),
                    Err(TypeError::Failed(reason)) => {
                        Err(TypeError::Refused(format!("it can't read this state: {reason}")))
                    }
                    Err(error) => Err(error),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
