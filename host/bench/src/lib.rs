//! `mks bench`: a closed-loop load generator, and the limits that its figures are held against.
//!
//! One thread, so that the client takes as little as possible from nodes on the same machine. The measure that holds
//! on a noisy machine is the CPU that the nodes spend per operation; throughput and latency stand beside it.
//!
//! The modules are listed bottom up: each one imports only modules above it in this list, and a test checks that.

mod shell;
mod args;
mod cpu;
mod workload;
mod load;
mod probe;
mod other;
mod session;
mod unary;
mod workers;
mod engine;
mod floor;
mod report;
mod window;
mod limits;
mod against;

pub use args::BenchArgs;
pub use floor::{FloorArgs, floor_node};
pub use report::Report;
pub use shell::{Error, NewTable, OpenEngine, Shell};

use args::ServerPids;
use cpu::Process;
use futures_util::future::join_all;
use mks_client::{Attempt, Client, connect};
use workers::Target;

/// Runs the benchmark.
///
/// # Errors
/// When no node answers, or this machine can't measure.
pub async fn run(client: &Client, args: &BenchArgs, shell: Shell) -> Result<Report, Error> {
    args.check().map_err(Error::Usage)?;
    let others = against::installed(args)?;
    let client = &client.at(reachable(client, shell).await?)?;
    let target = Target::Nodes(client);
    if args.fill {
        window::fill(target, args, shell).await?;
    }
    let servers = match &args.pids {
        ServerPids::None => Vec::new(),
        ServerPids::These(pids) => pids.iter().map(|pid| Process { pid: *pid, address: String::new() }).collect(),
        ServerPids::Auto => cpu::listeners(client.addresses()),
    };
    let mut report = window::measure(target, &servers, args, (shell.progress)("measuring", None)).await?;
    if args.limits {
        report.limits = Some(limits::measure(&report, args, shell).await?);
    }
    report.against = against::measure(others, args, shell).await?;
    Ok(report)
}

/// The nodes that accept connections now. A benchmark goes on with those; it says so, because the figures differ.
async fn reachable(client: &Client, shell: Shell) -> Result<Vec<String>, Error> {
    let (mut reached, mut tries) = (Vec::new(), Vec::new());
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
