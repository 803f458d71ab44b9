//! `keyspace drop`: removes a keyspace with its data, once the operator has confirmed it.

use crate::rpc::author::with_author;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use clap::Args;
use mks_client::{Channel, Client, Retry};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{DropKeyspaceRequest, KeyspaceDefinition, KeyspaceResponse, ListKeyspacesRequest};
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::io::{IsTerminal as _, stdin};

type Admin = AdminClient<Channel>;

/// `mks keyspace drop`
#[derive(Clone, Debug, Args)]
pub(crate) struct DropArgs {
    /// Name of the keyspace
    name: String,
    /// Dry run: show what would be deleted, and change nothing
    #[arg(long)]
    plan: bool,
    /// Delete the data without asking
    #[arg(long, conflicts_with = "plan")]
    yes: bool,
    /// Epoch that --plan printed: the command is refused if the configuration has changed since
    #[arg(long, value_name = "EPOCH", conflicts_with = "plan")]
    planned_in: Option<u64>,
}

pub(super) async fn drop_keyspace(client: &Client, args: &DropArgs, output: &Output) -> Result<(), Failure> {
    let DropArgs { name, plan, yes, planned_in } = args;
    if *plan || !yes {
        let found = find(client, name, Failure::Usage).await?;
        if *plan {
            return output.result(&response_json(&found, "dropped", false), |_| plan_text(&found));
        }
        if !stdin().is_terminal() {
            return Err(Failure::Usage(format!(
                "`mks keyspace drop` deletes all data of keyspace {name:?}, and asks for a confirmation in a terminal. \
                 Nothing was changed; in a script, add --yes"
            )));
        }
        output.ask_for(name, &format!("{}\nTo delete it, type the name of the keyspace:", plan_text(&found)))?;
    }
    let ask = |mut admin: Admin| {
        let request = with_author(DropKeyspaceRequest { keyspace: name.clone(), planned_in: *planned_in });
        async move { admin.drop_keyspace(request).await }
    };
    let dropped = client.admin(Retry::Write, ask).await?;
    output.result(&response_json(&dropped, "dropped", true), |_| dropped_text(&dropped))
}

/// Returns the keyspace `name`. If there is none, `missing` makes the failure from its message.
pub(super) async fn find(
    client: &Client,
    name: &str,
    missing: fn(String) -> Failure,
) -> Result<KeyspaceResponse, Failure> {
    let ask = |mut admin: Admin| async move { admin.list_keyspaces(ListKeyspacesRequest {}).await };
    let all = client.admin(Retry::Read, ask).await?.keyspaces;
    let names = || all.iter().map(|one| definition(one).name).collect::<Vec<_>>().join(", ");
    let found = all.iter().find(|one| definition(one).name == name).cloned();
    found.ok_or_else(|| missing(format!("there is no keyspace {name:?}; the cluster has {}", names())))
}

fn definition(response: &KeyspaceResponse) -> KeyspaceDefinition {
    response.keyspace.clone().unwrap_or_default()
}

/// The name of the keyspace's resolver or data type.
fn plugin(response: &KeyspaceResponse) -> String {
    let KeyspaceDefinition { resolver, data_type, .. } = definition(response);
    resolver.or(data_type).unwrap_or_default()
}

fn response_json(response: &KeyspaceResponse, key: &str, value: bool) -> Value {
    let name = definition(response).name;
    let KeyspaceResponse { id, epoch, waits, .. } = response;
    json!({ "id": id, "name": name, "plugin": plugin(response), "epoch": epoch, "waits": waits, key: value })
}

fn plan_text(found: &KeyspaceResponse) -> String {
    let KeyspaceDefinition { name, n, .. } = definition(found);
    format!(
        "keyspace {name} (id {}, {} owners per key, {}): all its keys and values are deleted on all nodes, and can't be \
         restored. Planned in epoch {}",
        found.id,
        n.unwrap_or_default(),
        plugin(found),
        found.epoch
    )
}

fn dropped_text(dropped: &KeyspaceResponse) -> String {
    let mut text = format!(
        "keyspace {} is dropped (epoch {}). The nodes delete its data in the background",
        definition(dropped).name,
        dropped.epoch
    );
    // Writing to a String can't fail.
    for node in &dropped.waits {
        let _ = write!(text, "\nNode {node} has not applied the drop. Until it has, the name can't be used again");
    }
    let plugin = plugin(dropped);
    if plugin.contains('@') {
        let _ = write!(text, "\nIf no other keyspace uses {plugin}: mks plugin remove {plugin}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plan_and_the_result_name_the_keyspace_and_its_plugin() {
        let keyspace = KeyspaceDefinition {
            name: "trial".into(),
            n: Some(3),
            data_type: Some("last-ten@0.1.0".into()),
            ..KeyspaceDefinition::default()
        };
        let response = KeyspaceResponse { id: 7, keyspace: Some(keyspace), epoch: 12, ..KeyspaceResponse::default() };
        let text = plan_text(&response);
        assert!(text.contains("keyspace trial (id 7, 3 owners per key, last-ten@0.1.0)") && text.ends_with("epoch 12"));
        assert!(dropped_text(&response).ends_with("mks plugin remove last-ten@0.1.0"));
        assert_eq!(response_json(&response, "dropped", true)["dropped"], true);
    }
}
