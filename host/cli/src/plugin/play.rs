//! `mks plugin play`: runs a history that an author wrote, and prints what each replica shows after each step.

use super::parameter_args::ParameterArgs;
use super::{file, load};
use crate::os::state_file;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use anyhow::{Context as _, anyhow, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use mks_sandbox::Plugin;
use mks_sandbox::check::{self, Broken, Outcome, Played, Script, ScriptError, View, Violation, abbreviated};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::Read;
use std::path::{Path, PathBuf};

/// The size limit of a script, and of each file that it names.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Text output abbreviates longer values. JSON has them in full.
const SHOWN_BYTES_MAX: usize = 200;
/// The most printed lines of one step that are kept. The last ones say most about a failure.
const PRINTS_MAX: usize = 100;

thread_local! {
    /// What the plugin has printed since the last step.
    static PRINTS: RefCell<VecDeque<String>> = RefCell::default();
}

/// `mks plugin play`
#[derive(Clone, Debug, Args)]
#[command(after_help = "A script has one step in each line, among the replicas A to E:
  A applies add red      an operation of a data type; also \"quoted\", x'00ff' or @FILE
  A writes milk          a value for a resolver; or: A deletes
  A -> B                 B receives all that A has; or: A -> B, lost
  message 1 -> C         the first message arrives late, or again
  ask count              the question for all later views of a data type
  B shows red            the command fails unless a client reads this at B")]
pub(crate) struct PlayArgs {
    /// File of the component: a resolver or a data type
    file: PathBuf,
    /// File of the script, or - for stdin
    script: PathBuf,
    #[command(flatten)]
    parameters: ParameterArgs,
}

/// Keeps a line that the plugin prints, for the report of the current step.
pub(super) fn keep_print(line: &str) {
    PRINTS.with_borrow_mut(|prints| {
        prints.push_back(line.to_owned());
        if prints.len() > PRINTS_MAX {
            prints.pop_front();
            prints[0] = "(earlier lines are omitted)".to_owned();
        }
    });
}

fn take_prints() -> Vec<String> {
    PRINTS.take().into()
}

pub(super) fn play(args: &PlayArgs, output: &Output) -> Result<(), Failure> {
    let name = file::name(&args.script);
    let text = read_script(&args.script).with_context(|| format!("the script {name} can't be read"))?;
    let folder = args.script.parent().unwrap_or(Path::new(""));
    let read_file = |path: &str| {
        let path = folder.join(path);
        read_file(&path).map_err(|error| format!("{} can't be read: {error}", path.display()))
    };
    let loaded = load(&args.file, &args.parameters)?;
    let (plugin, source) = (&loaded.plugin, &loaded.source);
    take_prints();
    let mut report =
        Report { output, steps: Vec::new(), exchange: Vec::new(), unexpected: Vec::new(), printed: Ok(()) };
    match run(plugin, &Script { text: &text, read_file: &read_file }, |played| report.add(played)) {
        Some(Ok(violation)) => report.finish(&name, violation.as_ref()),
        Some(Err(error)) => Err(Failure::Usage(format!("{name}, {error}. Nothing was played"))),
        None if matches!(plugin, Plugin::Inspector(_)) => Err(Failure::Usage(format!(
            "{source} is an inspector, which has no replicas; try it with `mks plugin check --values`"
        ))),
        None => {
            Err(Failure::Usage(format!("{source} is a storage plugin, which has no replicas; use `mks plugin check`")))
        }
    }
}

/// Plays a script. Returns `None` for an inspector or a storage plugin.
fn run(
    plugin: &Plugin,
    script: &Script<'_>,
    report: impl FnMut(Played),
) -> Option<Result<Option<Violation>, ScriptError>> {
    match plugin {
        Plugin::Resolver(resolver) => Some(check::play_resolver(resolver, script, report)),
        Plugin::DataType(data_type) => Some(check::play_data_type(data_type, script, report)),
        Plugin::Inspector(_) | Plugin::Adapter(_) | Plugin::Engine(_) => None,
    }
}

/// Writes a counterexample as a script beside the file `component`. Returns its path, or `None` for a storage plugin.
///
/// # Errors
/// If the script would not show the failure, or can't be written.
pub(super) fn save(plugin: &Plugin, broken: &Broken, component: &Path) -> anyhow::Result<Option<PathBuf>> {
    let Broken { law, history, .. } = broken;
    let text =
        format!("# This history breaks the law of {law}. The next failed check overwrites this file.\n{history}");
    let script = Script { text: &text, read_file: &|_| Err("a counterexample names no files".to_owned()) };
    let Some(played) = run(plugin, &script, drop) else { return Ok(None) };
    ensure!(played?.is_some(), "the history does not fail alone, so the failure depends on earlier calls or on time");
    let is_file = !file::is_stdin(component) && component.is_file() && !component.starts_with("/dev");
    let path = if is_file { component } else { Path::new("plugin") }.with_extension("failed.txt");
    state_file::replace(&path, text.as_bytes())?;
    Ok(Some(path))
}

fn read_script(path: &Path) -> anyhow::Result<String> {
    let bytes = if file::is_stdin(path) { read_bounded(std::io::stdin()) } else { read_file(path) }?;
    ensure!(!bytes.starts_with(b"\0asm"), "it is WebAssembly; name the component first, and then the script");
    String::from_utf8(bytes).map_err(|error| {
        let line = error.as_bytes()[..error.utf8_error().valid_up_to()].split(|byte| *byte == b'\n').count();
        anyhow!("line {line} is not UTF-8. Save the file as UTF-8, and write other bytes as x'00ff'")
    })
}

fn read_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    read_bounded(std::fs::File::open(path)?)
}

fn read_bounded(input: impl Read) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(bytes.len() as u64 <= FILE_BYTES_MAX, "it has more than {} MiB", FILE_BYTES_MAX >> 20);
    Ok(bytes)
}

/// Prints steps as they are played, or collects them for one JSON result.
struct Report<'a> {
    output: &'a Output,
    steps: Vec<Value>,
    /// The steps of the final exchange, which are shown only if a law is broken.
    exchange: Vec<Step>,
    /// The numbers of the lines whose `shows` does not hold.
    unexpected: Vec<usize>,
    /// The first failure to write to stdout.
    printed: Result<(), Failure>,
}

impl Report<'_> {
    fn add(&mut self, played: Played) {
        let step = Step { played, prints: take_prints() };
        let Some(line) = step.played.line else { return self.exchange.push(step) };
        if let Outcome::Unexpected(_) = step.played.outcome {
            self.unexpected.push(line);
        }
        self.show(&step);
    }

    fn show(&mut self, step: &Step) {
        if self.output.is_json() {
            self.steps.push(step.json());
        } else if self.printed.is_ok() {
            self.printed = self.output.raw(step.text().as_bytes());
        }
    }

    fn finish(mut self, script: &str, violation: Option<&Violation>) -> Result<(), Failure> {
        let (laws, text) = match violation {
            None => (json!({ "kept": true }), "this history breaks no law".to_owned()),
            Some(Violation { law, reason }) => {
                std::mem::take(&mut self.exchange).iter().for_each(|step| self.show(step));
                let json = json!({ "kept": false, "law": law.name(), "says": law.says(), "reason": reason, "advice": law.advice() });
                (json, format!("the law of {law} is broken: {}\n  => {reason}\nhint: {}", law.says(), law.advice()))
            }
        };
        self.printed?;
        self.output.result(&json!({ "steps": self.steps, "failed_lines": self.unexpected, "laws": laws }), |_| text)?;
        match (self.unexpected.first(), violation) {
            (Some(line), _) => Err(anyhow!("{script}, line {line}: the replica shows something else").into()),
            (None, Some(Violation { law, .. })) => {
                Err(anyhow!("the plugin breaks the law of {law} in {script}").into())
            }
            (None, None) => Ok(()),
        }
    }
}

/// A played step, and what the plugin printed during it.
struct Step {
    played: Played,
    prints: Vec<String>,
}

impl Step {
    fn text(&self) -> String {
        let Played { line, text, outcome, views } = &self.played;
        let line = line.map_or("end".to_owned(), |line| line.to_string());
        let more = if text.chars().count() > SHOWN_BYTES_MAX { ".." } else { "" };
        let mut lines = vec![format!("{line:>3}  {text:.SHOWN_BYTES_MAX$}{more}")];
        lines.extend(self.prints.iter().flat_map(|print| print.lines()).map(|print| format!("prints: {print}")));
        lines.extend(match outcome {
            Outcome::Done => None,
            Outcome::Replied(reply) => Some(format!("reply: {}", abbreviated(reply, SHOWN_BYTES_MAX))),
            Outcome::Refused(reason) => Some(format!("REFUSED: {reason}")),
            Outcome::Expected => Some("ok".to_owned()),
            Outcome::Unexpected(view) => Some(format!("FAILED: it shows {}", view_text(view))),
            Outcome::Failed(reason) => Some(format!("FAILED: {reason}")),
        });
        if matches!(outcome, Outcome::Done | Outcome::Replied(_) | Outcome::Refused(_)) {
            lines.extend(views.iter().map(|(replica, view)| format!("{replica}: {}", view_text(view))));
        }
        lines.join("\n       ") + "\n"
    }

    fn json(&self) -> Value {
        let Played { line, text, outcome, views } = &self.played;
        let views: Value = views.iter().map(|(replica, view)| (replica.to_string(), view_json(view))).collect();
        let mut step = json!({ "line": line, "step": text, "prints": self.prints, "views": views });
        match outcome {
            Outcome::Done => {}
            Outcome::Replied(reply) => step["reply"] = value_json(reply),
            Outcome::Refused(reason) => step["refused"] = json!(reason),
            Outcome::Expected | Outcome::Unexpected(_) => step["holds"] = json!(*outcome == Outcome::Expected),
            Outcome::Failed(reason) => step["failed"] = json!(reason),
        }
        step
    }
}

fn view_text(view: &View) -> String {
    match view.as_deref() {
        Ok([]) => "nothing".to_owned(),
        Ok([value]) => unquoted_json(value).map_or_else(|| abbreviated(value, SHOWN_BYTES_MAX), str::to_owned),
        Ok(values) => values.iter().map(|value| abbreviated(value, SHOWN_BYTES_MAX)).collect::<Vec<_>>().join(", "),
        Err(reason) => format!("no answer, as the question is refused: {reason}"),
    }
}

/// Returns a short line of JSON as it is, because escaped quotes are hard to read. A script accepts that form too.
fn unquoted_json(value: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(value).ok().filter(|text| text.len() <= SHOWN_BYTES_MAX)?;
    (text.starts_with(['{', '[']) && text.ends_with(['}', ']']) && !text.contains(char::is_control)).then_some(text)
}

fn view_json(view: &View) -> Value {
    match view {
        Ok(values) => json!({ "values": values.iter().map(|value| value_json(value)).collect::<Value>() }),
        Err(reason) => json!({ "refused": reason }),
    }
}

fn value_json(value: &[u8]) -> Value {
    json!({ "value": std::str::from_utf8(value).ok(), "value_base64": STANDARD.encode(value) })
}
