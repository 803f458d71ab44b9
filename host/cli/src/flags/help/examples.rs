//! Adds the lines of `examples.txt` to the help of the commands with whose names they begin.

use clap::Command;
use std::sync::LazyLock;

static EXAMPLES: LazyLock<Vec<&str>> = LazyLock::new(|| include_str!("examples.txt").lines().collect());
/// The commands whose first examples are in `mks --help`.
const FIRST_STEPS: [&str; 4] = ["demo", "put", "get", "help"];

/// The examples of the command with this full name.
fn of(name: &str) -> impl Iterator<Item = &'static str> + use<> {
    let command = format!("mks {name}");
    let is_whole_word = |rest: &str| rest.is_empty() || rest.starts_with(' ');
    EXAMPLES.iter().copied().filter(move |line| line.strip_prefix(&command).is_some_and(is_whole_word))
}

pub(in crate::flags) fn add(command: Command, name: &str) -> Command {
    let lines: Vec<_> = if name.is_empty() {
        FIRST_STEPS.iter().filter_map(|name| of(name).next()).collect()
    } else if command.has_subcommands() {
        command.get_subcommands().filter_map(|inner| of(&format!("{name} {}", inner.get_name())).next()).collect()
    } else {
        of(name).collect()
    };
    let style = *command.get_styles().get_header();
    let notes = command.get_after_help().map(|notes| format!("\n\n{notes}")).unwrap_or_default();
    command.after_help(format!("{style}Examples:{style:#}\n  {}{notes}", lines.join("\n  ")))
}
