//! The regions of a demo. Each has one node, so that the demo needs no more than its usual three.

use anyhow::{bail, ensure};
use mks_client::{Channel, Client, Retry};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::change_region_request::Change;
use mks_proto::v1::{AddRegion, AlterKeyspaceRequest, ChangeRegionRequest, KeyspaceDefinition};

/// The node that a user can cut off. The others keep the majority of the voters.
pub(super) const CUT_NODE: usize = 2;
const WITNESS: &str = "witness";

/// The region of each node, if `count` regions hold data.
pub(super) const fn names(count: u32) -> [&'static str; 3] {
    ["eu", "us", if count == 2 { WITNESS } else { "ap" }]
}

/// Gives the node `id` its region, through the `first` node. Can be repeated until it succeeds.
pub(super) async fn add(first: &Client, id: u64, name: &str) -> anyhow::Result<()> {
    if first.members().await?.iter().any(|member| member.node == id && member.region == name) {
        return Ok(());
    }
    let add = AddRegion { name: name.to_owned(), nodes: vec![id], witness: name == WITNESS, copies: Some(1) };
    let request = ChangeRegionRequest { change: Some(Change::Add(add)), planned_in: None };
    let ask = |mut admin: AdminClient<Channel>| {
        let request = request.clone();
        async move { admin.change_region(request).await }
    };
    first.admin(Retry::Write, ask).await?;
    Ok(())
}

/// Gives the keyspace `default` copies in `count` regions. Fails until `node` knows that they are complete.
pub(super) async fn extend_default(node: &Client, count: u32) -> anyhow::Result<()> {
    let wanted = KeyspaceDefinition { name: "default".to_owned(), regions: Some(count), ..Default::default() };
    for found in node.list_keyspaces().await? {
        ensure!(found.next.is_none(), "a keyspace is still being copied");
        if found.keyspace.is_some_and(|keyspace| keyspace.name == wanted.name && keyspace.regions == wanted.regions) {
            return Ok(());
        }
    }
    let request = AlterKeyspaceRequest { keyspace: Some(wanted), ..Default::default() };
    let ask = |mut admin: AdminClient<Channel>| {
        let request = request.clone();
        async move { admin.alter_keyspace(request).await }
    };
    node.admin(Retry::Write, ask).await?;
    bail!("the keyspace `default` is not in all regions yet")
}
