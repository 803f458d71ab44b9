//! Where settings come from, layer over layer, and who is to blame for each.

use super::Config;
use super::complaint::Complaint;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use toml::de::{DeTable, DeValue};

/// Environment variables that set something start with this and contain `__`: `MKS_NODE__ID`.
const ENV_PREFIX: &str = "MKS_";

/// Settings that had another name in an earlier release. The earlier name still works: it comes first here.
pub const RENAMED: [(&str, &str); 5] = [
    ("cluster.expect", "cluster.initial_nodes"),
    ("storage.earlier", "storage.previous_adapters"),
    ("limits.early_messages_max", "limits.future_epoch_messages_max"),
    ("limits.lingering_max", "limits.late_replies_max"),
    ("limits.seals", "limits.tombstone_gc"),
];

/// The layers of a configuration, lowest first.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The TOML file, if there is one.
    pub file: Option<PathBuf>,
    /// Environment variables; those of other programs are ignored.
    pub environment: Vec<(String, String)>,
    /// Flags of the command line, in order.
    pub flags: Vec<Flag>,
}

/// One flag that sets something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flag {
    /// As the operator typed it: `--data-dir`.
    pub name: String,
    /// What it sets: `node.data_dir`.
    pub field: String,
    /// To what. A list is written with commas.
    pub value: String,
}

/// Why a node does not start. One problem per line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// At least one.
    pub problems: Vec<Problem>,
}

/// One wrong setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// `mks.toml:12`, `environment variable MKS_NODE__ID`, `--id`, or empty where nobody set it.
    pub origin: String,
    /// What is wrong with what.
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
    /// Reads all layers and checks the result.
    ///
    /// # Errors
    /// Every wrong setting with its origin: unknown, of the wrong type, out of range, or at odds with another.
    pub fn load(sources: &Sources) -> Result<Self, ConfigError> {
        Self::read(sources, |_| Vec::new())
    }

    /// Does what [`Self::load`] does, and also reads the keys and looks at the data directory. Makes nothing.
    ///
    /// # Errors
    /// As of [`Self::load`], and what would end a start before it has opened the store.
    pub fn check(sources: &Sources) -> Result<Self, ConfigError> {
        Self::read(sources, Self::file_complaints)
    }

    fn read(sources: &Sources, look: fn(&Self) -> Vec<Complaint>) -> Result<Self, ConfigError> {
        let read = || {
            let mut layers = Layers::default();
            if let Some(path) = &sources.file {
                let name = path.display().to_string();
                let text = std::fs::read_to_string(path)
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
            layers.finish(look)
        };
        // A variable that was ignored may be the reason why something is missing.
        read().map_err(|mut error: ConfigError| {
            error.problems.extend(sources.ignored());
            error
        })
    }

    /// What a file with this `text` says, checked as [`Self::load`] does; errors call it `name`.
    ///
    /// # Errors
    /// As of [`Self::load`].
    pub fn of_text(name: &str, text: &str) -> Result<Self, ConfigError> {
        let mut layers = Layers::default();
        layers.add_file(name, text)?;
        layers.finish(|_| Vec::new())
    }
}

impl Sources {
    /// Environment variables that set nothing, although one more underscore would make settings of them.
    #[must_use]
    pub fn ignored(&self) -> Vec<Problem> {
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

/// Today's name of a setting.
fn present_name(field: &str) -> &str {
    RENAMED.iter().find(|(earlier, _)| *earlier == field).map_or(field, |(_, present)| present)
}

/// Whether there is a setting of this name. It is given a value that has no setting's type, so only the name decides.
fn is_setting(field: &str) -> bool {
    let mut table = toml::Table::new();
    insert(&mut table, field, toml::Value::Table(toml::Table::new()))
        && table.try_into::<Config>().err().is_none_or(|error| !error.message().starts_with("unknown field"))
}

/// `MKS_NODE__ID` sets `node.id`. Names without `__` are no settings: `MKS_ADDR`, or what Kubernetes injects.
fn field_of_variable(name: &str) -> Option<String> {
    let rest = name.strip_prefix(ENV_PREFIX)?;
    rest.contains("__").then(|| rest.to_lowercase().replace("__", "."))
}

/// The layers so far: the merged table is always one that deserializes.
#[derive(Default)]
struct Layers {
    table: toml::Table,
    config: Config,
    /// Who set a field last.
    origins: BTreeMap<String, String>,
}

impl Layers {
    fn add_file(&mut self, name: &str, text: &str) -> Result<(), ConfigError> {
        let blame = |error: &toml::de::Error| {
            let line = error.span().map_or_else(String::new, |span| format!(":{}", line_of(text, span.start)));
            ConfigError::one(format!("{name}{line}"), one_line(error.message()))
        };
        self.config = toml::from_str(text).map_err(|error| blame(&error))?;
        self.table = toml::from_str(text).map_err(|error| blame(&error))?;
        for (earlier, present) in RENAMED {
            if let Some(value) = take(&mut self.table, earlier) {
                insert(&mut self.table, present, value);
            }
        }
        let spanned = DeTable::parse(text).map_err(|error| blame(&error))?;
        for (section, value) in spanned.get_ref() {
            let DeValue::Table(fields) = value.get_ref() else { continue };
            for field in fields.keys() {
                let line = line_of(text, field.span().start);
                let field = format!("{}.{}", section.get_ref(), field.get_ref());
                self.origins.insert(present_name(&field).to_owned(), format!("{name}:{line}"));
            }
        }
        Ok(())
    }

    /// Sets one field from text. What type the text has only the field knows, so the readings are tried in turn:
    /// as TOML, as a string, as a list with commas. The first error is the one that is told.
    fn set(&mut self, origin: &str, field: &str, text: &str) -> Result<(), ConfigError> {
        let field = present_name(field);
        let mut first_error: Option<toml::de::Error> = None;
        for value in readings(text) {
            let mut table = self.table.clone();
            if !insert(&mut table, field, value) {
                return Err(ConfigError::one(
                    origin,
                    format!("sets {field:?}, which is not a setting (section.field)"),
                ));
            }
            match table.clone().try_into() {
                Ok(config) => {
                    (self.table, self.config) = (table, config);
                    self.origins.insert(field.to_owned(), origin.to_owned());
                    return Ok(());
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        let reason = first_error.map_or_else(String::new, |error| one_line(error.message()));
        // It may be the cluster's key, under a wrong name or a digit too long.
        let shown = if field.starts_with("cluster.") { String::new() } else { format!(" = {text:?}") };
        Err(ConfigError::one(origin, format!("{field}{shown}: {reason}")))
    }

    /// The checked configuration. `look` may find more to complain about where it is sound in itself.
    fn finish(self, look: fn(&Config) -> Vec<Complaint>) -> Result<Config, ConfigError> {
        let mut complaints = self.config.complaints();
        if complaints.is_empty() {
            complaints = look(&self.config);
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

fn readings(text: &str) -> Vec<toml::Value> {
    let mut out = Vec::with_capacity(3);
    // One value and nothing after it: a newline in the text must not smuggle in a second setting.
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

/// Removes the value of `section.field`.
fn take(table: &mut toml::Table, path: &str) -> Option<toml::Value> {
    let (section, field) = path.split_once('.')?;
    table.get_mut(section)?.as_table_mut()?.remove(field)
}

/// Puts `value` at a dotted path; false when a step of the path is no table, or the path is only one step.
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

fn one_line(message: &str) -> String {
    message.trim().replace('\n', "; ")
}
