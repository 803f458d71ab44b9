//! Which acknowledged writes a read must see in a cluster with regions.

use super::SimState;
use crate::history::{ALL_REGIONS, Action, Event};
use crate::workloads::imports;
use mks_logic::model::id::{NodeId, RegionId};
use mks_logic::protocol::reach::Reach;
use std::borrow::Cow;
use std::collections::BTreeSet;

impl SimState {
    /// The value of [`Event::home`] for a request that `node` gets now.
    pub(crate) fn home_of(&self, node: NodeId, reach: Reach) -> RegionId {
        let is_global = self.plan.regions.is_none() || reach == Reach::All || self.have_regions_converged;
        if is_global { ALL_REGIONS } else { reach.home(&self.machine(node).state, node) }
    }

    /// Whether an acknowledged write with the home `written_in` must be visible to a later request with the home
    /// `asked_in`.
    pub(crate) fn binds(&self, written_in: RegionId, asked_in: RegionId) -> bool {
        let has_survived = self.survivors.as_ref().is_none_or(|survivors| survivors.contains(&written_in));
        let meets = asked_in == ALL_REGIONS || asked_in == written_in;
        asked_in != RegionId::NONE && (written_in == ALL_REGIONS || has_survived && meets)
    }

    /// Histories that must each pass as that of a cluster without regions. Each has the reads of one home, and counts
    /// the writes that don't bind those reads as unacknowledged. The events keep their positions.
    pub(crate) fn histories<'a>(&self, events: &'a [Event]) -> Vec<Cow<'a, [Event]>> {
        if self.plan.regions.is_none() {
            return vec![events.into()];
        }
        let mut homes: BTreeSet<RegionId> = events.iter().map(|event| event.home).collect();
        // Clocks decide between regions, so their writes form no register together.
        let do_clocks_decide = self.plan.last_write_wins() && self.plan.paxos.is_none() || self.plan.rule.is_some();
        if do_clocks_decide {
            homes.remove(&ALL_REGIONS);
        }
        let as_seen_in = |home: RegionId, event: &Event| {
            let counts = match event.action {
                Action::Read(_) => home != RegionId::NONE && [home, ALL_REGIONS].contains(&event.home),
                // A removal from a data type, also by an import, takes only what its own region has seen.
                Action::Write(None) if self.plan.is_typed() && home == ALL_REGIONS => event.home == ALL_REGIONS,
                Action::Write(Some(value)) if self.plan.imports && imports::replaces(value) && home == ALL_REGIONS => {
                    event.home == ALL_REGIONS
                }
                Action::Write(_) if do_clocks_decide && event.home != home => false,
                Action::Write(_) => self.binds(event.home, home),
            };
            Event { ended: if counts { event.ended } else { None }, ..event.clone() }
        };
        homes.into_iter().map(|home| events.iter().map(|event| as_seen_in(home, event)).collect()).collect()
    }
}
