//! `mks bench`: a closed-loop load generator, with baselines to compare its results against.
//!
//! The generator uses one thread, to take as little CPU as possible from nodes on the same machine. The main metric is
//! the nodes' CPU time per operation, which stays stable on a noisy machine. Throughput and latency are also reported.
//!
//! The modules are listed in dependency order: each imports only modules above it, and a test checks that.

mod shell;
mod keys;
mod args;
mod cpu;
mod load;
mod grpc;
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

use against::RunningStore;
use args::{OtherStore, ServerPids};
use cpu::Process;
use futures_util::future::join_all;
use indicatif::ProgressBar;
use keys::OwnKeys;
use load::cleanup;
use mks_client::{Attempt, Client, Retry, connect};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{KeyspaceDefinition, ListKeyspacesRequest};
use std::pin::pin;
use std::sync::Arc;
use window::Series;
use workers::Target;

/// One run of the benchmark.
#[derive(Debug)]
pub struct Bench {
    client: Client,
    args: BenchArgs,
    shell: Shell,
    others: Vec<(OtherStore, String)>,
    is_linearizable: bool,
    own_keys: Option<Arc<OwnKeys>>,
}

impl Bench {
    /// Checks the arguments against the cluster, and writes nothing.
    ///
    /// # Errors
    /// Fails if the arguments conflict, or no node is reachable.
    pub async fn prepare(client: &Client, args: &BenchArgs, shell: Shell) -> Result<Self, Error> {
        args.check().map_err(Error::Usage)?;
        let others = against::installed(args)?;
        let client = client.at(reachable(client, shell).await?)?;
        let definition = definition(&client, &args.keyspace).await;
        let linearizable = definition.as_ref().map(KeyspaceDefinition::linearizable);
        args.check_keyspace(definition.as_ref()).map_err(Error::Usage)?;
        if definition.as_ref().is_some_and(|definition| !definition.data_type().is_empty()) {
            return Err(Error::Local(anyhow::anyhow!(
                "keyspace {:?} has a data type, so it takes no put or get. Nothing was measured; name another with -k",
                args.keyspace
            )));
        }
        let own_keys = (!cleanup::shares_keys(&client, args).await).then(|| Arc::new(OwnKeys::new(args.layout())));
        if own_keys.is_none() && definition.is_some() {
            cleanup::check_shared_keys(&client, args).await?;
        }
        Ok(Self { client, args: args.clone(), shell, others, is_linearizable: linearizable == Some(true), own_keys })
    }

    /// Runs all measurements, unless `signal` returns the number of a signal first. Call [`Self::clean_up`] afterwards.
    ///
    /// # Errors
    /// Fails if it is interrupted, or a local measurement fails.
    pub async fn measure(&self, signal: impl Future<Output = i32>) -> Result<Report, Error> {
        let mut signal = pin!(signal);
        let mut nodes = self.until_signal(self.fill_nodes(), &mut signal).await?;
        let mut running = Vec::new();
        let mut window = 1;
        let mut report = loop {
            let turn = nodes.measure(Target::Nodes(&self.client), self.progress("mks", window));
            let mut report = self.until_signal(turn, &mut signal).await?;
            tokio::select! {
                biased;
                measured = self.measure_others(&mut running, window, &mut report) => measured?,
                _ = &mut signal => return Err(self.others_were_stopped()),
            }
            if window == self.args.windows {
                break report;
            }
            window += 1;
        };
        drop(running);
        report.linearizable = self.is_linearizable;
        if self.args.limits {
            report.limits = tokio::select! {
                limits = limits::measure(&report, &self.args, self.shell) => Some(limits?),
                number = &mut signal => return Err(Error::Signalled(number)),
            };
        }
        Ok(report)
    }

    /// Runs a load on the nodes, and ends it early after a signal.
    async fn until_signal<T>(
        &self,
        load: impl Future<Output = Result<T, Error>>,
        signal: impl Future<Output = i32>,
    ) -> Result<T, Error> {
        let mut load = Box::pin(load);
        let number = tokio::select! {
            done = &mut load => return done,
            number = signal => number,
        };
        if let Some(own) = &self.own_keys {
            // A put that is still in flight could arrive after the delete of its key.
            own.close();
            drop(load.await);
        }
        Err(Error::Signalled(number))
    }

    async fn fill_nodes(&self) -> Result<Series, Error> {
        let args = BenchArgs { own_keys: self.own_keys.clone(), ..self.args.clone() };
        let revisions = window::fill(Target::Nodes(&self.client), &args, self.shell).await?;
        let servers = match &args.pids {
            ServerPids::None => Vec::new(),
            ServerPids::These(pids) => {
                pids.iter().map(|pid| Process { pid: *pid, address: String::new(), forks: false }).collect()
            }
            ServerPids::Auto => cpu::listeners(self.client.addresses()),
        };
        Ok(Series::new(args, servers, revisions))
    }

    /// Gives each other store a window, and adds it to the report. Like mks, each is filled right before its first one.
    async fn measure_others(
        &self,
        running: &mut Vec<RunningStore>,
        window: u32,
        report: &mut Report,
    ) -> Result<(), Error> {
        for (index, (store, version)) in self.others.iter().enumerate() {
            if window == 1 {
                running.push(RunningStore::start(*store, &self.args, self.shell).await?);
            }
            let other = running[index].measure(self.progress(store.name(), window)).await?;
            report.compare(*store, version.clone(), &self.args, other);
        }
        Ok(())
    }

    fn others_were_stopped(&self) -> Error {
        let names: Vec<_> = self.others.iter().map(|(store, _)| store.name()).collect();
        let names = names.join(" and ");
        anyhow::anyhow!("interrupted; the servers of {names} were stopped, and their data removed").into()
    }

    fn progress(&self, store: &str, window: u32) -> ProgressBar {
        (self.shell.progress)(&format!("{store}, window {window} of {}", self.args.windows), None)
    }

    /// Deletes the keys of this run, unless it uses the shared ones.
    ///
    /// # Errors
    /// Fails if keys may stay.
    pub async fn clean_up(&self) -> anyhow::Result<()> {
        let Some(own) = &self.own_keys else { return Ok(()) };
        cleanup::delete(&self.client, &self.args.keyspace, own, self.shell).await
    }

    /// Tells the user how to find the keys that [`Self::clean_up`] has left.
    #[must_use]
    pub fn note_on_failed_cleanup(&self, cause: &anyhow::Error) -> Option<String> {
        let list = format!("mks list --prefix {} -k {}", self.own_keys.as_ref()?.prefix, self.args.keyspace);
        Some(format!("note: can't delete the keys of this run: {cause}. See `{list}`"))
    }

    /// Tells the user if the run leaves keys on purpose.
    #[must_use]
    pub fn note_on_shared_keys(&self) -> Option<String> {
        let keyspace = &self.args.keyspace;
        let note = format!(
            "note: the keys that begin with key- stay in the keyspace {keyspace}, for later runs. A run with --clean \
             adds none"
        );
        (self.own_keys.is_none() && self.args.writes()).then_some(note)
    }
}

/// The settings of the keyspace. `None` if the nodes don't list it; the errors of the load then show why.
async fn definition(client: &Client, keyspace: &str) -> Option<KeyspaceDefinition> {
    let list = |mut admin: AdminClient<_>| async move { admin.list_keyspaces(ListKeyspacesRequest {}).await };
    let listed = client.admin(Retry::Read, list).await.ok()?.keyspaces;
    listed.into_iter().filter_map(|listed| listed.keyspace).find(|found| found.name == keyspace)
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
