//! The workers that put a load on the servers.

pub(crate) mod session;
mod unary;

use crate::args::{BenchArgs, ClientKind, OtherStore};
use crate::load::Load;
use mks_client::Client;
use tokio::task::JoinSet;

/// A fill keeps at least this number of operations in flight, because its latency does not matter.
const FILL_CONCURRENCY_MIN: u32 = 256;

/// The servers under load.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target<'a> {
    Nodes(&'a Client),
    /// Another store and its client addresses. For Redis, the primary comes first.
    Other(OtherStore, &'a [String]),
}

impl Target<'_> {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Nodes(_) => "mks",
            Self::Other(store, _) => store.name(),
        }
    }
}

/// Starts the workers that keep `concurrency` operations in flight, spread evenly over the servers that accept them.
pub(super) fn spawn(load: &Load, target: Target<'_>, args: &BenchArgs) -> JoinSet<()> {
    let filling = load.is_fill();
    let concurrency = if filling { args.concurrency.max(FILL_CONCURRENCY_MIN) } else { args.concurrency };
    let mut workers = JoinSet::new();
    match target {
        Target::Nodes(client) if args.client == ClientKind::Ring => {
            workers.spawn_local(unary::run_library(load.clone(), client.clone(), concurrency));
        }
        Target::Nodes(client) => {
            for (address, slots) in concurrency_per_address(client.addresses(), concurrency) {
                let load = load.clone();
                let credentials = client.credentials().clone();
                if args.client == ClientKind::Unary {
                    workers.spawn_local(unary::run(load, address, credentials, slots));
                } else {
                    workers.spawn_local(session::run(load, address, credentials, slots));
                }
            }
        }
        Target::Other(OtherStore::Etcd, addresses) => {
            for (address, slots) in concurrency_per_address(addresses, concurrency) {
                workers.spawn_local(unary::run_etcd(load.clone(), address, slots));
            }
        }
        Target::Other(OtherStore::Redis, addresses) => {
            // Like the sessions, there is one pipeline for each server. But only the primary gets them.
            let depths: Vec<u32> = match args.client {
                ClientKind::Unary => vec![1; concurrency as usize],
                ClientKind::Session | ClientKind::Ring => {
                    concurrency_per_address(addresses, concurrency).map(|(_, slots)| slots).collect()
                }
            };
            for depth in depths {
                workers.spawn_local(unary::run_redis(load.clone(), addresses[0].clone(), depth));
            }
        }
    }
    workers
}

/// Divides `concurrency` evenly among the addresses, and skips those whose share is zero.
fn concurrency_per_address(addresses: &[String], concurrency: u32) -> impl Iterator<Item = (String, u32)> {
    let servers = u32::try_from(addresses.len()).unwrap_or(u32::MAX);
    let slots = (0..servers).map(move |index| concurrency / servers + u32::from(index < concurrency % servers));
    addresses.iter().cloned().zip(slots).filter(|(_, slots)| *slots > 0)
}
