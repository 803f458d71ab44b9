//! The other names of commands and flags.

use clap::{Arg, Command};

/// The aliases of the command with this full name, such as `keyspace list`.
pub(super) fn of(name: &str) -> &'static [&'static str] {
    match name.split_once(' ').unwrap_or(("", name)) {
        ("", "list") => &["ls", "scan"],
        ("", "keyspace") => &["ks"],
        (_, "list") => &["ls"],
        (_, "show") => &["describe"],
        (_, "del" | "drop" | "remove") => &["delete", "rm"],
        (_, "delete") => &["remove", "rm"],
        (_, "rm") => &["remove"],
        _ => &[],
    }
}

pub(in crate::flags) fn add(command: Command, name: &str) -> Command {
    command.visible_aliases(of(name)).mut_args(with_alias)
}

fn with_alias(flag: Arg) -> Arg {
    match flag.get_long() {
        Some("ttl") => flag.alias("lifetime"),
        Some("lifetime") => flag.alias("ttl"),
        Some("datatype") => flag.alias("data-type"),
        _ => flag,
    }
}
