//! Keeps a node that began alone from creating a second cluster once it has lost its disk.
//!
//! Such a node has no addresses in `cluster.join` that it could ask. But its members still try to reach it.

use anyhow::{Context as _, bail};
use mks_epoch_log::Identity;
use mks_logic::port::Store;
use mks_settings::Config;
use mks_tls::Port;
use std::net::UdpSocket;
use std::time::Duration;

/// Each member sends gossip to one of the members that are down each second.
const LISTEN_FOR: Duration = Duration::from_secs(3);

/// Fails if this node would create a cluster, although another machine takes it for a member.
pub(super) async fn check_is_unexpected(config: &Config, store: &dyn Store, gossip: &UdpSocket) -> anyhow::Result<()> {
    let is_exposed = config.security_settings().exposed.contains(&Port::Peer);
    if !config.bootstraps() || !config.cluster.join.is_empty() || !is_exposed || Identity::has_cluster(store)? {
        return Ok(());
    }
    let Ok(heard) = tokio::time::timeout(LISTEN_FOR, mks_runtime::gossip::overhear(gossip)).await else {
        return Ok(());
    };
    let (member, address) = heard.context("can't listen for gossip")?;
    bail!(
        "{member} at {address} already knows this node as a member of its cluster, but this data directory is empty: a \
         second cluster would split your data. Check that the disk is mounted. If it is lost, run `mks node rebuild \
         {}`, and start this node with --join {address}",
        config.node.id.0
    )
}
