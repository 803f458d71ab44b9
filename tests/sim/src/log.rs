//! A model of the epoch log (the replicated log of cluster metadata) with Raft's guarantee: every node receives the
//! same entries in the same order, after any delay.

use crate::fault::Fault;
use crate::mutation::Mutation;
use crate::plan::{MS, Plan};
use crate::plugins::{JOIN_PLUGIN, KEEP_PLUGIN, LWW_PLUGIN, SHADOW_PLUGIN, UNION_PLUGIN, other_version};
use crate::sim_state::Phase;
use crate::types::{COUNTER_PLUGIN, SET_PLUGIN};
use crate::workloads::Workload;
use crate::world::{Event, World};
use mks_logic::cluster::{Addresses, BootIds, ChangeRequest, Entry, Keyspace, KeyspaceKind, LEVEL, State};
use mks_logic::model::id::{Incarnation, KeyspaceId, NodeId};
use mks_logic::node::Node;
use mks_logic::port::{ResolverHash, Role};
use mks_logic::protocol::event::Input;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The simulation uses only 16 partitions, so that even a few keys share partitions.
pub const PARTITION_BITS: u8 = 4;
/// The keyspace that the workload uses.
pub const KEYSPACE: KeyspaceId = KeyspaceId(2);

const KEYSPACE_NAME: &str = "sim";
/// The id of the second keyspace that some runs have. This keyspace starts with the settings of the main keyspace,
/// [`KEYSPACE`].
pub const NEIGHBOUR: KeyspaceId = KeyspaceId(3);
/// A simulated plugin has two versions, labelled "1" and "2". Upgrades and rollbacks switch between them.
const FIRST_VERSION: &str = "1";
const NEXT_VERSION: &str = "2";

/// All entries of the epoch log (the Raft log of cluster metadata) since the start of the run.
#[derive(Debug, Default)]
pub struct Log {
    pub entries: Vec<Entry>,
    /// The cluster state after the last log entry.
    pub state: Arc<State>,
    /// The cluster state after each log entry.
    pub states: Vec<Arc<State>>,
    /// Until this time, the simulated Raft log has no majority and commits nothing.
    pub stalled_until: u64,
    /// Whether the Raft leader's next proposal is already in the simulator's event queue.
    pub lead_scheduled: bool,
}

impl Log {
    /// The hash of the resolver or CRDT plugin that the workload's keyspace uses.
    #[must_use]
    pub fn plugin(&self) -> ResolverHash {
        self.state.keyspaces.get(&KEYSPACE).map_or(ResolverHash::NONE, |keyspace| keyspace.resolver_hash)
    }

    /// Returns the log entry that upgrades or rolls back the plugin of the workload's keyspace, [`KEYSPACE`]. Each mock
    /// plugin has two versions.
    #[must_use]
    pub fn upgrade(&self) -> Entry {
        let mut keyspace = self.state.keyspaces[&KEYSPACE].clone();
        keyspace.resolver_hash = other_version(keyspace.resolver_hash);
        if let Some((name, version)) = keyspace.resolver.split_once('@') {
            keyspace.resolver =
                format!("{name}@{}", if version == FIRST_VERSION { NEXT_VERSION } else { FIRST_VERSION });
        }
        Entry::AlterKeyspace { keyspace }
    }
}

/// Returns the metadata log entry that a node proposes at each start, to join or rejoin the cluster.
#[must_use]
pub fn open(node: NodeId, boot_id: u128) -> Entry {
    let at = |port: u64| format!("node-{}.test:{port}", node.0);
    let addresses = Addresses { client: at(1), peer: at(2), http: at(3) };
    Entry::Open {
        node,
        directory: u128::from(node.0),
        boot_id,
        addresses,
        zone: String::new(),
        weight: 100,
        boot_ids: BootIds::default(),
    }
}

/// Returns the log entry that starts or stops a shadow plugin on the workload's keyspace. A shadow runs beside the real
/// plugin, only for comparison.
#[must_use]
pub fn shadow(on: bool) -> Entry {
    Entry::ShadowPlugin { plugin: SHADOW_PLUGIN, keyspace: KEYSPACE_NAME.into(), on }
}

/// Caches the initial cluster state for each number of nodes and of partitions, because computing a ring takes longer
/// than many simulation runs do.
static FORMED: Mutex<BTreeMap<(u64, u8), State>> = Mutex::new(BTreeMap::new());

/// Returns the state of a newly formed cluster with `nodes` members.
///
/// # Panics
/// If such a cluster cannot be formed.
#[must_use]
pub fn form(nodes: u64) -> State {
    form_with(nodes, PARTITION_BITS)
}

fn form_with(nodes: u64, partition_bits: u8) -> State {
    let mut state = State::default();
    let mut apply = |entry: &Entry| state.apply(entry).map(drop).expect("a cluster can be formed");
    let resolver = "lww".to_string();
    let expect = nodes as u32;
    apply(&Entry::Found { cluster: 1, partition_bits, expect, resolver, resolver_hash: LWW_PLUGIN });
    for node in 1..=nodes {
        apply(&open(NodeId(node), u128::from(node)));
    }
    let entry = state.form_entry().expect("all have joined");
    state.apply(&entry).map(drop).expect("the ring is right");
    state
}

/// Returns the initial state of a run: all nodes have joined, and the planned keyspaces exist.
#[must_use]
pub fn begin(plan: &Plan) -> Arc<State> {
    let mut formed = FORMED.lock().unwrap_or_else(PoisonError::into_inner);
    let shape @ (nodes, partition_bits) = (plan.nodes, plan.partition_bits);
    let mut state = formed.entry(shape).or_insert_with(|| form_with(nodes, partition_bits)).clone();
    drop(formed);
    let (n, r, w) = plan.quorums;
    let workload = if plan.paxos.is_some_and(|paxos| paxos.typed) { Workload::Counts } else { plan.workload };
    let causal = workload.is_causal();
    let (resolver, resolver_hash) = match workload {
        Workload::Counts => ("counter", COUNTER_PLUGIN),
        Workload::Additions => ("set", SET_PLUGIN),
        Workload::Unions => ("union", UNION_PLUGIN),
        Workload::Joins => ("join", JOIN_PLUGIN),
        _ if causal => ("keep-siblings", KEEP_PLUGIN),
        _ => ("lww", LWW_PLUGIN),
    };
    let role = match workload {
        kind if kind.is_typed() => Role::DataType,
        kind if kind.is_joined() => Role::WriteMerger,
        kind if kind.is_merged() => Role::ReadMerger,
        _ => Role::Resolver,
    };
    let uploaded = plan.faults.has(Fault::Quarantine);
    let name = resolver;
    let resolver = if uploaded { format!("{name}@{FIRST_VERSION}") } else { name.to_string() };
    if uploaded {
        let next = (other_version(resolver_hash), name, NEXT_VERSION);
        for (plugin, name, version) in
            [(resolver_hash, name, FIRST_VERSION), next, (SHADOW_PLUGIN, "rival", FIRST_VERSION)]
        {
            let (node, name, version, bytes) = (NodeId(1), name.to_string(), version.to_string(), 1);
            let install = Entry::InstallPlugin { plugin, node, name, version, bytes, role };
            let holds = (2..=plan.nodes).map(|node| Entry::HoldPlugin { plugin, node: NodeId(node) });
            for entry in std::iter::once(install).chain(holds) {
                state.apply(&entry).map(drop).expect("all members have the plugin");
            }
        }
    }
    let keyspace = Keyspace {
        name: KEYSPACE_NAME.into(),
        n,
        r,
        w,
        durability: plan.durability,
        ttl_ms: 0,
        resolver,
        resolver_hash,
        kind: plan
            .paxos
            .map_or(if causal { KeyspaceKind::Causal } else { KeyspaceKind::Plain }, |_| KeyspaceKind::Linearizable),
        quarantined: false,
        role,
    };
    if !plan.faults.has(Fault::Releases) {
        let entry = state.level_entry(|_, _| Some(LEVEL)).expect("all members run this release");
        state.apply(&entry).map(drop).expect("all members were asked");
    }
    let neighbour = plan.neighbour.then(|| Keyspace { name: "neighbour".into(), ..keyspace.clone() });
    for keyspace in [Some(keyspace), neighbour].into_iter().flatten() {
        state.apply(&Entry::CreateKeyspace { keyspace }).map(drop).expect("the keyspace fits the ring");
    }
    // Start a shadow plugin, which runs beside the real plugin for comparison. Ignore the error, because some kinds of
    // keyspace allow no shadow plugin.
    let _ = state.apply(&shadow(true));
    Arc::new(state)
}

/// Returns the progress of changes to the ring or to replication settings, as a tuple of:
/// - the number of changes that have begun
/// - whether a change is active
/// - whether the active change is in its final phase
fn step(state: &State) -> (u64, bool, bool) {
    let closing = state.change.as_ref().is_some_and(|change| change.closing.is_some());
    (state.changes, state.change.is_some(), closing)
}

impl World {
    pub(crate) fn propose(&mut self, entry: Entry) {
        let delay = self.node_rng.between(100, self.sim.plan.lag_us);
        self.schedule(delay, Event::Propose(Box::new(entry)));
    }

    /// With a chance of 60 %, makes a random set of nodes lag behind the cluster's metadata log. Called whenever a
    /// membership change or a partition move enters its next phase.
    fn lag_random_nodes(&mut self) {
        if self.sim.phase != Phase::Safety {
            return;
        }
        let (machines, lasting) = (self.sim.plan.machines(), self.sim.plan.lasting_us);
        let rng = &mut self.fault_rngs[Fault::Members as usize];
        if !rng.chance(60) {
            return;
        }
        let (lasts, who) = (rng.between(lasting / 4, 2 * lasting), rng.draw());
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
        self.note(|| format!("LOG {entry:?}"));
        let was = step(&self.sim.log.state);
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
        if matches!(entry, Entry::DropKeyspace { .. }) {
            self.free_name_early();
        }
        self.sim.log.entries.push(entry);
        let state = Arc::clone(&self.sim.log.state);
        self.sim.log.states.push(state);
        self.schedule_lead();
        let holds = matches!(self.sim.log.entries.last(), Some(Entry::Hold { .. }));
        if was != step(&self.sim.log.state) || accepted && holds {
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

    /// Makes a simulated node apply the cluster's metadata log up to, but excluding, the index `upto`.
    pub(crate) fn deliver(&mut self, id: NodeId, upto: usize) {
        let (now_us, mutation) = (self.sim.now_us, self.sim.plan.mutation);
        let machine = self.machine(id);
        if machine.node.is_none() {
            return;
        }
        if machine.log_lag_until > now_us {
            let after = machine.log_lag_until - now_us;
            self.schedule(after, Event::Deliver { node: id, upto });
            return;
        }
        for at in machine.applied..upto {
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
}
