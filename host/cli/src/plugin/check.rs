//! `mks plugin check` tests a plugin against the laws of its world, and `mks plugin bench` measures its calls.

use super::adapter_args::AdapterArgs;
use super::samples::Samples;
use super::{make, play, read, sandbox_for};
use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress};
use crate::ui::terminal::readable;
use anyhow::{Context as _, anyhow};
use clap::Args;
use mks_logic::port::Adapt as _;
use mks_sandbox::check::{self, Broken, CallStat, Coverage, Gap, Passed, PluginStats, Rigor};
use mks_sandbox::{AdapterConfig, AdapterSource, Moment, OpenedAdapter, Plugin, Sandbox, ValueAdapter};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The number of cases between two updates of the progress bar.
const STEP: u32 = 250;
/// How long `check` measures each call.
const QUICK: Duration = Duration::from_millis(100);
/// What hints append to `mks plugin check FILE` for a plugin that includes the runtime of its language.
pub(super) const ADVISED_LIMIT: &str = " --seconds 30";

/// `mks plugin check`
#[derive(Clone, Debug, Args)]
pub(crate) struct CheckArgs {
    /// File of the component; - for stdin
    file: PathBuf,
    /// Number of random histories to test
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    cases: u32,
    /// Test for at most this many seconds. In Go, Python and JavaScript, all histories take minutes [default: no limit]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: Option<u64>,
    /// Seed of the first history; a counterexample names the seed that reproduces it with --cases 1
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    samples: Samples,
    #[command(flatten)]
    given: AdapterArgs,
}

/// `mks plugin bench`
#[derive(Clone, Debug, Args)]
pub(crate) struct BenchArgs {
    /// File of the component; - for stdin
    file: PathBuf,
    /// Seconds to measure each call
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    #[command(flatten)]
    samples: Samples,
    #[command(flatten)]
    given: AdapterArgs,
}

/// The kind, name, version and hash of a component.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct PluginIdentity {
    pub(super) kind: &'static str,
    pub(super) name: String,
    pub(super) version: String,
    pub(super) hash: String,
}

impl PluginIdentity {
    pub(super) fn of(plugin: &Plugin, bytes: &[u8]) -> Self {
        let (kind, name, version) = match plugin {
            Plugin::Resolver(resolver) => ("resolver", resolver.name(), resolver.version()),
            Plugin::DataType(data_type) => ("data type", data_type.name(), data_type.version()),
            Plugin::Adapter(about) => ("storage adapter", about.name.as_str(), about.version.as_str()),
            Plugin::Engine(engine) => ("storage engine", engine.info().name.as_str(), engine.info().version.as_str()),
        };
        let hash = blake3::hash(bytes).to_hex().to_string();
        Self { kind, name: name.to_owned(), version: version.to_owned(), hash }
    }
}

/// The plugin under test.
struct PluginUnderTest {
    plugin: Plugin,
    /// The configuration that an adapter or engine is started with.
    config: AdapterConfig,
    /// The started adapter or engine. `None` for resolvers and data types.
    opened: Option<OpenedAdapter>,
    /// The sample values from `--values`, `--size` or the component.
    samples: Vec<Vec<u8>>,
}

impl PluginUnderTest {
    fn new(
        sandbox: &Sandbox,
        plugin: Plugin,
        (name, bytes): (&str, &[u8]),
        adapter_args: &AdapterArgs,
        samples: Vec<Vec<u8>>,
    ) -> Result<Self, Failure> {
        let config = adapter_args.config()?;
        if matches!(plugin, Plugin::Resolver(_) | Plugin::DataType(_)) {
            if !adapter_args.is_empty() {
                let what = "--option and --secret are for storage adapters and engines, and this plugin is neither";
                return Err(Failure::Usage(what.to_owned()));
            }
            return Ok(Self { plugin, config, opened: None, samples });
        }
        // A pipe can be read only once.
        let source = AdapterSource::Bytes { name: name.to_owned(), bytes: bytes.to_vec() };
        let opened = sandbox.adapter(&source, &config).map_err(anyhow::Error::from);
        let opened = opened.context("the plugin does not start with the --option and --secret values given here")?;
        // Test the engine that was started with the options, not the one that was only inspected.
        let plugin = opened.engine.clone().map_or(plugin, Plugin::Engine);
        if !samples.is_empty() && opened.values.is_none() {
            let what =
                "--values and --size are for plugins that see values or their sizes, and this plugin sees neither";
            return Err(Failure::Usage(what.to_owned()));
        }
        Ok(Self { plugin, config, opened: Some(opened), samples })
    }

    /// The adapter, if it transforms values. Other adapters have no laws and no calls worth measuring.
    fn values(&self) -> Option<&ValueAdapter> {
        self.opened.as_ref()?.values.as_deref()
    }
}

pub(super) fn check(args: &CheckArgs, output: &Output) -> Result<(), Failure> {
    let (source, bytes) = read(&args.file)?;
    let code = check::samples::stripped(&bytes);
    let (_home, sandbox) = sandbox_for(code)?;
    let begin = Instant::now();
    let plugin = sandbox.inspect(&source, code).map_err(anyhow::Error::from)?;
    let compiled = begin.elapsed();
    let imports = sandbox.imports(&source, code).map_err(anyhow::Error::from)?;
    let about = PluginIdentity::of(&plugin, &bytes);
    let subject =
        PluginUnderTest::new(&sandbox, plugin, (&source, &bytes), &args.given, args.samples.or_embedded(&bytes)?)?;
    if let Some(failure) = subject.plugin.sample_failure() {
        output.remark(&format!(
            "warning: the plugin's `sample` fails, so the check does without it: {}",
            readable(failure.as_bytes())
        ));
    }
    let begin = Instant::now();
    let laws = check_laws(&subject, args, output)?;
    let took = begin.elapsed();
    let stats = match &laws {
        Some(Ok(_)) => Some(measure(&subject, QUICK)?),
        Some(Err(_)) | None => None,
    };
    let script = match &laws {
        Some(Err(broken)) => play::save(&subject.plugin, broken, &args.file).unwrap_or_else(|error| {
            output.remark(&format!("no script for `mks plugin play` was written: {error:#}"));
            None
        }),
        Some(Ok(_)) | None => None,
    };
    let samples = subject.samples.len();
    let facts = property_lines(&subject);
    let report =
        CheckReport { about, bytes: bytes.len(), compiled, imports, facts, samples, laws, script, took, stats };
    output.result(&report.json(), |_| report.text())?;
    make::check_exact_numbers(&bytes)?;
    match report.laws {
        Some(Err(broken)) => {
            let file = args.file.display();
            let seed = broken.seed;
            let cases = broken.cases;
            let again = format!(
                "mks plugin check {file} --seed {seed} --cases {cases}{}{}",
                args.samples.line(),
                args.given.line()
            );
            if let Some(script) = report.script.filter(|_| !output.is_json()) {
                output.remark(&format!("to see each step: mks plugin play {:?} {script:?}", args.file));
            }
            Err(anyhow!("the plugin breaks the law of {}; to reproduce: {again}", broken.law).into())
        }
        Some(Ok(_)) | None => Ok(()),
    }
}

pub(super) fn bench(args: &BenchArgs, output: &Output) -> Result<(), Failure> {
    let (source, bytes) = read(&args.file)?;
    let code = check::samples::stripped(&bytes);
    let (_home, sandbox) = sandbox_for(code)?;
    let plugin = sandbox.inspect(&source, code).map_err(anyhow::Error::from)?;
    let about = PluginIdentity::of(&plugin, &bytes);
    let subject =
        PluginUnderTest::new(&sandbox, plugin, (&source, &bytes), &args.given, args.samples.or_embedded(&bytes)?)?;
    if matches!(subject.plugin, Plugin::Adapter(_)) && subject.values().is_none() {
        let what = "this storage adapter runs only when a node starts, so there is nothing to measure";
        return Err(Failure::Usage(what.to_owned()));
    }
    let stats = measure(&subject, Duration::from_secs(args.seconds))?;
    let mut result = stats_json(&stats);
    result["name"] = json!(about.name);
    result["version"] = json!(about.version);
    output.result(&result, |_| stats_text(&stats))
}

/// Checks the plugin's laws on random histories. Returns `None` if the plugin has no laws.
fn check_laws(
    subject: &PluginUnderTest,
    args: &CheckArgs,
    output: &Output,
) -> Result<Option<Result<Coverage, Box<Broken>>>, Failure> {
    let wanted = args.cases;
    let until = args.seconds.map(|seconds| Instant::now() + Duration::from_secs(seconds));
    let bar = progress("checking the laws", Some(wanted.into()));
    bar.enable_steady_tick(Duration::from_millis(250));
    let mut all = Coverage::default();
    while all.passed.cases < wanted {
        let done = all.passed.cases;
        let options =
            check::Options { seed: args.seed.wrapping_add(done.into()), cases: STEP.min(wanted - done), until };
        if options.is_late() {
            break;
        }
        let checked = match &subject.plugin {
            Plugin::Resolver(resolver) => check::resolver(resolver, &subject.samples, Rigor::Full, &options),
            Plugin::DataType(data_type) => check::data_type(data_type, &subject.samples, Rigor::Full, &options),
            Plugin::Engine(engine) => check::engine(engine, &options).map(Coverage::from),
            Plugin::Adapter(_) => match subject.values() {
                Some(adapter) => {
                    check::adapter(adapter, &subject.config.secrets, &subject.samples, &options).map(Coverage::from)
                }
                None => return Ok(None),
            },
        };
        match checked {
            Ok(coverage) => all += coverage,
            Err(broken) => {
                bar.finish_and_clear();
                return Ok(Some(Err(broken)));
            }
        }
        bar.set_position(all.passed.cases.into());
    }
    bar.finish_and_clear();
    let Passed { cases, refused, writes } = all.passed;
    if cases < wanted {
        output.remark(&format!("the time was over after {cases} of {wanted} histories; for more, raise --seconds"));
    }
    // The other gaps are no errors: a correct resolver may keep all versions, and one history may have no conflict.
    if let Some(gap @ (Gap::AllRefused | Gap::OneMeaning)) = all.gap() {
        return Err(anyhow!("{gap}").into());
    }
    if refused * 2 > writes {
        output.remark("more than half of the operations were refused; better samples would check more of them");
    }
    Ok(Some(Ok(all)))
}

fn measure(subject: &PluginUnderTest, each: Duration) -> Result<PluginStats, Failure> {
    let stats = match &subject.plugin {
        Plugin::Resolver(resolver) => check::measure_resolver(resolver, &subject.samples, each),
        Plugin::DataType(data_type) => check::measure_data_type(data_type, &subject.samples, each),
        Plugin::Engine(engine) => check::measure_engine(engine, each),
        Plugin::Adapter(_) => match subject.values() {
            Some(adapter) => check::measure_adapter(adapter, &subject.samples, each),
            None => Err("it sees no values".to_owned()),
        },
    };
    stats.map_err(|reason| anyhow!("the plugin failed during the measurement: {reason}").into())
}

/// Describes the properties that are specific to the plugin's kind, one line each.
fn property_lines(subject: &PluginUnderTest) -> Vec<String> {
    match &subject.plugin {
        Plugin::Resolver(resolver) => {
            let sees = if resolver.sees_values() { "values, where it asks for them" } else { "metadata only" };
            let when = match resolver.moment() {
                Moment::AtWrite => "at write, on every owner",
                Moment::AtRead => "at read; the store keeps siblings",
            };
            vec![format!("sees {sees}"), format!("settles {when}")]
        }
        Plugin::DataType(data_type) => {
            let summaries = data_type.has_summaries().then_some("has summaries of its states");
            let meaning = data_type.has_meaning().then_some("is compared by the meaning of its states");
            summaries.into_iter().chain(meaning).map(str::to_owned).collect()
        }
        Plugin::Engine(_) => Vec::new(),
        Plugin::Adapter(_) => {
            let plan = subject.opened.as_ref().and_then(|opened| opened.plan.as_ref());
            let plan = plan.map(|plan| format!("plans the engine {} with {:?}", plan.engine, plan.tuning));
            let form = subject.values().map(|adapter| format!("leaves values in the form `{}`", adapter.form()));
            plan.into_iter().chain(form).collect()
        }
    }
}

struct CheckReport {
    about: PluginIdentity,
    bytes: usize,
    compiled: Duration,
    imports: Vec<String>,
    facts: Vec<String>,
    samples: usize,
    laws: Option<Result<Coverage, Box<Broken>>>,
    /// The file to which the counterexample was written.
    script: Option<PathBuf>,
    took: Duration,
    stats: Option<PluginStats>,
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl CheckReport {
    fn json(&self) -> Value {
        let Self { about, bytes, compiled, imports, facts, samples, laws, script, took, stats } = self;
        let laws = match laws {
            None => Value::Null,
            Some(Ok(coverage @ Coverage { passed: Passed { cases, refused, writes }, .. })) => json!({
                "kept": true, "cases": cases, "writes": writes, "refused": refused, "ms": ms(*took),
                "checked": coverage.gap().is_none(), "warning": coverage.gap().map(|gap| gap.to_string()),
            }),
            Some(Err(broken)) => json!({
                "kept": false, "law": broken.law.name(), "says": broken.law.says(), "seed": broken.seed, "cases": broken.cases,
                "history": broken.history.lines().collect::<Vec<_>>(), "reason": broken.reason,
                "advice": broken.law.advice(), "script": script.as_ref().map(|path| path.to_string_lossy()),
            }),
        };
        json!({
            "kind": about.kind, "name": about.name, "version": about.version, "hash": about.hash, "bytes": bytes,
            "compile_ms": ms(*compiled), "imports": imports, "facts": facts, "samples": samples, "laws": laws,
            "figures": stats.as_ref().map(stats_json),
        })
    }

    fn text(&self) -> String {
        let Self { about, bytes, compiled, imports, facts, samples, laws, took, stats, .. } = self;
        let mut text = String::new();
        // Writing to a string can't fail.
        let mut line = |what: &str, said: &str| {
            let _ = writeln!(text, "{what:<9} {said}");
        };
        line(about.kind, &format!("{} {}", about.name, about.version));
        line("hash", &about.hash);
        line("size", &format!("{bytes} bytes, loaded here in {} ms", ms(*compiled)));
        let named = if imports.is_empty() { "nothing".to_owned() } else { format!("{} (allowed)", imports.join(", ")) };
        line("imports", &named);
        facts.iter().for_each(|fact| line("", fact));
        if *samples > 0 {
            line("samples", &samples.to_string());
        }
        match laws {
            None => line("laws", "none, as it sees no values"),
            Some(Ok(coverage)) => {
                let Passed { cases, writes, refused } = &coverage.passed;
                let rate = f64::from(*cases) / took.as_secs_f64().max(0.001);
                let said =
                    format!("kept in {cases} histories ({rate:.0} a second) with {writes} writes, {refused} refused");
                line("laws", &said);
                match coverage.gap() {
                    Some(gap) => line("WARNING", &gap.to_string()),
                    None => line("", "(evidence, not proof)"),
                }
            }
            Some(Err(broken)) => line("laws", &format!("BROKEN\n{broken}")),
        }
        if let Some(stats) = stats {
            text.push_str(&stats_text(stats));
        }
        text
    }
}

fn stats_json(stats: &PluginStats) -> Value {
    let stat = |CallStat { call, median_ns }: &CallStat| json!({ "call": call, "median_ns": median_ns, "per_second": per_second(*median_ns) });
    let calls: Vec<Value> = stats.calls.iter().map(stat).collect();
    json!({ "calls": calls, "memory_bytes": stats.memory_bytes })
}

fn stats_text(stats: &PluginStats) -> String {
    let mut text = String::new();
    for stat in &stats.calls {
        let us = stat.median_ns as f64 / 1_000.0;
        let _ = writeln!(text, "{:<34} {us:>10.2} us  {:>10} a second", stat.call, per_second(stat.median_ns));
    }
    let _ = writeln!(text, "{:<34} {:>10} KiB", "memory of an instance", stats.memory_bytes / 1024);
    text
}

fn per_second(ns: u64) -> u64 {
    1_000_000_000 / ns.max(1)
}
