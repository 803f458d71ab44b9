//! Lists the public surface of the command line: commands, arguments and defaults.

use super::Lines;
use clap::{Arg, Command};

pub(super) fn lines() -> Lines {
    let mut mks = mks_cli::command_tree();
    mks.build();
    let mut lines = Lines::new();
    command("mks", &mks, &mut lines);
    lines
}

fn command(path: &str, command: &Command, lines: &mut Lines) {
    lines.insert(path.to_owned());
    let is_root = path == "mks";
    // List global options only once, under the root command.
    let known = |arg: &&Arg| !arg.get_id().as_str().starts_with("test_") && (is_root || !arg.is_global_set());
    let own: Vec<&Arg> = command.get_arguments().filter(known).collect();
    let listed = own.iter().filter(|arg| !arg.is_hide_set());
    listed.for_each(|arg| argument(path, arg, lines));
    // An argument that becomes required breaks every script that omits it.
    let needed: Vec<&str> = own.iter().filter(|arg| arg.is_required_set()).map(|arg| arg.get_id().as_str()).collect();
    lines.insert(format!("{path}, needs: {}", if needed.is_empty() { "nothing".into() } else { needed.join(" ") }));
    for alias in command.get_visible_aliases() {
        lines.insert(format!("{path}, alias {alias}"));
    }
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set() && inner.get_name() != "help") {
        self::command(&format!("{path} {}", inner.get_name()), inner, lines);
    }
}

fn argument(path: &str, arg: &Arg, lines: &mut Lines) {
    let takes = arg.get_num_args().expect("the command is built").takes_values();
    let name = match (arg.get_long(), arg.get_index()) {
        (Some(long), _) if takes => format!("{path} --{long} VALUE"),
        (Some(long), _) => format!("{path} --{long}"),
        (None, Some(index)) => format!("{path}, argument {index} is {}", arg.get_id()),
        (None, None) => panic!("{path}: {} has neither a name nor a position", arg.get_id()),
    };
    for short in arg.get_short_and_visible_aliases().unwrap_or_default() {
        lines.insert(format!("{name}, or -{short}"));
    }
    for alias in arg.get_visible_aliases().unwrap_or_default() {
        lines.insert(format!("{name}, or --{alias}"));
    }
    if takes {
        for value in arg.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
            lines.insert(format!("{name}, may be {}", value.get_name()));
        }
        let defaults: Vec<_> = arg.get_default_values().iter().map(|value| value.display().to_string()).collect();
        if !defaults.is_empty() {
            lines.insert(format!("{name}, default {:?}", defaults.join(",")));
        }
        if let Some(delimiter) = arg.get_value_delimiter() {
            lines.insert(format!("{name}, several with {delimiter:?}"));
        }
    }
    if let Some(variable) = arg.get_env() {
        lines.insert(format!("{name}, from {}", variable.display()));
    }
    lines.insert(name);
}
