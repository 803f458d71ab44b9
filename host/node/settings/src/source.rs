//! Merges the configuration from file, environment and flags, and tracks the origin of each setting for error messages.

use super::Config;
use super::complaint::Complaint;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use toml::de::{DeTable, DeValue};

/// Environment variables that are settings start with this prefix and contain `__`, as in `MKS_NODE__ID`.
const ENV_PREFIX: &str = "MKS_";

/// The sources of a configuration, from the lowest to the highest precedence.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The TOML file, if there is one.
    pub file: Option<PathBuf>,
    /// The process's environment variables. Variables that are not settings of this node are ignored.
    pub environment: Vec<(String, String)>,
    /// The command-line flags. A later one overrides an earlier one.
    pub flags: Vec<Flag>,
}

/// A command-line flag that overrides a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flag {
    /// The flag as the operator typed it, such as `--data-dir`.
    pub name: String,
    /// The setting, such as `node.data_dir`.
    pub field: String,
    /// The setting's value as text. The items of a list are separated by commas.
    pub value: String,
}

/// An invalid configuration. It is displayed with one problem per line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The problems found in the node's configuration. There is at least one.
    pub problems: Vec<Problem>,
}

/// An error in one setting of the node's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Where the setting came from: `mks.toml:12`, `environment variable MKS_NODE__ID` or `--id`. Empty if it was not
    /// set.
    pub origin: String,
    /// The name of the setting and what is wrong with it.
    pub reason: String,
}

impl std::error::Error for ConfigError {}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the configuration is wrong, the node was not started:")?;
        self.problems.iter().try_for_each(|problem| write!(f, "\n  {problem}"))
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let colon = if self.origin.is_empty() { "" } else { ": " };
        write!(f, "{}{colon}{}", self.origin, self.reason)
    }
}

impl ConfigError {
    fn one(origin: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { problems: vec![Problem { origin: origin.into(), reason: reason.into() }] }
    }
}

impl Config {
    /// Merges all sources and validates the result.
    ///
    /// # Errors
    /// Every invalid setting with its origin: unknown, of the wrong type, out of range, or in conflict with another.
    pub fn load(sources: &Sources) -> Result<Self, ConfigError> {
        Self::read(sources, |_| Vec::new())
    }

    /// Loads the configuration of a node that is about to open its ports.
    ///
    /// # Errors
    /// Those of [`Self::load`], and ports that other machines could use without TLS.
    pub fn load_to_start(sources: &Sources) -> Result<Self, ConfigError> {
        Self::read(sources, Self::plain_port_complaints)
    }

    /// Loads the configuration like [`Self::load_to_start`]. Also reads the key files and checks the data directory,
    /// without creating any file.
    ///
    /// # Errors
    /// If a setting is invalid, or if a file or directory that the configuration names is unusable.
    pub fn check(sources: &Sources) -> Result<Self, ConfigError> {
        Self::read(sources, |config| [config.plain_port_complaints(), config.file_complaints()].concat())
    }

    fn read(sources: &Sources, extra_checks: fn(&Self) -> Vec<Complaint>) -> Result<Self, ConfigError> {
        let read = || -> Result<Self, ConfigError> {
            let mut layers = Layers::default();
            if let Some(path) = &sources.file {
                let name = path.display().to_string();
                let text = mks_format::text::read(path)
                    .map_err(|error| ConfigError::one(&name, format!("can't be read ({error})")))?;
                layers.add_file(&name, &text)?;
            }
            for (name, value) in &sources.environment {
                if let Some(field) = field_of_variable(name) {
                    layers.set(&format!("environment variable {name}"), &field, value)?;
                }
            }
            for Flag { name, field, value } in &sources.flags {
                layers.set(name, field, value)?;
            }
            layers.finish(extra_checks)
        };
        // A misspelled variable may be why a setting is missing, so both are reported.
        let misspelled = sources.misspelled();
        match read() {
            Ok(config) if misspelled.is_empty() => Ok(config),
            Ok(_) => Err(ConfigError { problems: misspelled }),
            Err(mut error) => {
                error.problems.extend(misspelled);
                Err(error)
            }
        }
    }

    /// Parses and validates the text of a configuration file. Errors use `name` as the file name.
    ///
    /// # Errors
    /// Those of [`Self::load`].
    pub fn of_text(name: &str, text: &str) -> Result<Self, ConfigError> {
        let mut layers = Layers::default();
        layers.add_file(name, text)?;
        layers.finish(|_| Vec::new())
    }
}

impl Sources {
    /// Reports environment variables that lack an underscore, such as `MKS_NODE_ID` for
    /// `MKS_NODE__ID`.
    fn misspelled(&self) -> Vec<Problem> {
        let is_set = |name: &str| self.environment.iter().any(|(other, _)| other == name);
        let meant = |name: &str| {
            let underscores = name.match_indices('_').map(|(at, _)| at).filter(|at| *at >= ENV_PREFIX.len());
            let doubled = underscores.map(|at| format!("{}_{}", &name[..at], &name[at..]));
            let mut settings = doubled.filter_map(|name| field_of_variable(&name).map(|field| (name, field)));
            settings.find(|(_, field)| is_setting(field))
        };
        let ignored = self.environment.iter().filter(|(name, _)| field_of_variable(name).is_none());
        ignored
            .filter_map(|(name, _)| {
                let (variable, field) = meant(name).filter(|(variable, _)| !is_set(variable))?;
                let reason = format!("has no effect; {field} is set by {variable}, with two underscores");
                Some(Problem { origin: format!("environment variable {name}"), reason })
            })
            .collect()
    }
}

/// Whether `field` is the name of a setting. The check deserializes a configuration with a dummy value for `field`.
/// Only serde's "unknown field" error means that the setting does not exist.
fn is_setting(field: &str) -> bool {
    let mut table = toml::Table::new();
    insert(&mut table, field, toml::Value::Table(toml::Table::new()))
        && table.try_into::<Config>().err().is_none_or(|error| !error.message().starts_with("unknown field"))
}

/// Maps an environment variable to its setting: `MKS_NODE__ID` gives `node.id`. Names without `__`, such as `MKS_ADDR`,
/// give `None`.
fn field_of_variable(name: &str) -> Option<String> {
    let rest = name.strip_prefix(ENV_PREFIX)?;
    rest.contains("__").then(|| rest.to_lowercase().replace("__", "."))
}

/// The configuration merged so far from the file, the environment and the flags. `config` is the deserialized `table`.
#[derive(Default)]
struct Layers {
    table: toml::Table,
    config: Config,
    /// For each setting, the config file, environment variable or command-line flag that last set it.
    origins: BTreeMap<String, String>,
}

impl Layers {
    fn add_file(&mut self, name: &str, text: &str) -> Result<(), ConfigError> {
        let blame = |error: &toml::de::Error| {
            let line = error.span().map_or_else(String::new, |span| format!(":{}", line_of(text, span.start)));
            let odd = error.span().and_then(|span| odd_character(text, span.start)).unwrap_or_default();
            ConfigError::one(format!("{name}{line}"), one_line(error.message()) + &odd)
        };
        self.config = toml::from_str(text).map_err(|error| blame(&error))?;
        self.table = toml::from_str(text).map_err(|error| blame(&error))?;
        let spanned = DeTable::parse(text).map_err(|error| blame(&error))?;
        for (section, value) in spanned.get_ref() {
            let DeValue::Table(fields) = value.get_ref() else { continue };
            for field in fields.keys() {
                let line = line_of(text, field.span().start);
                let field = format!("{}.{}", section.get_ref(), field.get_ref());
                self.origins.insert(field, format!("{name}:{line}"));
            }
        }
        Ok(())
    }

    /// Sets one setting from text. The setting's type is unknown here, so three readings are tried: a TOML value, a
    /// string, and a comma-separated list. If none fits, the first error is returned.
    fn set(&mut self, origin: &str, field: &str, text: &str) -> Result<(), ConfigError> {
        let mut first_error: Option<toml::de::Error> = None;
        for value in candidates(text) {
            let mut table = self.table.clone();
            if !insert(&mut table, field, value) {
                return Err(ConfigError::one(
                    origin,
                    format!("sets {field:?}, which is not a setting (section.field)"),
                ));
            }
            match table.clone().try_into() {
                Ok(config) => {
                    self.table = table;
                    self.config = config;
                    self.origins.insert(field.to_owned(), origin.to_owned());
                    return Ok(());
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        let reason = first_error.map_or_else(String::new, |error| one_line(error.message()));
        // Leave the value of an invalid `cluster.*` setting out of the error message. It may be the secret cluster key,
        // under a misspelled name or with a typo.
        let shown = if field.starts_with("cluster.") { String::new() } else { format!(" = {text:?}") };
        Err(ConfigError::one(origin, format!("{field}{shown}: {reason}")))
    }

    /// Validates the merged configuration. If it is valid, also runs the caller's `extra_checks`, such as checks of
    /// files.
    fn finish(mut self, extra_checks: fn(&Config) -> Vec<Complaint>) -> Result<Config, ConfigError> {
        let mut complaints = self.config.resolve_paths();
        if complaints.is_empty() {
            complaints = self.config.complaints();
        }
        if complaints.is_empty() {
            complaints = extra_checks(&self.config);
        }
        let problems: Vec<_> = complaints
            .into_iter()
            .map(|(fields, reason)| {
                let set = fields.iter().find_map(|field| self.origins.get(*field));
                Problem { origin: set.cloned().unwrap_or_default(), reason: format!("{} {reason}", fields[0]) }
            })
            .collect();
        if problems.is_empty() { Ok(self.config) } else { Err(ConfigError { problems }) }
    }
}

fn candidates(text: &str) -> Vec<toml::Value> {
    let mut out = Vec::with_capacity(3);
    // Parse the text of an environment variable or a flag as one TOML value. Reject extra TOML keys, so that a newline
    // in the text can't inject a second config setting.
    if let Ok(mut table) = toml::from_str::<toml::Table>(&format!("value = {text}"))
        && table.len() == 1
        && let Some(value) = table.remove("value")
    {
        out.push(value);
    }
    out.push(toml::Value::String(text.to_owned()));
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    out.push(toml::Value::Array(items.map(|item| toml::Value::String(item.to_owned())).collect()));
    out
}

/// Inserts `value` at a dotted path. Returns false if the path has no dot, or leads through a value that is not a
/// table.
fn insert(table: &mut toml::Table, path: &str, value: toml::Value) -> bool {
    let Some((sections, field)) = path.rsplit_once('.') else { return false };
    let mut at = table;
    for section in sections.split('.') {
        let entry = at.entry(section).or_insert_with(|| toml::Value::Table(toml::Table::new()));
        let Some(inner) = entry.as_table_mut() else { return false };
        at = inner;
    }
    at.insert(field.to_owned(), value);
    true
}

fn line_of(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}

/// Names a character of word processors and web pages in the line at `offset`. It looks like one that TOML needs.
fn odd_character(text: &str, offset: usize) -> Option<String> {
    let line = text.lines().nth(line_of(text, offset) - 1)?;
    let name = line.chars().take_while(|character| *character != '#').find_map(|character| match character {
        '“' | '”' | '„' | '‘' | '’' => Some("a typographic quote"),
        '\u{200b}' => Some("an invisible character"),
        _ if character.is_whitespace() && !character.is_ascii() => Some("a no-break space"),
        _ => None,
    })?;
    Some(format!("; the line has {name}, so type it again"))
}

/// Joins the lines of serde's message, and replaces the names of Rust's types.
fn one_line(message: &str) -> String {
    let message = message.trim().replace('\n', "; ");
    match message.rsplit_once("expected ") {
        Some((start, "u8")) => format!("{start}expected a whole number from 0 to 255"),
        Some((start, "u32")) => format!("{start}expected a whole number from 0 to {}", u32::MAX),
        Some((start, "u64" | "usize")) => format!("{start}expected a whole number, without a sign, a unit or quotes"),
        Some((start, "a sequence")) => format!("{start}expected a list, as in [\"a\", \"b\"]"),
        _ => message,
    }
}
