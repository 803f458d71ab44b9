//! `mks plugin shadow`: runs a plugin as a shadow of a keyspace's current plugin.

use super::report::{DATA_TYPE, full_name, plugin_json};
use crate::rpc::author::with_author;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use clap::Args;
use mks_client::{Channel, Client, Retry};
use mks_proto::v1::AlterPluginRequest;
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::alter_plugin_request::Change;

/// `mks plugin shadow`
#[derive(Clone, Debug, Args)]
pub(crate) struct ShadowArgs {
    /// name@version, its name if there is one version of it, or the first digits of its hash
    plugin: String,
    /// Keyspace whose conflicts the shadow gets
    #[arg(long, value_name = "NAME")]
    keyspace: String,
    /// Stop the shadow
    #[arg(long)]
    off: bool,
}

pub(super) async fn shadow(client: &Client, args: &ShadowArgs, output: &Output) -> Result<(), Failure> {
    let ShadowArgs { plugin, keyspace, off } = args;
    let change = if *off { Change::ShadowOff(keyspace.clone()) } else { Change::Shadow(keyspace.clone()) };
    let ask = |mut admin: AdminClient<Channel>| {
        let request = with_author(AlterPluginRequest { plugin: plugin.clone(), change: Some(change.clone()) });
        async move { admin.alter_plugin(request).await }
    };
    let altered = client.admin(Retry::Write, ask).await?;
    let plugin = altered.plugin.unwrap_or_default();
    let epoch = altered.epoch;
    output.result(&plugin_json(&plugin), |_| {
        let name = full_name(&plugin);
        if *off {
            return format!("{name} no longer shadows keyspace {keyspace} (epoch {epoch})");
        }
        let gets = match plugin.role == DATA_TYPE {
            true => "it gets each operation and each query after the current version, and changes nothing",
            false => "it gets each conflict after it was resolved, and decides nothing",
        };
        format!("{name} shadows keyspace {keyspace} (epoch {epoch}): {gets}\nnext: mks plugin show {name}")
    })
}
