//! `mks plugin compare`: differential testing of two resolvers, such as ports of one rule or two versions of one
//! plugin.

use super::parameter_args::ParameterArgs;
use super::samples::Samples;
use super::{load_failure, parameter_flags, read, sandbox_with};
use crate::ui::failure::Failure;
use crate::ui::output::{Output, progress};
use anyhow::anyhow;
use clap::Args;
use mks_sandbox::check::{self, Broken, Law, Passed};
use mks_sandbox::parameters::{self, Parameters};
use mks_sandbox::{Plugin, Resolver, Sandbox, SandboxOptions};
use serde_json::json;
use std::path::PathBuf;

/// The number of cases between two updates of the progress bar.
const STEP: u32 = 250;
/// The time limit of one call. It is far above a node's, so that the result does not depend on the machine's speed.
const DEADLINE_MS: u64 = 2_000;

/// `mks plugin compare`
#[derive(Clone, Debug, Args)]
#[command(after_help = "--param goes to each of the two resolvers that reads parameters.")]
pub(crate) struct CompareArgs {
    /// File of the first resolver; - for stdin
    first: PathBuf,
    /// File of the second resolver; - for stdin
    second: PathBuf,
    /// Number of random conflicts
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    cases: u32,
    /// Seed of the first conflict; a difference names the seed that reproduces it with --cases 1
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    samples: Samples,
    #[command(flatten)]
    parameters: ParameterArgs,
}

pub(super) fn compare(args: &CompareArgs, output: &Output) -> Result<(), Failure> {
    let CompareArgs { first, second, cases, seed, samples, parameters } = args;
    let parameters = parameters.read()?;
    let (_home, sandbox) =
        sandbox_with(SandboxOptions { resolver_deadline_ms: DEADLINE_MS, ..SandboxOptions::default() })?;
    let mut components = [read(first)?, read(second)?];
    bind(&sandbox, &mut components, &parameters)?;
    let [(source, component), (other_source, other_component)] = &components;
    let one = resolver(&sandbox, source, component)?;
    let other = resolver(&sandbox, other_source, other_component)?;
    let values = samples.or_embedded(component)?;
    let bar = progress("comparing", Some(u64::from(*cases)));
    let mut done = 0;
    let mut writes = 0;
    while done < *cases {
        let options =
            check::Options { seed: seed.wrapping_add(done.into()), cases: STEP.min(cases - done), until: None };
        match check::same_answers([&one, &other], &values, &options) {
            Ok(Passed { cases, writes: more, .. }) => (done, writes) = (done + cases, writes + more),
            Err(broken) => {
                bar.finish_and_clear();
                return report_difference(args, &parameters, &broken, output);
            }
        }
        bar.set_position(done.into());
    }
    bar.finish_and_clear();
    let result = json!({ "same": true, "cases": done, "versions": writes });
    output.result(&result, |_| format!("the same answers to {done} conflicts with {writes} versions"))
}

/// Gives the parameters to each component that reads some. So a version with a fixed rule can be compared with its
/// successor, which takes that rule as a parameter.
fn bind(sandbox: &Sandbox, components: &mut [(String, Vec<u8>)], parameters: &Parameters) -> Result<(), Failure> {
    if parameters.is_empty() {
        return Ok(());
    }
    let mut is_read = false;
    for (source, bytes) in components {
        if sandbox.reads_parameters(source, bytes).map_err(load_failure)? {
            *bytes = parameters::bind(bytes, parameters).map_err(|error| Failure::Usage(error.to_string()))?;
            is_read = true;
        }
    }
    if is_read { Ok(()) } else { Err(Failure::Usage("neither plugin reads parameters; leave out --param".to_owned())) }
}

fn resolver(sandbox: &Sandbox, source: &str, bytes: &[u8]) -> Result<Box<Resolver>, Failure> {
    match sandbox.inspect(source, bytes).map_err(load_failure)? {
        Plugin::Resolver(resolver) => Ok(resolver),
        Plugin::Inspector(_) => Err(Failure::Usage(format!(
            "{source} is an inspector, and only resolvers can be compared. Run `mks plugin check --values` on each \
             version, and compare the findings"
        ))),
        _ => Err(Failure::Usage(format!(
            "{source} is not a resolver. To compare two versions of a data type, run one as a shadow: `mks plugin \
             shadow`"
        ))),
    }
}

fn report_difference(
    args: &CompareArgs,
    parameters: &Parameters,
    broken: &Broken,
    output: &Output,
) -> Result<(), Failure> {
    let Broken { law, seed, cases, reason, history, .. } = broken;
    let result = json!({
        "same": false, "law": law.name(), "seed": seed, "cases": cases, "history": history.lines().collect::<Vec<_>>(),
        "reason": reason,
    });
    output.result(&result, |_| {
        let lines = broken.short_history();
        format!("{lines}  => {reason}\nhint: {}", law.advice())
    })?;
    let first = args.first.display();
    let second = args.second.display();
    let flags = args.samples.line() + &parameter_flags(parameters);
    let again = format!("mks plugin compare {first} {second} --seed {seed} --cases {cases}{flags}");
    let what =
        if *law == Law::Equivalence { "the plugins give different answers" } else { "a plugin gives no valid answer" };
    Err(anyhow!("{what}; to reproduce: {again}").into())
}
