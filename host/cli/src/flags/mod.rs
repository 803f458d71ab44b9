//! Rules for the arguments of all commands, which clap's attributes can't state once for the whole tree.

mod given;
mod empty;
mod unread;
mod keyspace;
mod help;

pub(crate) use given::Invocation;
pub(crate) use keyspace::VARIABLE as KEYSPACE_VARIABLE;

use crate::ui::failure::Failure;
use clap::builder::{PathBufValueParser, TypedValueParser as _, ValueParser};
use clap::{Arg, ArgMatches, Command};
use keyspace::DefaultKeyspace;
use std::path::PathBuf;

/// The tree of commands that parses the command line. Each command's help shows only the flags that it reads.
pub(crate) fn for_parsing(root: Command) -> Command {
    // Scripts pass the same global flags to every command, so they parse everywhere.
    let root = with_other_names(copy_global_flags(root, |flag| Some(flag.hide(true))));
    help::groups::add(map_commands(root, "", &help::examples::add))
}

/// Parses the arguments of this process with the tree that `tree` builds. Exits after an error or the help.
pub(crate) fn parse(tree: fn() -> Command) -> (Command, ArgMatches) {
    let parse_with = |mut root: Command| {
        let matches = root.get_matches_mut();
        (root, matches)
    };
    let (root, matches) = parse_with(tree());
    match DefaultKeyspace::of(&matches).map(DefaultKeyspace::into_setter) {
        Some(set_default) => parse_with(map_commands(tree(), "", &|command, _| command.mut_args(&set_default))),
        None => (root, matches),
    }
}

/// The tree of commands for completion scripts, whose generators would offer hidden flags too.
pub(crate) fn for_completion(root: Command) -> Command {
    let with_local_flags = |command: Command| command.mut_args(|flag| flag.global(false));
    with_other_names(map_commands(copy_global_flags(root, |_| None), "", &|command, _| with_local_flags(command)))
}

/// Adds the aliases, and the other ways to name a keyspace.
fn with_other_names(root: Command) -> Command {
    let add = |command: Command, name: &str| {
        command.visible_aliases(help::aliases::of(name)).mut_args(keyspace::with_short_name)
    };
    keyspace::with_leading_flag(map_commands(root, "", &add))
}

/// Copies the global flags to each command. `if_unread` decides about those that the command does not read.
fn copy_global_flags(root: Command, if_unread: fn(Arg) -> Option<Arg>) -> Command {
    let globals: Vec<Arg> = root.get_arguments().cloned().collect();
    map_commands(root, "", &|mut command, name| {
        let is_read = |flag: &Arg| unread::is_read(name, flag.get_id().as_str());
        command = command.mut_args(|flag| if is_read(&flag) { flag } else { flag.hide(true) });
        if !name.is_empty() {
            let copies = globals.iter().cloned();
            command = command.args(copies.filter_map(|flag| if is_read(&flag) { Some(flag) } else { if_unread(flag) }));
        }
        command.mut_args(with_path_parser)
    })
}

/// Changes a command and all below it. `change` gets each one's full name, such as `backup list`.
fn map_commands(command: Command, name: &str, change: &dyn Fn(Command, &str) -> Command) -> Command {
    change(command, name).mut_subcommands(|inner| {
        let name = format!("{name} {}", inner.get_name());
        map_commands(inner, name.trim_start(), change)
    })
}

fn with_path_parser(argument: Arg) -> Arg {
    // The variables of credentials are set for all commands, so only a command that reads them resolves them.
    let is_shared_variable = argument.is_global_set() && argument.get_env().is_some();
    if is_shared_variable || argument.get_value_parser().type_id() != ValueParser::path_buf().type_id() {
        return argument;
    }
    argument.value_parser(PathBufValueParser::new().try_map(|path: PathBuf| mks_format::path::resolve(&path)))
}

impl Invocation<'_> {
    /// Whether the command reads the flag with this id.
    pub(crate) fn reads(&self, flag: &str) -> bool {
        unread::is_read(&self.name, flag)
    }

    /// Refuses arguments that the command would misread. Returns a remark if `MKS_KEYSPACE` may surprise the user.
    pub(crate) fn check(&self) -> Result<Option<String>, Failure> {
        empty::check(self)?;
        unread::check(self)?;
        DefaultKeyspace::of(self.root).map_or(Ok(None), |keyspace| keyspace.check(self))
    }
}
