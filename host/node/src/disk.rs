//! The threads that wait for the disk, so that nothing else does.
//!
//! One writer takes whatever jobs lie there, merges them ([`replica::absorb`]) and commits them as one batch with at
//! most one fsync: group commit without a timer. Because it is alone, one key never has two merges in flight. Readers
//! take what lies there as well. Results go back to the pump in groups.
//!
//! Code of keyspaces that may take its time runs here and not on the pump, which it would hold up: operations on data
//! types on the writer's thread, between the record that it reads and the one that it writes, and what is asked for
//! readers, questions to data types and siblings to be merged, on a thread of its own.

mod outlines;
mod scrub;
mod turns;
mod writer;

pub use outlines::{OutlineUsage, SharedOutlines};

use crate::event::Event;
use crate::metrics::Metrics;
use crate::plugins::Shadows;
use crate::priority;
use mks_logic::digest::{DigestTable, Digests, HoldsDigests};
use mks_logic::event::{
    AskJob, HintJob, JobId, ListJob, MoveJob, MoveOutcome, MoveWork, ReadJob, ScrubJob, SealJob, Told, WriteJob,
};
use mks_logic::exchange;
use mks_logic::id::KeyspaceId;
use mks_logic::list;
use mks_logic::message::{PageOutcome, ReadOutcome, Refused, Want};
use mks_logic::mint::Mints;
use mks_logic::moves;
use mks_logic::port::{DataTypes, Resolve, Store, StoreError, Table};
use mks_logic::replica::{self, Outlines, Ports};
use mks_logic::sync;
use std::io;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use tokio::sync::mpsc;
use tokio::time::Instant;
use writer::{Chore, Work, write_jobs};

/// Reads that one answer to the pump carries at most.
const GROUP_READS_MAX: usize = 64;
/// Reads that go to one reader together: few enough that the others get their share of a large turn.
const HANDED_READS_MAX: usize = 16;

/// What a reader does for clients.
#[derive(Debug)]
enum Reading {
    Records(Vec<ReadJob>),
    Page(ListJob),
}

/// What is read although no client waits for it, or a scan does, which may take its time.
#[derive(Debug)]
enum Look {
    /// A page of a scan.
    Page(ListJob),
    /// What a comparison wants to know.
    Compare(JobId, exchange::Work),
    /// Whether the disk holds what was written.
    Scrub(ScrubJob),
    /// Of which partitions there is anything, and how much room.
    Move(MoveJob),
}

/// What the threads work with.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "made of trait objects")]
pub struct DiskParts {
    /// The engine.
    pub store: Arc<dyn Store>,
    /// Settles conflicts.
    pub resolve: Arc<dyn Resolve>,
    /// Changes states of data types.
    pub types: Arc<dyn DataTypes>,
    /// Q = 2^bits.
    pub partition_bits: u8,
    /// Group sizes are counted here.
    pub metrics: Arc<Metrics>,
    /// What is remembered of the records.
    pub outlines: Arc<dyn Outlines>,
    /// Sums over the records.
    pub digests: Arc<dyn Digests>,
    /// Names for new writes of causal keyspaces.
    pub mints: Arc<Mints>,
    /// Who is asked about conflicts beside those who settle them, once they are settled.
    pub shadows: Arc<Shadows>,
    /// Bytes of what is found for one message of a comparison, about.
    pub sync_message_bytes_max: usize,
    /// Where results go.
    pub events: mpsc::Sender<Event>,
}

impl DiskParts {
    fn ports(&self) -> Ports<'_> {
        Ports {
            store: &*self.store,
            outlines: &*self.outlines,
            digests: &*self.digests,
            mints: &self.mints,
            resolve: &*self.resolve,
            types: &*self.types,
            partition_bits: self.partition_bits,
        }
    }
}

/// The queues in front of the threads. The pump bounds what it puts in: see `disk_jobs_max`.
///
/// Jobs gather until [`Disk::hand_over`]: a thread that is woken for each one costs more than the job.
#[expect(missing_debug_implementations, reason = "made of trait objects")]
pub struct Disk {
    outlines: Arc<dyn Outlines>,
    partition_bits: u8,
    gathered: Vec<Work>,
    gathered_reads: Vec<ReadJob>,
    writes: Option<Sender<Vec<Work>>>,
    reads: Option<Sender<Reading>>,
    looks: Option<Sender<Look>>,
    asks: Option<Sender<(Instant, AskJob)>>,
    threads: Vec<JoinHandle<()>>,
}

/// Starts a thread whose panic stops the node: the jobs of its queue would never be answered.
fn spawn(name: &str, parts: &DiskParts, work: impl FnOnce(&DiskParts) + Send + 'static) -> io::Result<JoinHandle<()>> {
    let (parts, why) = (parts.clone(), format!("the thread {name} panicked; this is a bug of my-key-store"));
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        if catch_unwind(AssertUnwindSafe(|| work(&parts))).is_err() {
            drop(parts.events.blocking_send(Event::StoreBroken(why)));
        }
    })
}

impl Disk {
    /// Starts one writer, `readers` readers, one more reader for comparisons with other owners and for scrubbing, and a
    /// thread that asks code for readers.
    ///
    /// # Errors
    /// When the system gives no thread.
    pub fn start(parts: &DiskParts, readers: usize) -> io::Result<Self> {
        let (writes, write_queue) = channel();
        let (reads, read_queue) = channel();
        let mut threads = vec![spawn("mks-writer", parts, move |parts| write_jobs(parts, &write_queue))?];
        let read_queue = Arc::new(Mutex::new(read_queue));
        for i in 0..readers.max(1) {
            let queue = Arc::clone(&read_queue);
            threads.push(spawn(&format!("mks-reader-{i}"), parts, move |parts| read_jobs(parts, &queue))?);
        }
        let ((looks, look_queue), (asks, ask_queue)) = (channel(), channel());
        threads.push(spawn("mks-comparer", parts, move |parts| look_jobs(parts, &look_queue))?);
        threads.push(spawn("mks-asker", parts, move |parts| ask_jobs(parts, &ask_queue))?);
        let (outlines, partition_bits) = (Arc::clone(&parts.outlines), parts.partition_bits);
        let (writes, reads, looks, asks) = (Some(writes), Some(reads), Some(looks), Some(asks));
        let (gathered, gathered_reads) = (Vec::new(), Vec::new());
        Ok(Self { outlines, partition_bits, gathered, gathered_reads, writes, reads, looks, asks, threads })
    }

    /// Gathers a write.
    pub fn write(&mut self, job: WriteJob) {
        self.gathered.push(Work::Write(job));
    }

    /// Gathers work on the hints. It is done in the order in which it is given.
    pub fn hint(&mut self, job: HintJob) {
        self.gathered.push(Work::Hint(job));
    }

    /// Gives what has gathered to the threads.
    pub fn hand_over(&mut self) {
        // A send fails only when the thread is gone, at the end of the process.
        if let Some(queue) = self.writes.as_ref().filter(|_| !self.gathered.is_empty()) {
            drop(queue.send(mem::take(&mut self.gathered)));
        }
        while let Some(queue) = self.reads.as_ref().filter(|_| !self.gathered_reads.is_empty()) {
            let rest = self.gathered_reads.split_off(self.gathered_reads.len().min(HANDED_READS_MAX));
            drop(queue.send(Reading::Records(mem::replace(&mut self.gathered_reads, rest))));
        }
    }

    /// Gathers a read, or answers it at once where it takes no disk: two threads need not wake up for a digest that is
    /// remembered.
    #[must_use]
    pub fn read(&mut self, job: ReadJob) -> Option<(JobId, ReadOutcome)> {
        if job.want == Want::Digest
            && let Some(outcome) = replica::remembered(&*self.outlines, &job.key, self.partition_bits)
        {
            return Some((job.job, outcome));
        }
        self.gathered_reads.push(job);
        None
    }

    /// Queues the reading of a page. Those of scans go behind everything that clients wait for.
    pub fn list(&self, job: ListJob) {
        if job.ask.scans {
            self.look(Look::Page(job));
        } else if let Some(queue) = &self.reads {
            drop(queue.send(Reading::Page(job)));
        }
    }

    /// Queues a look for a comparison. Clients' reads never wait for it.
    pub fn compare(&self, job: JobId, work: exchange::Work) {
        self.look(Look::Compare(job, work));
    }

    /// Queues a part of a scrub: a look waits for nobody and nobody for it, what it suspects is the writer's.
    pub fn scrub(&mut self, job: ScrubJob) {
        if job.work.is_for_the_writer() {
            self.gathered.push(Work::Chore(Chore::Scrub(job)));
        } else {
            self.look(Look::Scrub(job));
        }
    }

    /// Queues a question to the code of a keyspace. It is not asked once nobody waits for the answer.
    pub fn ask(&self, until: Instant, job: AskJob) {
        if let Some(queue) = &self.asks {
            drop(queue.send((until, job)));
        }
    }

    /// Gathers work for partitions that move. Nothing that it removes is written meanwhile.
    ///
    /// What is here is looked up beside the writer: where much was dropped, it takes an engine long to find the next
    /// record.
    pub fn moves(&mut self, job: MoveJob) {
        if matches!(job.work, MoveWork::Survey | MoveWork::Room) {
            self.look(Look::Move(job));
        } else {
            self.gathered.push(Work::Chore(Chore::Move(job)));
        }
    }

    /// Gathers work for seals. It is done after what was gathered before it.
    pub fn seals(&mut self, job: SealJob) {
        self.gathered.push(Work::Chore(Chore::Seal(job)));
    }

    fn look(&self, look: Look) {
        if let Some(queue) = &self.looks {
            drop(queue.send(look));
        }
    }

    /// Lets the threads finish what is queued, and waits for them. Blocks.
    pub fn stop(mut self) {
        self.hand_over();
        self.writes = None;
        self.reads = None;
        self.looks = None;
        self.asks = None;
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }
    }
}

/// Records that could not be read, since the start.
static UNREAD: AtomicU64 = AtomicU64::new(0);

/// Adds to what may happen with every request, and must not fill the log: the sum, when it is twice as much.
fn news(sum: &AtomicU64, more: u64) -> Option<u64> {
    let before = sum.fetch_add(more, Relaxed);
    let now = before + more;
    (now.checked_ilog2() > before.checked_ilog2()).then_some(now)
}

/// Says what came of work, and where the store `failed` in it, whether it has given up for good. False when there is
/// nobody to tell, or nothing to go on with.
fn tell(parts: &DiskParts, event: Event, failed: bool) -> bool {
    let broken = failed.then(|| fatal(&*parts.store)).flatten();
    if parts.events.blocking_send(event).is_err() {
        return false;
    }
    broken.is_none_or(|reason| {
        // Nobody reads the queue any more once this is said: the node stops.
        drop(parts.events.blocking_send(Event::StoreBroken(reason)));
        false
    })
}

/// The same for partitions that move.
fn move_job(parts: &DiskParts, MoveJob { job, work }: MoveJob) -> bool {
    let outcome = moves::work(parts.ports(), &work);
    let failed = outcome == MoveOutcome::Failed;
    tell(parts, Event::Moved(job, outcome), failed)
}

/// The reason, if the store has given up for good.
fn fatal(store: &dyn Store) -> Option<String> {
    match store.get(Table::Meta, b"alive") {
        Err(error @ StoreError::Fatal(_)) => Some(error.to_string()),
        _ => None,
    }
}

/// Reads a page of records, and says what came of it.
fn read_page(parts: &DiskParts, job: &ListJob) -> bool {
    let (outcome, damaged) = list::page(parts.ports(), &job.ask);
    let failed = outcome == PageOutcome::Refused(Refused::Store);
    scrub::met(parts, damaged.iter()) && tell(parts, Event::Listed(job.job, outcome), failed)
}

fn read_jobs(parts: &DiskParts, queue: &Mutex<Receiver<Reading>>) {
    let mut group = Vec::new();
    loop {
        let mut page = None;
        {
            let queue = queue.lock().unwrap_or_else(PoisonError::into_inner);
            let Ok(mut next) = queue.recv() else { return };
            loop {
                match next {
                    Reading::Records(handed) => group.extend(handed),
                    Reading::Page(job) => page = Some(job),
                }
                if page.is_some() || group.len() + HANDED_READS_MAX > GROUP_READS_MAX {
                    break;
                }
                let Ok(another) = queue.try_recv() else { break };
                next = another;
            }
        }
        if let Some(job) = page
            && !read_page(parts, &job)
        {
            return;
        }
        if group.is_empty() {
            continue;
        }
        let done: Vec<(JobId, ReadOutcome)> =
            group.iter().map(|job| (job.job, replica::find(parts.ports(), &job.key, job.want))).collect();
        let refused = |refused: Refused| {
            let all = group.iter().zip(&done);
            all.filter(move |(_, (_, outcome))| *outcome == ReadOutcome::Refused(refused)).map(|(job, _)| &job.key)
        };
        let failed = refused(Refused::Store).count();
        if let Some(failed) = news(&UNREAD, failed as u64) {
            tracing::error!(failed, "records can't be read from the disk; this node does not serve them");
        }
        if !scrub::met(parts, refused(Refused::DamagedRecord)) {
            return;
        }
        group.clear();
        if !tell(parts, Event::Found(done), failed > 0) {
            return;
        }
    }
}

fn ask_jobs(parts: &DiskParts, queue: &Receiver<(Instant, AskJob)>) {
    while let Ok((until, job)) = queue.recv() {
        // Otherwise slow code would answer questions of yesterday, and never catch up.
        if Instant::now() >= until {
            if parts.events.blocking_send(Event::Told(job.job, job.too_late())).is_err() {
                return;
            }
            continue;
        }
        let told = job.ask(&*parts.types, &*parts.resolve);
        if let Told::Merge(Err(error)) = &told {
            tracing::debug!(code = ?job.code, %error, "a read-time resolver failed; the reader gets all siblings");
        }
        let resolver = matches!(told, Told::Merge(_)).then_some((job.key.keyspace, job.code));
        let settings = parts.shadows.settings(resolver.into_iter());
        let shown = settings.contains_key(&job.key.keyspace).then(|| told.clone());
        if parts.events.blocking_send(Event::Told(job.job, told)).is_err() {
            return;
        }
        if let Some(shown) = shown {
            parts.shadows.offer_read(&settings, &job, &shown);
        }
    }
}

fn look_jobs(parts: &DiskParts, queue: &Receiver<Look>) {
    priority::step_back();
    while let Ok(look) = queue.recv() {
        let goes_on = match look {
            Look::Page(job) => read_page(parts, &job),
            Look::Compare(job, work) => {
                let found = sync::found(parts.ports(), &work, parts.sync_message_bytes_max);
                parts.events.blocking_send(Event::Compared(job, found)).is_ok()
            }
            Look::Scrub(job) => scrub::job(parts, job),
            Look::Move(job) => move_job(parts, job),
        };
        if !goes_on {
            return;
        }
    }
}

/// [`DigestTable`], shared between the threads. The lock is never held across a disk access.
#[derive(Debug)]
pub struct SharedDigests(Mutex<DigestTable>);

impl SharedDigests {
    /// Shares `table`.
    #[must_use]
    pub const fn new(table: DigestTable) -> Self {
        Self(Mutex::new(table))
    }

    /// See [`DigestTable::learn`].
    pub fn learn(&self, keyspaces: impl IntoIterator<Item = (KeyspaceId, u8)>) {
        self.with_digests(|table| table.learn(keyspaces));
    }
}

impl HoldsDigests for SharedDigests {
    fn with_digests<T>(&self, work: impl FnOnce(&mut DigestTable) -> T) -> T {
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
