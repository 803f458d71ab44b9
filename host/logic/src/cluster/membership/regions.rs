//! Regions: groups of members that each hold their own copies of the data (`docs/design/regions.md`).
//!
//! An operator's request changes the list of regions at once. The ring and the keyspaces follow it through ordinary
//! changes.

mod ring;

use crate::cluster::names::check_name;
use crate::cluster::ring::{REGION_WIDTH_MAX, RING_WIDTH_MAX};
use crate::cluster::{Copies, Keyspace, MemberState, N_DEFAULT, REGIONS_LEVEL, Refusal, State};
use crate::model::id::{Epoch, KeyspaceId, NodeId, RegionId};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Maximum number of regions that hold data.
pub const REGIONS_MAX: usize = 5;
/// Maximum number of witness regions. Five voters need no more.
const WITNESSES_MAX: usize = 4;

/// The word with which a request asks for a quorum in each region.
pub const ALL_REGIONS: &str = "all";

/// A group of members that are near each other.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Region {
    pub id: RegionId,
    pub name: String,
    /// The members hold no data, and only vote in the epoch log.
    pub is_witness: bool,
    /// An operator has removed the region. It stays in the list until its last member has left.
    pub is_leaving: bool,
}

impl Region {
    /// Whether the region holds data, and will go on to.
    #[must_use]
    pub const fn keeps_data(&self) -> bool {
        !self.is_witness && !self.is_leaving
    }
}

/// The regions of a cluster. Most clusters have none.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Regions {
    /// In the order of their places in the next ring. A region that leaves is the last one.
    pub list: Vec<Region>,
    /// The region of each member that has one. A member never changes its region.
    pub members: BTreeMap<NodeId, RegionId>,
    /// The number of places that each region has for a partition (K).
    pub copies: u8,
    /// The id of the latest region. Ids are never reused.
    last_id: RegionId,
}

/// What an operator requests for a region.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RegionChange {
    /// Creates a region, or adds members to it. Joining members are accepted.
    Add {
        name: String,
        /// For the first region, none means all members that are up.
        nodes: BTreeSet<NodeId>,
        is_witness: bool,
        /// K. Only the first region can choose it. `None`: the largest N of all keyspaces, and at least three
        /// if one follows the cluster.
        copies: Option<u8>,
    },
    /// Takes all keyspaces out of a region, and lets its members leave.
    Remove {
        name: String,
        /// Whether the operator has confirmed that its members are dead, so that the cluster waits for none of them.
        dead: bool,
    },
}

impl core::fmt::Display for RegionChange {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Add { name, nodes, .. } if nodes.is_empty() => write!(f, "region {name:?} got all members"),
            Self::Add { name, nodes, .. } => {
                write!(f, "region {name:?} got")?;
                nodes.iter().enumerate().try_for_each(|(i, node)| write!(f, "{} {node}", if i > 0 { "," } else { "" }))
            }
            Self::Remove { name, dead: false } => write!(f, "region {name:?} was asked to leave"),
            Self::Remove { name, dead: true } => write!(f, "region {name:?} was declared dead"),
        }
    }
}

impl Regions {
    #[must_use]
    pub const fn exist(&self) -> bool {
        !self.list.is_empty()
    }

    /// The region of a member, or [`RegionId::NONE`].
    #[must_use]
    pub fn of(&self, node: NodeId) -> RegionId {
        self.members.get(&node).copied().unwrap_or(RegionId::NONE)
    }

    #[must_use]
    pub fn get(&self, id: RegionId) -> Option<&Region> {
        self.list.iter().find(|region| region.id == id)
    }

    #[must_use]
    pub fn named(&self, name: &str) -> Option<&Region> {
        self.list.iter().find(|region| region.name == name)
    }

    pub fn members_of(&self, id: RegionId) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(move |(_, region)| **region == id).map(|(node, _)| *node)
    }

    /// The largest N that a keyspace can get: K for each region that keeps data.
    #[must_use]
    pub fn width(&self) -> u8 {
        self.copies * self.list.iter().filter(|region| region.keeps_data()).count() as u8
    }

    /// The regions that a request can come from, also [`RegionId::NONE`].
    pub fn homes(&self) -> impl Iterator<Item = RegionId> + '_ {
        [RegionId::NONE].into_iter().chain(self.list.iter().map(|region| region.id))
    }

    pub(super) fn leaving(&self) -> Option<&Region> {
        self.list.iter().find(|region| region.is_leaving)
    }

    /// Checks that an operator may remove `region`.
    ///
    /// # Errors
    /// If another region is being removed, or no other one holds data.
    pub fn check_removable(&self, region: &Region) -> Result<(), Refusal> {
        match self.leaving() {
            Some(other) if other.id != region.id => Err(invalid(format!(
                "region {:?} is still being removed; `mks moves` shows what that waits for",
                other.name
            ))),
            None if region.keeps_data() && self.width() == self.copies => {
                Err(invalid(format!("region {:?} is the only one that holds data", region.name)))
            }
            _ => Ok(()),
        }
    }

    fn check_space(&self, is_witness: bool) -> Result<(), Refusal> {
        let count = self.list.iter().filter(|region| region.is_witness == is_witness).count();
        let with_data_max = REGIONS_MAX.min(usize::from(RING_WIDTH_MAX / self.copies));
        let (kind, max) = if is_witness { ("witness regions", WITNESSES_MAX) } else { ("regions", with_data_max) };
        if count >= max || self.last_id.0 + 1 == RegionId::SEVERAL.0 {
            return Err(invalid(format!("this cluster can have {max} {kind}, and has {count}")));
        }
        Ok(())
    }
}

fn invalid(problem: String) -> Refusal {
    Refusal::Invalid(format!("{problem}. Nothing was changed"))
}

impl State {
    pub(in crate::cluster) fn change_regions(
        &mut self,
        change: &RegionChange,
        seen: Option<Epoch>,
    ) -> Result<(), Refusal> {
        self.require_formed()?;
        self.check_seen(seen)?;
        if self.level < REGIONS_LEVEL {
            return Err(invalid("some members run an earlier release, which has no regions; upgrade them".into()));
        }
        let dead_before = Vec::from_iter(self.dead_members());
        match change {
            RegionChange::Add { name, nodes, is_witness, copies } => {
                self.add_to_region(name, nodes, *is_witness, *copies)?;
            }
            RegionChange::Remove { name, dead } => self.remove_region(name, *dead)?,
        }
        self.follow_request(&dead_before);
        Ok(())
    }

    fn add_to_region(
        &mut self,
        name: &str,
        nodes: &BTreeSet<NodeId>,
        is_witness: bool,
        copies: Option<u8>,
    ) -> Result<(), Refusal> {
        check_name("region", name)?;
        if name == ALL_REGIONS {
            return Err(invalid(format!(
                "a region can't be named {name:?}, because requests use that word to mean all regions"
            )));
        }
        let is_up = |node: &NodeId| self.is_up(*node);
        let takes_all = nodes.is_empty() && !self.regions.exist();
        let nodes = if takes_all { self.members.keys().copied().filter(is_up).collect() } else { nodes.clone() };
        let mut regions = Regions { copies: self.region_copies(copies, nodes.len())?, ..self.regions.clone() };
        let id = match regions.named(name) {
            Some(region) if region.is_leaving => return Err(invalid(format!("region {name:?} is being removed"))),
            Some(region) if is_witness && !region.is_witness => {
                return Err(invalid(format!("region {name:?} holds data, so it can't become a witness region")));
            }
            Some(region) => region.id,
            None if is_witness => Self::create_region(&mut regions, name, true, nodes.len())?,
            None => {
                self.check_has_grown_back()?;
                Self::create_region(&mut regions, name, false, nodes.len())?
            }
        };
        for node in &nodes {
            if self.member_mut(*node)?.state == MemberState::Dead {
                return Err(invalid(format!("{node} was declared dead")));
            }
            let before = regions.members.insert(*node, id).and_then(|before| regions.get(before));
            if let Some(Region { name, .. }) = before.filter(|before| before.id != id) {
                return Err(invalid(format!("{node} is in region {name:?}, and a member can't change its region")));
            }
        }
        if regions == self.regions {
            return Err(Refusal::Order(format!("region {name:?} already exists and contains these nodes")));
        }
        for (_, member) in self.members.iter_mut().filter(|(node, _)| nodes.contains(node)) {
            member.state = MemberState::Up;
        }
        self.regions = regions;
        Ok(())
    }

    /// Returns K, which an operator may have `asked` for. The region that is added has this number of `nodes`.
    fn region_copies(&self, asked: Option<u8>, nodes: usize) -> Result<u8, Refusal> {
        let known = self.regions.copies;
        if self.regions.exist() {
            return match asked.filter(|asked| *asked != known) {
                Some(asked) => Err(invalid(format!("each region of this cluster has {known} copies, not {asked}"))),
                None => Ok(known),
            };
        }
        let (keyspace, n) = self.widest_wanted().map_or(("", 1), |(keyspace, n)| (&keyspace.name, n));
        let follows = self.keyspaces.keys().any(|id| self.follows_cluster(*id));
        if follows && asked.is_none() && n < N_DEFAULT && nodes < N_DEFAULT.into() {
            return Err(invalid(format!(
                "each region would keep fewer than {N_DEFAULT} copies of a key, even after you add nodes. Give the \
                 first region {N_DEFAULT} nodes, or accept that with `--copies {n}`"
            )));
        }
        match asked.unwrap_or(if follows { n.max(N_DEFAULT) } else { n }) {
            copies if copies == 0 || copies > REGION_WIDTH_MAX => {
                Err(invalid(format!("a region has 1 to {REGION_WIDTH_MAX} copies, not {copies}")))
            }
            copies if copies < n => Err(invalid(format!(
                "keyspace {keyspace:?} has n = {n}, which exceeds the region's {copies} copies; lower its n first"
            ))),
            copies => Ok(copies),
        }
    }

    fn create_region(regions: &mut Regions, name: &str, is_witness: bool, nodes: usize) -> Result<RegionId, Refusal> {
        if is_witness && !regions.exist() {
            return Err(invalid("the first region holds the data, so it can't be a witness region".into()));
        }
        regions.check_space(is_witness)?;
        let needed = if is_witness { 1 } else { regions.copies };
        if nodes < usize::from(needed) {
            return Err(invalid(format!("region {name:?} needs at least {needed} members, and would have {nodes}")));
        }
        regions.last_id.0 += 1;
        regions.list.push(Region { id: regions.last_id, name: name.into(), is_witness, is_leaving: false });
        regions.list.sort_by_key(|region| region.is_leaving);
        Ok(regions.last_id)
    }

    fn remove_region(&mut self, name: &str, dead: bool) -> Result<(), Refusal> {
        let Some(region) = self.regions.named(name).cloned() else {
            return Err(invalid(format!("there is no region {name:?}; `mks region list` shows those that exist")));
        };
        self.regions.check_removable(&region)?;
        if region.is_leaving && !dead {
            return Err(Refusal::Order(format!("region {name:?} is already being removed")));
        }
        self.regions.list.retain(|other| other.id != region.id);
        self.regions.list.push(Region { is_leaving: true, ..region });
        for (_, member) in self.members.iter_mut().filter(|(node, _)| dead && self.regions.of(**node) == region.id) {
            member.state = MemberState::Dead;
        }
        let n = self.regions.width();
        for id in Vec::from_iter(self.keyspaces.keys().copied()) {
            let Some(wanted) = self.copies_wanted(id).filter(|wanted| wanted.n > n) else { continue };
            let is_linearizable = self.keyspaces[&id].is_linearizable();
            self.request_copies(id, if is_linearizable { Copies::majority(n) } else { Copies { n, ..wanted } });
        }
        Ok(())
    }

    /// Takes the next step of a region's removal, and forgets regions without members. Runs after every log entry.
    pub(in crate::cluster) fn advance_regions(&mut self) {
        if self.change.is_none()
            && let Some(id) = self.regions.leaving().map(|region| region.id)
        {
            // The last keyspace has left the region, so the ring can lose its places.
            if !self.has_pending_requests() && self.ring_width() != self.next_width() {
                self.requested_changes += 1;
            }
            let is_idle = |node: &NodeId| self.is_up(*node) && !self.owns_anything(*node);
            for node in Vec::from_iter(self.regions.members_of(id).filter(is_idle)) {
                self.members.entry(node).and_modify(|member| member.state = MemberState::Leaving);
                self.advance_epoch();
            }
        }
        let Regions { list, members, .. } = &mut self.regions;
        list.retain(|region| members.values().any(|id| *id == region.id));
    }

    /// Checks that the regions let `node` be a full member.
    ///
    /// # Errors
    /// If the cluster has regions, and `node` is in none that stays.
    pub fn check_has_region(&self, node: NodeId) -> Result<(), Refusal> {
        match self.regions.get(self.regions.of(node)) {
            Some(Region { name, is_leaving: true, .. }) => {
                Err(invalid(format!("{node} is in region {name:?}, which is being removed")))
            }
            None if self.regions.exist() => {
                Err(invalid(format!("{node} has no region; give it one with `mks region add NAME --nodes {}`", node.0)))
            }
            _ => Ok(()),
        }
    }

    /// Refuses to let `node` leave if its region would have fewer members than copies.
    pub(super) fn check_region_keeps_enough(&self, node: NodeId) -> Result<(), Refusal> {
        let Some(region) = self.regions.get(self.regions.of(node)).filter(|region| region.keeps_data()) else {
            return Ok(());
        };
        let (left, copies) = (self.candidates_in(region.id).len() - 1, self.regions.copies);
        if left < usize::from(copies) {
            let or_remove = if self.regions.check_removable(region).is_ok() { ", or remove the region" } else { "" };
            return Err(Refusal::Invalid(format!(
                "{node} can't leave: region {:?} would have {left} members for {copies} copies. Add another node first, \
                 or replace {node}{or_remove}",
                region.name
            )));
        }
        Ok(())
    }

    /// Refuses an N, R or W that does not fit the regions.
    pub(in crate::cluster) fn check_fits_regions(&self, keyspace: &Keyspace) -> Result<(), Refusal> {
        let (Keyspace { n, r, w, .. }, copies, width) = (keyspace, self.regions.copies, self.regions.width());
        if !self.regions.exist() || *n <= copies {
            return Ok(());
        }
        if *n > width || !n.is_multiple_of(copies) {
            return Err(invalid(format!(
                "a key can't have n = {n} owners. Each region holds {copies}, so n must be at most that or a multiple \
                 of it, and at most {width}"
            )));
        }
        if !keyspace.is_linearizable() && *r.max(w) > copies {
            return Err(invalid(format!(
                "r and w count the owners of one region, so they must be 1 to {copies}, not {r} and {w}"
            )));
        }
        Ok(())
    }

    /// The default quorums for `n` owners: a majority of one region's owners, or of all for a linearizable keyspace.
    #[must_use]
    pub fn majority(&self, n: u8, is_linearizable: bool) -> Copies {
        Copies { n, ..Copies::majority(n.min(self.quorum_width(is_linearizable))) }
    }

    /// Whether a keyspace has copies in several regions, and quorums within each. True also during a change to or from
    /// that.
    #[must_use]
    pub fn is_regional(&self, id: KeyspaceId) -> bool {
        self.replication(id).is_some_and(|one| one.now.n.max(one.then.n) > one.quorum_width)
    }

    /// The largest quorum that a request may name. While N changes, the smaller N counts.
    #[must_use]
    pub fn quorum_max(&self, id: KeyspaceId) -> u8 {
        self.replication(id).map_or(0, |one| one.now.n.min(one.then.n).min(one.quorum_width))
    }

    /// The number of places among which a quorum counts.
    pub(crate) const fn quorum_width(&self, is_linearizable: bool) -> u8 {
        if is_linearizable || !self.regions.exist() { RING_WIDTH_MAX } else { self.regions.copies }
    }
}
