//! `mks bench`: a closed-loop load generator, with baselines to compare its results against.
//!
//! The generator uses one thread, to take as little CPU as possible from nodes on the same machine. The main metric is
//! the nodes' CPU time per operation, which stays stable on a noisy machine. Throughput and latency are also reported.
//!
//! The modules are listed in dependency order: each imports only modules above it, and a test checks that.

mod shell;
mod args;
mod cpu;
mod load;
mod probe;
mod other;
mod workers;
mod engine;
mod baseline;
mod engine_counters;
mod report;
mod window;
mod limits;
mod against;

pub use args::BenchArgs;
pub use baseline::{BaselineArgs, baseline_node};
pub use report::Report;
pub use shell::{Error, NewTable, OpenEngine, Shell};

use args::ServerPids;
use cpu::Process;
use futures_util::future::join_all;
use mks_client::{Attempt, Client, Retry, connect};
use mks_proto::v1::ListKeyspacesRequest;
use mks_proto::v1::admin_client::AdminClient;
use workers::Target;

/// Runs the benchmark.
///
/// # Errors
/// Fails if the arguments conflict, no node is reachable, or a local measurement fails.
pub async fn run(client: &Client, args: &BenchArgs, shell: Shell) -> Result<Report, Error> {
    args.check().map_err(Error::Usage)?;
    let others = against::installed(args)?;
    let client = &client.at(reachable(client, shell).await?)?;
    let target = Target::Nodes(client);
    let linearizable = is_linearizable(client, &args.keyspace).await;
    args.check_keyspace(linearizable).map_err(Error::Usage)?;
    let revisions = window::fill(target, args, shell).await?;
    let servers = match &args.pids {
        ServerPids::None => Vec::new(),
        ServerPids::These(pids) => pids.iter().map(|pid| Process { pid: *pid, address: String::new() }).collect(),
        ServerPids::Auto => cpu::listeners(client.addresses()),
    };
    let mut report = window::measure(target, &servers, args, revisions, (shell.progress)("measuring", None)).await?;
    report.linearizable = linearizable == Some(true);
    if args.limits {
        report.limits = Some(limits::measure(&report, args, shell).await?);
    }
    report.against = against::measure(others, args, shell).await?;
    Ok(report)
}

/// Whether the keyspace is linearizable. `None` if the nodes don't list it; the errors of the load then show why.
async fn is_linearizable(client: &Client, keyspace: &str) -> Option<bool> {
    let list = |mut admin: AdminClient<_>| async move { admin.list_keyspaces(ListKeyspacesRequest {}).await };
    let listed = client.admin(Retry::Read, list).await.ok()?.keyspaces;
    let definition = listed.into_iter().filter_map(|listed| listed.keyspace).find(|found| found.name == keyspace)?;
    Some(definition.linearizable())
}

/// Returns the addresses of the nodes that accept connections. Prints a note for each other node, because its absence
/// changes the results.
async fn reachable(client: &Client, shell: Shell) -> Result<Vec<String>, Error> {
    let mut reached = Vec::new();
    let mut tries = Vec::new();
    let connected = join_all(
        client.addresses().iter().map(async |address| (address, connect(address, client.credentials()).await)),
    );
    for (address, connected) in connected.await {
        match connected {
            Ok(_) => reached.push(address.clone()),
            Err(reason) => tries.push(Attempt { address: address.clone(), reason, detail: None }),
        }
    }
    if reached.is_empty() {
        return Err(mks_client::Error::Unreachable(tries).into());
    }
    for Attempt { address, reason, .. } in tries {
        (shell.remark)(&format!("note: continuing without {address}: {reason}"));
    }
    Ok(reached)
}
