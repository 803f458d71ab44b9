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
mod session;
mod unary;
mod workers;
mod engine;
mod floor;
mod report;
mod window;
mod limits;

pub use args::BenchArgs;
pub use floor::{FloorArgs, floor_node};
pub use report::Report;
pub use shell::{Error, NewTable, OpenEngine, Shell};

use args::ServerPids;
use cpu::Process;
use futures_util::future::join_all;
use load::{Load, Phase};
use mks_client::{Attempt, Client, connect};
use std::time::{Duration, Instant};
use tokio::task::LocalSet;
use window::GLANCE;
use workload::Plan;

/// A fill that gets nothing done for this long is given up.
const STUCK: Duration = Duration::from_secs(30);

/// Runs the benchmark.
///
/// # Errors
/// When no node answers, or this machine can't measure.
pub async fn run(client: &Client, args: &BenchArgs, shell: Shell) -> Result<Report, Error> {
    args.check().map_err(Error::Usage)?;
    let client = &client.at(reachable(client, shell).await?)?;
    if args.fill {
        fill(client, args, shell).await?;
    }
    let servers = match &args.pids {
        ServerPids::None => Vec::new(),
        ServerPids::These(pids) => pids.iter().map(|pid| Process { pid: *pid, address: String::new() }).collect(),
        ServerPids::Auto => cpu::listeners(client.addresses()),
    };
    let mut report = window::measure(client, &servers, args, (shell.progress)("measuring", None)).await?;
    if args.limits {
        report.limits = Some(limits::measure(&report, args, shell).await?);
    }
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

/// Puts every key once.
async fn fill(client: &Client, args: &BenchArgs, shell: Shell) -> Result<(), Error> {
    let load = Load::new(args, Plan::Fill);
    load.set_phase(Phase::Measure);
    let bar = (shell.progress)("filling", Some(args.keys));
    let local = LocalSet::new();
    local
        .run_until(async {
            let mut workers = workers::spawn(&load, client, args);
            let mut progressed = Instant::now();
            while !matches!(tokio::time::timeout(GLANCE, workers.join_next()).await, Ok(None)) {
                if load.completed() > bar.position() {
                    progressed = Instant::now();
                }
                if progressed.elapsed() > STUCK {
                    return Err(anyhow::anyhow!(
                        "filling stopped at {} keys: {:?}",
                        load.completed(),
                        load.recorder().errors
                    ));
                }
                bar.set_position(load.completed());
            }
            Ok(())
        })
        .await?;
    bar.finish_and_clear();
    let failed: u64 = load.recorder().errors.values().sum();
    if failed > 0 {
        (shell.remark)(&format!(
            "note: {failed} of {} keys could not be filled: {:?}",
            args.keys,
            load.recorder().errors
        ));
    }
    Ok(())
}
