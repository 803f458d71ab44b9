//! Runs shadow plugins: plugins that get the same input as a keyspace's active plugin, but affect no data.
//!
//! A bad shadow must not slow down clients. So shadows run on their own thread, which uses at most half a core
//! and calls a failing shadow only once a second.

use arc_swap::ArcSwap;
use mks_logic::cluster::{Shadows as Settings, State};
use mks_logic::model::id::KeyspaceId;
use mks_logic::port::{DataTypes, Resolve, ResolverHash};
use mks_logic::protocol::job::{PluginInput, PluginJob, PluginOutput};
use mks_logic::replica::shadow::{Called, Replay, ReplayLog, ReplayReport};
use mks_os::clock::wall_ms;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

/// The maximum length of the queue for shadow plugins. Each
/// item holds the plugin calls of one disk commit or one read.
const QUEUED_MAX: usize = 16;
/// The size limit of all input that is queued for shadow plugins. A count limit is not enough, because a
/// single read can have megabytes of siblings.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// After a shadow plugin has failed, it is not called for this long.
const COOLDOWN: Duration = Duration::from_secs(1);

/// Calls plugins as shadows, whose results affect no data.
pub trait ShadowRunner: Resolve + DataTypes {}

impl<T: Resolve + DataTypes> ShadowRunner for T {}

/// Runs shadow plugins with the same input as the active plugins, and records where the results differ.
#[expect(missing_debug_implementations, reason = "the plugin runner has none")]
pub struct Shadows {
    runner: Arc<dyn ShadowRunner>,
    settings: ArcSwap<Settings>,
    /// The queue to the thread that runs shadow plugins. `None` while no keyspace is testing a shadow.
    queue: Mutex<Option<SyncSender<Replay>>>,
    shared: Arc<ReplayState>,
}

/// The state that is shared with the thread that runs shadow plugins on real conflicts.
#[derive(Default)]
struct ReplayState {
    results: Mutex<ReplayLog>,
    waiting_bytes: AtomicUsize,
}

impl Shadows {
    /// `runner` calls the shadow plugins. A failure of such a call must not quarantine the plugin.
    #[must_use]
    pub fn new(runner: Arc<dyn ShadowRunner>) -> Self {
        Self { runner, settings: ArcSwap::default(), queue: Mutex::default(), shared: Arc::default() }
    }

    /// Returns a way to call resolvers as shadows. Such calls don't appear in a resolver's statistics, and their
    /// failures can't get it quarantined.
    pub fn runner(&self) -> &dyn Resolve {
        &*self.runner
    }

    /// Reads from the cluster state which shadow plugins operators are testing. Starts or stops the thread that
    /// runs those plugins.
    pub fn update(&self, state: &State) {
        let settings = state.shadowed();
        if settings == **self.settings.load() {
            return;
        }
        self.shared.results.lock().set_shadows(&settings);
        let mut queue = self.queue.lock();
        *queue = match (queue.take(), settings.is_empty()) {
            (_, true) => None,
            (Some(queue), false) => Some(queue),
            (None, false) => self.start(),
        };
        drop(queue);
        self.settings.store(Arc::new(settings));
    }

    /// Returns the keyspaces whose plugin calls the next commit or read must record, each with the shadow plugin to
    /// replay them on.
    #[must_use]
    pub fn settings(&self) -> Arc<Settings> {
        self.settings.load_full()
    }

    /// Queues plugin calls for replay on shadow plugins. Calls that don't fit into the queue are
    /// counted as dropped.
    pub fn offer(&self, replays: Vec<Replay>) {
        for replay in replays {
            if let Some(replay) = self.try_enqueue(replay) {
                self.shared.results.lock().record_dropped(&replay);
            }
        }
    }

    /// Queues a read's plugin call for replay on the keyspace's shadow plugin, if there is one.
    pub fn offer_read(&self, settings: &Settings, job: &PluginJob, output: &PluginOutput) {
        let replay = match (&job.input, output) {
            (PluginInput::Merge(siblings), PluginOutput::Merge(Ok(merged))) => {
                Replay::by_value(settings, job.plugin, &job.key, siblings, merged)
            }
            (PluginInput::View { states, text }, PluginOutput::View(Ok(answer))) if states.straddling.is_empty() => {
                let states = states.intact.clone();
                let question = text.clone();
                let answer = answer.clone();
                let called = || Called::Question { states, question, answer };
                Replay::by_type(settings, job.plugin, &job.key, called)
            }
            _ => None,
        };
        self.offer(replay.into_iter().collect());
    }

    /// Reports how the results of a keyspace's shadow plugin compare with the results of the active plugin.
    #[must_use]
    pub fn report(&self, keyspace: KeyspaceId) -> Option<ReplayReport> {
        self.shared.results.lock().of(keyspace).cloned()
    }

    /// Queues recorded plugin calls for a background thread, which replays them on a shadow plugin. Gives them back
    /// if the queue is full or the thread is not running.
    fn try_enqueue(&self, replay: Replay) -> Option<Replay> {
        let queue = self.queue.lock();
        let (Some(queue), bytes) = (&*queue, replay.bytes()) else { return Some(replay) };
        if self.shared.waiting_bytes.load(Relaxed) + bytes > WAITING_BYTES_MAX {
            return Some(replay);
        }
        self.shared.waiting_bytes.fetch_add(bytes, Relaxed);
        let refused = queue.try_send(replay).err()?;
        self.shared.waiting_bytes.fetch_sub(bytes, Relaxed);
        Some(match refused {
            std::sync::mpsc::TrySendError::Full(replay) | std::sync::mpsc::TrySendError::Disconnected(replay) => replay,
        })
    }

    fn start(&self) -> Option<SyncSender<Replay>> {
        let (sender, queue) = sync_channel(QUEUED_MAX);
        let runner = Arc::clone(&self.runner);
        let shared = Arc::clone(&self.shared);
        let thread = thread::Builder::new().name("mks-shadow".into()).spawn(move || run(&*runner, &shared, &queue));
        let thread = thread.inspect_err(|error| tracing::warn!(%error, "can't start the thread of shadow plugins"));
        thread.ok().map(|_| sender)
    }
}

/// Replays the queued calls on shadow plugins, until the queue is closed.
fn run(runner: &dyn ShadowRunner, shared: &ReplayState, queue: &Receiver<Replay>) {
    let mut cooldowns: BTreeMap<ResolverHash, Instant> = BTreeMap::new();
    while let Ok(replay) = queue.recv() {
        shared.waiting_bytes.fetch_sub(replay.bytes(), Relaxed);
        let plugin = replay.shadow.plugin;
        let begin = Instant::now();
        cooldowns.retain(|_, until| *until > begin);
        if cooldowns.contains_key(&plugin) || !runner.has(plugin) {
            shared.results.lock().record_dropped(&replay);
            continue;
        }
        let findings = replay.run(runner, runner);
        let took = begin.elapsed();
        if let Some(error) = &findings.failure {
            tracing::debug!(?plugin, %error, "a shadow plugin failed; requests are not affected");
            cooldowns.insert(plugin, Instant::now() + COOLDOWN);
        }
        shared.results.lock().record(&replay, findings, wall_ms());
        thread::sleep(took);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use mks_logic::cluster::Shadow;
    use mks_logic::model::id::{Dot, Incarnation, Key, NodeId};
    use mks_logic::model::time::Hlc;
    use mks_logic::port::{Columns, Merged, NewState, ResolveError, Siblings, TypeError, Verdict};
    use mks_logic::protocol::job::JobId;
    use std::sync::atomic::{AtomicBool, AtomicU64};

    const KEYSPACE: KeyspaceId = KeyspaceId(1);
    const ACTIVE: ResolverHash = ResolverHash([1; 32]);
    const SHADOW: ResolverHash = ResolverHash([2; 32]);

    /// A fake shadow. It blocks until `may_answer` is set, and then keeps the first version or fails.
    #[derive(Default)]
    struct FakeShadow {
        may_answer: AtomicBool,
        fails: AtomicBool,
        asked: AtomicU64,
    }

    impl Resolve for FakeShadow {
        fn resolve(&self, _: ResolverHash, _: &Columns) -> Result<Vec<Verdict>, ResolveError> {
            Err(ResolveError::Failed("not used by these tests".into()))
        }

        fn has(&self, _: ResolverHash) -> bool {
            true
        }

        fn merge(&self, hash: ResolverHash, _: &Siblings) -> Result<Merged, ResolveError> {
            assert_eq!(hash, SHADOW);
            self.asked.fetch_add(1, Relaxed);
            while !self.may_answer.load(Relaxed) {
                thread::yield_now();
            }
            let fails = self.fails.load(Relaxed);
            if fails { Err(ResolveError::Failed("injected failure".into())) } else { Ok(Merged::Kept(vec![0])) }
        }
    }

    impl DataTypes for FakeShadow {
        fn apply(&self, _: ResolverHash, _: (Dot, Hlc), _: &[Bytes], _: &Bytes) -> Result<NewState, TypeError> {
            Err(TypeError::Failed("not used by these tests".into()))
        }

        fn join(&self, _: ResolverHash, _: &[Bytes]) -> Result<Bytes, TypeError> {
            Err(TypeError::Failed("not used by these tests".into()))
        }

        fn view(&self, _: ResolverHash, _: &[Bytes], _: &Bytes) -> Result<Bytes, TypeError> {
            Err(TypeError::Failed("not used by these tests".into()))
        }
    }

    fn shadows(plugin: &Arc<FakeShadow>) -> Shadows {
        let shadows = Shadows::new(Arc::clone(plugin) as _);
        let settings = Settings::from([(KEYSPACE, Shadow { active: ACTIVE, plugin: SHADOW, runs: true })]);
        shadows.shared.results.lock().set_shadows(&settings);
        *shadows.queue.lock() = shadows.start();
        shadows.settings.store(Arc::new(settings));
        shadows
    }

    fn read(shadows: &Shadows, plugin: ResolverHash, merged: Merged) {
        let mut versions = Columns::default();
        (0..2).for_each(|n| {
            versions.row(Dot { node: NodeId(n), incarnation: Incarnation(1), counter: 1 }, n, 1, false, n)
        });
        versions.close();
        let siblings = Siblings { key: "k".into(), versions, values: vec!["a".into(), "b".into()] };
        let key = Key { keyspace: KEYSPACE, partition_key: "k".into(), sort_key: "".into() };
        let job = PluginJob { job: JobId(1), key, plugin, input: PluginInput::Merge(Box::new(siblings)), until: 0 };
        shadows.offer_read(&shadows.settings.load(), &job, &PluginOutput::Merge(Ok(merged)));
    }

    fn stats(shadows: &Shadows) -> mks_logic::replica::shadow::ReplayStats {
        shadows.report(KEYSPACE).unwrap().stats
    }

    fn until(what: impl Fn() -> bool) {
        let begin = Instant::now();
        while !what() {
            assert!(begin.elapsed() < Duration::from_secs(180), "timed out");
            thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn reads_never_wait_for_a_shadow_and_dropped_calls_are_counted() {
        let plugin = Arc::new(FakeShadow::default());
        let shadows = shadows(&plugin);
        read(&shadows, SHADOW, Merged::Kept(vec![1]));
        assert_eq!(stats(&shadows), mks_logic::replica::shadow::ReplayStats::default(), "the resolver has changed");
        read(&shadows, ACTIVE, Merged::Kept(vec![1]));
        until(|| plugin.asked.load(Relaxed) == 1);
        (0..QUEUED_MAX + 3).for_each(|_| read(&shadows, ACTIVE, Merged::Kept(vec![0])));
        assert_eq!(stats(&shadows).dropped, 3);
        plugin.may_answer.store(true, Relaxed);
        until(|| stats(&shadows).conflicts == 1 + QUEUED_MAX as u64);
        assert_eq!((stats(&shadows).differs, stats(&shadows).failures), (1, 0));
        assert_eq!(shadows.shared.waiting_bytes.load(Relaxed), 0);
        read(&shadows, ACTIVE, Merged::Value(vec![0; WAITING_BYTES_MAX].into()));
        assert_eq!(stats(&shadows).dropped, 4, "an oversized replay is dropped too");
    }

    #[test]
    fn a_failing_shadow_is_skipped_during_its_cooldown() {
        let plugin = Arc::new(FakeShadow::default());
        plugin.fails.store(true, Relaxed);
        plugin.may_answer.store(true, Relaxed);
        let (shadows, begin) = (shadows(&plugin), Instant::now());
        for _ in 0..10 {
            read(&shadows, ACTIVE, Merged::Kept(vec![1]));
        }
        until(|| stats(&shadows).conflicts + stats(&shadows).dropped == 10);
        let (now, cooldowns) = (stats(&shadows), begin.elapsed().div_duration_f64(COOLDOWN) as u64);
        assert!(now.failures == now.conflicts && now.conflicts <= 2 + cooldowns && now.differs == 0, "{now:?}");
        assert!(shadows.report(KEYSPACE).unwrap().failure.unwrap().contains("injected failure"));
    }

    #[test]
    fn the_thread_exits_when_the_last_shadow_is_removed() {
        let plugin = Arc::new(FakeShadow::default());
        let shadows = shadows(&plugin);
        assert_eq!(Arc::strong_count(&plugin), 3, "the thread holds a reference");
        shadows.update(&State::default());
        until(|| Arc::strong_count(&plugin) == 2);
        read(&shadows, ACTIVE, Merged::Kept(vec![1]));
        assert!(shadows.report(KEYSPACE).is_none() && shadows.settings.load().is_empty());
    }
}
