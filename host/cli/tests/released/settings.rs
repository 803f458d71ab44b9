//! Lists every configuration setting with its default and its allowed values.

use super::{Lines, Names};
use mks_settings::{Config, EXAMPLE, RENAMED};
use toml::{Table, Value};

/// Required settings, whose values in the example file are not defaults.
const EXAMPLES: [&str; 2] = ["node.id", "node.data_dir"];
/// Renamed values of settings: the setting, the value in an earlier release, and its current name.
const RENAMED_WORDS: [(&str, &str, &str); 1] = [("log.format", "people", "text")];
/// Defaults that have changed: the setting, and its default in an earlier release. That value must still be valid. Only
/// a default that decides nothing but speed may change.
const EARLIER_DEFAULTS: [(&str, i64); 1] = [("node.workers", 1)];
/// Settings that had no default in an earlier release, and have one now.
const EARLIER_UNSET: [&str; 1] = ["security.insecure"];

pub(super) fn lines(names: Names) -> Lines {
    let mut lines = Lines::new();
    let defaults: Table = EXAMPLE.parse().unwrap();
    // Settings without a default are commented out with `#`.
    let shown = |line: &'static str| line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')).unwrap_or(line);
    let all: Table = EXAMPLE.lines().map(shown).collect::<Vec<_>>().join("\n").parse().unwrap();
    for (section, fields) in &all {
        for (field, value) in fields.as_table().expect("every setting has a section") {
            let name = format!("{section}.{field}");
            let default = defaults.get(section).and_then(|fields| fields.get(field));
            let default = default.filter(|_| !EXAMPLES.contains(&name.as_str()));
            let accepts_earlier = |setting: &str| names == Names::Accepted && setting == name;
            let earlier =
                RENAMED.into_iter().filter(|(_, present)| accepts_earlier(present)).map(|(earlier, _)| earlier);
            for name in earlier.chain([&*name]) {
                lines.insert(match default {
                    Some(default) => format!("{name} = {default}"),
                    None => format!("{name}: {}", value.type_str()),
                });
                // Serde's list has the aliases too.
                let is_earlier =
                    |word: &str| RENAMED_WORDS.iter().any(|renamed| (renamed.0, renamed.1) == (name, word));
                let words = words(section, field).into_iter().filter(|word| !is_earlier(word));
                lines.extend(words.map(|word| format!("{name} may be {word}")));
            }
            if EARLIER_UNSET.into_iter().any(accepts_earlier) {
                lines.insert(format!("{name}: {}", value.type_str()));
            }
            for (_, earlier) in EARLIER_DEFAULTS.into_iter().filter(|(setting, _)| accepts_earlier(setting)) {
                with_value(section, field, earlier.into()).unwrap();
                lines.insert(format!("{name} = {earlier}"));
            }
            for (_, earlier, present) in RENAMED_WORDS.into_iter().filter(|(setting, ..)| accepts_earlier(setting)) {
                assert_eq!(with_word(section, field, earlier).unwrap(), with_word(section, field, present).unwrap());
                lines.insert(format!("{name} may be {earlier}"));
                if default.is_some_and(|default| default.as_str() == Some(present)) {
                    lines.insert(format!("{name} = {earlier:?}"));
                }
            }
        }
    }
    lines
}

fn with_word(section: &str, field: &str, word: &str) -> Result<Config, toml::de::Error> {
    with_value(section, field, word.into())
}

fn with_value(section: &str, field: &str, value: Value) -> Result<Config, toml::de::Error> {
    let inner = Table::from_iter([(field.to_owned(), value)]);
    Table::from_iter([(section.to_owned(), Value::Table(inner))]).try_into()
}

/// The allowed values of an enum setting, taken from serde's error for an unknown variant. Empty for other settings.
fn words(section: &str, field: &str) -> Vec<String> {
    let Err(error) = with_word(section, field, "?") else { return Vec::new() };
    let message = error.message();
    let Some(("unknown variant", list)) = message.split_once(" `?`, expected ") else { return Vec::new() };
    list.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}
