//! Distributes uploaded plugins to this node, and loads them into the sandbox.
//!
//! The Raft-replicated cluster state lists the plugins, the members that have them, and the keyspaces that use them.
//! The sandbox runs the plugins. This crate connects the two:
//! - `registry` stores plugins on disk, checks them before a keyspace relies on them, and loads them.
//! - `compiler` is the background thread for that work.
//! - `laws` decides which failures of the law check reject a plugin, and keeps the results.
//! - `logs` reports what plugins have printed, and which keyspaces they have seen.
//! - `fetch` downloads plugins from other members in chunks.
//! - `reconcile` is the task that keeps this node's plugins in line with the cluster state.
//! - `shadows` runs shadow plugins, and compares their results with those of the active plugins.
//!
//! This crate does not decide which keyspace uses which plugin. Compiled native code is never sent over the network.

#![warn(clippy::disallowed_methods, clippy::print_stderr, clippy::print_stdout)]

mod compiler;
mod laws;
mod logs;
mod shadows;
mod registry;
mod fault;
mod states;
mod fetch;
mod reconcile;

pub use fetch::ComponentSource;
pub use laws::{Arrival, LawReport};
pub use logs::Logs;
pub use reconcile::reconcile_plugins;
pub use registry::{LocalStatus, PluginError, PluginInfo, Plugins, Progress, Upload};
pub use shadows::Shadows;
pub use states::Unreadable;

use mks_logic::port::ResolverHash;

/// Formats a plugin hash as 64 hex digits.
#[must_use]
pub fn hex(hash: ResolverHash) -> String {
    blake3::Hash::from(hash.0).to_hex().to_string()
}
