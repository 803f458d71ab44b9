//! Nodes that are in the same epoch have the same tables: nobody is refused for having others.

use super::{Invariant, Verdict};
use crate::site::Site;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::event::Effect;

#[derive(Debug, Default)]
pub(super) struct Forks;

impl Invariant for Forks {
    fn name(&self) -> &'static str {
        "forks"
    }

    fn stepped(&mut self, site: &Site, node: NodeId, _effects: &[Effect]) -> Verdict {
        let forks = site.machine(node).node.as_ref().map_or(0, |node| node.figures().forks);
        if forks > 0 {
            Err(format!("{node} was asked by somebody who has other tables in the same epoch"))
        } else {
            Ok(())
        }
    }
}
