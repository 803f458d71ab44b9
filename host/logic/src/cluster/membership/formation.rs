//! Forms the cluster once all expected members have joined: installs the first ring and the default keyspace.

use super::following::{CopiesRule, N_DEFAULT};
use crate::cluster::ring::Ring;
use crate::cluster::{
    Applied, COPIES_RULES_LEVEL, Copies, DEFAULT_KEYSPACE, Entry, Keyspace, KeyspaceMode, MemberState, Refusal, State,
};
use crate::model::id::KeyspaceId;
use crate::port::{Durability, Role};
use alloc::format;
use alloc::string::ToString;

impl State {
    /// The log entry that installs the first ring, once all expected members have joined. The leader proposes the
    /// entry.
    #[must_use]
    pub fn form_entry(&self) -> Option<Entry> {
        let (joined, expected) = self.forming()?;
        if self.cluster == 0 || joined < expected {
            return None;
        }
        let ring = Ring::solve(self.partition_bits, self.ring_width(), &self.candidates(), None).ok()?;
        Some(Entry::Form { ring })
    }

    pub(in crate::cluster) fn form(&mut self, ring: &Ring) -> Result<Applied, Refusal> {
        let Some((joined, expected)) = self.forming() else {
            return Err(Refusal::Order("the cluster is already formed".to_string()));
        };
        if joined < expected {
            return Err(Refusal::Order(format!(
                "{joined} of {expected} nodes have joined; the ring is made when all have"
            )));
        }
        if ring.width() != self.ring_width() {
            return Err(Refusal::Invalid(format!(
                "the ring has {} owners per partition; for {joined} members it must have {}",
                ring.width(),
                self.ring_width()
            )));
        }
        ring.verify(self.partition_bits, &self.candidates()).map_err(|error| Refusal::Invalid(error.to_string()))?;
        let Some(resolver_hash) = self.default_resolver_hash else {
            return Err(Refusal::Order("the cluster was created without a default resolver".to_string()));
        };
        let Copies { n, r, w } = Copies::majority(ring.width().min(N_DEFAULT));
        let keyspace = Keyspace {
            name: DEFAULT_KEYSPACE.to_string(),
            n,
            r,
            w,
            durability: Durability::Sync,
            ttl_ms: 0,
            resolver: self.default_resolver.clone(),
            resolver_hash,
            mode: KeyspaceMode::Plain,
            quarantined: false,
            role: Role::Resolver,
        };
        self.ring = Some(ring.clone());
        for member in self.members.values_mut() {
            member.state = MemberState::Up;
        }
        let id = KeyspaceId(self.keyspace_next);
        self.keyspaces.insert(id, keyspace);
        self.copies_rules.extend((self.level >= COPIES_RULES_LEVEL).then_some((id, CopiesRule::DEFAULT)));
        self.keyspace_next += 1;
        self.advance_epoch();
        Ok(Applied::Done)
    }
}
