//! Runs the simulator on regression seeds, fixed seeds and fresh seeds. Also tests that the simulator is deterministic
//! and catches every deliberate bug.

use mks_tests_sim::mutation::Mutation;
use mks_tests_sim::plan::{Plan, Reduction};
use mks_tests_sim::run::{Report, run, shrink};
use mks_tests_sim::trace::Retention;

/// The number of fixed seeds in each test run. `SIM_FIXED_SEEDS` overrides it.
const FIXED: u64 = 500;
/// The number of extra simulation runs, whose random seeds depend on the git commit. `SIM_SEEDS` overrides the number.
const FRESH: u64 = 2_000;
/// The number of runs with a linearizable keyspace is that of the other runs, divided by this number.
const LINEARIZABLE_DIVISOR: u64 = 4;
/// The number of runs with backups is that of the other runs, divided by this number.
const BACKUPS_DIVISOR: u64 = 16;
/// A deliberate bug counts as missed if this number of seeds does not catch it.
const MUTANT_SEEDS_MAX: u64 = 2_000;
/// Injected bugs that few simulation runs detect. Each is listed with a seed that is likely to detect it, which the
/// test tries first. The test prints the seed that detected each bug.
const RARE: [(&str, u64); 11] = [
    ("hint-dropped-early", 1_734),
    ("rid-early", 845),
    ("dead-session", 721),
    ("apply-unread", 895),
    ("merge-nothing", 188),
    ("range-no-tombstones", 96),
    ("no-doubt-after-restart", 4_812),
    ("no-doubt-after-move", 969),
    ("promises-forgotten", 174),
    ("one-majority", 151),
    ("no-doubt", 139),
];

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|error| panic!("{name}={text:?}: {error}")))
}

/// Returns the first random seed for the extra simulation runs. The seed derives from the git commit, so tests of one
/// commit are repeatable. Outside a git repository, the seed derives from the clock.
fn fresh() -> u64 {
    let git = std::process::Command::new("git").args(["rev-parse", "HEAD"]).output();
    let commit =
        git.ok().and_then(|output| u64::from_str_radix(std::str::from_utf8(&output.stdout).ok()?.get(..10)?, 16).ok());
    commit.unwrap_or_else(|| std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs())) << 24
}

/// Runs one simulation. If an invariant is violated, minimizes the failing run and panics with its trace.
fn must_hold(plan: &Plan, reduction: &Reduction) -> Report {
    let outcome = run(&plan.clone().reduce(reduction), Retention::Nothing);
    let Some(violation) = outcome.violation else { return outcome.report };
    let small = shrink(plan, reduction);
    let again = run(&plan.clone().reduce(&small), Retention::Lines(60));
    panic!("{violation:#?}\n{}\nagain: {}", again.lines.join("\n"), plan.line(&small));
}

/// Parses a line of `seeds.txt`.
fn parse_seed_line(line: &str) -> (Plan, Reduction) {
    let words: Vec<&str> = line.split_whitespace().collect();
    let value = |name: &str| words.iter().position(|word| *word == name).and_then(|at| words.get(at + 1)).copied();
    let number = |name: &str| value(name).map(|text| text.parse().unwrap_or_else(|error| panic!("{line}: {error}")));
    let without = value("--without").unwrap_or_default().parse().unwrap_or_else(|error| panic!("{line}: {error}"));
    let reduction = Reduction { nodes: number("--nodes"), operations: number("--operations"), without };
    let plan_of = if words.contains(&"--linearizable") { Plan::linearizable } else { Plan::draw };
    let plan = plan_of(number("--seed").expect("each line of seeds.txt has --seed"));
    (if words.contains(&"--backups") { plan.with_backups() } else { plan }, reduction)
}

#[test]
fn regression_seeds_hold() {
    let lines = include_str!("../seeds.txt").lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
    for (plan, reduction) in lines.map(parse_seed_line) {
        must_hold(&plan, &reduction);
    }
}

/// Runs `count` seeds, starting at `from`, on all cores.
fn all_hold(plan_of: fn(u64) -> Plan, from: u64, count: u64) -> Report {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let share = |first: u64| -> Vec<Report> {
        (first..from + count).step_by(threads).map(|seed| must_hold(&plan_of(seed), &Reduction::default())).collect()
    };
    let mut total = Report::default();
    std::thread::scope(|scope| {
        let shares: Vec<_> = (from..).take(threads).map(|first| scope.spawn(move || share(first))).collect();
        for report in shares.into_iter().flat_map(|share| share.join().expect("a seed failed; see above")) {
            total.add(&report);
        }
    });
    println!("{} seeds from {from}: {} operations, {} good replies", total.runs, total.checked, total.good);
    assert!(total.good > 50 * total.runs, "only {} good replies: the faults leave too little to check", total.good);
    total
}

/// `SEED=7 cargo test -p mks-tests-sim` runs only that seed and prints its trace.
#[test]
fn fixed_seeds_hold() {
    if let Some(seed) = number("SEED") {
        let plan = Plan::draw(seed);
        run(&plan, Retention::Lines(usize::MAX)).lines.iter().for_each(|line| println!("{line}"));
        must_hold(&plan, &Reduction::default());
        return;
    }
    all_hold(Plan::draw, 0, number("SIM_FIXED_SEEDS").unwrap_or(FIXED));
}

#[test]
fn fixed_seeds_of_linearizable_keyspaces_hold() {
    all_hold(Plan::linearizable, 0, number("SIM_FIXED_SEEDS").unwrap_or(FIXED) / LINEARIZABLE_DIVISOR);
}

#[test]
fn fixed_seeds_with_backups_hold() {
    let total = all_hold(Plan::backups, 0, number("SIM_FIXED_SEEDS").unwrap_or(FIXED) / BACKUPS_DIVISOR);
    let count = |what: &str| total.backups.get(what).copied().unwrap_or(0);
    assert_eq!(count("restores"), total.runs);
    assert!(count("binding writes") > count("excused writes"), "too little to check: {:?}", total.backups);
    for what in ["backups under faults", "runs reused", "further pages", "keys written", "refused clients"] {
        assert!(count(what) > 0, "no {what}: {:?}", total.backups);
    }
}

#[test]
#[ignore = "the lane `fresh-seeds` runs it"]
fn fresh_seeds_hold() {
    let count = number("SIM_SEEDS").unwrap_or(FRESH);
    all_hold(Plan::draw, fresh(), count);
    all_hold(Plan::linearizable, fresh(), count / LINEARIZABLE_DIVISOR);
    all_hold(Plan::backups, fresh(), count / BACKUPS_DIVISOR);
}

#[test]
fn a_seed_gives_the_same_trace_again() {
    let hash = |seed| run(&Plan::draw(seed), Retention::Hash).hash;
    for seed in 0..20 {
        assert_eq!(hash(seed), hash(seed), "seed {seed}");
    }
    assert_ne!(hash(0), hash(1));
    let with_backups = || run(&Plan::backups(0), Retention::Hash).hash;
    assert_eq!(with_backups(), with_backups());
}

#[test]
fn every_deliberate_bug_is_caught() {
    let mut missed = Vec::new();
    for mutation in Mutation::ALL {
        let known = RARE.iter().filter(|(name, _)| *name == mutation.name()).map(|(_, seed)| *seed);
        let plan_of = match mutation {
            _ if mutation.is_of_backups() => Plan::backups,
            _ if mutation.is_of_paxos() => Plan::linearizable,
            _ => Plan::draw,
        };
        let caught = known.chain(0..MUTANT_SEEDS_MAX).find_map(|seed| {
            let violation = run(&plan_of(seed).with(*mutation), Retention::Nothing).violation?;
            Some((seed, violation.invariant))
        });
        println!("{}: {caught:?}", mutation.name());
        missed.extend(caught.is_none().then(|| mutation.name()));
    }
    assert!(missed.is_empty(), "not caught in {MUTANT_SEEDS_MAX} seeds: {missed:?}");
}

#[test]
fn a_failing_run_is_shrunk() {
    let plan = Plan::draw(1).with(Mutation::ReplyTwice);
    let reduction = shrink(&plan, &Reduction::default());
    let small = plan.clone().reduce(&reduction);
    assert!(run(&small, Retention::Nothing).violation.is_some());
    assert!(small.operations <= 4 && small.faults.iter().next().is_none(), "{}", plan.line(&reduction));
}

/// The number of runs in which one machine is off for a month.
const MONTHS: u64 = 6;

#[test]
fn a_node_that_was_off_for_a_month_resurrects_no_deleted_key() {
    for seed in 0..MONTHS {
        must_hold(&Plan::month(seed), &Reduction::default());
    }
}
