//! `mks plugin`: creates, builds, checks and measures plugins locally, and installs them on a running cluster.

mod file;
pub(crate) mod parameter_args;
mod make;
mod native_code;
mod adapter_args;
mod samples;
mod play;
mod check;
mod compare;
mod new;
mod shadow_report;
mod report;
mod shadow;
mod logs;
mod live;

pub(super) use live::{install_from_backup, install_with_parameters, list_plugins, remove_plugin, run_live};
pub(super) use report::full_name;

use crate::ui::failure::Failure;
use crate::ui::output::{Output, remark, spinner};
use crate::ui::terminal::shell_word;
use anyhow::{Context as _, anyhow};
use clap::{Args, Subcommand};
use mks_builtin::BUILTINS;
use mks_logic::port::Role;
use mks_sandbox::parameters::{self, Parameters};
use mks_sandbox::{Plugin, Sandbox, SandboxError, SandboxOptions};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// `mks plugin`
#[derive(Clone, Debug, Subcommand)]
pub(super) enum PluginCommand {
    #[command(flatten)]
    Local(LocalCommand),
    #[command(flatten)]
    Live(live::LiveCommand),
}

/// The subcommands of `mks plugin` that need no node.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum LocalCommand {
    /// Create a new plugin that builds and passes its tests
    New(new::NewArgs),
    /// Compile a plugin to a WebAssembly component
    Build(BuildArgs),
    /// Check a component like a cluster does: imports, limits, laws, cost. Try an inspector on --values
    Check(check::CheckArgs),
    /// Run a history of writes and messages that you wrote, and show each replica after each step
    Play(play::PlayArgs),
    /// Compare two resolvers: both get the same random conflicts, and their answers must be the same
    Compare(compare::CompareArgs),
    /// Measure how long the calls of a component take
    Bench(check::BenchArgs),
}

/// `mks plugin build`
#[derive(Clone, Debug, Args)]
pub(super) struct BuildArgs {
    /// Directory of the plugin, or a core module (FILE.wasm) of any compiler
    #[arg(id = "directory", value_name = "SOURCE", default_value = ".")]
    source: PathBuf,
    /// Kind of plugin that the core module is [default: the one that its bindings name]
    #[arg(long, value_enum)]
    world: Option<make::World>,
    /// File to write the component to [default: NAME.wasm in the plugin's directory, or FILE.component.wasm]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    samples: samples::BuildSamples,
}

impl BuildArgs {
    fn component(&self) -> Result<Vec<u8>, Failure> {
        match (self.source.is_dir(), self.world) {
            (false, world) => Ok(make::from_module(&self.source, world)?),
            (true, None) => Ok(make::component(&self.source)?),
            (true, Some(_)) => Err(Failure::Usage(
                "--world is for a core module; the sources in a directory name their own. Nothing was built".to_owned(),
            )),
        }
    }

    /// Where the component of the plugin `name` goes without `--output`. That never overwrites a core module.
    fn default_file(&self, name: &str) -> PathBuf {
        if self.source.is_dir() {
            self.source.join(format!("{name}.wasm"))
        } else {
            self.source.with_extension("component.wasm")
        }
    }
}

pub(super) fn run_local(command: &LocalCommand, output: &Output) -> Result<(), Failure> {
    match command {
        LocalCommand::Play(_) => mks_sandbox::show_prints(play::keep_print),
        _ => show_prints(),
    }
    match command {
        LocalCommand::New(args) => new::new(args, output),
        LocalCommand::Build(args) => build(args, output),
        LocalCommand::Check(args) => check::check(args, output),
        LocalCommand::Play(args) => play::play(args, output),
        LocalCommand::Compare(args) => compare::compare(args, output),
        LocalCommand::Bench(args) => check::bench(args, output),
    }
}

/// Extensions that announce a text, native code or an archive instead of a component.
const OTHER_FORMATS: [&str; 10] = ["wat", "wit", "cwasm", "so", "gz", "tgz", "xz", "zst", "zip", "tar"];

fn build(args: &BuildArgs, output: &Output) -> Result<(), Failure> {
    let extension = args.output.as_deref().and_then(Path::extension).unwrap_or_default().to_ascii_lowercase();
    if OTHER_FORMATS.iter().any(|format| extension == *format) {
        let extension = extension.display();
        return Err(Failure::Usage(format!(
            "a component can't be written to a .{extension} file. Nothing was built; use NAME.wasm"
        )));
    }
    let begin = Instant::now();
    let given = args.samples.read()?;
    let directory = match args.source.parent() {
        Some(parent) if args.source.is_file() => parent,
        _ => &args.source,
    };
    let defaults = make::defaults::Defaults::read(directory)?;
    let mut bytes = args.component()?;
    defaults.declare(&mut bytes);
    let (_home, sandbox) = sandbox_for(&bytes)?;
    let (about, refusal) = identify(&sandbox, &bytes).map_err(anyhow::Error::from)?;
    defaults.check_fits(about.kind)?;
    let default_file = args.default_file(&about.name);
    let file = args.output.clone().unwrap_or_else(|| default_file.clone());
    let samples = samples::embed(about.carries_samples(), &mut bytes, given, directory, [&file, &default_file])?;
    std::fs::write(&file, &bytes).with_context(|| format!("can't write {}", file.display()))?;
    let took = begin.elapsed();
    let result = json!({
        "file": file, "kind": about.kind, "name": about.name, "version": about.version,
        "hash": blake3::hash(&bytes).to_string(), "bytes": bytes.len(), "samples": samples,
        "needs_parameters": refusal, "ms": u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
    });
    output.result(&result, |_| {
        let samples = if samples > 0 { format!(" with {samples} samples") } else { String::new() };
        // A component of this size brings a runtime, which makes each call slow.
        let is_slow = bytes.len() >= native_code::BYTES_MIN;
        let flags = match about.kind {
            check::INSPECTOR => check::ADVISED_VALUES,
            _ if is_slow => check::ADVISED_LIMIT,
            _ => "",
        };
        let needs = refusal.as_ref().map(|reason| format!("it needs parameters: {reason}\n")).unwrap_or_default();
        let parameters = if refusal.is_some() { " --param NAME=VALUE" } else { "" };
        format!(
            "{}: {} {} {}, {} bytes{samples}, in {:.1} s\n{needs}next: mks plugin check {}{flags}{parameters}",
            file.display(),
            about.kind,
            about.name,
            about.version,
            bytes.len(),
            took.as_secs_f64(),
            file.display()
        )
    })
}

/// Validates a new component as a node would, so that the author sees problems before the upload. If the plugin can't
/// run without parameters, this also returns its reason.
fn identify(sandbox: &Sandbox, bytes: &[u8]) -> Result<(check::PluginIdentity, Option<String>), SandboxError> {
    const SOURCE: &str = "this plugin";
    let bar = spinner("compiling to native code");
    let inspected = sandbox.inspect(SOURCE, bytes);
    bar.finish_and_clear();
    match inspected {
        Ok(plugin) => Ok((check::PluginIdentity::of(&plugin, bytes), None)),
        Err(SandboxError::Parameters { has_some: false, reason, .. }) => {
            let (role, name, version) = sandbox.identify(SOURCE, bytes)?;
            Ok((check::PluginIdentity::new(role.name(), &name, &version, bytes), Some(reason)))
        }
        Err(error) => Err(error),
    }
}

/// The maximum number of debug lines of a plugin that are shown. A check makes thousands of calls.
const PRINTS_MAX: u32 = 100;

/// Shows what a plugin prints, on stderr.
fn show_prints() {
    static PRINTS: AtomicU32 = AtomicU32::new(0);
    mks_sandbox::show_prints(|line| match PRINTS.fetch_add(1, Relaxed) {
        0..PRINTS_MAX => remark(&format!("the plugin prints: {line}")),
        PRINTS_MAX => remark("the plugin prints more; for the lines of one history, add --cases 1"),
        _ => {}
    });
}

/// Creates a sandbox with a node's default limits, in a temporary directory. Keep the directory while the sandbox is in
/// use.
pub(crate) fn sandbox() -> Result<(TempDir, Arc<Sandbox>), Failure> {
    sandbox_with(SandboxOptions::default())
}

/// Creates a sandbox that keeps the native code of a large `component` in the user's cache, if that is usable.
/// Otherwise it has a temporary directory.
fn sandbox_for(component: &[u8]) -> Result<(Option<TempDir>, Arc<Sandbox>), Failure> {
    let directory = make::user_cache().and_then(|cache| native_code::directory(&cache, component));
    match directory
        .and_then(|directory| Sandbox::new(BUILTINS, SandboxOptions { directory, ..SandboxOptions::default() }).ok())
    {
        Some(sandbox) => Ok((None, sandbox)),
        None => sandbox().map(|(home, sandbox)| (Some(home), sandbox)),
    }
}

fn sandbox_with(limits: SandboxOptions) -> Result<(TempDir, Arc<Sandbox>), Failure> {
    let home = tempfile::tempdir().context("can't create a temporary directory")?;
    let options = SandboxOptions { directory: home.path().join("plugins"), ..limits };
    let sandbox = Sandbox::new(BUILTINS, options).map_err(anyhow::Error::from)?;
    Ok((home, sandbox))
}

/// The built-in plugin with parameters that `file` names, unless there is such a file.
fn builtin(file: &Path) -> Option<(Role, &'static [u8])> {
    let named = BUILTINS.unbound_plugins().find(|(name, ..)| file.as_os_str() == *name && !file.is_file());
    named.map(|(_, role, component)| (role, component))
}

/// Reads a component. Returns its name for error messages, and its bytes.
fn read(file: &Path) -> Result<(String, Vec<u8>), Failure> {
    if let Some((_, component)) = builtin(file) {
        return Ok((file::name(file), component.to_vec()));
    }
    let bytes = file::read(file).map_err(|failure| match failure {
        // A file that is too large fails a check, like any other that a node refuses.
        Failure::Usage(what) if file.is_file() => Failure::Local(anyhow::Error::msg(what)),
        other => other,
    })?;
    Ok((file::name(file), bytes))
}

/// A plugin from a file, in a sandbox of its own.
struct Loaded {
    _home: Option<TempDir>,
    sandbox: Arc<Sandbox>,
    plugin: Plugin,
    /// What messages call the file.
    source: String,
    /// The component as a node would get it, with its samples and parameters.
    bytes: Vec<u8>,
    /// The component without its samples, which is what the sandbox has loaded.
    runnable: Vec<u8>,
    parameters: Parameters,
    took: Duration,
}

/// Loads the plugin in `file`. Its native code is that of `mks plugin build`, whatever its samples and parameters are.
fn load(file: &Path, given: &parameter_args::ParameterArgs) -> Result<Loaded, Failure> {
    let (source, bytes) = read(file)?;
    let bytes = given.bind(bytes)?;
    let (unbound, parameters) = parameters::split(&bytes).map_err(anyhow::Error::from)?;
    let code = mks_sandbox::check::samples::stripped(unbound);
    let runnable = parameters::bind(code, &parameters).map_err(anyhow::Error::from)?;
    let (_home, sandbox) = sandbox_for(code)?;
    let begin = Instant::now();
    let plugin = sandbox.inspect(&source, &runnable).map_err(load_failure)?;
    Ok(Loaded { _home, sandbox, plugin, source, bytes, runnable, parameters, took: begin.elapsed() })
}

fn load_failure(error: SandboxError) -> Failure {
    if matches!(error, SandboxError::Parameters { has_some: false, .. }) {
        return anyhow!("{error}. Give them with --param NAME=VALUE").into();
    }
    anyhow::Error::from(error).into()
}

/// Parameters as command line flags, each after a space. A value that is no short line of text appears as `@FILE`.
fn parameter_flags(parameters: &Parameters) -> String {
    const SHOWN_BYTES_MAX: usize = 200;
    let is_shown = |text: &&str| text.len() <= SHOWN_BYTES_MAX && !text.contains(char::is_control);
    let flags = parameters.iter().map(|(name, value)| match std::str::from_utf8(value).ok().filter(is_shown) {
        Some(text) if text.starts_with('@') => format!(" --param {name}=@{}", shell_word(text)),
        Some(text) => format!(" --param {name}={}", shell_word(text)),
        None => format!(" --param {name}=@FILE"),
    });
    flags.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_printed_as_flags_that_give_them_again() {
        let pairs = ["a=/version", "b=two words", "c=@@home", "d=two\nlines"].map(str::to_owned);
        let flags = parameter_flags(&parameter_args::read_pairs(&pairs).expect("pairs"));
        assert_eq!(flags, " --param a=/version --param b='two words' --param c=@@home --param d=@FILE");
    }
}
