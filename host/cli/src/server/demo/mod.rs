//! `mks demo`: runs a temporary cluster of three processes, from this binary alone.

mod ports;
mod cut;
mod relay;
mod regions;
mod nodes;
mod samples;
mod welcome;

use super::start::{self, StartArgs};
use crate::os::signals::{self, Signals};
use crate::ui::failure::Failure;
use crate::ui::output::{Output, spinner};
use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use mks_client::Client;
use nodes::{LocalCluster, NODES};
use samples::{REGIONAL_SAMPLES, SAMPLES, Sample};
use std::path::Path;
use std::time::Duration;
use std::{env, io, thread};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};
use welcome::Welcome;

/// The time after which a start has failed. Debug builds on an overloaded machine need much of it.
const START_WAIT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// `mks demo`
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct DemoArgs {
    /// Create no sample keyspaces and no data
    #[arg(long)]
    empty: bool,
    /// Run 2 regions and a witness region, or 3 regions, of one node each, to try a network partition
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(2..=3))]
    regions: Option<u32>,
    /// Also end when stdin closes. With a pipe as its stdin, the demo can't outlive the program that started it
    #[arg(long)]
    until_stdin_closes: bool,
}

impl DemoArgs {
    const fn samples(self) -> &'static [Sample] {
        match self.regions {
            _ if self.empty => &[],
            Some(_) => REGIONAL_SAMPLES,
            None => SAMPLES,
        }
    }
}

pub(crate) fn demo(args: DemoArgs, output: &Output) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(anyhow::Error::from)?;
    runtime.block_on(run(args, output))
}

/// The main function of a demo's node: `mks start`, until the demo is gone.
pub(crate) fn node(args: &StartArgs) -> Result<(), Failure> {
    when_stdin_closes(|| signals::exit_by(libc::SIGKILL))?;
    start::start(args)
}

async fn run(args: DemoArgs, output: &Output) -> Result<(), Failure> {
    // A script's background jobs inherit an ignored SIGINT. An ignored SIGCHLD would hide how nodes end.
    signals::set_ignored(libc::SIGINT, false);
    signals::set_ignored(libc::SIGCHLD, false);
    // The handlers exist before the first file, and they stay. So no further Ctrl-C interrupts the removal.
    let mut signals = Signals::listen(signals::fatal_signals()).context("can't handle signals")?;
    let (stdin_open, stdin_closed) = oneshot::channel::<()>();
    if args.until_stdin_closes {
        when_stdin_closes(move || drop(stdin_open))?;
    }
    let program = env::current_exe().context("can't find this binary, which also runs the nodes")?;
    let mut cluster = LocalCluster::new(&program, args.regions.is_some())?;
    let served = tokio::select! {
        biased;
        _ = signals.next() => Ok(()),
        _ = stdin_closed, if args.until_stdin_closes => Ok(()),
        served = serve(&mut cluster, args, &program, output) => served,
    };
    cluster.remove()?;
    served
}

async fn serve(cluster: &mut LocalCluster, args: DemoArgs, program: &Path, output: &Output) -> Result<(), Failure> {
    let bar = spinner("starting three nodes");
    let started = start_nodes(cluster, args).await;
    bar.finish_and_clear();
    started.context("the demo could not start, and has left nothing behind")?;
    let samples = args.samples();
    output.result(&Welcome::new(cluster, samples, args.regions, program), |welcome| welcome.text(samples))?;
    Ok(cluster.supervise().await?)
}

async fn start_nodes(cluster: &mut LocalCluster, args: DemoArgs) -> anyhow::Result<()> {
    let deadline = Instant::now() + START_WAIT;
    if let Some(count) = args.regions {
        // A node that joined before the first region exists would get a share of the data.
        for (id, name) in (1..).zip(regions::names(count)) {
            cluster.grow_to(id)?;
            let first = Client::new(&cluster.addresses()[..1])?;
            let added = wait_for(id, deadline, async || regions::add(&first, id as u64, name).await);
            while_nodes_run(cluster, added).await?;
        }
    }
    cluster.grow_to(NODES)?;
    let nodes = cluster.addresses().iter().map(|address| Client::new([address])).collect::<Result<Vec<_>, _>>()?;
    while_nodes_run(cluster, prepare(&nodes, args, deadline)).await
}

async fn while_nodes_run(
    cluster: &mut LocalCluster,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    tokio::select! {
        done = work => done,
        cause = cluster.first_exit() => Err(cause),
    }
}

async fn prepare(nodes: &[Client], args: DemoArgs, deadline: Instant) -> anyhow::Result<()> {
    wait_until_ready(nodes, 1, deadline).await?;
    if let Some(count) = args.regions {
        for (id, node) in (1..).zip(nodes) {
            wait_for(id, deadline, async || regions::extend_default(node, count).await).await?;
        }
    }
    let created = timeout_at(deadline, samples::create(args.samples(), nodes, args.regions)).await;
    let created = created.map_err(|_| anyhow!("the nodes took no sample data within {} s", START_WAIT.as_secs()))?;
    created.context("can't write the sample data")?;
    wait_until_ready(nodes, args.samples().len(), deadline).await
}

/// Waits until each node serves, is connected to the other voters, and knows this number of keyspaces.
async fn wait_until_ready(nodes: &[Client], keyspaces: usize, deadline: Instant) -> anyhow::Result<()> {
    for (id, node) in (1..).zip(nodes) {
        wait_for(id, deadline, async || check_ready(node, keyspaces).await).await?;
    }
    Ok(())
}

/// Repeats a step in the start of the node `id` until it succeeds.
async fn wait_for(id: usize, deadline: Instant, step: impl AsyncFn() -> anyhow::Result<()>) -> anyhow::Result<()> {
    while let Err(cause) = step().await {
        ensure!(Instant::now() < deadline, "node {id} is not ready after {} s: {cause}", START_WAIT.as_secs());
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn check_ready(node: &Client, keyspaces: usize) -> anyhow::Result<()> {
    let status = node.status().await?;
    ensure!(status.ready, status.not_ready);
    for member in node.members().await? {
        ensure!(member.node == status.node || member.alive && member.linked, "it can't reach node {}", member.node);
        // Until all three vote, the loss of one node can stop the epoch log.
        ensure!(member.voter, "node {} is no voter yet", member.node);
    }
    ensure!(node.list_keyspaces().await?.len() >= keyspaces, "it lacks a keyspace");
    Ok(())
}

fn when_stdin_closes(then: impl FnOnce() + Send + 'static) -> anyhow::Result<()> {
    let wait = || {
        // A stdin that can't be read counts as closed.
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        then();
    };
    thread::Builder::new().name("mks-stdin".to_owned()).spawn(wait).map(drop).context("can't start a thread")
}
