//! Runs one simulation through all its phases, and shrinks a failing run to a minimal reproduction.

use crate::fault::{Fault, FaultSet};
use crate::history::Event;
use crate::plan::{DEADLINE_MS, MS, Plan, Reduction};
use crate::report::{Report, Violation};
use crate::sim_state::{Phase, SimState};
use crate::trace::Retention;
use crate::workloads::Known;
use crate::world::World;
use bytes::Bytes;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::request::Request;

/// The maximum number of runs that the simulator tries while it minimizes a failing run.
const SHRINK_RUNS_MAX: usize = 200;

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The first violation of an invariant, if any.
    pub violation: Option<Violation>,
    pub report: Report,
    /// A hash of the run's event trace, which is equal for identical runs.
    pub hash: u64,
    /// The last lines of the run's event trace, if the caller asked to keep them.
    pub lines: Vec<String>,
    pub history: Vec<Event>,
}

/// Runs one simulation to its end, or until an invariant is violated.
#[must_use]
pub fn run(plan: &Plan, keep: Retention) -> Outcome {
    let mut world = World::new(plan.clone(), keep);
    load(&mut world);
    if world.violation.is_none() {
        liveness(&mut world);
    }
    if world.violation.is_none() {
        await_gc(&mut world);
    }
    if world.sim.plan.regions.is_some() && world.sim.plan.paxos.is_none() {
        read_in_each_region(&mut world);
    }
    world.end();
    world.restore_backup();
    world.report.runs = 1;
    world.report.coverage.values_mut().for_each(|coverage| coverage.runs = u64::from(coverage.checks > 0));
    world.report.simulated_us = world.sim.now_us - world.sim.skipped_us;
    world.report.checked = (world.sim.history.events.len() + world.sim.history.registers.len()) as u64;
    Outcome {
        violation: world.violation,
        report: world.report,
        hash: world.trace.hash(),
        lines: world.trace.lines.into(),
        history: world.sim.history.events,
    }
}

/// The time limit for completing pending moves and restoring corrupt records after the faults end.
const MOVES_MS_MAX: u64 = 60_000;

/// Runs the load phase, until the clients have sent all planned requests or the time is up. An illness lasts
/// for all that time.
fn load(world: &mut World) {
    let ran_us = |world: &World| world.sim.now_us - world.sim.skipped_us;
    let end = world.sim.plan.load_us;
    if let Some(script) = world.sim.plan.script {
        world.run_script(script);
    }
    while ran_us(world) < end && world.violation.is_none() && (!world.is_exhausted() || world.sim.ill.is_some()) {
        let step = (end - ran_us(world)).min(100 * MS);
        world.advance(step);
    }
    world.report.load_us = ran_us(world);
}

/// Ends all faults, waits a bounded time for recovery, compares the owners, and then reads and writes every key.
fn liveness(world: &mut World) {
    world.upgrade_for_backups();
    world.heal();
    // Wait until failures are detected, nodes have reconnected, and pending requests have timed out. Records with
    // future timestamps need no wait, because new writes get higher timestamps anyway.
    let recovery_ms = DEADLINE_MS + world.sim.plan.gossip.announce_period_ms;
    world.advance((recovery_ms + 500) * MS);
    let moves = world.sim.plan.moves();
    if world.sim.plan.faults.has(Fault::BitFlip) {
        // Wait until the background disk check (scrub) has read every record once, and so has found all corruption.
        world.advance(world.sim.plan.limits.scrub_period_ms * MS);
    }
    let restores = |sim: &SimState| {
        sim.present().filter_map(|machine| machine.node.as_ref()).any(|node| node.scrub_stats().waiting > 0)
    };
    let fetches = moves || world.sim.plan.faults.has(Fault::Damage);
    let waits = |sim: &SimState| (fetches && sim.check_stable().is_err()) || restores(sim);
    let until = world.sim.now_us + MOVES_MS_MAX * MS;
    while waits(&world.sim) && world.violation.is_none() && world.sim.now_us < until {
        world.advance(200 * MS);
    }
    world.await_settlement();
    world.finish_backup();
    world.check_recovered();
    let nodes: Vec<NodeId> = world.sim.present().map(|machine| machine.id).collect();
    world.converge(&nodes);
    world.sim.bind_sloppy_writes();
    world.sim.phase = Phase::Liveness;
    let keys = world.sim.keys.clone();
    let workload = world.sim.plan.workload;
    world.end_watchers(&nodes);
    world.compare_filtered_scans(&nodes);
    if world.sim.plan.paxos.is_some() {
        world.probe_registers(&nodes);
        // Linearizable keyspaces have no hints. Anti-entropy brings an owner the writes that it has missed.
        return world.repair_all(&nodes);
    }
    for (i, key) in keys.iter().enumerate() {
        let mine = |node: &&NodeId| i == 0 || node.0 % keys.len() as u64 == i as u64;
        for node in nodes.iter().filter(mine).copied() {
            if world.violation.is_some() {
                return;
            }
            world.advance(20 * MS);
            let value = Bytes::copy_from_slice(&world.clients.value().to_be_bytes());
            world.send_and_wait(node, (Request::new(workload.read(key.clone())), Vec::new()));
            world.advance(20 * MS);
            // In a causal keyspace, the put must carry the causal context of the latest read of the key.
            let Known { context, observed } = world.clients.known(i);
            let put = Request { context, ..Request::new(workload.write(key.clone(), value)) };
            let observed = if workload.is_typed() { Vec::new() } else { vec![observed] };
            world.send_and_wait(node, (put, observed));
            world.advance(20 * MS);
            world.send_and_wait(node, (Request::new(workload.read(key.clone())), Vec::new()));
        }
    }
    world.advance((DEADLINE_MS + 200) * MS);
    if moves || workload.is_merged() {
        // Run anti-entropy. An unacknowledged write leaves no hints, so only anti-entropy copies such a write to a
        // partition's new replicas.
        world.repair_all(&nodes);
    }
    if workload.is_merged() {
        world.sim.final_reads_us = world.sim.now_us;
        for (key, node) in keys.iter().flat_map(|key| nodes.iter().map(move |node| (key, *node))) {
            if world.violation.is_none() {
                world.send_and_wait(node, (Request::new(workload.read(key.clone())), Vec::new()));
            }
        }
        world.advance((DEADLINE_MS + 200) * MS);
    }
}

/// How long the simulator waits at the end of a run for tombstone GC to purge the remaining tombstones.
const GC_MS_MAX: u64 = 30_000;

/// Waits until tombstone GC has purged all existing tombstones, or times out. The timeout starts only after the epoch
/// has advanced twice.
fn await_gc(world: &mut World) {
    let goal = world.sim.log.state.epoch;
    while world.sim.log.state.epoch.0 < goal.0 + 2 && world.violation.is_none() {
        world.advance(100 * MS);
    }
    world.sim.gc_goal = Some(goal);
    // Give tombstone GC more time in runs in which nodes wait long before they retry background work.
    let gc_ms_max = GC_MS_MAX.max(50 * world.sim.plan.limits.move_retry_ms);
    // A node with one slot for comparisons needs about a thousand round trips to the owners of other regions.
    let gc_ms_max = gc_ms_max + world.sim.plan.regions.as_ref().map_or(0, |regions| 2_000 * regions.delay_us / MS);
    let until = world.sim.now_us + gc_ms_max * MS;
    while world.sim.pending_gc().is_some() && world.violation.is_none() && world.sim.now_us < until {
        world.advance(100 * MS);
    }
}

/// Tombstone GC has compared all owners, so each region alone must now show every acknowledged write.
fn read_in_each_region(world: &mut World) {
    world.sim.have_regions_converged = true;
    let mut nodes: Vec<NodeId> = world.sim.present().map(|machine| machine.id).collect();
    nodes.dedup_by_key(|node| world.sim.plan.region_of(*node));
    for key in world.sim.keys.clone() {
        for node in &nodes {
            if world.violation.is_none() {
                world.send_and_wait(*node, (Request::new(world.sim.plan.workload.read(key.clone())), Vec::new()));
            }
        }
    }
    world.advance((DEADLINE_MS + 200) * MS);
}

/// Searches for the smallest run that still fails: fewer nodes, fewer fault classes, fewer operations.
#[must_use]
pub fn shrink(plan: &Plan, begin: &Reduction) -> Reduction {
    let mut best = begin.clone();
    let mut left = SHRINK_RUNS_MAX;
    let mut fails = |reduction: &Reduction| {
        left = left.saturating_sub(1);
        left > 0 && run(&plan.clone().reduce(reduction), Retention::Nothing).violation.is_some()
    };
    loop {
        let before = best.clone();
        for candidate in smaller(&plan.clone().reduce(&best), &best) {
            if fails(&candidate) {
                best = candidate;
                break;
            }
        }
        if best == before {
            return best;
        }
    }
}

/// Returns the next candidates for minimizing a failing run. Each has fewer faults, requests or nodes.
fn smaller(plan: &Plan, reduction: &Reduction) -> Vec<Reduction> {
    let mut all = Vec::new();
    let without = |faults: FaultSet| Reduction { without: faults, ..reduction.clone() };
    if plan.faults.iter().any(|fault| fault != Fault::Erase) {
        all.push(without(Fault::ALL.iter().fold(reduction.without, |set, fault| set.with(*fault))));
    }
    all.extend(
        plan.faults.iter().filter(|fault| *fault != Fault::Erase).map(|fault| without(reduction.without.with(fault))),
    );
    for part in [2, 4] {
        let operations = plan.operations - plan.operations.div_ceil(part);
        if operations > 0 && operations < plan.operations {
            all.push(Reduction { operations: Some(operations), ..reduction.clone() });
        }
    }
    if plan.nodes > u64::from(plan.quorums.0).max(3) {
        all.push(Reduction { nodes: Some(plan.nodes - 1), ..reduction.clone() });
    }
    all
}
