//! `mks access`: shows or sets the access mode, and lists the requests that trial mode has recorded on all nodes.

use super::{Change, change, list};
use crate::ui::failure::Failure;
use crate::ui::output::{Output, table};
use crate::ui::units::moment;
use anyhow::anyhow;
use clap::{Args, ValueEnum};
use futures_util::future::join_all;
use mks_client::Client;
use mks_proto::v1::{AccessMode, Standing, TrialRefusal};
use serde_json::{Value, json};

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Mode {
    /// Serve every client
    Off,
    /// Serve every client, and record the requests that `on` would refuse
    Trial,
    /// Refuse requests without a grant
    On,
}

/// `mks access`
#[derive(Debug, Args)]
pub(crate) struct ModeArgs {
    /// The new mode. Omit it to show the current mode
    mode: Option<Mode>,
    /// Turn access control on even if trial mode has recorded requests in the last hour, or nodes don't answer
    #[arg(long, requires = "mode")]
    force: bool,
}

pub(super) const fn word(mode: AccessMode) -> &'static str {
    match mode {
        AccessMode::Unspecified => "unknown",
        AccessMode::Off => "off",
        AccessMode::Trial => "trial",
        AccessMode::On => "on",
    }
}

/// The requests that trial mode has recorded on all nodes.
#[derive(Default)]
struct TrialFindings {
    /// The requests that the mode `on` would refuse, each with the id of the node that served it.
    requests: Vec<(u64, TrialRefusal)>,
    /// The nodes that could not be asked, each with the reason.
    silent: Vec<(u64, String)>,
}

impl TrialFindings {
    async fn gather(client: &Client) -> Result<Self, Failure> {
        let mut members = client.members().await?;
        members.retain(|member| member.standing() != Standing::Dead);
        let answers = join_all(members.iter().map(async |member| list(&client.at([&member.client_address])?).await));
        let mut findings = Self::default();
        for (member, answer) in members.iter().zip(answers.await) {
            match answer {
                Ok(answer) => findings.requests.extend(answer.would_refuse.into_iter().map(|one| (member.node, one))),
                Err(error) => findings.silent.push((member.node, error.to_string())),
            }
        }
        Ok(findings)
    }

    fn json(&self) -> Value {
        let request = |(node, one): &(u64, TrialRefusal)| {
            json!({
                "node": node, "user": one.user, "address": one.address, "method": one.method,
                "keyspace": one.keyspace, "count": one.count, "last_ms": one.last_ms,
            })
        };
        self.requests.iter().map(request).collect()
    }

    fn text(&self) -> String {
        let silent: String =
            self.silent.iter().map(|(node, why)| format!("\nnode {node} did not answer: {why}")).collect();
        if self.requests.is_empty() {
            return format!("no request of the last hour would be refused{silent}");
        }
        let mut rows = table(&["node", "user", "address", "request", "keyspace", "count", "last (UTC)"]);
        for (node, one) in &self.requests {
            let user = if one.user.is_empty() { "(no valid credential)" } else { &one.user };
            // Any client can choose the keyspace name, so escape it to keep control sequences from the terminal.
            let keyspace = one.keyspace.escape_debug().to_string();
            let node = node.to_string();
            let count = one.count.to_string();
            let last = moment(one.last_ms);
            rows.add_row([&*node, user, &one.address, &one.method, &keyspace, &count, &last]);
        }
        format!("these requests of the last hour would be refused:\n{rows}{silent}")
    }
}

pub(super) async fn run(client: &Client, args: &ModeArgs, output: &Output) -> Result<(), Failure> {
    let mode = match args.mode {
        None => return show(client, output).await,
        Some(Mode::Off) => AccessMode::Off,
        Some(Mode::Trial) => AccessMode::Trial,
        Some(Mode::On) => AccessMode::On,
    };
    if mode == AccessMode::On && !args.force && list(client).await?.mode() != AccessMode::On {
        let findings = TrialFindings::gather(client).await?;
        if !findings.requests.is_empty() || !findings.silent.is_empty() {
            let remedy = if findings.requests.is_empty() {
                "Such a node may have served clients that would be refused. If all clients have their rights, use --force"
            } else {
                "Give all clients their rights and wait an hour, or use --force"
            };
            return Err(anyhow!("access control was not turned on; {}\n{remedy}", findings.text()).into());
        }
    }
    change(client, Change::Mode(mode.into()), output).await
}

async fn show(client: &Client, output: &Output) -> Result<(), Failure> {
    let access = list(client).await?;
    let is_trial = access.mode() == AccessMode::Trial;
    let findings = if is_trial { TrialFindings::gather(client).await? } else { TrialFindings::default() };
    let mode = word(access.mode());
    let json = json!({
        "mode": mode, "revoked_keys": access.revoked_keys, "would_refuse": findings.json(), "silent": findings.silent,
    });
    output.result(&json, |_| {
        let revoked = access.revoked_keys.iter().map(|key| format!("revoked key: {key}"));
        let lines = [format!("access control: {mode}")].into_iter().chain(revoked);
        lines.chain(is_trial.then(|| findings.text())).collect::<Vec<_>>().join("\n")
    })
}
