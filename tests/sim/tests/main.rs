//! Runs the simulator on regression seeds, fixed seeds and fresh seeds. Also tests that the simulator is deterministic
//! and catches every deliberate bug.

mod sources;

use mks_tests_sim::mutation::Mutation;
use mks_tests_sim::plan::{Plan, Reduction, Scenario};
use mks_tests_sim::report::Report;
use mks_tests_sim::run::{run, shrink};
use mks_tests_sim::trace::Retention;
use std::collections::BTreeSet;

/// The number of seeds in the default lane. It leaves one run of the rarest kind.
const FEW: u64 = REGION_CUTS_DIVISOR;
/// The number of fixed seeds in the lane `simulation`. `SIM_FIXED_SEEDS` overrides it.
const FIXED: u64 = 500;
/// The number of fresh seeds, which depend on the sources of the logic and the simulator. `SIM_SEEDS` overrides it.
const FRESH: u64 = 1_500;
/// The number of runs with a linearizable keyspace is that of the other runs, divided by this number.
const LINEARIZABLE_DIVISOR: u64 = 4;
/// The number of runs with backups is that of the other runs, divided by this number.
const BACKUPS_DIVISOR: u64 = 16;
/// The number of runs with an ill node is that of the other runs, divided by this number.
const ILLNESS_DIVISOR: u64 = 10;
/// The number of runs with touches is that of the other runs, divided by this number.
const TOUCHES_DIVISOR: u64 = 12;
/// The number of runs with late retries is that of the other runs, divided by this number.
const RETRIES_DIVISOR: u64 = 20;
/// The number of runs with validators and filters is that of the other runs, divided by this number.
const INSPECTORS_DIVISOR: u64 = 5;
/// The number of runs with documents is that of the other runs, divided by this number.
const DOCUMENTS_DIVISOR: u64 = 5;
/// The number of runs with erasing deletes is that of the other runs, divided by this number.
const ERASURE_DIVISOR: u64 = 5;
/// The number of runs with damaged stores is that of the other runs, divided by this number.
const DAMAGE_DIVISOR: u64 = 8;
/// The number of runs that lose their majority is that of the other runs, divided by this number.
const RECOVERY_DIVISOR: u64 = 16;
/// The number of runs with transactions is that of the other runs, divided by this number.
const TRANSACTIONS_DIVISOR: u64 = 8;
/// Runs with regions have twice as many nodes, and take four times as long.
const REGIONS_DIVISOR: u64 = 10;
const REGION_CUTS_DIVISOR: u64 = 50;
/// A deliberate bug counts as missed if this number of seeds does not catch it. If a change lowers a bug's catch rate
/// to one in ten, the chance of a miss is still below one in a billion.
const MUTANT_SEEDS_MAX: u64 = 200;

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|error| panic!("{name}={text:?}: {error}")))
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
    let seed = number("--seed").expect("each line of seeds.txt has --seed");
    let scenario = value("--plan").map(|name| Scenario::named(name).unwrap_or_else(|| panic!("{line}: no such plan")));
    let plan = scenario.map_or_else(|| plan_of(seed), |scenario| scenario.plan(seed));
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
    let total = all_hold(Plan::linearizable, 0, number("SIM_FIXED_SEEDS").unwrap_or(FIXED) / LINEARIZABLE_DIVISOR);
    assert!(total.offers.get("stored") > Some(&total.runs), "too few offers: {:?}", total.offers);
}

#[test]
fn fixed_seeds_with_an_ill_node_hold() {
    all_hold(Plan::ill, 0, number("SIM_FIXED_SEEDS").unwrap_or(FIXED) / ILLNESS_DIVISOR);
}

#[test]
fn fixed_seeds_with_touches_hold() {
    all_hold(Plan::touching, 0, number("SIM_FIXED_SEEDS").unwrap_or(FIXED) / TOUCHES_DIVISOR);
}

#[test]
fn fixed_seeds_with_erasing_deletes_hold() {
    all_hold(Plan::erasing, 0, number("SIM_FIXED_SEEDS").unwrap_or(FIXED) / ERASURE_DIVISOR);
}

#[test]
fn fixed_seeds_with_damaged_stores_hold() {
    all_hold(Plan::damaged, 0, number("SIM_FIXED_SEEDS").unwrap_or(FIXED) / DAMAGE_DIVISOR);
}

#[test]
fn fixed_seeds_that_lose_the_majority_hold() {
    all_hold(Plan::recovered, 0, number("SIM_FIXED_SEEDS").unwrap_or(FIXED) / RECOVERY_DIVISOR);
}

#[test]
fn fixed_seeds_with_documents_hold() {
    all_hold(Plan::documents, 0, number("SIM_FIXED_SEEDS").unwrap_or(FIXED) / DOCUMENTS_DIVISOR);
}

#[test]
fn fixed_seeds_with_transactions_hold() {
    let total = all_hold(Plan::transactions, 0, number("SIM_FIXED_SEEDS").unwrap_or(FIXED) / TRANSACTIONS_DIVISOR);
    let count = |what: &str| total.transactions.get(what).copied().unwrap_or(0);
    for what in ["commits", "consistent reads", "refusals"] {
        assert!(count(what) > total.runs, "too few {what}: {:?}", total.transactions);
    }
    assert!(count("commits without results") > 0, "no retry has found its commit: {:?}", total.transactions);
    assert!(total.backups.contains_key("snapshots"), "no snapshots: {:?}", total.backups);
    for scenario in ["contention", "snapshots", "interrupted-snapshots"].map(|name| Scenario::named(name).unwrap()) {
        must_hold(&scenario.plan(0), &Reduction::default());
    }
}

#[test]
fn fixed_seeds_with_validators_and_filters_hold() {
    let seeds = number("SIM_FIXED_SEEDS").unwrap_or(FIXED) / INSPECTORS_DIVISOR;
    let total = all_hold(Plan::inspected, 0, seeds);
    let count = |what: &str| total.inspections.get(what).copied().unwrap_or(0);
    for what in ["changes of a validator", "refusals", "filtered pages", "keys replaced", "exclusions in watches"] {
        assert!(count(what) > total.runs, "too few {what}: {:?}", total.inspections);
    }
    let rare = [
        "refusals in batches",
        "refusals in sessions",
        "refusals of sloppy puts",
        "refusals of retries",
        "refusals of conditional puts",
        "refusals of puts that keep a lifetime",
        "acknowledgements from before a rule",
        "hints from before a rule",
        "keys left out of compared scans",
        "copies compared",
    ];
    // Fewer seeds than usual may miss a path.
    if seeds >= FIXED / INSPECTORS_DIVISOR {
        for what in rare {
            assert!(count(what) > 0, "no {what}: {:?}", total.inspections);
        }
    }
}

#[test]
fn fixed_seeds_with_regions_hold() {
    let seeds = number("SIM_FIXED_SEEDS").unwrap_or(FIXED);
    all_hold(Plan::regional, 0, seeds / REGIONS_DIVISOR);
    all_hold(Plan::cut_regions, 0, seeds / REGION_CUTS_DIVISOR);
}

#[test]
fn fixed_seeds_with_deletes_and_imports_across_a_cut_hold() {
    let seeds = number("SIM_FIXED_SEEDS").unwrap_or(FIXED) / REGION_CUTS_DIVISOR;
    for scenario in ["cut-counters", "cut-renewals", "cut-imports"].map(|name| Scenario::named(name).unwrap()) {
        (0..seeds).for_each(|seed| drop(must_hold(&scenario.plan(seed), &Reduction::default())));
    }
}

#[test]
fn fixed_seeds_with_backups_hold() {
    let total = all_hold(Plan::backups, 0, number("SIM_FIXED_SEEDS").unwrap_or(FIXED) / BACKUPS_DIVISOR);
    let count = |what: &str| total.backups.get(what).copied().unwrap_or(0);
    assert_eq!(count("restores"), total.runs);
    assert!(count("binding writes") > count("excused writes"), "too little to check: {:?}", total.backups);
    for what in [
        "backups under faults",
        "runs reused",
        "runs patched",
        "further pages",
        "keys written",
        "refused clients",
        "keys above the limits",
        "keys undone",
        "writes during an undo",
    ] {
        assert!(count(what) > 0, "no {what}: {:?}", total.backups);
    }
}

#[test]
fn a_few_seeds_of_each_kind_hold() {
    each_kind_holds(0, FEW);
}

#[test]
#[ignore = "the lane `fresh-seeds` runs it"]
fn fresh_seeds_hold() {
    each_kind_holds(sources::fresh(), number("SIM_SEEDS").unwrap_or(FRESH));
}

fn each_kind_holds(from: u64, count: u64) {
    all_hold(Plan::draw, from, count);
    all_hold(Plan::linearizable, from, count / LINEARIZABLE_DIVISOR);
    all_hold(Plan::backups, from, count / BACKUPS_DIVISOR);
    all_hold(Plan::ill, from, count / ILLNESS_DIVISOR);
    all_hold(Plan::touching, from, count / TOUCHES_DIVISOR);
    all_hold(Plan::late_retries, from, count / RETRIES_DIVISOR);
    all_hold(Plan::inspected, from, count / INSPECTORS_DIVISOR);
    all_hold(Plan::documents, from, count / DOCUMENTS_DIVISOR);
    all_hold(Plan::transactions, from, count / TRANSACTIONS_DIVISOR);
    all_hold(Plan::erasing, from, count / ERASURE_DIVISOR);
    all_hold(Plan::damaged, from, count / DAMAGE_DIVISOR);
    all_hold(Plan::recovered, from, count / RECOVERY_DIVISOR);
    all_hold(Plan::regional, from, count / REGIONS_DIVISOR);
    all_hold(Plan::cut_regions, from, count / REGION_CUTS_DIVISOR);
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
    let (mut missed, mut held) = (Vec::new(), BTreeSet::new());
    for bug in Mutation::ALL.iter().copied() {
        let scenario = Scenario::of(bug);
        let caught = (0..MUTANT_SEEDS_MAX).map(|seed| scenario.plan(seed).with(bug)).find_map(|plan| {
            let violation = run(&plan, Retention::Nothing).violation?;
            Some((plan, violation.invariant))
        });
        let Some((plan, invariant)) = caught else {
            missed.push(bug.name());
            continue;
        };
        println!("`{invariant}` catches {}", plan.line(&Reduction::default()));
        // The violation proves nothing if the same run fails without the bug.
        if held.insert((scenario.name, plan.seed)) {
            must_hold(&scenario.plan(plan.seed), &Reduction::default());
        }
    }
    assert!(missed.is_empty(), "not caught in {MUTANT_SEEDS_MAX} seeds: {missed:?}; see `mks-sim --catch-rates`");
}

#[test]
fn the_printed_line_of_a_directed_plan_gives_the_same_plan() {
    for plan in Scenario::all().map(|scenario| scenario.plan(7)) {
        let (parsed, reduction) = parse_seed_line(&plan.line(&Reduction::default()));
        assert_eq!(format!("{:?}", parsed.reduce(&reduction)), format!("{plan:?}"));
    }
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
