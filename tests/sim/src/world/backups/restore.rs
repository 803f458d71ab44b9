//! Restores one backup of a run into a second cluster, under faults, and then reads and writes every key there.
//!
//! Some runs restore the keys as an undo: their keyspaces stay open, and a client may write a key meanwhile.

use super::target::{SKEW_MS, TargetCluster};
use crate::excuse::Excuse;
use crate::history::backups::Backup;
use crate::invariants::durability::backups::{self, BeforeRestore, RestoredKey};
use crate::mocks::log::KEYSPACE;
use crate::mutation::Mutation;
use crate::plan::{DEADLINE_MS, MS, START_MS, part};
use crate::rng::Rng;
use crate::sim_state::Phase;
use crate::world::World;
use mks_logic::backup::{Attempt, KeyRestore, Progress, Restored, Undo};
use mks_logic::cluster::{BackupChange, BeginRestore, Entry, Keyspace, RestoreMode};
use mks_logic::model::id::{Dot, Key, KeyspaceId, NodeId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::{Version, value_digest};
use mks_logic::port::Durability;
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::job::{JobId, WriteJob};
use mks_logic::protocol::request::{Origin, Request};
use mks_logic::protocol::write::{Write, WriteOrigin};
use mks_logic::replica::SIBLINGS_MAX;
use std::collections::BTreeMap;

const HOUR_MS: u64 = 3_600_000;
/// How far the clocks of the second cluster are ahead of the end of the backup, when that cluster starts.
const OFFSETS_MS: [i64; 6] = [-(HOUR_MS as i64), -5_000, -1_500, -700, 0, HOUR_MS as i64];
const RESTORE_ID: u128 = 7;
/// Share of restores into keyspaces that have data.
const EARLIER_PERCENT: u64 = 55;
/// The chance that the restore of a key is interrupted at a request, and is repeated from its start.
const INTERRUPT_PERCENT: u64 = 12;
/// Share of the restores into keyspaces with data that leave them open.
const UNDO_PERCENT: u64 = 45;
/// The chance that a client writes a key just before the first write of its undo.
const RACE_PERCENT: u64 = 40;
/// Share of the restores of causal keyspaces in which one key has more siblings than clients may write.
const CROWD_PERCENT: u64 = 50;
/// The first value of such siblings. No client writes it.
const CROWD_VALUES: u64 = 1 << 36;
const DEADLINES_MS: [Option<u64>; 3] = [Some(40), Some(400), None];

/// One key of the first cluster during the restore.
struct KeyToRestore {
    /// The key in the second cluster.
    key: Key,
    record: Record,
    earlier: BeforeRestore,
    /// The value that a client has written during the undo of the key.
    raced: Option<u64>,
}

/// Adds siblings to a record, as merges between owners do. There are too many for a client, and each is too large.
fn crowd(record: &mut Record) {
    let Some(latest) = record.last_write().cloned() else { return };
    for counter in 1..=SIBLINGS_MAX as u64 + 2 {
        let value: Vec<u8> = (0..3).flat_map(|part| (CROWD_VALUES + 3 * counter + part).to_be_bytes()).collect();
        let dot = Dot { node: NodeId(u64::MAX), counter, ..latest.dot };
        let digest = value_digest(Some(&value));
        record.insert(Version { dot, digest, value: Some(value.into()), expires_ms: 0, ..latest.clone() });
    }
}

struct Restore {
    target: TargetCluster,
    items: Vec<KeyToRestore>,
    mode: RestoreMode,
    /// Whether the keyspaces stay open.
    is_undo: bool,
    /// The highest revision that a client of the first cluster has seen before the backup began.
    revision: Option<Hlc>,
    /// The lowest wall clock of the second cluster, when its simulation begins.
    start_ms: u64,
    /// How far all clocks are ahead of `start_ms` while the earlier data is written.
    lead_ms: u64,
    /// Whether a retry has waited for a removed member, which can never say whether it has applied the first attempt.
    /// The undo then fails, and the operator runs a new one.
    awaits_removed_member: bool,
}

impl World {
    /// Restores a random one of the run's backups into a second cluster, and checks what that cluster then shows.
    pub(crate) fn restore_backup(&mut self) {
        if self.sim.backups.is_empty() || self.violation.is_some() {
            return;
        }
        let mut rng = Rng::new(self.sim.plan.seed, part::BACKUPS + (3 << 32));
        let backup = self.sim.backups[rng.below(self.sim.backups.len() as u64) as usize].clone();
        // A cluster refuses a backup that is more than a day ahead of its clocks.
        let ended_ms = (START_MS + backup.ended / MS).max(backup.clock.ms().saturating_sub(20 * HOUR_MS));
        let start_ms = ended_ms.saturating_add_signed(rng.pick(&OFFSETS_MS));
        let has_earlier = rng.chance(EARLIER_PERCENT);
        let lead_ms = if has_earlier { rng.pick(&[0, 0, 2 * HOUR_MS]) } else { 0 };
        let is_undo = has_earlier && rng.chance(UNDO_PERCENT);
        let mode = if has_earlier && rng.chance(if is_undo { 75 } else { 40 }) {
            RestoreMode::Missing
        } else {
            RestoreMode::Over
        };
        let plan = self.sim.plan.second_cluster(&mut rng, start_ms + lead_ms);
        let item = |key: &Key| KeyToRestore {
            key: key.clone(),
            record: backup.record(key),
            earlier: BeforeRestore::default(),
            raced: None,
        };
        let mut items: Vec<KeyToRestore> = self.sim.keys.iter().map(item).collect();
        if plan.workload.is_causal() && !plan.is_typed() && plan.paxos.is_none() && rng.chance(CROWD_PERCENT) {
            let crowded = items.iter_mut().find(|item| !item.record.versions().is_empty());
            self.report.count_backup("keys above the limits", crowded.map(|item| crowd(&mut item.record)).iter().len());
        }
        // Only the cluster that made a backup is sure to have higher revisions without a closed keyspace.
        let revision = if is_undo { None } else { backups::revision_before(&self.sim, &backup) };
        let target = TargetCluster::new(plan, rng, self);
        let mut restore =
            Restore { target, items, mode, is_undo, revision, start_ms, lead_ms, awaits_removed_member: false };
        let verdict = restore.run(&backup, has_earlier);
        let mut second = restore.target.world;
        verdict.unwrap_or_else(|text| second.violate(backups::NAME, text));
        second.end();
        second.report.count_backup("restores", 1);
        self.report.add(&second.report);
        self.trace = second.trace;
        self.violation = second.violation;
    }
}

impl Restore {
    fn run(&mut self, backup: &Backup, has_earlier: bool) -> Result<(), String> {
        if has_earlier {
            self.write_earlier_data()?;
        }
        self.target.begin_faults();
        if self.is_undo {
            (0..self.items.len()).try_for_each(|at| self.restore_key(at))?;
        } else {
            self.restore_keyspaces(backup, has_earlier)?;
        }
        let world = &mut self.target.world;
        self.target.calm_us = world.sim.now_us;
        if world.sim.phase == Phase::Safety {
            world.heal();
        }
        // A node that has not heard of the restore yet may still answer from the data that the keyspace had before.
        self.await_log()?;
        (0..self.items.len()).try_for_each(|at| self.check_key(at))
    }

    fn restore_keyspaces(&mut self, backup: &Backup, exist: bool) -> Result<(), String> {
        let keyspaces = self.close(backup, exist)?;
        let mutation = self.target.world.sim.plan.mutation;
        for at in 0..self.items.len() {
            self.probe(at)?;
            let is_skipped = mutation == Some(Mutation::RestoreNoDeletes) && self.items[at].record.is_absent(0);
            if mutation == Some(Mutation::RestoreRaw) {
                self.await_log()?;
                self.copy_raw(at);
            } else if !self.items[at].record.is_empty() && !is_skipped {
                self.restore_key(at)?;
            }
        }
        self.propose(BackupChange::EndRestore { keyspaces, is_aborted: false });
        Ok(())
    }

    /// Waits until all nodes have applied the entries that the epoch log has now.
    fn await_log(&mut self) -> Result<(), String> {
        let entries = self.target.world.sim.log.entries.len();
        while self.target.world.sim.present().any(|machine| machine.applied < entries) {
            self.target.pause(|| "a node does not apply the epoch log".into())?;
        }
        Ok(())
    }

    /// Writes and deletes some of the keys, and then sets the clocks back by `lead_ms`.
    fn write_earlier_data(&mut self) -> Result<(), String> {
        for KeyToRestore { key, earlier, .. } in &mut self.items {
            let writes = self.target.rng.below(3);
            (0..writes).try_for_each(|_| self.target.write(key, None).map(drop))?;
            earlier.is_deleted = writes > 0 && self.target.rng.chance(35);
            if earlier.is_deleted {
                self.target.delete(key)?;
            }
            earlier.shown = self.target.read(key)?.shown;
        }
        self.target.world.sim.machines.iter_mut().for_each(|machine| machine.start_ms -= self.lead_ms);
        Ok(())
    }

    fn propose(&mut self, change: BackupChange) {
        self.target.world.append(Entry::Backup { change: Box::new(change) });
    }

    /// Begins the restore of each keyspace, and gives the keys their new keyspaces. Returns the ids of the restores.
    fn close(&mut self, backup: &Backup, exists: bool) -> Result<BTreeMap<KeyspaceId, u128>, String> {
        let sim = &self.target.world.sim;
        let clock = if sim.plan.mutation == Some(Mutation::RestoreNoClock) { Hlc::ZERO } else { backup.clock };
        let at_ms = self.target.wall_ms(NodeId(1));
        let state = sim.log.state.clone();
        let mut renamed = BTreeMap::new();
        for (id, known) in state.keyspaces.range(KEYSPACE..) {
            let name = if exists { known.name.clone() } else { format!("{}-restored", known.name) };
            let keyspace = Keyspace { name: name.clone(), ..known.clone() };
            let mode = self.mode;
            let begin = BeginRestore { keyspace, backup: "sim".into(), id: RESTORE_ID, mode, total: 1, clock, at_ms };
            self.propose(BackupChange::BeginRestore(begin));
            let state = &self.target.world.sim.log.state;
            let closed = state.keyspace(&name).filter(|(id, _)| state.restore_of(*id, RESTORE_ID).is_ok());
            renamed.insert(*id, closed.ok_or_else(|| format!("the restore of {name:?} is refused"))?.0);
        }
        self.items.iter_mut().for_each(|item| item.key.keyspace = renamed[&item.key.keyspace]);
        Ok(renamed.into_values().map(|id| (id, RESTORE_ID)).collect())
    }

    /// Sends a client's read or write of a key to a random node, if that node knows of the restore.
    fn probe(&mut self, at: usize) -> Result<(), String> {
        let key = &self.items[at].key;
        let target = &mut self.target;
        let node = target.node();
        let knows = |node: &NodeId| target.world.sim.machine(*node).state.restore_of(key.keyspace, RESTORE_ID).is_ok();
        let Some(node) = node.filter(knows) else { return Ok(()) };
        let read = Request::new(target.workload.read(key.clone()));
        let mut request = if target.rng.chance(50) { read } else { target.new_write(key).0 };
        if target.world.sim.plan.mutation == Some(Mutation::RestoreOpen) {
            request.origin = Origin::Restore;
        }
        let Some(reply) = target.call(node, request) else { return Ok(()) };
        target.world.report.count_backup("refused clients", 1);
        backups::check_closed(node, &reply)
    }

    /// Restores one key, from its start as often as it is interrupted.
    fn restore_key(&mut self, at: usize) -> Result<(), String> {
        let began_ms = self.start_ms + self.target.world.sim.now_us / MS - SKEW_MS;
        let mut first_id = None;
        loop {
            let attempt = match self.target.node() {
                Some(node) => {
                    let (repeats_since_ms, id) = (first_id.map(|_| began_ms), self.target.request_id(node));
                    // Only the calls of an undo share their id.
                    let first_id = *first_id.get_or_insert(id);
                    self.attempt(node, at, if self.is_undo { first_id } else { id }, repeats_since_ms)
                }
                None => Err("no node runs".into()),
            };
            let name = match attempt {
                Ok(Restored::Written | Restored::Replaced | Restored::Unchanged) if self.is_undo => "keys undone",
                Ok(Restored::Written | Restored::Replaced | Restored::Unchanged) => "keys written",
                Ok(Restored::Absent) => "keys absent",
                Ok(Restored::Kept) => "keys kept",
                Ok(Restored::Overruled) => "keys overruled",
                Err(_) => "keys begun again",
            };
            self.target.world.report.count_backup(name, 1);
            let Err(why) = attempt else { return Ok(()) };
            if self.target.world.sim.excuses(Excuse::LostReceipts, std::mem::take(&mut self.awaits_removed_member)) {
                self.target.world.count_for(backups::NAME);
                first_id = None;
            }
            self.target.pause(|| format!("the restore of {:?} ends with {why}", self.items[at].key))?;
        }
    }

    /// Lets one node restore a key. The error says why the restore was interrupted.
    fn attempt(
        &mut self,
        node: NodeId,
        at: usize,
        id: u128,
        repeats_since_ms: Option<u64>,
    ) -> Result<Restored, String> {
        let KeyToRestore { key, record, .. } = &self.items[at];
        let machine = self.target.world.sim.machine(node);
        let undo = self.is_undo.then_some(Undo { mode: self.mode, is_dry_run: false });
        let attempt = Attempt { undo, wall_ms: self.target.wall_ms(node), repeats_since_ms, id };
        let begun = KeyRestore::begin(&machine.state, &machine.plugins, key.clone(), record, attempt);
        let mut progress = begun.map_err(|error| error.to_string())?;
        // A key with many siblings would never get through all of its requests.
        let interrupt_percent = if record.versions().len() > SIBLINGS_MAX { 1 } else { INTERRUPT_PERCENT };
        loop {
            let restore = match progress {
                Progress::Done(restored) => return Ok(restored),
                Progress::Pending(restore) => restore,
            };
            let mut request = restore.request();
            if !request.operation.reads() && self.is_undo && self.mode == RestoreMode::Missing {
                self.race(at)?;
                if self.target.world.sim.plan.mutation == Some(Mutation::UndoBlind) {
                    request.condition = None;
                    request.backdated_after = None;
                }
            }
            progress = match self.send(node, request, interrupt_percent)? {
                Ok(answer) => restore.answered(answer),
                Err(error @ OpError::ClientClock { .. }) => restore.clock_refused().ok_or(error.to_string())?,
                Err(_) => restore.condition_failed(&self.target.world.sim.machine(node).state),
            };
        }
    }

    /// May let a client write a key, once.
    fn race(&mut self, at: usize) -> Result<(), String> {
        let KeyToRestore { key, raced, record, .. } = &mut self.items[at];
        // The client's write would be refused at a key with too many siblings.
        if raced.is_none() && record.versions().len() <= SIBLINGS_MAX && self.target.rng.chance(RACE_PERCENT) {
            *raced = Some(self.target.write(key, None)?.0);
            self.target.world.report.count_backup("writes during an undo", 1);
        }
        Ok(())
    }

    /// Sends one request of a key's restore, and repeats it a few times with the same request id. Returns an answer,
    /// or a refusal that the restore handles itself.
    fn send(&mut self, node: NodeId, mut request: Request, interrupt_percent: u64) -> Result<Reply, String> {
        let target = &mut self.target;
        let is_write = !request.operation.reads();
        request.request_id = request.request_id.or_else(|| is_write.then(|| target.request_id(node)));
        loop {
            if target.world.sim.machine(node).node.is_none() {
                return Err(format!("{node} has stopped"));
            }
            request.deadline_ms = target.rng.pick(&DEADLINES_MS);
            let is_interrupted = target.rng.chance(interrupt_percent);
            let wait_us = if is_interrupted { target.rng.below(30 * MS) } else { 2 * DEADLINE_MS * MS };
            let reply = target.call_within(wait_us, node, request.clone());
            if let Some(Err(OpError::EarlierAttempt { silent })) = &reply {
                let members = &target.world.sim.log.state.members;
                self.awaits_removed_member |= silent.iter().any(|node| !members.contains_key(node));
            }
            match reply {
                Some(reply @ (Ok(_) | Err(OpError::ConditionFailed { .. } | OpError::ClientClock { .. })))
                    if !is_interrupted =>
                {
                    return Ok(reply);
                }
                Some(Err(_)) if !is_interrupted && target.rng.chance(70) => request.retried = is_write,
                reply => return Err(format!("{reply:?}")),
            }
            target.world.advance(target.rng.between(100, 20 * MS));
        }
    }

    /// Injects the bug [`Mutation::RestoreRaw`]: the owners merge the record as the backup has it.
    fn copy_raw(&mut self, at: usize) {
        let KeyToRestore { key, record, earlier, .. } = &self.items[at];
        let world = &mut self.target.world;
        if self.mode == RestoreMode::Missing && earlier.shown.is_some() || record.is_absent(self.start_ms) {
            return;
        }
        let policy = world.sim.log.state.keyspaces[&key.keyspace].policy();
        for owner in world.sim.owners(key) {
            let jobs = record.versions().iter().map(|version| {
                WriteJob::new(
                    JobId(u64::MAX),
                    Write::new(
                        key.clone(),
                        version.clone(),
                        record.superseded().clone(),
                        WriteOrigin::Repair,
                        Durability::Sync,
                    ),
                    policy,
                )
            });
            let jobs: Vec<WriteJob> = jobs.collect();
            mks_logic::replica::merge_writes(world.sim.machine(owner).ports(), &jobs);
            world.machine(owner).disk.drop_cache();
        }
    }

    /// Reads a key after the restore, writes it, and reads it again.
    fn check_key(&mut self, at: usize) -> Result<(), String> {
        let KeyToRestore { key, record, earlier, raced } = &self.items[at];
        let target = &mut self.target;
        let read_ms = self.start_ms + target.world.sim.now_us / MS - SKEW_MS;
        let read = target.read(key)?;
        let (value, next_revision) = target.write(key, read.context)?;
        let after = target.read(key)?.shown;
        let latest_ms = self.start_ms + self.lead_ms + target.world.sim.now_us / MS + SKEW_MS + 1;
        let restored = RestoredKey {
            record,
            earlier,
            mode: self.mode,
            is_undo: self.is_undo,
            raced: *raced,
            walls_ms: [self.start_ms - SKEW_MS, read_ms, latest_ms],
            shown: read.shown,
            revision_before: self.revision,
            revision: read.revision,
            next: (value, next_revision),
            after,
        };
        target.world.report.count_backup("keys read after a restore", 1);
        target.world.report.count_backup("revisions compared", usize::from(self.revision.is_some()));
        restored.check(&target.world.sim.plan).map_err(|why| format!("of {key:?}: {why} in {restored:?}"))
    }
}
