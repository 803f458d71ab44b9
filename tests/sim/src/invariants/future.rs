//! One clock that is far ahead takes no node along: hybrid clocks run ahead of the true time only where several wall
//! clocks have been ahead. A node that hears nothing takes a corrected clock for one that is still ahead.

use super::{Invariant, Verdict};
use crate::site::Site;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::event::Effect;

/// What the other faults of clocks may add up to, milliseconds.
const USUAL_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Future;

impl Invariant for Future {
    fn name(&self) -> &'static str {
        "future"
    }

    fn stepped(&mut self, site: &Site, node: NodeId, _effects: &[Effect]) -> Verdict {
        let machine = site.machine(node);
        let Some(logic) = machine.node.as_ref().filter(|_| !site.many_ahead) else { return Ok(()) };
        let right_ms = machine.now(site.now_us).wall_ms - machine.ahead_ms;
        let ahead_ms = logic.clock().ms().saturating_sub(right_ms);
        if ahead_ms > USUAL_MS { Err(format!("{node} gives timestamps {ahead_ms} ms ahead")) } else { Ok(()) }
    }
}
