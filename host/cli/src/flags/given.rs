//! Finds the command and the arguments that the user has typed.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use std::ffi::OsStr;

/// The innermost command of a parsed command line.
#[derive(Debug)]
pub(crate) struct Invocation<'a> {
    /// The full name of the command, such as `backup list`.
    pub(super) name: String,
    pub(super) command: &'a Command,
    pub(super) matches: &'a ArgMatches,
    /// The arguments before the command.
    pub(super) root: &'a ArgMatches,
}

impl<'a> Invocation<'a> {
    pub(crate) fn new(mut command: &'a Command, root: &'a ArgMatches) -> Self {
        let mut matches = root;
        let mut words = Vec::new();
        while let Some((word, inner)) = matches.subcommand() {
            command = command.find_subcommand(word).expect("clap has matched it");
            matches = inner;
            words.push(word);
        }
        Self { name: words.join(" "), command, matches, root }
    }

    /// The arguments on the command line. Defaults and environment variables do not count.
    pub(super) fn given(&self) -> impl Iterator<Item = &'a Arg> {
        self.command.get_arguments().filter(|argument| self.has(argument.get_id().as_str()))
    }

    pub(crate) fn has(&self, id: &str) -> bool {
        self.matches.value_source(id) == Some(ValueSource::CommandLine)
    }

    pub(super) fn has_value(&self, id: &str, value: &str) -> bool {
        self.matches.get_raw(id).into_iter().flatten().any(|given| given == OsStr::new(value))
    }
}

/// Names an argument as the help does: `--keyspace` or `NAME`.
pub(super) fn label(argument: &Arg) -> String {
    argument.get_long().map_or_else(|| argument.get_id().as_str().to_uppercase(), |long| format!("--{long}"))
}
