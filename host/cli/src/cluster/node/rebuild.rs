//! `mks node rebuild`: asks for the rebuild of a member, or takes that back.

use crate::cluster::moves::{self, AwaitedChanges};
use crate::rpc::author::with_author;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use clap::Args;
use mks_client::{Channel, Client, Retry};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{RebuildAction, RebuildNodeRequest};
use serde_json::json;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RebuildArgs {
    /// Number of the node
    node: u64,
    /// Wait until the node has all its partitions again
    #[arg(long, group = "action")]
    wait: bool,
    /// Take back a request that the node has not begun
    #[arg(long, group = "action")]
    cancel: bool,
}

pub(super) async fn rebuild(client: &Client, args: &RebuildArgs, output: &Output) -> Result<(), Failure> {
    let RebuildArgs { node, wait, cancel } = *args;
    let (action, state, text) = match (wait, cancel) {
        (_, true) => (RebuildAction::Cancel, "cancelled", format!("The request to rebuild node {node} is cancelled")),
        (true, _) => (RebuildAction::Unspecified, "done", format!("Done: node {node} is rebuilt")),
        _ => (
            RebuildAction::Unspecified,
            "requested",
            format!("Requested. If node {node} does not run, start it now. Follow it with `mks moves --watch`"),
        ),
    };
    // The node that gets the request may be the one that restarts.
    let client = &if wait { moves::with_staying_members(client, &[]).await? } else { client.clone() };
    let ask = |mut admin: AdminClient<Channel>| {
        let request = with_author(RebuildNodeRequest { node, action: action.into() });
        async move { admin.rebuild_node(request).await }
    };
    let epoch = client.admin(Retry::Write, ask).await?.epoch;
    if wait {
        // A rebuild begins a new epoch. A node that has not heard of the request is still in this one.
        let until = AwaitedChanges { epoch: epoch + 1, rebuilt: vec![node], ..AwaitedChanges::default() };
        moves::wait_for_submitted(client, &until, output).await?;
    }
    output.result(&json!({ "node": node, "state": state }), |_| text)
}
