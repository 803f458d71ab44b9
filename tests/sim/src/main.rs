//! The command `mks-sim`: runs many seeds, or traces one seed. `./dev sim` builds and runs it.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use mks_tests_sim::fault::Fault;
use mks_tests_sim::mutation::Mutation;
use mks_tests_sim::plan::{Plan, Reduction, Scenario};
use mks_tests_sim::report::{Report, Violation};
use mks_tests_sim::run::{run, shrink};
use mks_tests_sim::sim_state::coverage::Coverage;
use mks_tests_sim::trace::Retention;
use mks_tests_sim::workloads::Workload;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::IsTerminal;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const USAGE: &str = "\
usage: mks-sim [--seeds N] [--from SEED] [--minutes M] [--jobs J]     fresh seeds (default: 2000, from the clock)
       mks-sim --seed SEED [--nodes N] [--operations N] [--without FAULT,...] [--trace]
       mks-sim --measure [--seeds N]                                      measure the speed, on one thread
       mks-sim --month [--seeds N] [--seed SEED]                          a machine that is off for 30 days
       mks-sim --linearizable [--seeds N] [--seed SEED]                   a linearizable keyspace under all faults
       mks-sim --backups [--linearizable] [--seeds N] [--seed SEED]       backups, and a restore into a second cluster
       mks-sim --digests [--seeds N] [--from SEED]                        a hash of each history, to compare two builds
       mks-sim --plan NAME [--seeds N] [--seed SEED]                      a directed plan, or `ordinary`
       mks-sim --mutation NAME [--seeds N] [--seed SEED]                  a deliberate bug, by default in its own plan
       mks-sim --catch-rates [--mutation NAME | --plan NAME] [--seeds N]  how many seeds catch each deliberate bug
       many seeds may be those of one workload: [--workload NAME]
       with [--keep-going], each failing seed gets one line, and the others still run";

/// The number of trace lines that are printed for a failing seed.
const LINES_SHOWN: usize = 60;

#[derive(Default)]
struct Options {
    seeds: Option<u64>,
    from: Option<u64>,
    seed: Option<u64>,
    minutes: Option<f64>,
    jobs: Option<usize>,
    reduction: Reduction,
    mutation: Option<Mutation>,
    scenario: Option<&'static Scenario>,
    workload: Option<Workload>,
    trace: bool,
    measure: bool,
    month: bool,
    linearizable: bool,
    backups: bool,
    digests: bool,
    catch_rates: bool,
    keep_going: bool,
}

fn parse(mut words: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut options = Options::default();
    while let Some(word) = words.next() {
        let switch = match word.as_str() {
            "--trace" => Some(&mut options.trace),
            "--measure" => Some(&mut options.measure),
            "--linearizable" => Some(&mut options.linearizable),
            "--backups" => Some(&mut options.backups),
            "--month" => Some(&mut options.month),
            "--keep-going" => Some(&mut options.keep_going),
            "--digests" => Some(&mut options.digests),
            "--catch-rates" => Some(&mut options.catch_rates),
            _ => None,
        };
        if let Some(switch) = switch {
            *switch = true;
            continue;
        }
        let value = words.next().ok_or_else(|| format!("{word} needs a value, or is unknown"))?;
        let number = || value.parse::<u64>().map_err(|error| format!("{word} {value:?}: {error}"));
        match word.as_str() {
            "--seeds" => options.seeds = Some(number()?),
            "--from" => options.from = Some(number()?),
            "--seed" => options.seed = Some(number()?),
            "--jobs" => options.jobs = Some(number()?.max(1) as usize),
            "--minutes" => options.minutes = Some(value.parse().map_err(|error| format!("{word} {value:?}: {error}"))?),
            "--nodes" => options.reduction.nodes = Some(number()?),
            "--operations" => options.reduction.operations = Some(number()?),
            "--without" => options.reduction.without = value.parse()?,
            "--workload" => {
                let known = Workload::ALL.iter().find(|workload| workload.name() == value);
                let names = || Workload::ALL.map(Workload::name).join(", ");
                options.workload =
                    Some(*known.ok_or_else(|| format!("there is no workload {value:?}; use {}", names()))?);
            }
            "--mutation" => {
                let known = Mutation::ALL.iter().find(|mutation| mutation.name() == value);
                options.mutation = Some(*known.ok_or_else(|| format!("there is no mutation {value:?}"))?);
            }
            "--plan" => {
                let names = || Scenario::all().map(|scenario| scenario.name).collect::<Vec<_>>().join(", ");
                let known = Scenario::named(&value);
                options.scenario = Some(known.ok_or_else(|| format!("there is no plan {value:?}; use {}", names()))?);
            }
            _ => return Err(format!("{word} is unknown")),
        }
    }
    let has_other_plan = options.measure || options.month || options.linearizable || options.backups;
    if has_other_plan && (options.scenario.is_some() || options.catch_rates) {
        return Err("--plan and --catch-rates exclude --measure, --month, --linearizable and --backups".into());
    }
    Ok(options)
}

fn main() -> ExitCode {
    if std::env::args().skip(1).any(|word| matches!(word.as_str(), "--help" | "-h")) {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    match parse(std::env::args().skip(1)) {
        Ok(options) if options.digests => digests(&options),
        Ok(options) if options.catch_rates => catch_rates(&options),
        Ok(options) if options.seed.is_some() => one(&options),
        Ok(options) => many(&options),
        Err(error) => {
            eprintln!("error: {error}\n{USAGE}");
            ExitCode::from(2)
        }
    }
}

fn plan(seed: u64, options: &Options) -> Plan {
    Plan { mutation: options.mutation, ..full_plan(seed, options).reduce(&options.reduction) }
}

fn full_plan(seed: u64, options: &Options) -> Plan {
    match (options.measure, options.month) {
        (true, _) => Plan::measured(seed),
        (_, true) => Plan::month(seed),
        _ if options.linearizable && options.backups => Plan::linearizable(seed).with_backups(),
        _ if options.backups => Plan::backups(seed),
        _ if options.linearizable => Plan::linearizable(seed),
        _ => match options.scenario.or(options.mutation.map(Scenario::of)) {
            Some(scenario) => scenario.plan(seed),
            None => Plan::draw(seed),
        },
    }
}

/// Prints for each deliberate bug how many seeds of its plan catch it, and with which invariants. `--plan` selects the
/// bugs of one plan, or with `--mutation` the plan to try.
fn catch_rates(options: &Options) -> ExitCode {
    let from = options.from.unwrap_or(0);
    let seeds = options.seeds.unwrap_or(20);
    let is_selected = |bug: &Mutation| match options.mutation {
        Some(only) => only == *bug,
        None => options.scenario.is_none_or(|only| only.name == Scenario::of(*bug).name),
    };
    for bug in Mutation::ALL.iter().copied().filter(is_selected) {
        let scenario = options.scenario.unwrap_or_else(|| Scenario::of(bug));
        let violation = |at| run(&scenario.plan(from.wrapping_add(at)).with(bug), Retention::Nothing).violation;
        let mut invariants: Vec<&str> = (0..seeds).filter_map(violation).map(|found| found.invariant).collect();
        let caught = invariants.len();
        invariants.sort_unstable();
        invariants.dedup();
        println!("{:<25} {:<19} {caught:>3} of {seeds}  {}", bug.name(), scenario.name, invariants.join(", "));
    }
    ExitCode::SUCCESS
}

/// Prints a hash of each seed's operation history. A refactoring that preserves behaviour leaves all hashes unchanged.
fn digests(options: &Options) -> ExitCode {
    let from = options.from.unwrap_or(0);
    for seed in from..from + options.seeds.unwrap_or(200) {
        let outcome = run(&plan(seed, options), Retention::Nothing);
        let digest = BuildHasherDefault::<DefaultHasher>::default().hash_one(&outcome.history);
        println!("{seed} {digest:016x} {} steps {} us", outcome.report.steps, outcome.report.simulated_us);
    }
    ExitCode::SUCCESS
}

/// Runs one seed, and prints its trace if it fails or `--trace` is set.
fn one(options: &Options) -> ExitCode {
    let plan = plan(options.seed.unwrap_or_default(), options);
    println!("{plan}");
    let kept = if options.trace { usize::MAX } else { LINES_SHOWN };
    let outcome = run(&plan, Retention::Lines(kept));
    if options.trace || outcome.violation.is_some() {
        outcome.lines.iter().for_each(|line| println!("{line}"));
    }
    summary(&outcome.report, Duration::ZERO);
    match outcome.violation {
        None => ExitCode::SUCCESS,
        Some(violation) => {
            println!("VIOLATION {} at {} us: {}", violation.invariant, violation.at_us, violation.text);
            ExitCode::FAILURE
        }
    }
}

/// Runs simulations in parallel until one fails, or the requested number of seeds or the time limit is reached.
fn many(options: &Options) -> ExitCode {
    let clock = || std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs() << 24);
    let from = options.from.unwrap_or_else(clock);
    let usual = if options.measure { 100 } else { 2_000 };
    let seeds = options.seeds.unwrap_or(if options.minutes.is_some() { u64::MAX } else { usual });
    let end = options.minutes.map(|minutes| Instant::now() + Duration::from_secs_f64(minutes * 60.0));
    let cores = || std::thread::available_parallelism().map_or(1, usize::from);
    let jobs = options.jobs.unwrap_or_else(|| if options.measure { 1 } else { cores() });
    let next = AtomicU64::new(0);
    let total = Mutex::new(Report::default());
    let failed = Mutex::new(Vec::new());
    let begin = Instant::now();
    let bar = bar(options, seeds);
    println!("seeds from {from}, {jobs} at a time");
    let goes_on = || options.keep_going || failed.lock().is_ok_and(|failed| failed.is_empty());
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while end.is_none_or(|end| Instant::now() < end) && goes_on() {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    if at >= seeds {
                        break;
                    }
                    let plan = plan(from.wrapping_add(at), options);
                    if options.workload.is_some_and(|wanted| wanted != plan.workload) {
                        continue;
                    }
                    let outcome = run(&plan, Retention::Nothing);
                    if let Ok(mut total) = total.lock() {
                        total.add(&outcome.report);
                        progress(&bar, &total, begin, end, options.minutes);
                    }
                    if let (Some(violation), Ok(mut failed)) = (outcome.violation, failed.lock()) {
                        bar.suspend(|| {
                            println!("seed {} violates {}: {}", plan.seed, violation.invariant, violation.text)
                        });
                        failed.push((plan, violation));
                    }
                }
            });
        }
    });
    bar.finish_and_clear();
    let total = total.into_inner().unwrap_or_default();
    let elapsed = begin.elapsed();
    summary(&total, elapsed * jobs as u32);
    let failed = failed.into_inner().unwrap_or_default();
    if !options.keep_going {
        failed.iter().for_each(|(plan, violation)| explain(plan, violation, options));
    }
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Creates the progress bar, which is hidden unless stderr is a terminal.
fn bar(options: &Options, seeds: u64) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let length = options.minutes.map_or(seeds, |minutes| (minutes * 60.0) as u64);
    let bar = ProgressBar::with_draw_target(Some(length), ProgressDrawTarget::stderr());
    let template = "{bar:40} {percent:>3} % {msg}, {eta} left";
    ProgressStyle::with_template(template).map_or_else(|_| bar.clone(), |style| bar.clone().with_style(style))
}

/// Without a progress bar, a progress line is printed after this number of seeds.
const LINE_EVERY: u64 = 1_000;

fn progress(bar: &ProgressBar, total: &Report, begin: Instant, end: Option<Instant>, minutes: Option<f64>) {
    let text = || format!("{} seeds, {} operations", total.runs, total.checked);
    if bar.is_hidden() {
        if total.runs.is_multiple_of(LINE_EVERY) {
            println!("{}", text());
        }
        return;
    }
    bar.set_message(text());
    let spent = begin.elapsed().as_secs();
    bar.set_position(if end.is_some() && minutes.is_some() { spent } else { total.runs });
}

fn summary(total: &Report, cpu: Duration) {
    let seconds = |us: u64| us as f64 / 1e6;
    println!(
        "{} runs, {} operations checked ({} good replies, {} bad), {} steps, {:.0} simulated seconds ({:.0} under load)",
        total.runs,
        total.checked,
        total.good,
        total.bad,
        total.steps,
        seconds(total.simulated_us),
        seconds(total.load_us)
    );
    let cpu = cpu.as_secs_f64();
    if cpu > 0.0 {
        println!(
            "{cpu:.1} s of threads' time: {:.0} simulated seconds, {:.0} operations and {:.0} steps in each",
            seconds(total.simulated_us) / cpu,
            total.checked as f64 / cpu,
            total.steps as f64 / cpu
        );
    }
    let faults: Vec<_> =
        Fault::ALL.iter().map(|f| format!("{} {}", total.faults.get(f).unwrap_or(&0), f.name())).collect();
    println!("faults: {}", faults.join(", "));
    for (name, counts) in [
        ("backups", &total.backups),
        ("offers", &total.offers),
        ("inspectors", &total.inspections),
        ("transactions", &total.transactions),
    ] {
        let counts: Vec<_> = counts.iter().map(|(what, count)| format!("{count} {what}")).collect();
        if !counts.is_empty() {
            println!("{name}: {}", counts.join(", "));
        }
    }
    println!("{:<14} {:>6} {:>12}  excused", "invariant", "runs", "checks");
    for (name, Coverage { runs, checks, excuses }) in &total.coverage {
        let excused: Vec<_> = excuses.iter().map(|(excuse, count)| format!("{count} {}", excuse.name())).collect();
        println!("{}", format!("{name:<14} {runs:>6} {checks:>12}  {}", excused.join(", ")).trim_end());
    }
}

/// Shrinks a failing run, and prints its trace and the command that reproduces it.
fn explain(plan: &Plan, violation: &Violation, options: &Options) {
    println!("VIOLATION of {} by {plan}\n  {}", violation.invariant, violation.text);
    let full = Plan { mutation: plan.mutation, ..full_plan(plan.seed, options) };
    let reduction = shrink(&full, &options.reduction);
    let small = full.clone().reduce(&reduction);
    let outcome = run(&small, Retention::Lines(LINES_SHOWN));
    println!("smallest: {small}");
    outcome.lines.iter().for_each(|line| println!("  {line}"));
    match (options.measure, options.month) {
        (true, _) => println!("again: {} --measure", small.line(&reduction)),
        (_, true) => println!("again: {} --month", small.line(&reduction)),
        _ if small.mutation.is_some() => println!("again: {}", small.line(&reduction)),
        _ => println!("again: {}\nkeep it: add that line to tests/sim/seeds.txt", small.line(&reduction)),
    }
}
