//! Runs the schedules of backups while this node leads the epoch log.

mod turn;

use mks_admin::backup::LocalSource;
use mks_logic::cluster::{BackupChange, Schedule, ScheduleOptions, State, Timing};
use mks_os::clock::wall_ms;
use mks_pacing::Backoff;
use mks_settings::Backup;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use turn::ScheduleTurn;

/// How often the node checks whether it leads, and whether a backup is due.
const POLL: Duration = Duration::from_millis(250);
/// The pause after a first turn that leaves a warning. It doubles with each further one, up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// The time for which a schedule with a warning gets no turn.
struct Pause {
    until: Instant,
    backoff: Backoff,
    /// Whether the turn has failed. Otherwise a backup that becomes due does not wait.
    is_after_failure: bool,
    /// The schedule's settings in that turn. Other settings may remove the cause, so they end the pause.
    settings: (Timing, ScheduleOptions),
}

struct Scheduler {
    source: LocalSource,
    settings: Backup,
    maker: u64,
    pauses: BTreeMap<String, Pause>,
}

/// Runs the schedules, one backup at a time. Never returns. `maker` is the random mark of this process in their ids.
pub(super) async fn run(source: LocalSource, settings: Backup, maker: u64) {
    let mut scheduler = Scheduler { source, settings, maker, pauses: BTreeMap::new() };
    loop {
        sleep(POLL).await;
        let state = scheduler.state();
        if let Some(target) = scheduler.next(&state) {
            scheduler.take_turn(&state, target).await;
        }
    }
}

fn settings_of(state: &State, target: &str) -> Option<(Timing, ScheduleOptions)> {
    let options = state.backup_details.schedules.get(target).map(|details| details.options.clone());
    Some((state.backups.schedules.get(target)?.timing, options.unwrap_or_default()))
}

/// Whether the schedule has a failure, damage or a clone, which a turn may find to be gone.
fn has_warning(state: &State, target: &str) -> bool {
    state.backups.schedules.get(target).is_some_and(|schedule| schedule.failure.is_some())
        || state.backup_details.schedules.get(target).is_some_and(|details| details.damage.is_some())
        || state.backup_makers.clones.contains_key(target)
}

impl Scheduler {
    fn state(&self) -> Arc<State> {
        self.source.0.epoch_log.watch().borrow().clone()
    }

    fn is_leader(&self) -> bool {
        self.source.0.epoch_log.status().leader == Some(self.source.0.node)
    }

    /// The target of the schedule with the oldest backup, among those that need a turn.
    fn next<'a>(&mut self, state: &'a State) -> Option<&'a str> {
        self.pauses.retain(|target, pause| settings_of(state, target).as_ref() == Some(&pause.settings));
        let needs_turn = |(target, schedule): &(&String, &Schedule)| match self
            .pauses
            .get(*target)
            .filter(|pause| pause.until > Instant::now())
        {
            Some(pause) => !pause.is_after_failure && schedule.is_due(wall_ms()),
            None => schedule.is_due(wall_ms()) || has_warning(state, target),
        };
        let next = state.backups.schedules.iter().filter(needs_turn);
        let (target, _) = next.min_by_key(|(_, schedule)| schedule.last.as_ref().map(|last| last.began_ms))?;
        self.is_leader().then_some(target.as_str())
    }

    async fn take_turn(&mut self, state: &State, target: &str) {
        let is_called_off = async {
            while self.is_leader() && self.state().backups.schedules.contains_key(target) {
                sleep(POLL).await;
            }
        };
        let turn = ScheduleTurn::new(&self.source, &self.settings, state, target);
        let outcome = tokio::select! {
            outcome = turn.run(self.maker) => outcome,
            () = is_called_off => return,
        };
        if let Err(error) = &outcome {
            let reason = format!("{error:#}");
            tracing::warn!(target_name = target, reason, "a scheduled backup failed");
            // If the entry is lost, the next failure proposes it again.
            drop(turn.propose(BackupChange::Failed { schedule: target.to_owned(), reason }).await);
        }
        let earlier = self.pauses.remove(target);
        let pauses = outcome.is_err() || has_warning(&self.state(), target);
        if pauses && let Some(settings) = settings_of(state, target) {
            let earlier = earlier.filter(|pause| pause.is_after_failure == outcome.is_err());
            let mut backoff = earlier.map_or(Backoff::new(PAUSE_MIN, PAUSE_MAX), |pause| pause.backoff);
            let until = Instant::now() + backoff.next_pause();
            let pause = Pause { until, backoff, is_after_failure: outcome.is_err(), settings };
            self.pauses.insert(target.to_owned(), pause);
        }
    }
}
