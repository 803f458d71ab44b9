//! `mks plugin check` tests a plugin against the laws of its world, and `mks plugin bench` measures its calls.

mod inspector;

use super::adapter_args::AdapterArgs;
use super::parameter_args::{ParameterArgs, text_or_file};
use super::samples::Samples;
use super::{Loaded, builtin, load, make, parameter_flags, play};
use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress};
use crate::ui::terminal::readable;
use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use clap::Args;
use inspector::Findings;
use mks_logic::cluster::bound_version;
use mks_logic::port::{Adapt as _, ResolverHash, Role};
use mks_sandbox::check::{self, Broken, CallStat, Coverage, Gap, Passed, PluginStats, Rigor};
use mks_sandbox::{AdapterConfig, AdapterSource, Moment, OpenedAdapter, Plugin, Sandbox, ValueAdapter, parameters};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub(super) const NEEDS_ORDER: &str = "needs a linearizable keyspace";

/// The number of cases between two updates of the progress bar.
const STEP: u32 = 250;
/// How long `check` measures each call.
const QUICK: Duration = Duration::from_millis(100);
/// What hints append to `mks plugin check FILE` for a plugin that includes the runtime of its language.
pub(super) const ADVISED_LIMIT: &str = " --seconds 30";
/// What hints append to `mks plugin check FILE` for an inspector.
pub(super) const ADVISED_VALUES: &str = " --values PATH";
/// The value of [`PluginIdentity::kind`] for a validator or a filter.
pub(super) const INSPECTOR: &str = Role::Inspector.name();
const RESOLVER: &str = Role::Resolver.name();
const DATA_TYPE: &str = Role::DataType.name();

/// `mks plugin check`
#[derive(Clone, Debug, Args)]
pub(crate) struct CheckArgs {
    /// File of the component; - for stdin. Or json-schema, to try a schema on --values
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
    inputs: InputArgs,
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
    inputs: InputArgs,
}

/// What `check` and `bench` give a plugin.
#[derive(Clone, Debug, Args)]
struct InputArgs {
    #[command(flatten)]
    samples: Samples,
    /// Argument of an inspector, as the client of a filter sends it; @FILE reads it from a file [default: empty, as
    /// for a validator]
    #[arg(long, value_name = "TEXT")]
    argument: Option<String>,
    #[command(flatten)]
    parameters: ParameterArgs,
    #[command(flatten)]
    adapter: AdapterArgs,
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
            Plugin::Resolver(resolver) => (RESOLVER, resolver.name(), resolver.version()),
            Plugin::DataType(data_type) => (DATA_TYPE, data_type.name(), data_type.version()),
            Plugin::Inspector(inspector) => (INSPECTOR, inspector.name(), inspector.version()),
            Plugin::Adapter(about) => ("storage adapter", about.name.as_str(), about.version.as_str()),
            Plugin::Engine(engine) => ("storage engine", engine.info().name.as_str(), engine.info().version.as_str()),
        };
        Self::new(kind, name, version, bytes)
    }

    pub(super) fn new(kind: &'static str, name: &str, version: &str, bytes: &[u8]) -> Self {
        let hash = blake3::hash(bytes);
        let is_bound = parameters::split(bytes).is_ok_and(|(_, bound)| !bound.is_empty());
        // The sandbox has derived the suffix from the component without its samples, but a node gets them too.
        let version = match version.rsplit_once('+') {
            Some((declared, _)) if is_bound => bound_version(declared, ResolverHash(hash.into())),
            _ => version.to_owned(),
        };
        Self { kind, name: name.to_owned(), version, hash: hash.to_string() }
    }

    /// Whether nodes check the plugin's laws, with the samples in its component.
    pub(super) fn carries_samples(&self) -> bool {
        [RESOLVER, DATA_TYPE].contains(&self.kind)
    }
}

/// The plugin under test.
struct PluginUnderTest {
    plugin: Plugin,
    /// The configuration that an adapter or engine is started with.
    config: AdapterConfig,
    /// The started adapter or engine. `None` for resolvers, data types and inspectors.
    opened: Option<OpenedAdapter>,
    /// The sample values from `--values`, `--size` or the component.
    samples: Vec<Vec<u8>>,
    /// The argument of an inspector.
    argument: Bytes,
}

impl PluginUnderTest {
    fn new(
        sandbox: &Sandbox,
        plugin: Plugin,
        (name, bytes): (&str, &[u8]),
        inputs: &InputArgs,
    ) -> Result<Self, Failure> {
        let samples = inputs.samples.or_embedded(bytes)?;
        let config = inputs.adapter.config()?;
        if inputs.argument.is_some() && !matches!(plugin, Plugin::Inspector(_)) {
            return Err(Failure::Usage("--argument is for inspectors, and this plugin is not one".to_owned()));
        }
        let argument = text_or_file(inputs.argument.as_deref().unwrap_or_default())?;
        if matches!(plugin, Plugin::Resolver(_) | Plugin::DataType(_) | Plugin::Inspector(_)) {
            if !inputs.adapter.is_empty() {
                let what = "--option and --secret are for storage adapters and engines, and this plugin is neither";
                return Err(Failure::Usage(what.to_owned()));
            }
            return Ok(Self { plugin, config, opened: None, samples, argument });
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
        Ok(Self { plugin, config, opened: Some(opened), samples, argument })
    }

    /// The adapter, if it transforms values. Other adapters have no laws and no calls worth measuring.
    fn values(&self) -> Option<&ValueAdapter> {
        self.opened.as_ref()?.values.as_deref()
    }
}

pub(super) fn check(args: &CheckArgs, output: &Output) -> Result<(), Failure> {
    let Loaded { _home, sandbox, plugin, source, bytes, runnable, parameters, took: compiled } =
        load(&args.file, &args.inputs.parameters)?;
    if let (Some((Role::Inspector, _)), Plugin::Inspector(validator)) = (builtin(&args.file), &plugin) {
        return inspector::try_validator(validator, &args.inputs.samples.documents()?, output);
    }
    let imports = sandbox.imports(&source, &runnable).map_err(anyhow::Error::from)?;
    let about = PluginIdentity::of(&plugin, &bytes);
    let subject = PluginUnderTest::new(&sandbox, plugin, (&source, &bytes), &args.inputs)?;
    if let Some(failure) = subject.plugin.sample_failure() {
        output.remark(&format!(
            "warning: the plugin's `sample` fails, so the check runs without it: {}",
            readable(failure.as_bytes())
        ));
    }
    let begin = Instant::now();
    let laws = check_laws(&subject, args, output)?;
    let took = begin.elapsed();
    let findings = match &subject.plugin {
        Plugin::Inspector(plugin) => Some(Findings::of(plugin, &subject.argument, &subject.samples)?),
        _ => None,
    };
    let has_passed = matches!(laws, Some(Ok(_))) || findings.as_ref().is_some_and(|found| found.fault.is_none());
    let costs = has_passed.then(|| measure(&subject, QUICK)).transpose()?;
    let script = match &laws {
        Some(Err(broken)) => play::save(&subject.plugin, broken, &args.file).unwrap_or_else(|error| {
            output.remark(&format!("no script for `mks plugin play` was written: {error:#}"));
            None
        }),
        Some(Ok(_)) | None => None,
    };
    let samples = subject.samples.len();
    let facts = property_lines(&subject);
    let report = CheckReport {
        about,
        bytes: bytes.len(),
        compiled,
        imports,
        facts,
        samples,
        laws,
        script,
        took,
        findings,
        costs,
    };
    output.result(&report.json(), |_| report.text())?;
    make::check_exact_numbers(&bytes)?;
    if let Some(fault) = report.findings.and_then(|found| found.fault) {
        return Err(anyhow::Error::msg(fault).into());
    }
    match report.laws {
        Some(Err(broken)) => {
            let file = args.file.display();
            let seed = broken.seed;
            let cases = broken.cases;
            let parameters = parameter_flags(&parameters);
            let flags = args.inputs.samples.line() + &args.inputs.adapter.line() + &parameters;
            let again = format!("mks plugin check {file} --seed {seed} --cases {cases}{flags}");
            if !output.is_json()
                && let Some(script) = report.script
            {
                output.remark(&format!("to see each step: mks plugin play {:?} {script:?}{parameters}", args.file));
            }
            Err(anyhow!("the plugin breaks the law of {}; to reproduce: {again}", broken.law).into())
        }
        Some(Ok(_)) | None => Ok(()),
    }
}

pub(super) fn bench(args: &BenchArgs, output: &Output) -> Result<(), Failure> {
    let Loaded { _home, sandbox, plugin, source, bytes, .. } = load(&args.file, &args.inputs.parameters)?;
    let about = PluginIdentity::of(&plugin, &bytes);
    let subject = PluginUnderTest::new(&sandbox, plugin, (&source, &bytes), &args.inputs)?;
    if matches!(subject.plugin, Plugin::Adapter(_)) && subject.values().is_none() {
        let what = "this storage adapter runs only when a node starts, so there is nothing to measure";
        return Err(Failure::Usage(what.to_owned()));
    }
    let costs = measure(&subject, Duration::from_secs(args.seconds))?;
    let mut result = costs.json();
    result["name"] = json!(about.name);
    result["version"] = json!(about.version);
    output.result(&result, |_| costs.text())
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
            Plugin::Inspector(_) => return Ok(None),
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
        output.remark(&format!("time ran out after {cases} of {wanted} histories; for more, raise --seconds"));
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

fn measure(subject: &PluginUnderTest, each: Duration) -> Result<Costs, Failure> {
    let failed = |reason: String| Failure::from(anyhow!("the plugin failed during the measurement: {reason}"));
    let stats = match &subject.plugin {
        Plugin::Resolver(resolver) => check::measure_resolver(resolver, &subject.samples, each),
        Plugin::DataType(data_type) => check::measure_data_type(data_type, &subject.samples, each),
        Plugin::Engine(engine) => check::measure_engine(engine, each),
        Plugin::Adapter(_) => match subject.values() {
            Some(adapter) => check::measure_adapter(adapter, &subject.samples, each),
            None => Err("it sees no values".to_owned()),
        },
        Plugin::Inspector(plugin) => {
            inspector::check_argument(plugin, &subject.argument)?;
            let calls = inspector::measure(plugin, &subject.argument, &subject.samples, each);
            return Ok(Costs { calls: calls.map_err(|error| failed(error.to_string()))?, memory_bytes: None });
        }
    };
    let PluginStats { calls, memory_bytes } = stats.map_err(failed)?;
    Ok(Costs { calls, memory_bytes: Some(memory_bytes) })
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
            let trims = data_type.trims().then_some("keeps what is written after a delete");
            let removals = data_type.keeps_removals().then_some("keeps removals in its states");
            let documents = data_type.has_documents().then_some("takes puts and gets");
            let order = data_type.declares_order().then_some(NEEDS_ORDER);
            [summaries, meaning, trims, removals, documents, order].into_iter().flatten().map(str::to_owned).collect()
        }
        Plugin::Inspector(_) | Plugin::Engine(_) => Vec::new(),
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
    /// What an inspector has decided about the samples.
    findings: Option<Findings>,
    costs: Option<Costs>,
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl CheckReport {
    fn json(&self) -> Value {
        let Self { about, bytes, compiled, imports, facts, samples, laws, script, took, findings, costs } = self;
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
            "findings": findings.as_ref().map(Findings::json), "figures": costs.as_ref().map(Costs::json),
        })
    }

    fn text(&self) -> String {
        let Self { about, bytes, compiled, imports, facts, samples, laws, took, findings, costs, .. } = self;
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
            None if findings.is_some() => line("laws", "none, as its findings are never stored"),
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
        text.extend(findings.as_ref().map(Findings::text));
        text.extend(costs.as_ref().map(Costs::text));
        text
    }
}

/// What the calls of a plugin cost.
struct Costs {
    calls: Vec<CallStat>,
    /// The memory of an instance. It is not measured for inspectors.
    memory_bytes: Option<usize>,
}

impl Costs {
    fn json(&self) -> Value {
        let stat = |CallStat { call, median_ns }: &CallStat| json!({ "call": call, "median_ns": median_ns, "per_second": per_second(*median_ns) });
        let calls: Vec<Value> = self.calls.iter().map(stat).collect();
        json!({ "calls": calls, "memory_bytes": self.memory_bytes })
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for stat in &self.calls {
            let us = stat.median_ns as f64 / 1_000.0;
            let _ = writeln!(text, "{:<34} {us:>10.2} us  {:>10} a second", stat.call, per_second(stat.median_ns));
        }
        if let Some(bytes) = self.memory_bytes {
            let _ = writeln!(text, "{:<34} {:>10} KiB", "memory of an instance", bytes / 1024);
        }
        text
    }
}

fn per_second(ns: u64) -> u64 {
    1_000_000_000 / ns.max(1)
}
