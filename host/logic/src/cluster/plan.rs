//! What a change would do, shown before it is asked for.

use super::change::Wish;
use super::{Copies, Keyspace, Refusal, State};
use crate::cluster::ring::{Move, RING_WIDTH_MAX, Ring};
use crate::model::id::{Epoch, NodeId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// What a change would do. Nothing of it is agreed on yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The epoch that it was made in: whoever asks for the change passes it on, and is refused if something has changed
    /// since.
    pub epoch: Epoch,
    /// Copies per key that the figures count: those of the keyspace that has most, or of the one that changes.
    pub copies: u8,
    /// Partitions of which at least one copy is made anew.
    pub partitions: u32,
    /// Copies of partitions that are made anew, of `partitions of the cluster * copies`.
    pub moved: u32,
    /// All copies.
    pub slots: u32,
    /// Each node that owns something before or after, by id.
    pub loads: Vec<Load>,
    /// Each copy that is made anew: partition by partition, who gains and who loses.
    pub moves: Vec<Move>,
}

/// What one node owns before and after a change, partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Load {
    /// Who.
    pub node: NodeId,
    /// What it owns now.
    pub before: u32,
    /// What it would own.
    pub after: u32,
    /// What it would fetch from others.
    pub gains: u32,
    /// What it would hand over.
    pub loses: u32,
}

impl State {
    /// What these wishes would do, together with what was asked for before and has not begun. Takes a while for large
    /// clusters.
    ///
    /// # Errors
    /// The [`Refusal`] that asking for them would meet.
    pub fn plan(&self, wishes: &[Wish]) -> Result<Plan, Refusal> {
        let mut then = self.clone();
        for wish in wishes {
            then.wish(wish, None)?;
        }
        let copies = Copies { n: self.widest().clamp(1, RING_WIDTH_MAX), ..Copies::default() };
        Ok(self.compare((self.latest_ring()?, copies), (&then.solve()?, copies)))
    }

    /// What another definition of a keyspace would do to its copies, in the same way: the figures count that keyspace
    /// alone. Where its copies need a wider ring, that comes first, and is part of the plan.
    ///
    /// # Errors
    /// The [`Refusal`] that asking for it would meet.
    pub fn plan_keyspace(&self, keyspace: &Keyspace) -> Result<Plan, Refusal> {
        let mut then = self.clone();
        then.alter_keyspace(keyspace)?;
        let old = self.latest_ring()?;
        let solved = then.is_unsettled().then(|| then.solve()).transpose()?;
        let known = self.keyspace(&keyspace.name).and_then(|(id, _)| self.copies(id));
        let before = known.map_or(keyspace.copies(), |(_, next)| next);
        Ok(self.compare((old, before), (solved.as_ref().unwrap_or(old), keyspace.copies())))
    }

    /// The table as it is when the change under way has ended.
    fn latest_ring(&self) -> Result<&Ring, Refusal> {
        let ring = self.change.as_ref().map_or(self.ring.as_ref(), |change| Some(&change.next));
        ring.ok_or_else(|| Refusal::Order("the cluster is forming: it has no ring yet".into()))
    }

    fn compare(&self, (old, before): (&Ring, Copies), (new, after): (&Ring, Copies)) -> Plan {
        let mut loads: BTreeMap<NodeId, Load> = BTreeMap::new();
        let mut count = |nodes: &[NodeId], add: fn(&mut Load)| {
            for &node in nodes {
                add(loads.entry(node).or_insert(Load { node, before: 0, after: 0, gains: 0, loses: 0 }));
            }
        };
        let mut moves = Vec::new();
        for (partition, _) in new.iter() {
            let (had, has) = (old.owners(partition, before.n), new.owners(partition, after.n));
            let gains: Vec<NodeId> = Self::gainers((before, after), (had, has)).collect();
            let loses: Vec<NodeId> = had.iter().copied().filter(|node| !has.contains(node)).collect();
            count(had, |load| load.before += 1);
            count(has, |load| load.after += 1);
            count(&gains, |load| load.gains += 1);
            count(&loses, |load| load.loses += 1);
            if !gains.is_empty() || !loses.is_empty() {
                moves.push(Move { partition, gains, loses });
            }
        }
        Plan {
            epoch: self.epoch,
            copies: after.n,
            partitions: moves.iter().filter(|one| !one.gains.is_empty()).count() as u32,
            moved: moves.iter().map(|one| one.gains.len() as u32).sum(),
            slots: new.partitions() as u32 * u32::from(after.n),
            loads: loads.into_values().collect(),
            moves,
        }
    }
}
