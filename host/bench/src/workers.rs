//! The workers that put a load on the nodes.

use crate::args::{BenchArgs, Link};
use crate::load::Load;
use crate::{session, unary};
use mks_client::Client;
use tokio::task::JoinSet;

/// A fill keeps at least this many operations under way: its latency does not matter.
const FILL_CONCURRENCY_MIN: u32 = 256;

/// Starts the workers that keep `concurrency` operations under way, spread evenly over the nodes.
pub(super) fn spawn(load: &Load, client: &Client, args: &BenchArgs) -> JoinSet<()> {
    let filling = load.is_fill();
    let concurrency = if filling { args.concurrency.max(FILL_CONCURRENCY_MIN) } else { args.concurrency };
    let mut workers = JoinSet::new();
    if args.client == Link::Ring {
        workers.spawn_local(unary::run_library(load.clone(), client.clone(), concurrency));
        return workers;
    }
    let nodes = u32::try_from(client.addresses().len()).unwrap_or(u32::MAX);
    for (index, address) in (0..nodes).zip(client.addresses()) {
        let (load, address, credentials) = (load.clone(), address.clone(), client.credentials().clone());
        match concurrency / nodes + u32::from(index < concurrency % nodes) {
            0 => {}
            slots if args.client == Link::Unary => {
                drop(workers.spawn_local(unary::run(load, address, credentials, slots)))
            }
            slots => drop(workers.spawn_local(session::run(load, address, credentials, slots))),
        }
    }
    workers
}
