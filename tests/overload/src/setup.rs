//! Prepares a cluster for one kind: keyspaces, keys, and at last the cap on the CPU.

use crate::call::{self, Client};
use crate::cluster::Cluster;
use crate::kind::{self, Kind, Request};
use crate::options::{LONG_DEADLINE, Options};
use crate::{interrupt, quiet};
use anyhow::{Context, Result, anyhow, ensure};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// How long the setup repeats a request. The nodes have to form a cluster, learn of keyspaces, and load plugins.
const PATIENCE: Duration = Duration::from_secs(40);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const FILL_CONCURRENCY: usize = 12;

pub(crate) fn cluster_for(kind: Kind, options: &Options) -> Result<Cluster> {
    let mut cluster = Cluster::start(options, kind)?;
    if let Err(error) = call::runtime()?.block_on(prepare(&cluster, kind)) {
        return Err(cluster.death().map_or(error, |death| anyhow!(death)));
    }
    cluster.cap_cpu(options.cpu_percent)?;
    Ok(cluster)
}

async fn prepare(cluster: &Cluster, kind: Kind) -> Result<()> {
    let clients: Vec<_> = cluster.addresses.iter().map(call::client).collect();
    if kind != Kind::EtcdPuts {
        write_keys(cluster, &clients, kind).await?;
    }
    for client in clients {
        insist(client, kind.request(0, LONG_DEADLINE)).await.context("a request fails without any load")?;
    }
    Ok(())
}

async fn write_keys(cluster: &Cluster, clients: &[Client], kind: Kind) -> Result<()> {
    for client in clients {
        let first = kind::put(kind::key("default", 0), kind::noise(0, 1), None);
        insist(client.clone(), first).await.context("the cluster does not start")?;
    }
    cluster.run(&["keyspace", "create", quiet::KEYSPACE])?;
    cluster.run(&[&["keyspace", "create", kind::KEYSPACE], kind.keyspace_flags()].concat())?;
    let writes = (0..quiet::KEYS).map(quiet::put).chain(kind.fill());
    let mut calls = JoinSet::<Result<()>>::new();
    for (write, client) in writes.zip(clients.iter().cycle()) {
        if calls.len() == FILL_CONCURRENCY
            && let Some(ended) = calls.join_next().await
        {
            ended?.context("can't write the keys")?;
        }
        calls.spawn(insist(client.clone(), write));
    }
    calls.join_all().await.into_iter().collect::<Result<()>>().context("can't write the keys")
}

/// Repeats a request until it succeeds.
async fn insist(client: Client, request: Request) -> Result<()> {
    let end = Instant::now() + PATIENCE;
    while let Err(failure) = call::timed(&client, request.clone(), LONG_DEADLINE).await {
        interrupt::check()?;
        ensure!(Instant::now() < end, "{failure:?}");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Ok(())
}
