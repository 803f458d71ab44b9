//! Checks that the scrub restores every corrupt record after the faults end, and reports no corruption on a healthy
//! disk.

use super::{Invariant, Verdict};
use crate::fault::Fault;
use crate::site::{Phase, Site};

#[derive(Debug, Default)]
pub(super) struct Scrub;

impl Invariant for Scrub {
    fn name(&self) -> &'static str {
        "scrub"
    }

    fn ended(&mut self, site: &Site) -> Verdict {
        let accuses = |machine: &&crate::machine::Machine| {
            machine.node.as_ref().is_some_and(|node| node.scrub_figures().altered > 0)
        };
        if let Some(machine) = site.machines.iter().find(accuses).filter(|_| !site.plan.faults.has(Fault::BitFlip)) {
            return Err(format!(
                "{} reports corrupt records, but no corruption was injected",
                machine.id
            ));
        }
        let hurt = |machine: &&crate::machine::Machine| machine.disk.is_flipped();
        match site.present().find(hurt) {
            Some(machine) if site.phase == Phase::Liveness => {
                Err(format!("{} still holds a damaged record", machine.id))
            }
            _ => Ok(()),
        }
    }
}
