//! Commits entries to the epoch log, and delivers them to each node after a random delay.

use super::World;
use super::event::Event;
use crate::fault::Fault;
use crate::mocks::log::{KEYSPACE, NEIGHBOUR};
use crate::mutation::Mutation;
use crate::plan::MS;
use crate::sim_state::Phase;
use mks_logic::cluster::{ChangeRequest, Entry, State};
use mks_logic::model::id::{Incarnation, NodeId};
use mks_logic::node::Node;
use mks_logic::protocol::event::Input;
use std::sync::Arc;

impl World {
    pub(crate) fn propose(&mut self, entry: Entry) {
        let delay = self.node_rng.between(100, self.sim.plan.lag_us);
        self.schedule(delay, Event::Propose(Box::new(entry)));
    }

    /// With a chance of 60 %, makes a random set of nodes lag behind the epoch log. Called whenever a membership change
    /// or a partition move enters its next phase.
    fn lag_random_nodes(&mut self) {
        if self.sim.phase != Phase::Safety {
            return;
        }
        let machines = self.sim.plan.machines();
        let lasting = self.sim.plan.lasting_us;
        let rng = &mut self.fault_rngs[Fault::Members as usize];
        if !rng.chance(60) {
            return;
        }
        let lasts = rng.between(lasting / 4, 2 * lasting);
        let who = rng.draw();
        let until = self.sim.now_us + lasts;
        for id in (1..=machines).filter(|id| who >> id & 1 == 1).map(NodeId) {
            let machine = self.machine(id);
            machine.log_lag_until = machine.log_lag_until.max(until);
        }
    }

    /// If a change of membership or replication is waiting, schedules the Raft leader to start that change after a
    /// random delay.
    fn schedule_lead(&mut self) {
        let state = &self.sim.log.state;
        if !self.sim.log.lead_scheduled && state.has_due() {
            self.sim.log.lead_scheduled = true;
            let delay = self.node_rng.between(100, self.sim.plan.lag_us);
            self.schedule(delay, Event::Lead);
        }
    }

    pub(crate) fn propose_due(&mut self) {
        self.sim.log.lead_scheduled = false;
        if let Some(entry) = self.sim.log.state.due() {
            self.propose(entry);
        }
    }

    /// Lets an operator accept each loss that the cluster has recorded.
    pub(super) fn accept_losses(&mut self) {
        if self.sim.plan.loses_copies && self.sim.phase == Phase::Safety {
            return;
        }
        let state = Arc::clone(&self.sim.log.state);
        for (id, loss) in &state.losses.open {
            if self.sim.losses.insert(*id, loss.clone()).as_ref() != Some(loss) {
                self.propose(Entry::AcceptLoss { keyspace: state.keyspaces[id].name.clone(), seen: None });
            }
        }
    }

    pub(crate) fn append(&mut self, entry: Entry) {
        if matches!(entry, Entry::QuarantinePlugin { .. }) && self.sim.phase != Phase::Safety {
            return;
        }
        let wait = self.sim.log.stalled_until.saturating_sub(self.sim.now_us);
        if wait > 0 {
            self.schedule(wait, Event::Propose(Box::new(entry)));
            return;
        }
        // Drop a join proposal if its node has restarted since making it. Early in a run, while `stalled_until` is
        // zero, such a proposal can still commit.
        if let (true, Entry::Open { node, boot_id, .. }) = (self.sim.log.stalled_until > 0, &entry)
            && self.machine(*node).boot_id != *boot_id
        {
            return;
        }
        self.forge_confirmations(&entry);
        self.note(|| format!("LOG {entry:?}"));
        let was = change_progress(&self.sim.log.state);
        let accepted = Arc::make_mut(&mut self.sim.log.state).apply(&entry).is_ok();
        let copies = [KEYSPACE, NEIGHBOUR].into_iter().filter_map(|id| self.sim.log.state.copies(id));
        let now = copies.flat_map(|(now, next)| [now.w, next.w]);
        self.sim.w_min = now.chain([self.sim.w_min]).min().unwrap_or_default();
        let request = if let Entry::Change { request, .. } = &entry { Some(request) } else { None };
        if let Some(ChangeRequest::Leave { node, dead: true } | ChangeRequest::Replace { gone: node, .. }) = request {
            self.sim.node_lost &= accepted;
            // A node was declared dead. Stop its process with a chance of 70 %, and otherwise leave the process
            // running.
            if accepted && self.sim.plan.away_us == 0 && self.node_rng.chance(70) {
                self.retire(*node);
            }
        }
        self.accept_losses();
        let drops = matches!(entry, Entry::DropKeyspace { .. });
        if drops {
            self.free_name_early();
        }
        let holds = accepted && matches!(entry, Entry::Hold { .. });
        self.record_entry(entry, holds || was != change_progress(&self.sim.log.state));
        if drops {
            self.drop_without_waiting();
        }
    }

    /// Adds an applied entry to the log, and sends it to all nodes. Some may lag behind one that `is_a_step`.
    pub(super) fn record_entry(&mut self, entry: Entry, is_a_step: bool) {
        self.sim.log.entries.push(entry);
        let state = Arc::clone(&self.sim.log.state);
        self.sim.log.states.push(state);
        self.schedule_lead();
        if is_a_step {
            self.lag_random_nodes();
        }
        let upto = self.sim.log.entries.len();
        for node in (1..=self.sim.plan.machines()).map(NodeId) {
            let behind_us = self.sim.plan.behind_us;
            let behind =
                if node == NodeId(1) && behind_us > 0 { self.node_rng.between(behind_us / 2, behind_us) } else { 0 };
            let delay = self.node_rng.between(100, self.sim.plan.lag_us) + behind;
            self.schedule(delay, Event::Deliver { node, upto });
        }
    }

    /// Makes a simulated node apply the epoch log up to, but excluding, the index `upto`.
    pub(crate) fn deliver(&mut self, id: NodeId, upto: usize) {
        let now_us = self.sim.now_us;
        let mutation = self.sim.plan.mutation;
        let machine = self.machine(id);
        if machine.node.is_none() {
            return;
        }
        if machine.log_lag_until > now_us {
            let after = machine.log_lag_until - now_us;
            self.schedule(after, Event::Deliver { node: id, upto });
            return;
        }
        let applied = machine.applied;
        if self.sim.log.is_of_old_log(applied) {
            // The entries that no survivor had applied are lost.
            if !self.sim.log.is_of_old_log(upto) {
                self.follow_recovery(id);
            }
            return;
        }
        for at in applied..upto {
            let entry = self.sim.log.entries[at].clone();
            let then = Arc::clone(&self.sim.log.states[at]);
            let gap = mutation == Some(Mutation::LogGap) && id == NodeId(1) && at % 3 == 1;
            let machine = self.machine(id);
            let fsyncs = machine.disk.fsyncs();
            machine.unsynced.retain(|(then, ..)| *then == fsyncs);
            machine.unsynced.push((fsyncs, Arc::clone(&machine.state), machine.applied));
            // Applying a log entry is deterministic, so all nodes except node 1 just copy the resulting cluster state,
            // which the simulator has already computed. Node 1 really applies the entry, and an invariant checks that
            // it reaches the same state.
            if id != NodeId(1) {
                machine.state = then;
            } else if !gap {
                // Ignore the error: every node rejects an invalid log entry in the same way, and its state does not
                // change.
                let _ = Arc::make_mut(&mut machine.state).apply(&entry);
            }
            machine.applied = at + 1;
            self.publish_state(id);
        }
    }

    /// Delivers the latest cluster state to a simulated node. Restarts the node if the cluster has locked out (fenced)
    /// its process. Stops the node permanently if the node was removed from the cluster.
    pub(crate) fn publish_state(&mut self, id: NodeId) {
        self.update_rights(id);
        self.check(|invariant, sim| invariant.applied(sim, id));
        let machine = self.sim.machine(id);
        let mut state = Arc::clone(&machine.state);
        self.copy_at_once(&mut state);
        self.fork(id, &mut state);
        self.ignore_being_in_doubt(id, &mut state);
        self.keep_validator(id, &mut state);
        if self.sim.plan.mutation == Some(Mutation::SameIncarnation)
            && state.members.get(&id).is_some_and(|m| m.boot_id == machine.boot_id)
            && let Some(member) = Arc::make_mut(&mut state).members.get_mut(&id)
        {
            member.incarnation = Incarnation(1);
        }
        machine.digests.set_replication(self.sim.copies_known(&state));
        self.step(id, Input::Cluster(state));
        self.purge_early(id);
        self.rid_early(id);
        let machine = self.sim.machine(id);
        let fenced = machine.node.as_ref().is_some_and(Node::is_fenced) && machine.state.members.contains_key(&id);
        if fenced {
            // Restart a node that the cluster has fenced. This happens when the join of its previous, crashed process
            // commits late, which makes the live process look outdated.
            self.crash(id, false, 20 * MS);
        }
        if self.machine(id).state.removed.contains_key(&id) {
            self.retire(id);
        }
    }

    /// Proposes a node's entry to the epoch log. 10 % of these proposals are lost on the way to the Raft leader.
    pub(super) fn propose_lossy(&mut self, entry: Entry) {
        if self.rng.chance(10) {
            return;
        }
        self.propose(entry);
    }
}

/// Returns the progress of changes to the ring or to replication settings, as a tuple of:
/// - the number of changes that have begun
/// - whether a change is active
/// - whether the active change is in its final phase
fn change_progress(state: &State) -> (u64, bool, bool) {
    let closing = state.change.as_ref().is_some_and(|change| change.closing.is_some());
    (state.changes, state.change.is_some(), closing)
}
