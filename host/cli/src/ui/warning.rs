//! Formats a node's warning as text or as JSON.

use mks_format::warning::{Code, Warning, severity_word};
use serde_json::{Value, json};

/// Whether a node with this warning has not finished its start.
pub(crate) fn shows_start(warning: &Warning) -> bool {
    let starting = [Code::StoreOpening, Code::NoCluster, Code::DigestsLoading, Code::PluginsLoading];
    starting.iter().any(|code| code.word() == warning.code)
}

pub(crate) fn json(warning: &Warning) -> Value {
    let Warning { code, text, command, machine, steps, .. } = warning;
    json!({
        "code": code, "severity": severity_word(warning.severity()), "text": text, "command": command,
        "machine": (*machine != 0).then_some(machine), "steps": steps,
    })
}

/// Formats a warning with its command and further steps, on several lines. `source` is printed before the warning's
/// text.
pub(crate) fn text(warning: &Warning, source: &str) -> String {
    let Warning { code, text, command, machine, steps, .. } = warning;
    let severity = severity_word(warning.severity()).to_uppercase();
    let text = text.strip_prefix(&format!("{code}: ")).unwrap_or(text);
    let place = if *machine == 0 { String::new() } else { format!(" on the machine of n{machine}") };
    let steps: String = steps.iter().flat_map(|step| ["  ", step, "\n"]).collect();
    format!("{severity}: {source}{text} [{code}]\n  run{place}: {command}\n{steps}")
}
