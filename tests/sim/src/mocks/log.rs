//! A model of the epoch log with Raft's guarantee: every node receives the same entries in the same order, after any
//! delay.

pub use crate::plan::PARTITION_BITS;

use super::data_types::{COUNTER_PLUGIN, SET_PLUGIN};
use super::inspectors::{SCHEMA_PLUGIN, VALIDATORS};
use super::plugins::{JOIN_PLUGIN, KEEP_PLUGIN, LWW_PLUGIN, SHADOW_PLUGIN, UNION_PLUGIN, other_version};
use super::rules::MockRule;
use crate::fault::Fault;
use crate::plan::Plan;
use crate::workloads::Workload;
use mks_logic::cluster::{Addresses, BootIds, Copies, Entry, Keyspace, KeyspaceMode, RegionChange, State};
use mks_logic::model::id::{KeyspaceId, NodeId, RegionId};
use mks_logic::port::{ResolverHash, Role};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The keyspace that the workload uses.
pub const KEYSPACE: KeyspaceId = KeyspaceId(2);

const KEYSPACE_NAME: &str = "sim";
/// The id of the second keyspace that some runs have. This keyspace starts with the settings of the main keyspace,
/// [`KEYSPACE`].
pub const NEIGHBOUR: KeyspaceId = KeyspaceId(3);
/// A simulated plugin has two versions, labelled "1" and "2". Upgrades and rollbacks switch between them.
const FIRST_VERSION: &str = "1";
const NEXT_VERSION: &str = "2";

/// All entries of the epoch log since the start of the run.
#[derive(Debug, Default)]
pub struct Log {
    pub entries: Vec<Entry>,
    /// The cluster state after the last log entry.
    pub state: Arc<State>,
    /// The cluster state after each log entry.
    pub states: Vec<Arc<State>>,
    /// Until this time, the simulated epoch log has no majority and commits nothing.
    pub stalled_until: u64,
    /// Whether the Raft leader's next proposal is already in the simulator's event queue.
    pub lead_scheduled: bool,
    /// After a recovery: the position of its entry, and the state that this was applied to. That is the latest state of
    /// the survivors, which may lack the entries just before the position.
    pub recovery: Option<(usize, Arc<State>)>,
}

impl Log {
    /// Whether a node that has applied this number of entries still follows the log from before a recovery.
    pub(crate) fn is_of_old_log(&self, applied: usize) -> bool {
        self.recovery.as_ref().is_some_and(|(at, _)| applied <= *at)
    }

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

    /// Returns the log entry that lets the deletes of the workload's keyspace erase, unless they do so already.
    pub(crate) fn begin_erasing(&self) -> Option<Entry> {
        let keyspace = self.state.keyspaces.get(&KEYSPACE).filter(|keyspace| !keyspace.mode.erases())?;
        Some(Entry::AlterKeyspace { keyspace: Keyspace { mode: KeyspaceMode::PlainErasing, ..keyspace.clone() } })
    }
}

/// Returns the epoch log entry that a node proposes at each start, to join or rejoin the cluster.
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

/// Returns the log entries with which all living members get a plugin.
fn install(state: &State, plugin: ResolverHash, (name, version): (&str, &str), role: Role) -> Vec<Entry> {
    let mut members = state.members.keys().copied().filter(|node| state.has_living(*node));
    let upload =
        |node| Entry::InstallPlugin { plugin, node, name: name.into(), version: version.into(), bytes: 1, role };
    members.next().map(upload).into_iter().chain(members.map(|node| Entry::HoldPlugin { plugin, node })).collect()
}

/// Returns the log entries that a validator still needs before a keyspace can use it.
pub(crate) fn install_validator(state: &State, plugin: ResolverHash) -> Vec<Entry> {
    if state.plugins.get(&plugin).is_some_and(|known| known.armed.is_some()) {
        return Vec::new();
    }
    let version = if plugin == VALIDATORS[0] { FIRST_VERSION } else { NEXT_VERSION };
    install(state, plugin, ("validator", version), Role::Inspector)
}

/// Creates a keyspace of the workload. In half of the runs with validators, it has one from its start.
fn create(state: &mut State, plan: &Plan, keyspace: Keyspace) {
    let validator = if plan.has_documents() { SCHEMA_PLUGIN } else { VALIDATORS[0] };
    let has_validator = plan.has_documents() || plan.faults.has(Fault::Validator) && plan.seed.is_multiple_of(2);
    let entries = if has_validator {
        [install_validator(state, validator), vec![Entry::CreateValidated { keyspace, validator }]].concat()
    } else {
        vec![Entry::CreateKeyspace { keyspace }]
    };
    for entry in entries {
        state.apply(&entry).map(drop).expect("the keyspace fits the ring");
    }
}

pub(crate) fn region_name(region: RegionId) -> String {
    format!("region-{}", region.0)
}

/// The entry that creates `region`, or adds `nodes` to it.
pub(crate) fn add_to_region(
    region: RegionId,
    nodes: impl IntoIterator<Item = NodeId>,
    is_witness: bool,
    copies: Option<u8>,
) -> Entry {
    let change =
        RegionChange::Add { name: region_name(region), nodes: nodes.into_iter().collect(), is_witness, copies };
    Entry::Region { change, seen: None }
}

/// Names the members as the first region, lets the machines of the other regions join, and completes the ring.
fn add_regions(state: &mut State, plan: &Plan) {
    let Some(regions) = &plan.regions else { return };
    for region in (1..=regions.count.into()).map(RegionId).chain(regions.witness) {
        let nodes = || plan.machines_in(region).filter(|node| node.0 <= plan.nodes);
        let mut entries: Vec<Entry> = nodes().map(|node| open(node, node.0.into())).collect();
        entries.push(add_to_region(region, nodes(), regions.witness == Some(region), Some(regions.copies)));
        if region == RegionId(1) {
            let Copies { n, r, w } = Copies::majority(regions.copies);
            let keyspace = Keyspace { n, r, w, ..state.keyspaces[&KeyspaceId(1)].clone() };
            state.apply(&Entry::AlterKeyspace { keyspace }).map(drop).expect("the first region has enough members");
            complete_changes(state);
        }
        for entry in entries {
            state.apply(&entry).map(drop).expect("the plan's regions are valid");
        }
    }
    complete_changes(state);
}

/// Runs all changes that are due, as a cluster without data would.
fn complete_changes(state: &mut State) {
    while let Some(entry) = state.due() {
        let (change, partitions) = (state.changes + 1, Vec::from_iter(state.partitions()));
        let holds =
            state.members.keys().map(|node| Entry::Hold { change, node: *node, partitions: partitions.clone() });
        let seen = state.members.keys().map(|node| Entry::Seen { change, node: *node });
        for entry in Vec::from_iter([entry].into_iter().chain(holds).chain(seen)) {
            // A member that gains nothing is refused, and so is one that is not waited for.
            let _ = state.apply(&entry);
        }
    }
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
    let mut formed = FORMED.lock();
    let founders = (1..=plan.nodes).filter(|node| plan.region_of(NodeId(*node)) <= RegionId(1)).count() as u64;
    let shape @ (nodes, partition_bits) = (founders, plan.partition_bits);
    let mut state = formed.entry(shape).or_insert_with(|| form_with(nodes, partition_bits)).clone();
    drop(formed);
    if let Some(entry) = state.level_entry(|_, _| Some(plan.first_level())) {
        state.apply(&entry).map(drop).expect("all members were asked");
    }
    add_regions(&mut state, plan);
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
    let (resolver, resolver_hash, role) =
        MockRule::of(plan).map_or((resolver, resolver_hash, role), |rule| ("rule", rule.hash(), rule.role()));
    let plain = KeyspaceMode::Plain.with_erasing(plan.rule.is_some() && !plan.faults.has(Fault::Erase));
    let uploaded = plan.faults.has(Fault::Quarantine);
    let name = resolver;
    let resolver = if uploaded { format!("{name}@{FIRST_VERSION}") } else { name.to_string() };
    if uploaded {
        let next = (other_version(resolver_hash), name, NEXT_VERSION);
        for (plugin, name, version) in
            [(resolver_hash, name, FIRST_VERSION), next, (SHADOW_PLUGIN, "rival", FIRST_VERSION)]
        {
            for entry in install(&state, plugin, (name, version), role) {
                state.apply(&entry).map(drop).expect("all members have the plugin");
            }
        }
    }
    let keyspace = Keyspace {
        name: KEYSPACE_NAME.into(),
        n: n * plan.copies_factor,
        r,
        w,
        durability: plan.durability,
        ttl_ms: 0,
        resolver,
        resolver_hash,
        mode: plan.paxos.map_or(if causal { KeyspaceMode::Causal } else { plain }, |_| KeyspaceMode::Linearizable),
        quarantined: false,
        role: if plan.has_documents() { Role::DocumentType } else { role },
    };
    let neighbour = plan.neighbour.then(|| Keyspace { name: "neighbour".into(), ..keyspace.clone() });
    for keyspace in [Some(keyspace), neighbour].into_iter().flatten() {
        create(&mut state, plan, keyspace);
    }
    // Start a shadow plugin, which runs beside the real plugin for comparison. Ignore the error, because some kinds of
    // keyspace allow no shadow plugin.
    let _ = state.apply(&shadow(true));
    Arc::new(state)
}
