//! Turns one record of a backup into the requests that write its living values again.
//!
//! A stored record can't be copied into a cluster. Its dots may belong to other writes there, its epoch is closed, and
//! a tombstone could hide it. New writes have none of these problems, and reach watchers like any write.

use super::dots::SiblingDots;
use super::writes::{RestoreWrites, VisibleValue, Write};
use crate::cluster::{RestoreMode, State};
use crate::coordinator::retry::{RequestId, fingerprint, item_id};
use crate::model::context::Context;
use crate::model::id::{Epoch, Key};
use crate::model::kind::KeyspaceKind;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::{Version, value_digest};
use crate::port::DataTypes;
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::operation::{Condition, Operation};
use crate::protocol::request::{Origin, Request};
use alloc::vec::Vec;
use bytes::Bytes;

/// What a restore did with one key, or would do in a dry run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Restored {
    /// The key has the values of the backup.
    Written,
    /// The key had other values, and now has those of the backup. Only an undo tells this from [`Self::Written`].
    Replaced,
    /// An undo found that the key already had the values of the backup.
    Unchanged,
    /// The key is deleted in the backup, or has expired by now.
    Absent,
    /// The key already had a value, and [`RestoreMode::Missing`] left it alone. Or a client has just written it.
    Kept,
    /// The values were written, but the keyspace's resolver preferred or merged in another version.
    Overruled,
}

/// The state of a key's restore after a step.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would cost an allocation for each request")]
pub enum Progress {
    /// The caller must send [`KeyRestore::request`], and pass the answer to [`KeyRestore::answered`].
    Pending(KeyRestore),
    Done(Restored),
}

/// A restore of some keys of an open keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Undo {
    pub mode: RestoreMode,
    /// Only reads the key, and reports what would happen.
    pub is_dry_run: bool,
}

/// The circumstances under which a node restores keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Attempt {
    /// `None` if the keyspace is closed for a restore.
    pub undo: Option<Undo>,
    /// Values that have expired by this Unix time in milliseconds are left out.
    pub wall_ms: u64,
    /// Set if earlier attempts since this Unix time may have written a part of a key, or reached too few owners.
    pub repeats_since_ms: Option<u64>,
    /// A UUIDv7 that all attempts of an undo share.
    pub id: RequestId,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RestoreStage {
    /// Reads the key, to learn whether it is absent or to get its causal context.
    Read,
    /// Sends the write with this index.
    Write(usize),
    /// Reads the key again, to learn what its resolver has decided, and whether another undo has written it too.
    ReadBack,
    /// Sends the write with this index again, to supersede the siblings that the key has twice.
    RemoveDoubles(usize),
}

/// What the first read has found.
#[derive(Default)]
struct CurrentValues {
    values: Vec<VisibleValue>,
    /// Empty for a data type.
    versions: Vec<Version>,
    /// Whether a restore has written some of the siblings, but not all.
    is_interrupted: bool,
}

/// The restore of one key. Repeating it from the start gives the same result, so an interrupted restore can go on.
#[derive(Debug)]
pub struct KeyRestore {
    key: Key,
    writes: RestoreWrites,
    attempt: Attempt,
    mode: RestoreMode,
    /// The epoch in which the keyspace was closed. Versions from then on are those of the restore.
    closed_in: Option<Epoch>,
    /// A quorum that overlaps every write quorum, if the keyspace's own does not and a miss would cost a value.
    read_quorum: Option<u8>,
    condition: Option<Condition>,
    /// Under last-write-wins, an undo that must replace no newer value writes directly after this timestamp.
    backdated_after: Option<Hlc>,
    /// Under a resolver, all writes but the last one get the timestamps after this one. So one that arrives late, from
    /// an interrupted attempt, stays before the last write of the repeat.
    leading_after: Option<Hlc>,
    reads_back: bool,
    /// Whether an undo writes values that the key already has. Another region may have deleted or replaced them.
    writes_unchanged: bool,
    /// The latest timestamp that the first read has found.
    last_seen: Option<Hlc>,
    /// Whether the node has refused that timestamp, because it is ahead of its clock.
    is_ahead_of_clock: bool,
    /// In a causal keyspace: the context with which the first write replaces all that the key has.
    context: Option<Context>,
    /// Set if the values become siblings.
    dots: Option<SiblingDots>,
    stage: RestoreStage,
    /// The outcome if the writes take effect.
    outcome: Restored,
}

impl KeyRestore {
    /// Begins to restore `record` as `key`. If the keyspace has a data type, this may call its plugin.
    ///
    /// # Errors
    /// If the keyspace is open although `attempt` is no undo, or the data type fails.
    pub fn begin(
        state: &State,
        types: &dyn DataTypes,
        key: Key,
        record: &Record,
        attempt: Attempt,
    ) -> Result<Progress, OpError> {
        let closed = if attempt.undo.is_none() { state.backups.restores.get(&key.keyspace) } else { None };
        let mode = attempt.undo.map(|undo| undo.mode).or(closed.map(|restore| restore.mode));
        let (keyspace, mode) =
            state.keyspaces.get(&key.keyspace).zip(mode).ok_or(OpError::UnknownKeyspace(key.keyspace))?;
        let is_undo = closed.is_none();
        let mut writes = RestoreWrites::of(keyspace, types, record, attempt.wall_ms)?;
        // A delete in an open keyspace could remove a client's value.
        if writes.all.is_empty() || is_undo && !writes.has_value() {
            return Ok(Progress::Done(Restored::Absent));
        }
        if is_undo {
            writes.view_state(keyspace, types)?;
        }
        let is_new = closed.is_some_and(|restore| restore.is_new);
        let only_missing = mode == RestoreMode::Missing;
        let needs_absence = match writes.kind {
            // A replacement would remove concurrent values.
            KeyspaceKind::DataType | KeyspaceKind::Documents => is_new || only_missing,
            _ => keyspace.is_linearizable() && is_undo && only_missing,
        };
        let is_backdated = is_undo && only_missing && writes.kind == KeyspaceKind::LastWriteWins;
        let may_need_delete = writes.kind == KeyspaceKind::ErasingResolver && !is_new;
        let reads_first = is_undo
            || only_missing
            || writes.has_siblings()
            || may_need_delete
            || writes.may_lose() && writes.all.len() > 1
            || !writes.has_value() && !is_new;
        let closed_at = closed.map_or(Hlc::ZERO, |restore| Hlc::from_ms(restore.since_ms));
        let overlapping = keyspace.n.min(state.quorum_width(keyspace.is_linearizable())) + 1 - keyspace.w;
        Ok(Progress::Pending(Self {
            key,
            attempt,
            mode,
            closed_in: closed.map(|restore| restore.epoch),
            read_quorum: (only_missing && overlapping > keyspace.r).then_some(overlapping),
            condition: needs_absence.then_some(Condition::Absent),
            // Writes that the read will not see are in later epochs, and so have higher timestamps.
            backdated_after: is_backdated.then(|| state.closed().clock),
            // A resolver may prefer a backdated value to that of a client.
            leading_after: (writes.may_lose() && !(is_undo && only_missing))
                .then(|| state.closed().clock.max(closed_at)),
            reads_back: is_backdated || writes.may_lose() && writes.has_value() && !is_new,
            writes_unchanged: !only_missing && state.regions.exist() && !keyspace.is_linearizable(),
            last_seen: None,
            is_ahead_of_clock: false,
            context: None,
            dots: writes
                .has_siblings()
                .then(|| SiblingDots::new(record, closed.map_or(attempt.id, |restore| restore.epoch.0.into()))),
            stage: if reads_first { RestoreStage::Read } else { RestoreStage::Write(0) },
            outcome: if writes.has_value() { Restored::Written } else { Restored::Absent },
            writes,
        }))
    }

    /// The values of the backup, as a read shows them. Only an undo knows that of a data type.
    #[must_use]
    pub fn values(&self) -> &[Bytes] {
        &self.writes.values
    }

    /// Whether a retry of a write without a request id could add a value twice, or replace that of a client.
    #[must_use]
    pub fn needs_request_ids(&self) -> bool {
        self.writes.has_siblings() || self.attempt.undo.is_some()
    }

    /// The next request. If it has no request id, the caller may have to add one. After a failure, the caller sends it
    /// again as a retry.
    #[must_use]
    pub fn request(&self) -> Request {
        let key = self.key.clone();
        let origin = if self.attempt.undo.is_some() { Origin::Undo } else { Origin::Restore };
        let request = |operation| Request { origin, ..Request::new(operation) };
        let (RestoreStage::Write(index) | RestoreStage::RemoveDoubles(index)) = self.stage else {
            let query = Bytes::new();
            let read = if self.writes.is_typed { Operation::View { key, query } } else { Operation::Get { key } };
            return Request { quorum: self.read_quorum, ..request(read) };
        };
        let Write { value, expires_ms, number } = self.writes.all[index].clone();
        let expires_ms = value.is_some().then_some(expires_ms);
        let operation = match value {
            Some(state) if self.writes.is_typed => Operation::PutState { key, state },
            Some(value) => Operation::Put { key, value },
            None => Operation::Delete { key },
        };
        let context = self.context.clone();
        let condition = self.condition;
        let is_last = index + 1 >= self.writes.all.len();
        // An interrupted attempt may have left a delete on one owner, which the read of a repeat need not meet. So the
        // values of a repeat are later, but its delete is not: the next repeat may run on a slower clock.
        let is_repeated_value = self.attempt.repeats_since_ms.is_some() && self.writes.all[index].value.is_some();
        let earliest = if is_repeated_value { Hlc::from_ms(self.attempt.wall_ms) } else { Hlc::ZERO };
        let after_earlier_writes = self.leading_after.map(|after| Hlc(after.max(earliest).0 + index as u64));
        let backdated_after = self.backdated_after.or(after_earlier_writes.filter(|_| !is_last));
        // A retry of the last write must stay above the leading ones.
        let last_seen = self.last_seen.max(after_earlier_writes);
        let last_seen = last_seen.filter(|_| !self.is_ahead_of_clock);
        let request = Request { expires_ms, context, condition, backdated_after, last_seen, ..request(operation) };
        if self.writes.kind.joins_states() && self.attempt.undo.is_some() {
            // A second replacement, or one that is still on its way, would remove the operations after the first.
            let request_id = Some(item_id(self.attempt.id, fingerprint(&self.key, None)));
            return Request { request_id, retried: self.attempt.repeats_since_ms.is_some(), ..request };
        }
        Request { request_id: self.dots.map(|dots| dots.request_id(number)), ..request }
    }

    /// Takes the answer to [`Self::request`].
    #[must_use]
    pub fn answered(mut self, answer: Answer) -> Progress {
        self.stage = match (self.stage, answer) {
            (RestoreStage::Read, answer) => {
                let present = self.take_read(answer);
                let writes = self.decide(&present);
                if self.attempt.undo.is_some_and(|undo| undo.is_dry_run) {
                    return Progress::Done(self.outcome);
                } else if !writes {
                    return self.remove_doubles(&present.versions);
                }
                if self.needs_delete(&present) {
                    self.writes.all.insert(0, Write { value: None, expires_ms: 0, number: 0 });
                }
                RestoreStage::Write(0)
            }
            (RestoreStage::Write(index), _) if index + 1 < self.writes.all.len() => {
                // The further values have no context, so that they become siblings of the first.
                self.context = None;
                RestoreStage::Write(index + 1)
            }
            (RestoreStage::Write(_), _) if self.reads_back || self.dots.is_some() && self.attempt.undo.is_some() => {
                RestoreStage::ReadBack
            }
            (RestoreStage::ReadBack, Answer::Found { versions, .. })
                if self.reads_back && !versions.iter().any(|found| self.backup_has(found)) =>
            {
                let is_newer = self.backdated_after.is_some() && !versions.is_empty();
                return Progress::Done(if is_newer { Restored::Kept } else { Restored::Overruled });
            }
            (RestoreStage::ReadBack, Answer::Found { versions, .. }) => return self.remove_doubles(&versions),
            (RestoreStage::Write(_) | RestoreStage::ReadBack | RestoreStage::RemoveDoubles(_), _) => {
                return Progress::Done(self.outcome);
            }
        };
        Progress::Pending(self)
    }

    /// Whether to put a delete before the writes, because the present value could win over that of the backup.
    fn needs_delete(&self, present: &CurrentValues) -> bool {
        self.writes.kind == KeyspaceKind::ErasingResolver
            && self.mode == RestoreMode::Over
            && self.writes.all.first().is_some_and(|first| first.value.is_some())
            && !present.values.is_empty()
            && !self.may_be_own(present)
    }

    /// Ends the restore, unless `present` has siblings twice.
    fn remove_doubles(self, present: &[Version]) -> Progress {
        let doubles = self.dots.and_then(|dots| dots.doubles(present));
        let index = |number| self.writes.all.iter().position(|write| write.number == number);
        match doubles.and_then(|(dots, number, context)| Some((dots, index(number)?, context))) {
            Some((dots, index, context)) => Progress::Pending(Self {
                dots: Some(dots),
                context: Some(context),
                stage: RestoreStage::RemoveDoubles(index),
                ..self
            }),
            None => Progress::Done(self.outcome),
        }
    }

    /// Takes the error [`OpError::ConditionFailed`] of [`Self::request`]. `state` is the node's latest one.
    #[must_use]
    pub fn condition_failed(self, state: &State) -> Progress {
        if self.backdated_after.or(self.leading_after).is_none() {
            return Progress::Done(Restored::Kept);
        }
        // Tombstone GC has passed the timestamp. The key must be read again before it gets a later one.
        let raise = |after: Option<Hlc>| after.map(|after| after.max(state.closed().clock));
        let (backdated_after, leading_after) = (raise(self.backdated_after), raise(self.leading_after));
        Progress::Pending(Self { stage: RestoreStage::Read, backdated_after, leading_after, ..self })
    }

    /// Takes the error [`OpError::Overtaken`] of [`Self::request`]: a client may have written the key since the read.
    /// Returns `None` if the error may have another cause.
    #[must_use]
    pub fn overtaken(self) -> Option<Progress> {
        let is_plain = self.writes.may_lose() || self.writes.kind == KeyspaceKind::LastWriteWins;
        (is_plain && !self.is_ahead_of_clock).then_some(Progress::Done(Restored::Kept))
    }

    /// Takes the error [`OpError::ClientClock`] of [`Self::request`]: the key may be from a time at which clocks were
    /// ahead. The caller sends the next request with a new id. Returns `None` if that can't help.
    #[must_use]
    pub fn clock_refused(self) -> Option<Progress> {
        (!self.is_ahead_of_clock).then_some(Progress::Pending(Self { is_ahead_of_clock: true, ..self }))
    }

    fn take_read(&mut self, answer: Answer) -> CurrentValues {
        match answer {
            Answer::Found { versions, context, latest } => {
                self.context = context;
                self.last_seen = Some(latest);
                self.backdated_after = self.backdated_after.map(|after| after.max(latest));
                self.leading_after = self.leading_after.map(|after| after.max(latest));
                let is_interrupted = self.adapt_dots(&versions);
                CurrentValues { values: versions.iter().map(VisibleValue::of).collect(), versions, is_interrupted }
            }
            Answer::Viewed { answer, .. } => {
                let shown = |answer: Bytes| VisibleValue { digest: value_digest(Some(&answer)), expires_ms: 0 };
                CurrentValues { values: answer.map(shown).into_iter().collect(), ..CurrentValues::default() }
            }
            _ => CurrentValues::default(),
        }
    }

    /// Chooses the dots for a key that has the versions `present`. Returns whether an interrupted restore began them.
    fn adapt_dots(&mut self, present: &[Version]) -> bool {
        let (Some(dots), Some(context)) = (&mut self.dots, &mut self.context) else { return false };
        let numbers: Vec<u64> = self.writes.all.iter().map(|write| write.number).collect();
        let is_interrupted;
        (*dots, is_interrupted) = dots.adapted(&numbers, present, context);
        // The other siblings are those of clients, and may have come after the interruption.
        let keeps_others = is_interrupted && self.mode == RestoreMode::Missing;
        *context = if keeps_others { Context::default() } else { dots.spare(context) };
        is_interrupted
    }

    /// Sets the outcome for a key that has the values `present`. Returns whether to write.
    fn decide(&mut self, present: &CurrentValues) -> bool {
        if present.values.is_empty() {
            return true;
        } else if !self.writes.has_value() {
            return false;
        }
        let is_own = self.may_be_own(present);
        let is_undo = self.attempt.undo.is_some();
        let is_joined = self.writes.kind.joins_states();
        // Equal views of a data type may hide other states, and other expiry times.
        let trusts_reads = !self.writes.is_typed || self.mode == RestoreMode::Missing;
        self.outcome = match self.mode {
            _ if is_undo && trusts_reads && self.writes.would_leave(&present.values) => Restored::Unchanged,
            RestoreMode::Over if is_undo => Restored::Replaced,
            RestoreMode::Over => Restored::Written,
            RestoreMode::Missing if is_own && !is_joined || present.is_interrupted => Restored::Written,
            RestoreMode::Missing => Restored::Kept,
        };
        is_own || self.writes_unchanged || matches!(self.outcome, Restored::Written | Restored::Replaced)
    }

    /// Whether an earlier attempt may have written `present`. The key may then lack siblings, or be on too few owners.
    fn may_be_own(&self, present: &CurrentValues) -> bool {
        let repeats_since_ms = self.attempt.repeats_since_ms;
        let is_own = |version: &Version| match self.closed_in {
            Some(closed_in) => version.epoch >= closed_in,
            None if self.backdated_after.is_some() => version.is_backdated() && self.backup_has(version),
            None => {
                repeats_since_ms.is_some_and(|since_ms| version.written.ms() >= since_ms) && self.backup_has(version)
            }
        };
        match self.writes.kind {
            // A linearizable read has stored its answer on a majority.
            KeyspaceKind::Linearizable | KeyspaceKind::LinearizableDataType | KeyspaceKind::LinearizableDocuments => {
                false
            }
            // Without its condition, the write would replace the value instead of replicating it.
            KeyspaceKind::DataType | KeyspaceKind::Documents => {
                repeats_since_ms.is_some() && (self.condition.is_some() || self.mode == RestoreMode::Over)
            }
            KeyspaceKind::LastWriteWins
            | KeyspaceKind::ErasingResolver
            | KeyspaceKind::MetadataResolver
            | KeyspaceKind::ValueResolver
            | KeyspaceKind::Siblings
            | KeyspaceKind::MergeAtRead => present.versions.iter().all(is_own),
        }
    }

    /// Whether the backup has the value of `version`.
    fn backup_has(&self, version: &Version) -> bool {
        self.writes.shown.iter().any(|shown| shown.digest == version.digest)
    }
}
