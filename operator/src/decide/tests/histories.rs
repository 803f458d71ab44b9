//! Runs all rules against random histories of faults and spec changes. [`World::act`] checks each action, and each
//! history must converge to its spec.

use super::world::{TYPO, World};
use crate::decide::{Phase, next};
use crate::resource::{Backup, Number, RestoreFrom};
use crate::seen::{Cluster, Health, Job, JobState, MemberState, Restore, Seen, Stage};
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

const HISTORIES: u64 = 10_000;
const STEPS: usize = 100;
/// The operator must converge within this number of rounds without faults.
const ROUNDS_MAX: usize = 200;

/// A deliberate bug: it falsifies what the operator has read.
type Bug = fn(&mut Seen, &World);

struct History {
    bug: Bug,
    world: World,
    rng: ChaCha8Rng,
    /// Earlier reports of the cluster state. A node that was cut off returns one of these stale reports.
    answers: Vec<Cluster>,
    /// The node whose volume is gone, until it is replaced.
    lost: Option<Number>,
}

impl History {
    /// One pass of the operator. With faults, the operator may get a stale report, and may be killed before any action.
    fn pass(&mut self, has_faults: bool) -> Phase {
        let mut cluster = self.world.answer();
        self.answers.extend(cluster.clone());
        if has_faults && self.rng.random_ratio(1, 4) {
            cluster = self.answers.choose(&mut self.rng).cloned();
        }
        let mut seen = Seen { cluster, ..self.world.objects.clone() };
        (self.bug)(&mut seen, &self.world);
        let decision = next(&self.world.spec, &seen);
        for action in &decision.actions {
            if has_faults && self.rng.random_ratio(1, 8) || !self.world.act(action) {
                return decision.phase;
            }
        }
        self.world.objects.cluster_id = seen.cluster_id.or(seen.cluster.map(|cluster| cluster.id));
        decision.phase
    }

    fn advance(&mut self, share: u32) {
        for number in self.world.objects.pods.keys().copied().collect::<Vec<_>>() {
            if self.rng.random_ratio(share, 4) {
                self.world.advance_pod(number);
            }
        }
        self.world.advance_cluster();
        self.world.check_budget();
        self.world.advance_job(self.rng.random_ratio(share, 8));
    }

    fn inject_fault(&mut self) {
        let (world, rng) = (&mut self.world, &mut self.rng);
        let any_pod = world.objects.pods.keys().copied().choose(rng);
        match rng.random_range(0..100) {
            0..8 => any_pod.into_iter().for_each(|number| world.kill(number)),
            8 => world.objects.pods.clone().into_keys().for_each(|number| world.kill(number)),
            9..14 => world.spec.size = rng.random_range(3..=7),
            14..18 => set_revision(world, ["a", "b", "c", TYPO].choose(rng).unwrap()),
            18 => world.apply_again(),
            19..22 => world.spec.suspended = rng.random_ratio(1, 4),
            // The store tolerates one lost disk at a time.
            22..25 if self.lost.is_none_or(|number| !world.members.contains_key(&number)) => {
                self.lost = world.members.keys().copied().choose(rng);
                if let Some(number) = self.lost {
                    world.kill(number);
                    world.objects.volumes.remove(&number);
                }
            }
            25..35 => world.spec.lost.extend(self.lost),
            35..38 => {
                let backup = Backup { every: "1d".into(), keep: rng.random_range(1..3), ..Backup::default() };
                world.spec.backup = rng.random_ratio(3, 4).then_some(backup);
                set_revision(world, "a");
            }
            38..40 => {
                world.spec.restore_from = rng.random_ratio(3, 4).then(RestoreFrom::default);
                world.objects.restore_revision = rng.random_range(0..3).to_string();
                world.needs_restore &= world.spec.restore_from.is_some();
            }
            _ => {}
        }
    }

    /// Runs passes without faults until the store is available. The user fixes each problem that the status reports.
    fn converge(&mut self) {
        self.world.spec.suspended = false;
        set_revision(&mut self.world, "last");
        for _ in 0..ROUNDS_MAX {
            self.advance(4);
            match self.pass(false) {
                Phase::Available => return,
                Phase::DiskLost => self.world.spec.lost.extend(self.lost),
                _ => {}
            }
        }
        let seen = Seen { cluster: self.world.answer(), ..self.world.objects.clone() };
        panic!("the store did not converge: {:?}\n{:#?}", next(&self.world.spec, &seen), self.world);
    }
}

fn set_revision(world: &mut World, pod: &str) {
    let target = if world.spec.backup.is_some() { "-target" } else { "" };
    world.objects.revision = format!("{pod}{target}");
}

fn run(seed: u64, bug: Bug) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut world = World::default();
    world.spec.size = rng.random_range(3..=5);
    world.spec.restore_from = rng.random_ratio(1, 2).then(RestoreFrom::default);
    let of_earlier_store =
        Job { cluster: "earlier".into(), revision: String::new(), state: JobState::Succeeded, is_ending: false };
    world.objects.job = rng.random_ratio(1, 4).then_some(of_earlier_store);
    let mut history = History { bug, world, rng, answers: Vec::new(), lost: None };
    for _ in 0..STEPS {
        history.inject_fault();
        history.advance(3);
        history.pass(true);
    }
    history.converge();
    let World { spec, objects, members, schedule, needs_restore, is_restored, .. } = history.world;
    assert!(objects.services.contains(&None) && (is_restored || !needs_restore));
    assert!(members.len() == spec.size && members.values().all(|state| *state == MemberState::Up), "{members:?}");
    assert!(members.keys().eq(objects.pods.keys()) && members.keys().copied().eq(objects.nodes()), "{objects:#?}");
    assert!(objects.pods.values().all(|pod| pod.revision == objects.revision));
    assert_eq!(objects.budget, Some(spec.size - 1));
    assert_eq!(schedule, spec.backup.and_then(|backup| backup.timing()));
}

#[test]
fn every_history_converges_without_an_unsafe_action() {
    for seed in 0..HISTORIES {
        assert!(std::panic::catch_unwind(|| run(seed, |_, _| ())).is_ok(), "with the seed {seed}");
    }
}

#[test]
fn the_histories_catch_each_deliberate_bug() {
    let readiness: Bug = |seen, _| seen.pods.values_mut().for_each(|pod| pod.health = Health::Ready);
    let stages: Bug = |seen, _| {
        let members = seen.volumes.values_mut().filter(|volume| volume.stage == Stage::Member);
        members.skip(1).for_each(|volume| volume.stage = Stage::New);
    };
    let epochs: Bug = |seen, world| {
        if let (Some(old), Some(now)) = (&mut seen.cluster, world.answer()) {
            old.epoch = now.epoch;
        }
    };
    let unmarked: Bug = |seen, _| seen.volumes.values_mut().for_each(|volume| volume.restore = None);
    let late: Bug = |seen, world| {
        if world.spec.restore_from.is_some() {
            seen.volumes.values_mut().for_each(|volume| _ = volume.restore.get_or_insert(Restore::Pending));
        }
    };
    let owners: Bug = |seen, _| seen.job.iter_mut().for_each(|job| job.cluster = "ours".into());
    let budgets: Bug = |seen, _| seen.budget = seen.budget.and(seen.nodes().count().checked_sub(1));
    let of_nodes = [("readiness", readiness), ("stages", stages), ("epochs", epochs), ("budgets", budgets)];
    for (guard, bug) in of_nodes.into_iter().chain([("marks", unmarked), ("new volumes", late), ("Jobs", owners)]) {
        assert!((0..HISTORIES).any(|seed| std::panic::catch_unwind(|| run(seed, bug)).is_err()), "{guard}");
    }
}
