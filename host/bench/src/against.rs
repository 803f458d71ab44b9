//! `--against`: runs the same load on other stores, for comparison.

use crate::args::{BenchArgs, ClientKind, OtherStore};
use crate::report::Comparison;
use crate::shell::{Error, Shell};
use crate::window;
use crate::workers::Target;
use anyhow::anyhow;
use tokio::signal::unix::{SignalKind, signal};

/// Returns each requested store once, with its version. Fails if a store is not installed, before anything is measured.
pub(super) fn installed(args: &BenchArgs) -> anyhow::Result<Vec<(OtherStore, String)>> {
    let mut stores = args.against.clone();
    stores.sort_unstable();
    stores.dedup();
    stores.into_iter().map(|store| Ok((store, store.version()?))).collect()
}

/// Measures one store after the other. SIGINT and SIGTERM stop their servers and remove their data.
pub(super) async fn measure(
    stores: Vec<(OtherStore, String)>,
    args: &BenchArgs,
    shell: Shell,
) -> Result<Vec<Comparison>, Error> {
    let mut comparisons = Vec::new();
    if stores.is_empty() {
        return Ok(comparisons);
    }
    let listen = |kind| signal(kind).map_err(anyhow::Error::from);
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    for (store, version) in stores {
        let measured = tokio::select! {
            measured = measure_store(store, version, args, shell) => Some(measured?),
            _ = interrupt.recv() => None,
            _ = terminate.recv() => None,
        };
        let stopped = || anyhow!("interrupted; the servers of {} were stopped, and their data removed", store.name());
        comparisons.push(measured.ok_or_else(stopped)?);
    }
    Ok(comparisons)
}

async fn measure_store(
    store: OtherStore,
    version: String,
    args: &BenchArgs,
    shell: Shell,
) -> Result<Comparison, Error> {
    // etcd has no way to pipeline independent operations.
    let pipelines = store == OtherStore::Redis && args.client != ClientKind::Unary;
    let args = &BenchArgs { client: if pipelines { ClientKind::Session } else { ClientKind::Unary }, ..args.clone() };
    let servers = store.start(args).await?;
    let target = Target::Other(store, &servers.addresses);
    let revisions = window::fill(target, args, shell).await?;
    let bar = (shell.progress)(store.name(), None);
    let report = window::measure(target, &servers.processes(), args, revisions, bar).await?;
    Ok(Comparison { store: store.name(), version, guarantee: store.guarantee(args), report })
}
