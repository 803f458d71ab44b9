//! Checks that a region serves on its own: its requests succeed, in less time than a round trip to another region.

use crate::excuse::Excuse;
use crate::invariants::{Invariant, Verdict};
use crate::plan::MS;
use crate::sim_state::{Phase, SimState};
use mks_logic::cluster::KEEPER_WAIT_MS;
use mks_logic::coordinator::retry::made_ms;
use mks_logic::model::id::{NodeId, RegionId};
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::event::{Effect, Input, Ticket};
use mks_logic::protocol::reach::Reach;
use std::collections::BTreeMap;

/// A request may fail for this long after a process of its region has ended or begun.
const RESTART_US: u64 = 400 * MS;
/// An owner may grant a request id this long before its time.
const GRANTED_US: u64 = 1_000 * MS;

#[derive(Debug, Default)]
pub(crate) struct LocalService {
    /// The process of each machine, and when that last changed.
    processes: BTreeMap<NodeId, (Option<u128>, u64)>,
    running: BTreeMap<Ticket, Running>,
}

#[derive(Debug)]
struct Running {
    began_us: u64,
    is_causal_write: bool,
    /// Whether the client's clock is so slow that the request id is older than a process of the region.
    precedes_restart: bool,
}

impl LocalService {
    /// Whether at most one node of the region has waited for its admission since shortly before `began_us`.
    fn is_fit(&self, sim: &SimState, region: RegionId, began_us: u64) -> bool {
        let is_admitted = |id: &NodeId| sim.machine(*id).node.as_ref().is_some_and(|node| node.incarnation().0 != 0);
        let has_run = |id, us: u64| self.processes.get(&id).is_some_and(|(_, since_us)| since_us + us < began_us);
        let waits = |id: &NodeId| !is_admitted(id) && !has_run(*id, KEEPER_WAIT_MS * MS + RESTART_US);
        sim.plan.machines_in(region).all(|id| has_run(id, RESTART_US))
            && sim.plan.machines_in(region).filter(waits).count() <= 1
    }

    /// Whether a late request id of this time may have been granted by an earlier process of the region.
    fn may_have_forgotten(&self, sim: &SimState, region: RegionId, made_us: u64) -> bool {
        let is_restarted = |id| self.processes.get(&id).is_some_and(|(_, since_us)| made_us < since_us + GRANTED_US);
        made_us + GRANTED_US < sim.now_us && sim.plan.machines_in(region).any(is_restarted)
    }
}

impl Invariant for LocalService {
    fn name(&self) -> &'static str {
        "local-service"
    }

    fn before_step(&mut self, sim: &SimState, node: NodeId, input: &Input) -> Verdict {
        let Some(regions) = sim.plan.regions.as_ref().filter(|regions| regions.is_only_cut) else { return Ok(()) };
        for machine in &sim.machines {
            let process = machine.node.as_ref().map(|_| machine.boot_id);
            let known = self.processes.entry(machine.id).or_insert((process, sim.now_us));
            if known.0 != process {
                *known = (process, sim.now_us);
            }
        }
        // A write that runs while a cut ends asks the other region whether its retry was applied there.
        if matches!(input, Input::Link { peer, up: true } if sim.plan.region_of(*peer) != sim.plan.region_of(node)) {
            self.running.retain(|_, request| !sim.excuses(Excuse::CutEnds, request.is_causal_write));
        }
        let Input::Client { ticket, request } = input else { return Ok(()) };
        let region = sim.plan.region_of(node);
        let is_local = request.reach == Reach::Named(region) && regions.witness != Some(region);
        let is_patient = request.deadline_ms.is_none_or(|ms| ms * MS > regions.delay_us);
        let is_plain = request.quorum.is_none() && !request.retried && sim.phase == Phase::Safety;
        // The region must be fit at both ends of the request, because an admission may come after its owners' refusals.
        if is_local && is_patient && is_plain && self.is_fit(sim, region, sim.now_us) {
            let is_causal = sim.plan.workload.is_causal() || sim.plan.workload.is_typed();
            let made_us = request.request_id.and_then(made_ms).map(|ms| ms.saturating_sub(sim.plan.start_ms) * MS);
            let precedes_restart = made_us.is_some_and(|made_us| self.may_have_forgotten(sim, region, made_us));
            let is_causal_write = is_causal && !request.operation.reads();
            self.running.insert(*ticket, Running { began_us: sim.now_us, is_causal_write, precedes_restart });
        }
        Ok(())
    }

    fn after_step(&mut self, sim: &SimState, node: NodeId, effects: &[Effect]) -> Verdict {
        let Some(regions) = &sim.plan.regions else { return Ok(()) };
        for effect in effects {
            let Effect::Reply { ticket, reply } = effect else { continue };
            let Some(Running { began_us, precedes_restart, .. }) = self.running.remove(ticket) else { continue };
            if sim.excuses(Excuse::SlowClient, precedes_restart && matches!(reply, Err(OpError::ClientClock { .. }))) {
                continue;
            }
            sim.count_checks(1);
            let took_us = sim.now_us - began_us;
            if (reply.is_err() || took_us > 2 * regions.delay_us)
                && self.is_fit(sim, sim.plan.region_of(node), began_us)
            {
                return Err(format!("{node} answers {ticket:?} after {took_us} us with {reply:?}"));
            }
        }
        Ok(())
    }
}
