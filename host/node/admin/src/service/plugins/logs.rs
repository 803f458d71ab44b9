//! Builds the response to `Admin.PluginLogs` from the logs of all members.

use super::find_plugin;
use crate::service::AdminService;
use futures_util::future::join_all;
use mks_format::fault::{Fault, Reason};
use mks_logic::model::id::NodeId;
use mks_logic::port::ResolverHash;
use mks_proto::v1::{MissingPluginLog, PluginLogReport, PluginLogsResponse};
use mks_runtime::security::{Action, Caller};
use std::collections::BTreeSet;

/// The most lines in a response. That keeps it below the 4 MiB that gRPC libraries accept by default.
const LINES_MAX: usize = 3_000;

impl AdminService {
    pub(in crate::service) async fn logs_of(&self, plugin: &str, caller: &Caller) -> Result<PluginLogsResponse, Fault> {
        let state = self.state();
        if state.plugin(plugin).is_none() && self.handle.builtin.iter().any(|(name, ..)| name == plugin) {
            let message = format!("{plugin} is built in, and has no log; `mks plugin list` shows the uploaded plugins");
            return Err(Fault::new(Reason::UnknownPlugin, message));
        }
        let (hash, plugin) = find_plugin(&state, plugin)?;
        let mut reports = Vec::new();
        for (&node, member) in state.members.iter().filter(|(node, _)| state.has_living(**node)) {
            reports.push(async move { (node, self.log_on(node, &member.addresses.peer, hash).await) });
        }
        let mut response = PluginLogsResponse { plugin: plugin.full_name(), ..PluginLogsResponse::default() };
        let mut keyspaces = BTreeSet::new();
        for (NodeId(node), report) in join_all(reports).await {
            match report {
                Ok(report) => {
                    keyspaces.extend(report.keyspaces);
                    response.lines.extend(report.lines);
                    response.dropped += report.dropped;
                }
                Err(reason) => response.missing.push(MissingPluginLog { node, reason }),
            }
        }
        let state = caller.state();
        let permit = caller.permit(&state);
        keyspaces.iter().try_for_each(|keyspace| permit.require(Action::READ_LOGS, keyspace))?;
        sort_and_limit(&mut response, LINES_MAX);
        Ok(response)
    }

    /// The log of a plugin on one member, or the reason why it is missing.
    async fn log_on(&self, node: NodeId, address: &str, plugin: ResolverHash) -> Result<PluginLogReport, String> {
        if node == self.handle.node {
            return Ok(self.handle.plugins.logs().report(node, plugin));
        }
        let report = self.handle.reports.plugin_log(address, plugin).await?;
        if report.node == node.0 { Ok(report) } else { Err(format!("its address leads to {}", NodeId(report.node))) }
    }
}

/// Puts the lines in order of time. Beyond `lines_max`, drops the oldest prints, and only then the oldest failures.
fn sort_and_limit(PluginLogsResponse { lines, dropped, .. }: &mut PluginLogsResponse, lines_max: usize) {
    let excess = lines.len().saturating_sub(lines_max);
    lines.sort_by_key(|line| (line.failure, line.at_us));
    lines.drain(..excess);
    lines.sort_by_key(|line| line.at_us);
    *dropped += excess as u64;
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_proto::v1::PluginLogLine;

    #[test]
    fn a_response_with_too_many_lines_loses_its_oldest_prints() {
        let line = |at_us| PluginLogLine { at_us, failure: at_us == 1, ..PluginLogLine::default() };
        let mut response = PluginLogsResponse { lines: [5, 1, 3, 4, 2].map(line).into(), ..Default::default() };
        sort_and_limit(&mut response, 3);
        assert_eq!((response.lines, response.dropped), ([1, 4, 5].map(line).into(), 2));
    }
}
