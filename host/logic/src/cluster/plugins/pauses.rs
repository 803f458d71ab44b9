//! Temporary quarantine (a pause) of a plugin that failed too often.
//!
//! The first quarantine ends automatically, so that a transient fault needs no operator. The next one lasts until an
//! operator releases the plugin.

use crate::cluster::{Applied, Refusal, State};
use crate::model::id::{Epoch, NodeId};
use crate::port::ResolverHash;
use alloc::format;

impl State {
    /// The plugins in a temporary quarantine, each with the epoch in which it began.
    pub fn paused(&self) -> impl Iterator<Item = (ResolverHash, Epoch)> + '_ {
        self.pauses.iter().map(|(hash, since)| (*hash, *since)).filter(|(hash, since)| self.is_paused(*hash, *since))
    }

    /// Whether the plugin is in a temporary quarantine.
    #[must_use]
    pub fn ends_by_itself(&self, hash: ResolverHash) -> bool {
        self.pauses.get(&hash).is_some_and(|since| self.is_paused(hash, *since))
    }

    fn is_paused(&self, hash: ResolverHash, since: Epoch) -> bool {
        let quarantine = self.plugins.get(&hash).and_then(|plugin| plugin.quarantine.as_ref());
        self.pauses.get(&hash) == Some(&since) && quarantine.is_some_and(|quarantine| quarantine.since == since)
    }

    pub(in crate::cluster) fn pause_plugin(
        &mut self,
        hash: ResolverHash,
        node: NodeId,
        reason: &str,
    ) -> Result<Applied, Refusal> {
        let before = self.quarantined_since(hash);
        let applied = self.quarantine_plugin(hash, node, reason)?;
        if let (None, Some(since)) = (before, self.quarantined_since(hash)) {
            self.pauses.entry(hash).or_insert(since);
        }
        Ok(applied)
    }

    pub(in crate::cluster) fn resume_plugin(&mut self, hash: ResolverHash, since: Epoch) -> Result<Applied, Refusal> {
        if !self.is_paused(hash, since) {
            return Err(Refusal::Order(format!("the quarantine of {hash:?} since epoch {} has ended", since.0)));
        }
        self.unquarantine(hash)
    }

    /// Quarantines a plugin until an operator releases it. This replaces a temporary quarantine.
    pub(in crate::cluster) fn stop_plugin(
        &mut self,
        hash: ResolverHash,
        node: NodeId,
        reason: &str,
    ) -> Result<Applied, Refusal> {
        let paused = self.ends_by_itself(hash);
        let pause = if paused { self.plugins.get_mut(&hash).and_then(|plugin| plugin.quarantine.take()) } else { None };
        let applied = self.quarantine_plugin(hash, node, reason);
        if let (Err(_), Some(plugin), Some(pause)) = (&applied, self.plugins.get_mut(&hash), pause) {
            plugin.quarantine = Some(pause);
        }
        applied
    }

    /// Ends a plugin's quarantine on an operator's request. Also forgets its past quarantines, so that the next one for
    /// repeated failures is temporary again.
    pub(in crate::cluster) fn release_plugin(&mut self, hash: ResolverHash) -> Result<Applied, Refusal> {
        let applied = self.unquarantine(hash)?;
        self.pauses.remove(&hash);
        Ok(applied)
    }

    fn quarantined_since(&self, hash: ResolverHash) -> Option<Epoch> {
        self.plugins.get(&hash)?.quarantine.as_ref().map(|quarantine| quarantine.since)
    }
}
