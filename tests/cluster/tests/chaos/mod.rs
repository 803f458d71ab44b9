//! Two things at once: each round has an action of an operator and a fault, while clients use all kinds of keyspaces.

mod model;
mod world;

use mks_client::Client;
use mks_tests_cluster::{Cluster, skipped};
use model::Workload;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use world::{Action, Fault, STEADY, World};

const ACTIONS: [Action; 5] = [Action::Resize, Action::Replace, Action::Copies, Action::Backup, Action::Restore];
const FAULTS_OF_PROCESSES: [Fault; 5] = [Fault::Kill, Fault::KillTwo, Fault::Pause, Fault::Isolate, Fault::CutOneWay];
const FAULTS_OF_DISKS: [Fault; 2] = [Fault::NewDisk, Fault::BadSector];
/// Each round adds at most one node, whose id is the last byte of its address.
const ROUNDS_MAX: u8 = 245;
/// A shorter run ends before the caches are full.
const LEVELLED_AFTER_ROUNDS: usize = 60;

async fn round(world: &mut World, workload: &Workload) {
    world.wake_replaced();
    let action = world.pick(&ACTIONS);
    // Two lost disks may lose acknowledged writes.
    let of_disks = if action == Action::Replace { &[][..] } else { &FAULTS_OF_DISKS };
    let fault = world.pick(&[&FAULTS_OF_PROCESSES, of_disks].concat());
    let (offset_ms, duration_ms) = (world.pick(&[-3_000_i64, 0, 100, 500, 1_500]), world.pick(&[0, 3_000, 6_000]));
    let arguments = world.prepare(action).await;
    println!("`mks {arguments}`, and {fault:?} {offset_ms} ms after it");
    let early = (offset_ms < 0).then(|| world.inject(fault));
    let command = (offset_ms >= 0).then(|| world.shell.start(&arguments));
    sleep(Duration::from_millis(offset_ms.unsigned_abs())).await;
    let victims = early.unwrap_or_else(|| world.inject(fault));
    let command = command.unwrap_or_else(|| world.shell.start(&arguments));

    // The second check sees the state after an election, and after the first steps of the action.
    for pause_ms in [0, duration_ms] {
        sleep(Duration::from_millis(pause_ms)).await;
        let before = workload.passes();
        let is_honest =
            async |_: &Cluster| workload.has_succeeded_since(&before) || world.doctor()["state"] == "critical";
        world.cluster.eventually("requests succeed, or `mks doctor` is critical", is_honest).await;
    }
    world.heal(fault, &victims).await;

    let has_succeeded = command.succeeds(&world.cluster).await;
    world.complete(action, &arguments, has_succeeded).await;
    world.wait_healthy().await;
    let before = workload.passes();
    world.cluster.eventually("requests succeed", async |_| workload.has_succeeded_since(&before)).await;
}

/// The anonymous memory in KiB, and the file descriptors of a process. The kernel loads and drops the pages of mapped
/// files as it likes, so they say nothing of a leak.
fn usage(pid: u32) -> [usize; 2] {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let memory = status.split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1).unwrap();
    [memory.parse().unwrap(), std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count()]
}

/// Runs up to `rounds` rounds on one cluster, while `goes_on` allows another.
///
/// # Errors
/// If this machine can't cut links or fail reads.
async fn run(seed: u64, rounds: u8, goes_on: impl Fn() -> bool) -> Result<(), String> {
    println!("seed {seed}");
    let mut world = World::start(seed, rounds).await?;
    let client = Client::connect([&world.shell.addresses]).await.unwrap();
    let workload = Workload::start(&client.with_deadline(Duration::from_secs(5)));
    let mut usages = Vec::new();
    while usages.len() < rounds.into() && goes_on() {
        round(&mut world, &workload).await;
        let [kib, descriptors] = usage(world.cluster.node(STEADY).pid());
        usages.push([kib, descriptors]);
        println!("round {}: node {STEADY} has {kib} KiB of memory and {descriptors} descriptors", usages.len());
    }
    if usages.len() >= LEVELLED_AFTER_ROUNDS {
        let (early, late) = usages.split_at(usages.len() / 2);
        for (index, name) in ["KiB of memory", "descriptors"].iter().enumerate() {
            let [early, late] = [early, late].map(|half| half.iter().map(|usage| usage[index]).max().unwrap());
            assert!(late <= early + early / 4, "{name}: up to {early} in the first half, and {late} in the second");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_and_diagnoses_are_right_with_a_fixed_seed() {
    if let Err(reason) = run(1, 10, || true).await {
        skipped("answers_and_diagnoses_are_right_with_a_fixed_seed", &reason);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs for the time that `./dev chaos` gives it"]
async fn search() {
    let setting = |name: &str| std::env::var(name).ok().map(|value| value.parse::<u64>().unwrap());
    let end = Instant::now() + Duration::from_secs(60 * setting("CHAOS_MINUTES").unwrap_or(0));
    for seed in (setting("CHAOS_SEED").unwrap_or(1)..).take_while(|_| Instant::now() < end) {
        run(seed, ROUNDS_MAX, || Instant::now() < end).await.unwrap();
    }
}
