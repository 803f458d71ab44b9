//! `mks plugin logs`: the prints and failures of a plugin, from all nodes.

use crate::ui::failure::Failure;
use crate::ui::output::Output;
use crate::ui::terminal::readable;
use crate::ui::units::counted;
use mks_client::{Client, Retry};
use mks_proto::moment;
use mks_proto::v1::{MissingPluginLog, PluginLogLine, PluginLogsRequest, PluginLogsResponse};
use serde_json::{Value, json};
use std::time::Duration;

/// How long a node may take to answer. It waits for the other members first.
const ANSWER_WAIT: Duration = Duration::from_secs(10);

pub(super) async fn logs(client: &Client, plugin: &str, output: &Output) -> Result<(), Failure> {
    let asked = client.admin_within(Retry::Read, Some(ANSWER_WAIT), |mut admin| async move {
        admin.plugin_logs(PluginLogsRequest { plugin: plugin.to_owned() }).await
    });
    let logs = asked.await?;
    output.result(&logs_json(&logs), |_| logs.lines.iter().map(line_text).collect())?;
    if output.is_json() {
        return Ok(());
    }
    if logs.dropped > 0 {
        output.remark(&format!("the nodes no longer keep {}", counted(logs.dropped, "earlier line")));
    } else if logs.lines.is_empty() {
        output.remark(&format!("no prints or failures of {}; a node keeps them until it stops", logs.plugin));
    }
    for MissingPluginLog { node, reason } in &logs.missing {
        output.remark(&format!("the lines of node {node} are missing: {reason}"));
    }
    Ok(())
}

fn kind(line: &PluginLogLine) -> &'static str {
    if line.failure { "failure" } else { "print" }
}

fn line_text(line: &PluginLogLine) -> String {
    let ms = line.at_us / 1_000;
    let text = readable(line.text.as_bytes());
    format!("{}.{:03}Z  node {}  {:7}  {text}\n", moment(ms), ms % 1_000, line.node, kind(line))
}

fn logs_json(logs: &PluginLogsResponse) -> Value {
    let line =
        |line: &PluginLogLine| json!({ "at_us": line.at_us, "node": line.node, "kind": kind(line), "text": line.text });
    let missing = |missing: &MissingPluginLog| json!({ "node": missing.node, "reason": missing.reason });
    json!({
        "plugin": logs.plugin,
        "lines": logs.lines.iter().map(line).collect::<Value>(),
        "dropped": logs.dropped,
        "missing": logs.missing.iter().map(missing).collect::<Value>(),
    })
}
