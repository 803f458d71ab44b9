//! Lists every configuration setting with its default and its allowed values.

use super::Lines;
use mks_settings::{Config, EXAMPLE};
use toml::{Table, Value};

/// Required settings, whose values in the example file are not defaults.
const EXAMPLES: [&str; 2] = ["node.id", "node.data_dir"];

pub(super) fn lines() -> Lines {
    let mut lines = Lines::new();
    let defaults: Table = EXAMPLE.parse().unwrap();
    // Settings without a default are commented out with `#`.
    let shown = |line: &'static str| line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')).unwrap_or(line);
    let all: Table = EXAMPLE.lines().map(shown).collect::<Vec<_>>().join("\n").parse().unwrap();
    for (section, fields) in &all {
        for (field, value) in fields.as_table().expect("every setting has a section") {
            let name = format!("{section}.{field}");
            let default = defaults.get(section).and_then(|fields| fields.get(field));
            let default = if EXAMPLES.contains(&name.as_str()) { None } else { default };
            // A setting that has gained a default still keeps the promise of its type.
            lines.insert(format!("{name}: {}", value.type_str()));
            lines.extend(default.map(|default| format!("{name} = {default}")));
            lines.extend(words(section, field).into_iter().map(|word| format!("{name} may be {word}")));
        }
    }
    lines
}

/// The allowed values of an enum setting, taken from serde's error for an unknown variant. Empty for other settings.
fn words(section: &str, field: &str) -> Vec<String> {
    let inner = Table::from_iter([(field.to_owned(), "?".into())]);
    let table = Table::from_iter([(section.to_owned(), Value::Table(inner))]);
    let Err(error) = table.try_into::<Config>() else { return Vec::new() };
    let message = error.message();
    let Some(("unknown variant", list)) = message.split_once(" `?`, expected ") else { return Vec::new() };
    list.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}
