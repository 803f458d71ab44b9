//! The client that takes backups, one after the other. It reads all partitions at once, through random nodes, and
//! retries every error.

use super::TICKETS;
use crate::history::backups::{Backup, StoredRun};
use crate::invariants::durability::backups;
use crate::mutation::Mutation;
use crate::plan::{MS, PARTITION_BITS, Plan, START_MS, part};
use crate::rng::Rng;
use crate::sim_state::Phase;
use crate::world::World;
use crate::world::event::Event;
use mks_logic::backup::{IndexEntry, RecordId, Run, RunPatch, Step, plan, record_digest};
use mks_logic::cluster::{BackupChange, Entry, LEVEL, TRANSACTION_LEVEL};
use mks_logic::model::id::{Key, KeyspaceId, NodeId, PartitionId};
use mks_logic::model::record::Record;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::event::Ticket;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::pack::{Pack, PackWant, Packed};
use mks_logic::protocol::request::Request;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

/// The time in which a backup must complete after the cluster has recovered.
const FINISH_MS_MAX: u64 = 20_000;
const DEADLINES_MS: [Option<u64>; 3] = [Some(100), Some(400), None];
/// The chance that a run ends at the boundary between two buckets.
const CUT_PERCENT: u64 = 60;
/// The chance that a run has an index, so that later backups patch it.
const INDEX_PERCENT: u64 = 60;

type KeyspacePartition = (KeyspaceId, PartitionId);

/// The part of a running backup that reads one keyspace in one partition.
#[derive(Debug)]
struct PartitionBackup {
    /// The request that is under way, or is sent next.
    pack: Pack,
    /// The buckets that are still to be read. `pack` asks for the first range.
    reads: VecDeque<Range<u16>>,
    /// The records of the earlier pages of the first range.
    records: Vec<(Key, Record)>,
    /// The runs that get patches. Each has the records that it had before, and those that were added so far.
    patches: Vec<(StoredRun, RunPatch)>,
    /// Why the latest request failed.
    failure: String,
}

#[derive(Debug)]
pub(crate) struct BackupClient {
    pub(super) rng: Rng,
    /// The backup that is under way, if `slices` is not empty.
    draft: Backup,
    slices: BTreeMap<KeyspacePartition, PartitionBackup>,
    open: BTreeMap<Ticket, (NodeId, KeyspacePartition)>,
    /// The replies to the requests of a restore.
    pub(super) replies: BTreeMap<Ticket, Reply>,
    sent: u64,
    /// Whether the backup under way has yet to open its snapshot.
    needs_snapshot: bool,
}

impl BackupClient {
    pub(crate) fn new(plan: &Plan) -> Self {
        let rng = Rng::new(plan.seed, part::BACKUPS + (2 << 32));
        let draft = Backup::default();
        Self {
            rng,
            draft,
            slices: BTreeMap::new(),
            open: BTreeMap::new(),
            replies: BTreeMap::new(),
            sent: 0,
            needs_snapshot: false,
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.slices.is_empty()
    }

    pub(super) fn ticket(&mut self) -> Ticket {
        self.sent += 1;
        Ticket(TICKETS.start + self.sent)
    }
}

fn digest_of(key: &Key, record: &Record) -> u128 {
    record_digest(&key.engine_key(PARTITION_BITS), record)
}

fn indexed((key, record): &(Key, Record)) -> (RecordId, IndexEntry) {
    // Records seem large, so that changed buckets get separate reads.
    let entry = IndexEntry { bytes: 12 << 10, is_living: true };
    (RecordId::new(key.place(PARTITION_BITS).bucket, digest_of(key, record)), entry)
}

/// Cuts the records of `buckets` into runs, at random boundaries between buckets.
fn cut(rng: &mut Rng, buckets: Range<u16>, records: Vec<(Key, Record)>) -> Vec<StoredRun> {
    let has_index = rng.chance(INDEX_PERCENT);
    let empty =
        |start| StoredRun { run: Run { buckets: start..buckets.end, digest: 0, has_index }, records: Vec::new() };
    let mut runs = Vec::new();
    let mut open = empty(buckets.start);
    for (key, record) in records {
        let bucket = key.place(PARTITION_BITS).bucket;
        let is_boundary = open.records.last().is_some_and(|(last, _)| last.place(PARTITION_BITS).bucket < bucket);
        if is_boundary && rng.chance(CUT_PERCENT) {
            open.run.buckets.end = bucket;
            runs.push(std::mem::replace(&mut open, empty(bucket)));
        }
        open.run.digest = open.run.digest.wrapping_add(digest_of(&key, &record));
        open.records.push((key, record));
    }
    runs.extend((!open.records.is_empty()).then_some(open));
    runs
}

impl World {
    /// Schedules the next backup for a random moment.
    pub(crate) fn schedule_backup(&mut self) {
        let pause = self.backups.rng.between(MS, self.sim.plan.load_us.min(2_000 * MS) / 4);
        self.schedule(pause, Event::Backup);
    }

    /// Begins a backup. Beside the partitions with keys, it reads one random partition.
    pub(crate) fn begin_backup(&mut self) {
        let attempt = self.backups.rng.draw();
        let other = self.backups.rng.below(1 << PARTITION_BITS) as u16;
        let places = self.sim.keys.iter().map(|key| (key.keyspace, key.place(PARTITION_BITS).partition));
        let places: BTreeSet<KeyspacePartition> =
            places.chain([(self.sim.keys[0].keyspace, PartitionId(other))]).collect();
        let clock = self.sim.backups.last().map(|earlier| earlier.clock).unwrap_or_default();
        self.backups.draft = Backup { began: self.sim.now_us, clock, ..Backup::default() };
        self.backups.needs_snapshot = self.sim.plan.has_transactions() && self.sim.log.state.level >= TRANSACTION_LEVEL;
        self.note(|| format!("BACKUP {attempt} begins"));
        for place in places {
            let pack = Pack::digests(attempt, place.0, place.1);
            let slice = PartitionBackup {
                pack,
                reads: VecDeque::new(),
                records: Vec::new(),
                patches: Vec::new(),
                failure: String::new(),
            };
            self.backups.slices.insert(place, slice);
            self.schedule(0, Event::Pack(place));
        }
    }

    /// Opens the snapshot of a backup that still needs one. Returns false while the epoch log has no majority.
    fn open_snapshot(&mut self, backup: u128) -> bool {
        if self.backups.needs_snapshot && self.sim.log.stalled_until <= self.sim.now_us {
            let at_ms = START_MS + self.sim.now_us / MS;
            self.append(Entry::Backup { change: Box::new(BackupChange::OpenSnapshot { backup, anew: true, at_ms }) });
            self.backups.draft.snapshot = self.sim.log.state.snapshot_of(backup);
            self.backups.needs_snapshot = self.backups.draft.snapshot.is_none();
        }
        !self.backups.needs_snapshot
    }

    /// Whether the lease of a backup's snapshot has run out, because days have passed or all clocks are ahead.
    fn has_lost_snapshot(&self, backup: u128) -> bool {
        self.backups.draft.snapshot != self.sim.log.state.snapshot_of(backup)
    }

    /// Ends the backup after its last slice. Takes another one at once if its snapshot has closed meanwhile.
    fn end_slice(&mut self, backup: u128) {
        if self.backups.is_running() {
            return;
        }
        if self.has_lost_snapshot(backup) {
            self.report.count_backup("snapshots lost", 1);
            return self.begin_backup();
        }
        if self.backups.draft.snapshot.is_some() {
            self.report.count_backup("snapshots", 1);
            self.propose(Entry::Backup { change: Box::new(BackupChange::CloseSnapshot { backup }) });
        }
        self.end_backup();
    }

    /// Sends the next request for one keyspace in one partition.
    pub(crate) fn send_pack(&mut self, place: KeyspacePartition) {
        let Some(node) = self.sim.any_running(&mut self.backups.rng) else {
            return self.schedule(10 * MS, Event::Pack(place));
        };
        let pack = self.backups.slices[&place].pack.clone();
        if !self.open_snapshot(pack.attempt.into()) {
            return self.schedule(10 * MS, Event::Pack(place));
        }
        if self.has_lost_snapshot(pack.attempt.into()) {
            self.backups.slices.remove(&place);
            return self.end_slice(pack.attempt.into());
        }
        let snapshot = self.backups.draft.snapshot.filter(|_| self.sim.plan.mutation != Some(Mutation::NoSnapshot));
        let operation = Operation::Pack(Box::new(Pack { snapshot, ..pack }));
        let request = Request { deadline_ms: self.backups.rng.pick(&DEADLINES_MS), ..Request::new(operation) };
        let ticket = self.backups.ticket();
        self.backups.open.insert(ticket, (node, place));
        self.submit(node, ticket, request);
    }

    /// Handles the reply to a request of a backup or of a restore.
    pub(crate) fn backup_replied(&mut self, ticket: Ticket, reply: &Reply) {
        let Some((node, place)) = self.backups.open.remove(&ticket) else {
            self.backups.replies.insert(ticket, reply.clone());
            return;
        };
        let Some(mut slice) = self.backups.slices.remove(&place) else { return };
        let pause_us_max = match reply {
            Ok(Answer::Packed(packed)) => match self.take_packed(&mut slice, packed) {
                Ok(true) => return self.end_slice(slice.pack.attempt.into()),
                Ok(false) => 5 * MS,
                Err(why) => return self.violate(backups::NAME, format!("{node} answers {:?} with {why}", slice.pack)),
            },
            failure => {
                slice.failure = format!("{node}: {failure:?}");
                self.report.count_backup("retries", 1);
                50 * MS
            }
        };
        self.backups.slices.insert(place, slice);
        let pause = self.backups.rng.between(100, pause_us_max);
        self.schedule(pause, Event::Pack(place));
    }

    /// Takes an owner's answer, and prepares the next request. Returns whether the slice is complete.
    fn take_packed(&mut self, slice: &mut PartitionBackup, packed: &Packed) -> Result<bool, String> {
        let attempt = slice.pack.attempt;
        let place = slice.pack.span.place();
        self.backups.draft.clock = self.backups.draft.clock.max(packed.clock);
        if slice.pack.want == PackWant::Digests {
            self.plan_reads(slice, &packed.digests);
        } else {
            for (key, record) in backups::decode_page(&slice.pack, packed)? {
                self.backups.draft.clock = self.backups.draft.clock.max(record.latest().unwrap_or_default());
                slice.records.push((key, record));
            }
            if let Some(rest) = &packed.rest {
                self.report.count_backup("further pages", 1);
                slice.pack = slice.pack.clone().after(rest.clone());
                return Ok(false);
            }
            let buckets = slice.reads.pop_front().unwrap_or_default();
            self.store_records(slice, buckets);
        }
        let Some(buckets) = slice.reads.front() else {
            std::mem::take(&mut slice.patches)
                .into_iter()
                .try_for_each(|(run, patch)| self.end_patch(place, run, &patch))?;
            return Ok(true);
        };
        slice.pack = Pack::records(attempt, place.0, place.1, buckets.clone());
        Ok(false)
    }

    /// Stores the records that were read from `buckets`: in the patch that has asked for them, or as new runs.
    fn store_records(&mut self, slice: &mut PartitionBackup, buckets: Range<u16>) {
        let records = std::mem::take(&mut slice.records);
        let Some((run, patch)) = slice.patches.iter_mut().find(|(_, patch)| patch.reads.contains(&buckets)) else {
            let runs = cut(&mut self.backups.rng, buckets, records);
            self.report.count_backup("runs read", runs.len());
            return self.backups.draft.runs.entry(slice.pack.span.place()).or_default().extend(runs);
        };
        for stored in records {
            let (key, record) = &stored;
            if patch.add(key.place(PARTITION_BITS).bucket, digest_of(key, record), indexed(&stored).1) {
                run.records.push(stored);
            }
        }
    }

    fn end_patch(&mut self, place: KeyspacePartition, mut run: StoredRun, patch: &RunPatch) -> Result<(), String> {
        run.records.retain(|stored| !patch.removed.contains(&indexed(stored).0));
        run.run.digest =
            run.records.iter().fold(0, |sum: u128, (key, record)| sum.wrapping_add(digest_of(key, record)));
        if run.run.digest != patch.digest && self.sim.plan.mutation.is_none() {
            return Err(format!("records whose patch has a wrong digest: {run:?}"));
        }
        self.report.count_backup("runs patched", 1);
        self.backups.draft.runs.entry(place).or_default().push(run);
        Ok(())
    }

    /// Adds the unchanged runs of the latest backup to the running one, and chooses the buckets that must be read.
    fn plan_reads(&mut self, slice: &mut PartitionBackup, digests: &[(u16, u128)]) {
        let place = slice.pack.span.place();
        let earlier = self.sim.backups.last().and_then(|earlier| earlier.runs.get(&place));
        let stored = earlier.map_or(&[][..], Vec::as_slice);
        let mut known: Vec<Run> = stored.iter().map(|stored| stored.run.clone()).collect();
        if self.sim.plan.mutation == Some(Mutation::ReuseAnyRun) {
            for Run { buckets, digest, .. } in &mut known {
                let within = digests.iter().filter(|(bucket, _)| buckets.contains(bucket));
                *digest = within.fold(0, |sum: u128, (_, digest)| sum.wrapping_add(*digest));
            }
        }
        for step in plan(&known, digests) {
            match step {
                Step::Read(buckets) => slice.reads.push_back(buckets),
                Step::Patch(index) => {
                    let run = stored[index].clone();
                    let mut patch =
                        RunPatch::begin(run.records.iter().map(indexed).collect(), &run.run.buckets, digests);
                    if self.sim.plan.mutation == Some(Mutation::PatchShort) {
                        patch.reads.pop();
                        patch.removed.pop_last();
                    }
                    slice.reads.extend(patch.reads.iter().cloned());
                    slice.patches.push((run, patch));
                }
                Step::Reuse(index) => {
                    self.report.count_backup("runs reused", 1);
                    self.backups.draft.runs.entry(place).or_default().push(stored[index].clone());
                }
            }
        }
    }

    fn end_backup(&mut self) {
        let backup = Backup { ended: self.sim.now_us, ..std::mem::take(&mut self.backups.draft) };
        self.note(|| format!("BACKUP is complete: {backup:?}"));
        self.check(|invariant, sim| invariant.backed_up(sim, &backup));
        let (binding, excused) = backups::writes_before(&self.sim, &backup);
        self.report.count_backup("backups", 1);
        self.report.count_backup("backups under faults", usize::from(self.sim.phase == Phase::Safety));
        self.report.count_backup("binding writes", binding);
        self.report.count_backup("excused writes", excused);
        self.sim.backups.push(backup);
        self.schedule_backup();
    }

    /// Repeats the requests that were waiting for a crashed node.
    pub(crate) fn backups_crashed(&mut self, node: NodeId) {
        let lost: Vec<_> = self.backups.open.extract_if(.., |_, (asked, _)| *asked == node).collect();
        lost.into_iter().for_each(|(_, (_, place))| self.schedule(MS, Event::Pack(place)));
    }

    /// Gives all remaining machines the new release, because a backup needs it on all members.
    pub(crate) fn upgrade_for_backups(&mut self) {
        while self.sim.plan.backups && self.sim.present().any(|machine| machine.level < LEVEL) {
            self.upgrade();
        }
    }

    /// Waits until the running backup is complete. Takes one if the load phase was too short for any.
    pub(crate) fn finish_backup(&mut self) {
        if self.sim.plan.backups && self.sim.backups.is_empty() && !self.backups.is_running() {
            self.begin_backup();
        }
        let until = self.sim.now_us + FINISH_MS_MAX * MS;
        while self.backups.is_running() && self.violation.is_none() {
            if self.sim.now_us > until {
                let text = format!("the backup does not complete: {:?}", self.backups.slices);
                return self.violate(backups::NAME, text);
            }
            self.advance(200 * MS);
        }
    }
}
