//! The reasons why the cluster state machine refuses a log entry, with error messages that tell the operator what to
//! do.

use crate::model::id::{Epoch, NodeId};
use crate::port::ResolverHash;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Why an entry of the cluster's epoch log was refused. A refused entry leaves the cluster state unchanged.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// The proposed epoch log entry was refused because it does not fit the current cluster state. For example, it is
    /// late, early or a duplicate.
    #[error("{0}")]
    Order(String),
    /// The node id already belongs to a node with another data directory.
    #[error(
        "node id {node} belongs to another data directory. Give this node an unused id, or start it with that directory. \
         If that directory is lost, run `mks node rebuild {}` and start the node again",
        .node.0
    )]
    IdTaken { node: NodeId },
    /// The process that asked to join must stop, because a newer process has opened the same data directory.
    #[error("another process has since opened the data directory of {node}, so this process must stop")]
    Superseded { node: NodeId },
    /// The node left the cluster.
    #[error(
        "{node} has left this cluster, and its id can't be used again. Start it with an empty data directory and a new \
         node id"
    )]
    Removed { node: NodeId },
    /// The data directory is an old copy, such as a restored backup.
    #[error(
        "the data directory of {node} is an old copy: the node has run since the copy was made. Using it would bring \
         back values that were overwritten or deleted since. Run `mks node rebuild {}` and start it again, or let a \
         node with an empty data directory and a new id replace {node}",
        .node.0
    )]
    RolledBack { node: NodeId },
    #[error("there is no member {node}; `mks node list` shows the members")]
    NodeUnknown { node: NodeId },
    /// The cluster's configuration has changed since the dry run that the operator saw.
    #[error(
        "the plan was made in epoch {}, and the cluster is now in epoch {}. Nothing was changed; review a new plan",
        seen.0,
        now.0
    )]
    Stale {
        /// The epoch in which the operator's dry run was made.
        seen: Epoch,
        /// The current epoch.
        now: Epoch,
    },
    /// The proposed epoch log entry was refused because it is inconsistent, exceeds a limit, or contradicts the
    /// cluster's configuration.
    #[error("{0}")]
    Invalid(String),
    #[error("a keyspace named {0:?} exists already; `mks keyspace alter` changes it")]
    KeyspaceExists(String),
    #[error("there is no keyspace named {0:?}; `mks keyspace list` shows those that exist")]
    KeyspaceUnknown(String),
    #[error("there is no plugin {0}; `mks plugin list` shows those that exist, `mks plugin install` adds one")]
    PluginUnknown(String),
    /// A plugin with this name and version, but other content, is installed.
    #[error(
        "{plugin} is already installed with other content ({hash:?}). The content of a version never changes; install \
         yours under a new version"
    )]
    PluginExists {
        /// The plugin's `name@version`.
        plugin: String,
        /// The content hash of the installed plugin.
        hash: ResolverHash,
    },
    /// The plugin can't be removed, because keyspaces use it.
    #[error("{plugin} is the plugin of keyspace {}; alter it to another plugin first", keyspaces.join(", "))]
    PluginUsed {
        /// The plugin's `name@version`.
        plugin: String,
        /// Names of the keyspaces that use the plugin.
        keyspaces: Vec<String>,
    },
    /// Keyspaces can't use the plugin yet, because some members have not fetched it.
    #[error("{plugin} is not armed yet: {} must fetch, check and compile it first", listed(waits))]
    PluginNotArmed {
        /// The plugin's `name@version`.
        plugin: String,
        /// The members that do not have the plugin yet.
        waits: Vec<NodeId>,
    },
    /// The plugin failed too often, and is stopped on all nodes.
    ///
    /// The text lacks the reason, which needs the right `observe`.
    #[error("{plugin} is in quarantine. `mks plugin list` says why, and `mks plugin alter {plugin} --release` ends it")]
    PluginQuarantined {
        /// The plugin's `name@version`.
        plugin: String,
        /// The plugin failure that caused the quarantine.
        reason: String,
    },
    /// The access control change is refused, because its author no longer has the right to make it.
    #[error("permission denied: your right or credential was revoked before this change. Nothing was changed")]
    Forbidden,
    /// The name can't be reused yet: it belonged to a dropped keyspace, and some members have not applied the drop.
    #[error(
        "the name {keyspace:?} can't be used again yet: {} may still serve the dropped keyspace, and writes through \
         them would be lost. Nothing was created. Start or reconnect these members, declare them dead, or choose \
         another name",
        listed(waits)
    )]
    NameHeld {
        keyspace: String,
        /// The members that have not yet applied the log entry that dropped the previous keyspace of this name.
        waits: Vec<NodeId>,
    },
}

impl Refusal {
    /// The error for a `node` that tries to join with an address that the member `other` already has.
    #[must_use]
    pub fn address_taken(node: NodeId, address: &str, other: NodeId) -> Self {
        Self::Invalid(format!("{node} and {other} have the same address, {address}; give each node its own"))
    }
}

fn listed(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
