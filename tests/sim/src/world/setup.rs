//! Builds the cluster of a run from its plan, and schedules the first events.

use super::World;
use super::backups::{self, BackupClient};
use super::event::Event;
use super::linearizable::{PaxosBugState, RegisterClients};
use super::network::Network;
use super::requests::filters::FilteredReads;
use super::requests::sessions::Sessions;
use crate::clients::{Clients, lists};
use crate::fault::Fault;
use crate::history::History;
use crate::invariants::{self, Invariant};
use crate::mocks::log::{self, KEYSPACE, Log, NEIGHBOUR};
use crate::mocks::machine::Machine;
use crate::mocks::plugins::MockPlugins;
use crate::mutation::Mutation;
use crate::plan::{MS, PARTITION_BITS, Plan, part};
use crate::report::Report;
use crate::rng::Rng;
use crate::sim_state::coverage::{Coverage, Tally};
use crate::sim_state::expiry::ClockErrors;
use crate::sim_state::{Phase, SimState};
use crate::trace::{Retention, Trace};
use bytes::Bytes;
use mks_logic::model::id::{Key, NodeId};
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;

/// Returns a key that is in the same partition as `key`, but in the run's second keyspace.
fn neighbour_key(key: &Key) -> Key {
    let partition = key.place(PARTITION_BITS).partition;
    let name = |i: u64| [&key.partition_key, format!(" beside {i}").as_bytes()].concat().into();
    let other = |i: u64| Key { keyspace: NEIGHBOUR, partition_key: name(i), ..key.clone() };
    (0..).map(other).find(|other| other.place(PARTITION_BITS).partition == partition).unwrap_or_else(|| key.clone())
}

/// Returns the keys that the workload uses.
fn keys(plan: &Plan) -> Vec<Key> {
    let first = |i: u64| Key {
        keyspace: KEYSPACE,
        partition_key: if plan.backups { backups::partition_key(i / 2) } else { format!("key {}", i / 2).into() },
        sort_key: if i.is_multiple_of(2) { Bytes::new() } else { Bytes::from_static(b"sorted") },
    };
    let key = |i: u64| match i % 2 {
        _ if plan.lists => lists::key(i),
        1 if plan.neighbour => neighbour_key(&first(i)),
        _ => first(i),
    };
    (0..plan.keys).map(key).collect()
}

impl World {
    /// Creates a simulated cluster in which all nodes have joined and have just started.
    #[must_use]
    pub fn new(plan: Plan, keep: Retention) -> Self {
        let invariants = if plan.faults.has(Fault::MajorityLost) {
            invariants::of_survivors()
        } else if plan.loses_copies {
            invariants::of_losses()
        } else {
            invariants::all()
        };
        Self::checked_by(invariants, plan, keep)
    }

    /// Creates a simulated cluster that must satisfy only the given invariants.
    pub(crate) fn checked_by(invariants: Vec<Box<dyn Invariant>>, plan: Plan, keep: Retention) -> Self {
        let initial_state = log::begin(&plan);
        let seed = plan.seed;
        let machine = |id| Machine {
            gone: id > plan.nodes,
            start_ms: plan.start_ms,
            ..Machine::new(NodeId(id), Arc::clone(&initial_state), 0)
        };
        let machines = (1..=plan.machines()).map(machine).collect();
        let sim = SimState {
            now_us: 0,
            phase: Phase::Safety,
            machines,
            log: Log { state: Arc::clone(&initial_state), ..Log::default() },
            initial_state,
            keys: keys(&plan),
            backups: Vec::new(),
            history: History::default(),
            waiting: 0,
            watchers_behind: 0,
            node_lost: false,
            unusable: BTreeSet::new(),
            has_damaged_two: false,
            losses: BTreeMap::new(),
            survivors: None,
            have_regions_converged: false,
            many_ahead: false,
            w_min: plan.quorums.2,
            skipped_us: 0,
            purged: BTreeMap::new(),
            gc_goal: None,
            ill: None,
            clock_errors: ClockErrors::default(),
            healed_us: u64::MAX,
            final_reads_us: u64::MAX,
            tally: Tally::default(),
            plan,
        };
        let plan = &sim.plan;
        let mut world = Self {
            clients: Clients::new(plan),
            report: Report::default(),
            trace: Trace::new(keep),
            violation: None,
            sessions: Sessions::new(plan),
            watchers: Vec::new(),
            filtered_reads: FilteredReads::default(),
            registers: RegisterClients::new(plan),
            backups: BackupClient::new(plan),
            bugs: PaxosBugState::default(),
            next_round_jump_us: None,
            net: Network::new(plan.machines() as usize),
            fault_rngs: (0..Fault::ALL.len() as u64).map(|i| Rng::new(seed, part::FAULTS + i)).collect(),
            rng: Rng::new(seed, part::NET),
            node_rng: Rng::new(seed, part::NODES),
            heap: BinaryHeap::new(),
            scheduled: 0,
            invariants: invariants.into_iter().map(|invariant| (invariant, Coverage::default())).collect(),
            effects: Vec::new(),
            sim,
        };
        world.begin();
        world
    }

    fn begin(&mut self) {
        let plan = self.sim.plan.clone();
        self.note(|| plan.to_string());
        for id in (1..=plan.nodes).map(NodeId) {
            let plugins = self.healthy_plugins(id);
            let mut rng = Rng::new(plan.seed, part::NODES + (id.0 << 8));
            let machine = self.machine(id);
            machine.level = plan.first_level();
            machine.plugins = plugins;
            if plan.faults.has(Fault::Skew) {
                machine.skew_ms = rng.around(plan.skew_ms);
            }
            if plan.faults.has(Fault::Drift) {
                machine.drift = rng.around(1_000);
            }
            if plan.mutation == Some(Mutation::NoSync) {
                machine.disk.skip_fsyncs();
            }
            // Most runs cache no whole records, so that their reads meet the faults of the disk.
            let stay_stale = plan.mutation == Some(Mutation::StaleRecordCached);
            if matches!(plan.seed % 16, 2..6) || stay_stale {
                machine.disk.cache_records(stay_stale);
            }
            self.open_digests(id);
            self.open(id);
        }
        for client in 0..plan.clients {
            self.schedule(plan.idle_start_us + 50 * MS, Event::Client(client));
        }
        self.start_watchers();
        if plan.backups {
            self.schedule_backup();
        }
        self.schedule(0, Event::Idle);
        self.schedule(plan.epoch_us, Event::Epoch);
        if plan.away_us > 0 {
            self.schedule((plan.load_us - plan.away_us) / 2, Event::Away);
        }
        for fault in plan.faults.iter() {
            let first = self.fault_rngs[fault as usize].between(30 * MS, plan.every_us + 60 * MS);
            let rate = matches!(fault, Fault::Datagrams | Fault::Skew | Fault::Drift | Fault::Late | Fault::BulkStream);
            if rate {
                self.report.count(fault);
            } else {
                self.schedule(plan.idle_start_us + first, Event::Fault(fault));
            }
        }
    }

    /// The mock plugins that a node runs while no plugin fault is active.
    pub(crate) fn healthy_plugins(&self, id: NodeId) -> MockPlugins {
        match self.sim.plan.mutation {
            Some(Mutation::WrongWinner) if id == NodeId(1) => MockPlugins::Wrong,
            Some(Mutation::DeleteUntrimmed) => MockPlugins::Untrimmed,
            Some(Mutation::ExpiryForgets) => MockPlugins::Forgetful,
            Some(Mutation::ImportKeepsDots) => MockPlugins::Unrestated,
            _ => MockPlugins::Healthy,
        }
    }
}
