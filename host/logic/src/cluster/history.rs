//! The history of recent configuration changes, each with its time and author. The command `mks epoch` prints it.

pub(super) mod unsigned;

use super::access::AccessChange;
use super::membership::change::ChangeRequest;
use super::{Copies, Entry, NAME_BYTES_MAX, Refusal, State};
use crate::model::id::{Epoch, KeyspaceId, NodeId};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use serde::{Deserialize, Serialize};

/// Maximum number of events in the history that `mks epoch` shows. The oldest event is evicted first.
pub const HISTORY_MAX: usize = 256;

/// The history text for an epoch change made by the timer. Never change it: [`State::periods_since`] searches stored
/// events for this text.
const PERIODIC: &str = "periodic change of the epoch";

/// One configuration change in the cluster's history.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Event {
    /// The cluster's epoch right after this configuration change.
    pub epoch: Epoch,
    /// Time of the request by the proposer's clock, in Unix milliseconds. Zero if unknown.
    pub at_ms: u64,
    /// The author of the request. Empty if unknown.
    pub who: String,
    /// Human-readable description of the event. The text is replicated state, so it must be identical in all releases.
    pub what: String,
    /// How many times in a row this event occurred. Repeats, such as periodic epoch advances, share one history entry.
    pub times: u32,
}

/// A log entry with its author and time. Both are empty unless the entry was wrapped in an [`Entry::Signed`].
pub(super) struct Signed<'a> {
    pub(super) who: &'a str,
    pub(super) at_ms: u64,
    pub(super) entry: &'a Entry,
}

impl<'a> Signed<'a> {
    /// Unwraps an [`Entry::Signed`].
    ///
    /// # Errors
    /// [`Refusal::Invalid`] if the author's name is too long or has control characters, or if signed entries are
    /// nested.
    pub(super) fn of(entry: &'a Entry) -> Result<Self, Refusal> {
        let Entry::Signed { who, at_ms, entry } = entry else { return Ok(Self { who: "", at_ms: 0, entry }) };
        if who.len() > NAME_BYTES_MAX || who.chars().any(char::is_control) {
            return Err(Refusal::Invalid(format!(
                "the author of a change can't be named {who:?}: use up to {NAME_BYTES_MAX} bytes, and no control \
                 characters"
            )));
        }
        match &**entry {
            Entry::Signed { .. } => Err(Refusal::Invalid("an entry can't be signed twice".to_string())),
            entry => Ok(Self { who, at_ms: *at_ms, entry }),
        }
    }
}

impl Entry {
    /// Wraps this epoch log entry with the name of the user or node that requested it, and the time of the request
    /// (Unix milliseconds). Returns an already wrapped entry unchanged.
    #[must_use]
    pub fn signed(self, who: impl Into<String>, at_ms: u64) -> Self {
        match self {
            Self::Signed { .. } => self,
            entry => Self::Signed { who: who.into(), at_ms, entry: Box::new(entry) },
        }
    }

    /// Returns the text that the command `mks epoch` prints for a log entry. `None` if the entry is only internal
    /// bookkeeping, or changed nothing.
    fn history_text(&self, before: Epoch, after: Epoch) -> Option<String> {
        Some(match self {
            Self::Found { partition_bits, .. } => format!("the cluster was created with 2^{partition_bits} partitions"),
            Self::Open { node, .. } if before < after => format!("{node} joined the cluster"),
            Self::Form { .. } => "the first ring was made".to_string(),
            Self::CreateKeyspace { keyspace }
            | Self::CreateValidated { keyspace, .. }
            | Self::CreateWithRule { keyspace, .. } => {
                format!("keyspace {:?} was created", keyspace.name)
            }
            Self::AlterKeyspace { keyspace }
            | Self::AlterPlanned { keyspace, .. }
            | Self::AlterWithRule { keyspace, .. }
            | Self::AlterValidated { keyspace, .. } => format!("keyspace {:?} was altered", keyspace.name),
            Self::DropKeyspace { keyspace, .. } => format!("keyspace {keyspace:?} was dropped"),
            Self::Access { change, .. } if matches!(**change, AccessChange::EndLogin { .. }) => return None,
            Self::Access { change, .. } => change.to_string(),
            Self::Rebuild { change } => return change.history_text(before < after),
            Self::AcceptLoss { keyspace, .. } => format!("the loss of data in keyspace {keyspace:?} was accepted"),
            Self::Recover { recovery } => {
                format!("the cluster was recovered with {} members", recovery.survivors.len())
            }
            Self::NewIdentity { original, .. } if before < after => {
                format!("this copy of the cluster {original:032x} got an id of its own")
            }
            Self::Advance => PERIODIC.to_string(),
            Self::Change { request, .. } => request.to_string(),
            Self::Region { change, .. } => change.to_string(),
            Self::Left { node } => format!("{node} has left"),
            Self::Level { level, .. } => format!("the cluster reached level {level}: all members support it"),
            Self::Open { .. }
            | Self::Begin { .. }
            | Self::BeginCopies { .. }
            | Self::Hold { .. }
            | Self::Seen { .. } => return None,
            Self::Drained { .. } | Self::DrainedAt { .. } | Self::Confirm { .. } | Self::Rid { .. } => return None,
            Self::DropsApplied { .. } | Self::PivotsSettled { .. } => return None,
            Self::FilterUsed { .. } | Self::NewIdentity { .. } => return None,
            // The texts about backups and plugins depend on the state, so `State` has them.
            Self::Backup { .. }
            | Self::InstallPlugin { .. }
            | Self::HoldPlugin { .. }
            | Self::RemovePlugin { .. }
            | Self::QuarantinePlugin { .. }
            | Self::PausePlugin { .. }
            | Self::ReleasePlugin { .. }
            | Self::ResumePlugin { .. }
            | Self::ShadowPlugin { .. } => return None,
            Self::Signed { entry, .. } => return entry.history_text(before, after),
        })
    }
}

impl core::fmt::Display for ChangeRequest {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Accept { node } => write!(f, "{node} was accepted, and gets its share of the data"),
            Self::Leave { node, dead: false } => write!(f, "{node} was asked to leave"),
            Self::Leave { node, dead: true } => write!(f, "{node} was declared dead"),
            Self::Replace { gone, by, .. } => write!(f, "{by} replaces {gone}, which was declared dead"),
            Self::Weight { node, weight } => write!(f, "the weight of {node} was set to {weight}"),
            Self::Zone { node, zone } => write!(f, "the zone of {node} was set to {zone:?}"),
        }
    }
}

impl State {
    /// Estimates how often the timer has advanced the cluster's epoch since `epoch`. For epochs too old to be in the
    /// history, assumes that the timer caused every advance.
    #[must_use]
    pub fn periods_since(&self, epoch: Epoch) -> u64 {
        let after = |event: &Event| event.epoch.0.saturating_sub(epoch.0);
        let forgotten = if self.history.len() >= HISTORY_MAX { self.history.front().map_or(0, after) } else { 0 };
        let periodic = self.history.iter().filter(|event| event.what == PERIODIC);
        forgotten + periodic.map(|event| after(event).min(event.times.into())).sum::<u64>()
    }

    /// An upper bound for the time at which `node` left the cluster, in Unix milliseconds. It comes from the clock of
    /// the node that proposed the log entry. `None` if unknown.
    #[must_use]
    pub fn left_by_ms(&self, node: NodeId) -> Option<u64> {
        // `removed` stores the epoch just before the node's departure. So the last event of the next epoch gives an
        // upper bound for the departure time.
        let until = Epoch(self.removed.get(&node)?.epoch.0 + 1);
        let after = self.history.partition_point(|event| event.epoch <= until);
        // The node's departure may have been evicted from the history. Then use the time of the oldest event, which is
        // an upper bound for the departure time.
        self.history.get(after.saturating_sub(1)).map(|event| event.at_ms).filter(|at_ms| *at_ms > 0)
    }

    /// Returns a one-line description of the epoch log entry `entry`, as `mks epoch` would print it in the list of
    /// configuration changes.
    #[must_use]
    pub fn describe(&self, entry: &Entry) -> Option<String> {
        let of_state = || self.text_of_backup(entry).or_else(|| self.plugin_history_text(entry));
        entry.history_text(self.epoch, self.epoch).or_else(of_state)
    }

    /// The text for `entry`, if it concerns backups and is not applied yet.
    pub(super) fn text_of_backup(&self, entry: &Entry) -> Option<String> {
        match entry {
            Entry::Backup { change } => self.backup_history_text(change),
            Entry::Signed { entry, .. } => self.text_of_backup(entry),
            _ => None,
        }
    }

    /// Records what an applied log entry did, in the history that `mks epoch` shows.
    pub(super) fn record_history(
        &mut self,
        signed: &Signed<'_>,
        before: Epoch,
        change_before: Option<(u64, u32)>,
        of_backup: Option<String>,
    ) {
        let mut record = |what: String| push_event(&mut self.history, self.epoch, signed, what);
        if let Some(what) = signed.entry.history_text(before, self.epoch).or(of_backup) {
            record(what);
        }
        let now = self.change.as_ref().map(|change| (change.id, change.moving));
        let begins = matches!(signed.entry, Entry::Begin { .. } | Entry::BeginCopies { .. });
        if begins && let Some((id, moving)) = now {
            let copies = self.change.iter().flat_map(|change| &change.copies);
            let of = |(id, copies): (&KeyspaceId, &Copies)| {
                let keyspace = self.keyspaces.get(id)?;
                Some(if copies.n == keyspace.n {
                    format!("; keyspace {:?} gets r = {} and w = {}", keyspace.name, copies.r, copies.w)
                } else {
                    format!("; keyspace {:?} goes from n = {} to {}", keyspace.name, keyspace.n, copies.n)
                })
            };
            record(format!("change {id} began: {moving} partitions move{}", copies.filter_map(of).collect::<String>()));
        }
        if let (Some((id, _)), None) = (change_before, now) {
            record(format!("change {id} ended"));
        } else if now.is_none() && begins {
            record(format!("change {} ended: nothing had to move", self.changes));
        }
    }

    /// Adds a plugin event to the history. Also marks each plugin that all living members now have as usable.
    pub(super) fn record_plugin_history(&mut self, signed: &Signed<'_>, what: Option<String>) {
        if let Some(what) = what {
            push_event(&mut self.history, self.epoch, signed, what);
        }
        for plugin in self.arm_plugins() {
            let what = format!("plugin {plugin} is armed: all members have it");
            push_event(&mut self.history, self.epoch, signed, what);
        }
    }
}

fn push_event(history: &mut VecDeque<Event>, epoch: Epoch, signed: &Signed<'_>, what: String) {
    let at_ms = signed.at_ms;
    let who = signed.who.to_string();
    match history.back_mut().filter(|last| last.what == what && last.who == who) {
        Some(last) => (last.epoch, last.at_ms, last.times) = (epoch, at_ms, last.times.saturating_add(1)),
        None => {
            if history.len() >= HISTORY_MAX {
                history.pop_front();
            }
            history.push_back(Event { epoch, at_ms, who, what, times: 1 });
        }
    }
}
