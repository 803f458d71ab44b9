//! Checks and records an operator's requests to accept, remove, replace or modify members.

use super::change::{ChangeRequest, REMOVED_MAX};
use crate::cluster::parts::check_zone;
use crate::cluster::ring::WEIGHT_MAX;
use crate::cluster::{MemberState, Refusal, State};
use crate::model::id::{Epoch, KeyspaceId, NodeId};
use alloc::format;
use alloc::vec::Vec;

impl State {
    pub(in crate::cluster) fn request_change(
        &mut self,
        request_change: &ChangeRequest,
        seen: Option<Epoch>,
    ) -> Result<(), Refusal> {
        self.require_formed()?;
        self.check_seen(seen)?;
        let dead_before = Vec::from_iter(self.dead_members());
        match request_change {
            ChangeRequest::Accept { node } => self.accept(*node)?,
            ChangeRequest::Leave { node, dead } => self.leave(*node, *dead)?,
            ChangeRequest::Replace { gone, by, dead } => self.replace(*gone, *by, *dead)?,
            ChangeRequest::Weight { node, weight } => {
                if *weight == 0 || *weight > WEIGHT_MAX {
                    return Err(Refusal::Invalid(format!(
                        "the weight of {node} can't be {weight}; it must be 1 to {WEIGHT_MAX} (100 is usual)"
                    )));
                }
                self.member_mut(*node)?.weight = *weight;
            }
            ChangeRequest::Zone { node, zone } => {
                check_zone(*node, zone)?;
                self.member_mut(*node)?.zone.clone_from(zone);
            }
        }
        self.follow_request(&dead_before);
        Ok(())
    }

    /// Makes a new ring due, after an operator's request has changed the members.
    pub(super) fn follow_request(&mut self, dead_before: &[NodeId]) {
        self.requested_changes += 1;
        self.epoch.0 += 1;
        self.record_deaths(dead_before);
        self.remove_dead_members();
        self.check_progress();
    }

    /// Refuses an operator's request if the epoch has changed since the dry run that the operator saw.
    pub(in crate::cluster) fn check_seen(&self, seen: Option<Epoch>) -> Result<(), Refusal> {
        match seen.filter(|seen| *seen != self.epoch) {
            Some(seen) => Err(Refusal::Stale { seen, now: self.epoch }),
            None => Ok(()),
        }
    }

    fn accept(&mut self, node: NodeId) -> Result<(), Refusal> {
        if matches!(self.member_mut(node)?.state, MemberState::Joining | MemberState::Leaving) {
            self.check_has_region(node)?;
        }
        let member = self.member_mut(node)?;
        match member.state {
            MemberState::Joining | MemberState::Leaving => member.state = MemberState::Up,
            MemberState::Up => return Err(Refusal::Order(format!("{node} is already a full member"))),
            MemberState::Dead => {
                return Err(Refusal::Order(format!(
                    "{node} was declared dead, and other nodes take over its data. Start it with an empty data \
                     directory and a new node id"
                )));
            }
        }
        Ok(())
    }

    fn leave(&mut self, node: NodeId, dead: bool) -> Result<(), Refusal> {
        let member_state = self.member_mut(node)?.state;
        match member_state {
            MemberState::Dead => return Err(Refusal::Order(format!("{node} was already declared dead"))),
            MemberState::Leaving if !dead => return Err(Refusal::Order(format!("{node} is already leaving"))),
            MemberState::Up | MemberState::Leaving | MemberState::Joining => self.check_may_leave(node, dead)?,
        }
        if self.removed.len() >= REMOVED_MAX {
            return Err(Refusal::Invalid(format!("{REMOVED_MAX} nodes have left this cluster; no more can leave")));
        }
        self.member_mut(node)?.state = if dead { MemberState::Dead } else { MemberState::Leaving };
        Ok(())
    }

    /// Checks that `node` may leave without a replacement, also if it is `dead`.
    ///
    /// # Errors
    /// If fewer members than copies would stay.
    pub fn check_may_leave(&self, node: NodeId, dead: bool) -> Result<(), Refusal> {
        match self.members.get(&node).map(|member| member.state) {
            Some(MemberState::Up) if self.regions.exist() => self.check_region_keeps_enough(node),
            Some(MemberState::Up) => self.check_enough(node, dead),
            _ => Ok(()),
        }
    }

    /// Refuses to let `node` leave if fewer members would be up than some keyspace's N.
    ///
    /// An N that follows the cluster falls instead. That needs all members, or a dead one could keep the only place.
    fn check_enough(&self, node: NodeId, dead: bool) -> Result<(), Refusal> {
        let left = self.members_up() - 1;
        let can_fall = !dead && self.dead_members().next().is_none();
        let needed = |id: KeyspaceId| match self.follows_cluster(id) {
            true if can_fall => 1,
            true => self.copies_max(id),
            false => self.copies_max_wanted(id),
        };
        let widest = self.keyspaces.iter().map(|(id, keyspace)| (keyspace, needed(*id))).max_by_key(|(_, n)| *n);
        match widest.filter(|(_, n)| usize::from(*n) > left) {
            Some((keyspace, n)) => Err(Refusal::Invalid(format!(
                "{node} can't leave: {left} members would be left to own data, and keyspace {:?} has n = {n} owners \
                 per key. Add another node first, or replace {node}",
                keyspace.name
            ))),
            None => Ok(()),
        }
    }

    fn replace(&mut self, gone: NodeId, by: NodeId, dead: bool) -> Result<(), Refusal> {
        let (old, new) = (self.member_mut(gone)?.state, self.member_mut(by)?.state);
        if gone == by {
            return Err(Refusal::Invalid(format!("{gone} can't replace itself")));
        }
        if new != MemberState::Joining {
            return Err(Refusal::Invalid(format!(
                "{by} is {}; only a joining node can replace another one",
                new.name()
            )));
        }
        if matches!(old, MemberState::Joining | MemberState::Dead) {
            return Err(Refusal::Invalid(format!(
                "{gone} is {}, so it owns nothing that another node could take over",
                old.name()
            )));
        }
        if !dead {
            return Err(Refusal::Invalid(format!(
                "{gone} is not known to be dead. If it runs, use `mks node leave`, which copies its data to other \
                 nodes first. If it will never come back, repeat the command with --force"
            )));
        }
        self.check_has_region(gone)?;
        if let Some(region) = self.regions.members.get(&gone).copied() {
            self.regions.members.insert(by, region);
        }
        self.member_mut(gone)?.state = MemberState::Dead;
        self.member_mut(by)?.state = MemberState::Up;
        Ok(())
    }
}
