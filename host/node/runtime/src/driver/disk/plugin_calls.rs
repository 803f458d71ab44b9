//! Stands between a disk job and the plugins. It measures calls, refuses late ones, and reuses results of a dry run.

use super::parts::DiskParts;
use bytes::Bytes;
use mks_logic::index::digest::key_hash;
use mks_logic::model::id::Dot;
use mks_logic::model::time::Hlc;
use mks_logic::port::{
    Columns, DataTypes, Edit, Finding, InspectError, InspectedRow, Inspectors, Merged, NewState, Resolve, ResolveError,
    ResolverHash, Siblings, TypeError, Verdict,
};
use mks_logic::replica::Ports;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const TOO_LATE: &str = "too many calls of this keyspace wait for its plugin";

/// The total run time of each plugin.
pub(super) type PluginTimes = BTreeMap<ResolverHash, Duration>;

/// One plugin call with its whole input. Plugins are deterministic, so the result holds for any equal call.
enum Memo {
    Apply { at: (Dot, Hlc), states: Vec<Bytes>, operation: Bytes, result: Result<NewState, TypeError> },
    Join { states: Vec<Bytes>, result: Result<Bytes, TypeError> },
    View { states: Vec<Bytes>, question: Bytes, result: Result<Bytes, TypeError> },
    Trim { state: Bytes, cutoff: Hlc, result: Result<Bytes, TypeError> },
    Edit { state: Bytes, edit: Edit, result: Result<Bytes, TypeError> },
    Replacement { value: Bytes, result: Result<Bytes, TypeError> },
    Inspect { rows: Vec<InspectedRow>, result: Result<Vec<Finding>, InspectError> },
    Merge { siblings: Box<Siblings>, result: Result<Merged, ResolveError> },
}

/// The plugin calls of dry runs, with their results.
#[derive(Default)]
pub(super) struct Memos(Vec<(ResolverHash, Memo)>);

impl Memos {
    pub(super) fn extend(&mut self, more: Self) {
        self.0.extend(more.0);
    }
}

/// What the calls are for.
pub(super) enum Purpose {
    /// Requests wait for the results. No call starts after `until`.
    Request { until: Instant },
    /// The results are kept for a commit.
    DryRun,
    /// A commit, which calls a plugin only for inputs that the dry runs did not have.
    Commit(Memos),
}

/// What is known about the calls so far.
#[derive(Default)]
pub(super) struct CallLog {
    pub(super) took: PluginTimes,
    /// The hashes of the keys whose conflicts each resolver got.
    pub(super) conflicts: BTreeMap<ResolverHash, Vec<u64>>,
    pub(super) memos: Memos,
}

/// The plugins, as one job or one commit sees them.
pub(super) struct PluginCalls<'a> {
    parts: &'a DiskParts,
    purpose: Purpose,
    log: Mutex<CallLog>,
}

impl<'a> PluginCalls<'a> {
    pub(super) fn new(parts: &'a DiskParts, purpose: Purpose) -> Self {
        Self { parts, purpose, log: Mutex::default() }
    }

    pub(super) fn ports(&self) -> Ports<'_> {
        Ports { resolve: self, types: self, inspectors: self, ..self.parts.ports() }
    }

    pub(super) fn into_log(self) -> CallLog {
        self.log.into_inner()
    }

    fn check_time(&self) -> Result<(), String> {
        let is_late = matches!(self.purpose, Purpose::Request { until } if Instant::now() >= until);
        if is_late { Err(TOO_LATE.into()) } else { Ok(()) }
    }

    fn note_conflicts(&self, resolver: ResolverHash, keys: &[u64]) {
        self.log.lock().conflicts.entry(resolver).or_default().extend(keys);
    }

    fn timed<T>(&self, plugin: ResolverHash, call: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let result = call();
        *self.log.lock().took.entry(plugin).or_default() += begun.elapsed();
        result
    }

    /// Returns the result that `find` takes from a memo, or else makes the `call`. A dry run keeps its `memo`.
    fn memoized<T: Clone>(
        &self,
        plugin: ResolverHash,
        find: impl Fn(&Memo) -> Option<T>,
        call: impl FnOnce() -> T,
        memo: impl FnOnce(T) -> Memo,
    ) -> T {
        if let Purpose::Commit(Memos(memos)) = &self.purpose
            && let Some(result) = memos.iter().filter(|(of, _)| *of == plugin).find_map(|(_, memo)| find(memo))
        {
            // The plugin needs an entry, or its conflicts would count for no keyspace.
            self.log.lock().took.entry(plugin).or_default();
            return result;
        }
        let result = self.timed(plugin, call);
        if matches!(self.purpose, Purpose::DryRun) {
            self.log.lock().memos.0.push((plugin, memo(result.clone())));
        }
        result
    }
}

impl Resolve for PluginCalls<'_> {
    fn resolve(&self, resolver: ResolverHash, conflicts: &Columns) -> Result<Vec<Verdict>, ResolveError> {
        self.note_conflicts(resolver, &conflicts.keys);
        self.timed(resolver, || self.parts.resolve.resolve(resolver, conflicts))
    }

    fn has(&self, resolver: ResolverHash) -> bool {
        self.parts.resolve.has(resolver)
    }

    fn merge(&self, resolver: ResolverHash, input: &Siblings) -> Result<Merged, ResolveError> {
        self.check_time().map_err(ResolveError::NoSpace)?;
        self.note_conflicts(resolver, &[key_hash(&input.key)]);
        let find = |memo: &Memo| match memo {
            Memo::Merge { siblings, result } if **siblings == *input => Some(result.clone()),
            _ => None,
        };
        let memo = |result| Memo::Merge { siblings: Box::new(input.clone()), result };
        self.memoized(resolver, find, || self.parts.resolve.merge(resolver, input), memo)
    }
}

impl DataTypes for PluginCalls<'_> {
    fn apply(
        &self,
        data_type: ResolverHash,
        at: (Dot, Hlc),
        states: &[Bytes],
        operation: &Bytes,
    ) -> Result<NewState, TypeError> {
        self.check_time().map_err(TypeError::NoSpace)?;
        let input = (at, operation, states);
        let find = |memo: &Memo| match memo {
            Memo::Apply { at, states, operation, result } if (*at, operation, &states[..]) == input => {
                Some(result.clone())
            }
            _ => None,
        };
        let memo = |result| Memo::Apply { at, states: states.to_vec(), operation: operation.clone(), result };
        self.memoized(data_type, find, || self.parts.types.apply(data_type, at, states, operation), memo)
    }

    fn join(&self, data_type: ResolverHash, input: &[Bytes]) -> Result<Bytes, TypeError> {
        self.check_time().map_err(TypeError::NoSpace)?;
        let find = |memo: &Memo| match memo {
            Memo::Join { states, result } if states == input => Some(result.clone()),
            _ => None,
        };
        let memo = |result| Memo::Join { states: input.to_vec(), result };
        self.memoized(data_type, find, || self.parts.types.join(data_type, input), memo)
    }

    fn view(&self, data_type: ResolverHash, states: &[Bytes], question: &Bytes) -> Result<Bytes, TypeError> {
        self.check_time().map_err(TypeError::NoSpace)?;
        let input = (question, states);
        let find = |memo: &Memo| match memo {
            Memo::View { states, question, result } if (question, &states[..]) == input => Some(result.clone()),
            _ => None,
        };
        let memo = |result| Memo::View { states: states.to_vec(), question: question.clone(), result };
        self.memoized(data_type, find, || self.parts.types.view(data_type, states, question), memo)
    }

    fn trims(&self, data_type: ResolverHash) -> bool {
        self.parts.types.trims(data_type)
    }

    fn drop_before(&self, data_type: ResolverHash, input: &Bytes, at: Hlc) -> Result<Bytes, TypeError> {
        self.check_time().map_err(TypeError::NoSpace)?;
        let find = |memo: &Memo| match memo {
            Memo::Trim { state, cutoff, result } if (state, *cutoff) == (input, at) => Some(result.clone()),
            _ => None,
        };
        let memo = |result| Memo::Trim { state: input.clone(), cutoff: at, result };
        self.memoized(data_type, find, || self.parts.types.drop_before(data_type, input, at), memo)
    }

    fn keeps_removals(&self, data_type: ResolverHash) -> bool {
        self.parts.types.keeps_removals(data_type)
    }

    fn edit(&self, data_type: ResolverHash, input: &Bytes, call: Edit) -> Result<Bytes, TypeError> {
        self.check_time().map_err(TypeError::NoSpace)?;
        let find = |memo: &Memo| match memo {
            Memo::Edit { state, edit, result } if (state, *edit) == (input, call) => Some(result.clone()),
            _ => None,
        };
        let memo = |result| Memo::Edit { state: input.clone(), edit: call, result };
        self.memoized(data_type, find, || self.parts.types.edit(data_type, input, call), memo)
    }

    fn replacement(&self, data_type: ResolverHash, input: &Bytes) -> Result<Bytes, TypeError> {
        self.check_time().map_err(TypeError::NoSpace)?;
        let find = |memo: &Memo| match memo {
            Memo::Replacement { value, result } if value == input => Some(result.clone()),
            _ => None,
        };
        let memo = |result| Memo::Replacement { value: input.clone(), result };
        self.memoized(data_type, find, || self.parts.types.replacement(data_type, input), memo)
    }

    fn blame(&self, data_type: ResolverHash, key: u64, connection: u64, input_bytes: usize, reason: &str) {
        // After a dry run, the commit reports the same failure.
        if !matches!(self.purpose, Purpose::DryRun) {
            self.parts.types.blame(data_type, key, connection, input_bytes, reason);
        }
    }
}

impl Inspectors for PluginCalls<'_> {
    fn inspect(
        &self,
        inspector: ResolverHash,
        argument: &[u8],
        input: &[InspectedRow],
    ) -> Result<Vec<Finding>, InspectError> {
        self.check_time().map_err(InspectError::NoSpace)?;
        // Only validators run in a commit, and they have no argument.
        let find = |memo: &Memo| match memo {
            Memo::Inspect { rows, result } if rows == input => Some(result.clone()),
            _ => None,
        };
        let memo = |result| Memo::Inspect { rows: input.to_vec(), result };
        self.memoized(inspector, find, || self.parts.inspectors.inspect(inspector, argument, input), memo)
    }
}
