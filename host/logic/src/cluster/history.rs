//! The latest changes of the epoch log, with their time and author: what `mks epoch` shows.

use super::change::Wish;
use super::{Copies, Entry, NAME_BYTES_MAX, Refusal, State};
use crate::model::id::{Epoch, KeyspaceId, NodeId};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::{String, ToString};
use serde::{Deserialize, Serialize};

/// Events that are remembered, the latest ones.
pub const HISTORY_MAX: usize = 256;

const PERIODIC: &str = "periodic change of the epoch";

/// Something that changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Event {
    /// The epoch that it led to.
    pub epoch: Epoch,
    /// When whoever asked for it did, by the clock there, milliseconds since 1970; zero: not known.
    pub at_ms: u64,
    /// Who asked for it; empty: not known.
    pub who: String,
    /// What it was.
    pub what: String,
    /// How often in a row: epochs end by the clock again and again.
    pub times: u32,
}

/// An entry with the name of whoever asked for it.
pub(super) struct Signed<'a> {
    pub(super) who: &'a str,
    pub(super) at_ms: u64,
    pub(super) entry: &'a Entry,
}

impl<'a> Signed<'a> {
    /// # Errors
    /// [`Refusal::Invalid`] for a name that can't be shown, or an entry signed twice.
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
    /// The same entry, with the name of whoever asks for it and the time there, milliseconds since 1970.
    #[must_use]
    pub fn signed(self, who: impl Into<String>, at_ms: u64) -> Self {
        match self {
            Self::Signed { .. } => self,
            entry => Self::Signed { who: who.into(), at_ms, entry: Box::new(entry) },
        }
    }

    /// The text of the entry for the history; `None` for internal steps, and for entries that changed nothing.
    fn tells(&self, before: Epoch, after: Epoch) -> Option<String> {
        Some(match self {
            Self::Found { partition_bits, .. } => format!("the cluster was created with 2^{partition_bits} partitions"),
            Self::Open { node, .. } if before < after => format!("{node} joined the cluster"),
            Self::Form { .. } => "the first ring was made".to_string(),
            Self::CreateKeyspace { keyspace } => format!("keyspace {:?} was created", keyspace.name),
            Self::AlterKeyspace { keyspace } | Self::AlterPlanned { keyspace, .. } => {
                format!("keyspace {:?} was altered", keyspace.name)
            }
            Self::DropKeyspace { keyspace, .. } => format!("keyspace {keyspace:?} was dropped"),
            Self::Access { change, .. } => change.to_string(),
            Self::Advance => PERIODIC.to_string(),
            Self::Change { wish, .. } => wish.to_string(),
            Self::Left { node } => format!("{node} has left"),
            Self::Level { level, .. } => format!("the cluster reached level {level}: all members support it"),
            Self::Open { .. }
            | Self::Begin { .. }
            | Self::BeginCopies { .. }
            | Self::Hold { .. }
            | Self::Seen { .. } => return None,
            Self::Drained { .. } | Self::Confirm { .. } | Self::Rid { .. } | Self::DropsApplied { .. } => return None,
            // Their names must be looked up first: `State::tells_of_plugin`.
            Self::InstallPlugin { .. }
            | Self::HoldPlugin { .. }
            | Self::RemovePlugin { .. }
            | Self::QuarantinePlugin { .. }
            | Self::PausePlugin { .. }
            | Self::ReleasePlugin { .. }
            | Self::ResumePlugin { .. }
            | Self::ShadowPlugin { .. } => return None,
            Self::Signed { entry, .. } => return entry.tells(before, after),
        })
    }
}

impl core::fmt::Display for Wish {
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
    /// Epochs after this one that the clock has begun: a measure of time. Those before the history all count.
    #[must_use]
    pub fn periods_since(&self, epoch: Epoch) -> u64 {
        let after = |event: &Event| event.epoch.0.saturating_sub(epoch.0);
        let forgotten = self.history.front().filter(|_| self.history.len() >= HISTORY_MAX).map_or(0, after);
        let periodic = self.history.iter().filter(|event| event.what == PERIODIC);
        forgotten + periodic.map(|event| after(event).min(event.times.into())).sum::<u64>()
    }

    /// By when a node had left, by the clock of the member that proposed it, Unix milliseconds. `None`: not known.
    #[must_use]
    pub fn left_by_ms(&self, node: NodeId) -> Option<u64> {
        // A member that leaves by itself does so in the epoch before that of the event. For one that was declared dead
        // the next event may be taken.
        let until = Epoch(self.removed.get(&node)?.epoch.0 + 1);
        let after = self.history.partition_point(|event| event.epoch <= until);
        // If the event is forgotten, all that are remembered came later.
        self.history.get(after.saturating_sub(1)).map(|event| event.at_ms).filter(|at_ms| *at_ms > 0)
    }

    /// The text that the history would have for an entry of an operator.
    #[must_use]
    pub fn describe(&self, entry: &Entry) -> Option<String> {
        entry.tells(self.epoch, self.epoch).or_else(|| self.tells_of_plugin(entry))
    }

    /// Notes what an entry did.
    pub(super) fn note(&mut self, signed: &Signed<'_>, before: Epoch, change_before: Option<(u64, u32)>) {
        let mut tell = |what: String| remember(&mut self.history, self.epoch, signed, what);
        if let Some(what) = signed.entry.tells(before, self.epoch) {
            tell(what);
        }
        let now = self.change.as_ref().map(|change| (change.id, change.moving));
        let begins = matches!(signed.entry, Entry::Begin { .. } | Entry::BeginCopies { .. });
        if let Some((id, moving)) = now.filter(|_| begins) {
            let copies = self.change.iter().flat_map(|change| &change.copies);
            let of = |(id, copies): (&KeyspaceId, &Copies)| {
                let keyspace = self.keyspaces.get(id)?;
                Some(if copies.n == keyspace.n {
                    format!("; keyspace {:?} gets r = {} and w = {}", keyspace.name, copies.r, copies.w)
                } else {
                    format!("; keyspace {:?} goes from n = {} to {}", keyspace.name, keyspace.n, copies.n)
                })
            };
            tell(format!("change {id} began: {moving} partitions move{}", copies.filter_map(of).collect::<String>()));
        }
        if let (Some((id, _)), None) = (change_before, now) {
            tell(format!("change {id} ended"));
        } else if now.is_none() && begins {
            tell(format!("change {} ended: nothing had to move", self.changes));
        }
    }
}

impl State {
    /// Notes what an entry did to plugins, and arms those that all members hold now.
    pub(super) fn note_plugins(&mut self, signed: &Signed<'_>, what: Option<String>) {
        if let Some(what) = what {
            remember(&mut self.history, self.epoch, signed, what);
        }
        for plugin in self.arm_plugins() {
            let what = format!("plugin {plugin} is armed: all members have it");
            remember(&mut self.history, self.epoch, signed, what);
        }
    }
}

fn remember(history: &mut VecDeque<Event>, epoch: Epoch, signed: &Signed<'_>, what: String) {
    let (at_ms, who) = (signed.at_ms, signed.who.to_string());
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
