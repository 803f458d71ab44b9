//! `--against`: runs the same load on other stores, for comparison.

use crate::args::{BenchArgs, ClientKind, OtherStore};
use crate::keys::OwnKeys;
use crate::other::Servers;
use crate::report::Report;
use crate::shell::{Error, Shell};
use crate::window::{self, Series};
use crate::workers::Target;
use indicatif::ProgressBar;
use std::sync::Arc;

/// Returns each requested store once, with its version. Fails if a store is not installed, before anything is measured.
pub(super) fn installed(args: &BenchArgs) -> anyhow::Result<Vec<(OtherStore, String)>> {
    let mut stores = args.against.clone();
    stores.sort_unstable();
    stores.dedup();
    stores.into_iter().map(|store| Ok((store, store.version()?))).collect()
}

/// Another store, ready for its windows. Dropping this ends its servers and removes their data.
#[derive(Debug)]
pub(super) struct RunningStore {
    store: OtherStore,
    servers: Servers,
    series: Series,
}

impl RunningStore {
    /// Starts the servers, and fills them if the arguments ask for that.
    pub(super) async fn start(store: OtherStore, args: &BenchArgs, shell: Shell) -> Result<Self, Error> {
        // etcd has no way to pipeline independent operations.
        let pipelines = store == OtherStore::Redis && args.client != ClientKind::Unary;
        let args = BenchArgs {
            client: if pipelines { ClientKind::Session } else { ClientKind::Unary },
            own_keys: args.workload.map(|_| Arc::new(OwnKeys::new(args.layout()))),
            ..args.clone()
        };
        let servers = store.start(&args).await?;
        let revisions = window::fill(Target::Other(store, &servers.addresses), &args, shell).await?;
        Ok(Self { store, series: Series::new(args, servers.processes(), revisions), servers })
    }

    /// Measures another window, and returns the report of all windows so far.
    pub(super) async fn measure(&mut self, bar: ProgressBar) -> Result<Report, Error> {
        self.series.measure(Target::Other(self.store, &self.servers.addresses), bar).await
    }
}
