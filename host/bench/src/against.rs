//! `--against`: runs the same load on other stores, for comparison.

use crate::args::{BenchArgs, ClientKind, OtherStore};
use crate::report::Comparison;
use crate::shell::{Error, Shell};
use crate::window;
use crate::workers::Target;
use anyhow::anyhow;

/// Returns each requested store once, with its version. Fails if a store is not installed, before anything is measured.
pub(super) fn installed(args: &BenchArgs) -> anyhow::Result<Vec<(OtherStore, String)>> {
    let mut stores = args.against.clone();
    stores.sort_unstable();
    stores.dedup();
    stores.into_iter().map(|store| Ok((store, store.version()?))).collect()
}

/// Measures one store after the other. `stop` ends their servers and removes their data.
pub(super) async fn measure(
    stores: Vec<(OtherStore, String)>,
    args: &BenchArgs,
    shell: Shell,
    mut stop: impl Future + Unpin,
) -> Result<Vec<Comparison>, Error> {
    let mut comparisons = Vec::new();
    for (store, version) in stores {
        let measured = tokio::select! {
            measured = measure_store(store, version, args, shell) => Some(measured?),
            _ = &mut stop => None,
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
