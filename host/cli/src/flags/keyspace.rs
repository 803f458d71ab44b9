//! `-k`, and the two ways to replace the keyspace `default`: `MKS_KEYSPACE`, and `--keyspace` before the command.
//!
//! Both apply only to a flag `--keyspace` that has a default. So they never narrow a backup or a restore.

use super::given::Invocation;
use crate::ui::failure::Failure;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, value_parser};
use std::ffi::OsString;

pub(crate) const VARIABLE: &str = "MKS_KEYSPACE";
/// The id of the flag after the command.
const FLAG: &str = "keyspace";
/// The id of the flag before the command.
const LEADING_FLAG: &str = "default_keyspace";

pub(super) fn with_leading_flag(root: Command) -> Command {
    let flag = Arg::new(LEADING_FLAG).short('k').long(FLAG).env(VARIABLE).value_name("NAME");
    root.arg(flag.value_parser(value_parser!(OsString)).help("Keyspace for the commands that would use `default`"))
}

pub(super) fn with_short_name(flag: Arg) -> Arg {
    if has_default(&flag) {
        let help = format!("{} [env: {VARIABLE}]", flag.get_help().cloned().unwrap_or_default());
        return flag.short('k').help(help);
    }
    if flag.get_id() == FLAG { flag.short('k') } else { flag }
}

fn has_default(flag: &Arg) -> bool {
    flag.get_id() == FLAG && !flag.get_default_values().is_empty()
}

/// The keyspace that the user has chosen instead of `default`.
#[derive(Debug)]
pub(super) struct DefaultKeyspace {
    name: String,
    is_variable: bool,
}

impl DefaultKeyspace {
    pub(super) fn of(root: &ArgMatches) -> Option<Self> {
        let name = root.get_one::<OsString>(LEADING_FLAG)?.to_string_lossy().into_owned();
        Some(Self { name, is_variable: root.value_source(LEADING_FLAG) == Some(ValueSource::EnvVariable) })
    }

    /// Returns a function that makes this keyspace the default of a flag `--keyspace`.
    pub(super) fn into_setter(self) -> impl Fn(Arg) -> Arg {
        let name: &'static str = self.name.leak();
        move |flag| if has_default(&flag) { flag.default_value(name) } else { flag }
    }

    /// Refuses a choice that the command would misread. Returns a remark where a forgotten variable matters most.
    pub(super) fn check(&self, invocation: &Invocation<'_>) -> Result<Option<String>, Failure> {
        let command = invocation.name.as_str();
        let flag = invocation.command.get_arguments().find(|flag| flag.get_id() == FLAG);
        let flag = if flag.is_some() && command == "ring" && !invocation.has("key") { None } else { flag };
        let refuse = |cause: String, remedy: &str| Err(Failure::Usage(format!("{cause}. Nothing was done; {remedy}")));
        match (flag.map(has_default), self.is_variable) {
            (Some(_), _) if invocation.has(FLAG) => Ok(None),
            (None, true) => Ok(None),
            (None, false) => refuse(format!("`mks {command}` takes no --keyspace"), "leave it out"),
            (Some(false), true) => Ok(Some(format!("mks: {VARIABLE} has no effect on `mks {command}`"))),
            (Some(false), false) => {
                refuse(format!("`mks {command}` has no default keyspace"), "put --keyspace after the command")
            }
            (Some(true), true) if self.name.is_empty() => {
                refuse(format!("{VARIABLE} is empty"), "give it a value, or unset it")
            }
            (Some(true), false) if self.name.is_empty() => {
                refuse("--keyspace is empty, perhaps from an unset variable".to_owned(), "give it a value")
            }
            (Some(true), true) if changes_many_keys(invocation) => {
                Ok(Some(format!("mks: the keyspace is {}, from {VARIABLE}", self.name)))
            }
            (Some(true), _) => Ok(None),
        }
    }
}

fn changes_many_keys(invocation: &Invocation<'_>) -> bool {
    match invocation.name.as_str() {
        "del" => ["all", "prefix", "start", "end"].iter().any(|flag| invocation.has(flag)),
        command => ["import", "batch", "bench"].contains(&command),
    }
}
