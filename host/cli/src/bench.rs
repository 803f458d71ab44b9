//! `mks bench`: runs the load generator, and supplies it with terminal output and storage engines.

use crate::ui::failure::Failure;
use crate::ui::output::{self, Output};
use anyhow::{Context as _, anyhow};
use mks::boot::adapters;
use mks_bench::{BenchArgs, Shell};
use mks_client::Client;
use mks_logic::port::Store;
use mks_sandbox::{AdapterConfig, AdapterSource, Sandbox, SandboxOptions};
use mks_store::Options;
use std::path::Path;
use std::sync::Arc;

const SHELL: Shell = Shell { remark: output::remark, progress: output::progress, open_engine: engine };

/// `mks bench`
pub(super) async fn bench(client: &Client, args: &BenchArgs, output: &Output) -> Result<(), Failure> {
    let report = mks_bench::run(client, args, SHELL).await?;
    output.result(&report, |report| report.text(output::table))?;
    if report.operations == 0 {
        let errors = report.errors.keys().cloned().collect::<Vec<_>>().join(", ");
        return Err(anyhow!("no operation succeeded in the keyspace {} ({errors})", args.keyspace).into());
    }
    Ok(())
}

/// Opens a store in an empty directory. `name` is a native engine, or `bitcask`, which runs in a sandbox.
fn engine(name: &str, scratch: &Path) -> anyhow::Result<Arc<dyn Store>> {
    let defaults = Options { directory: scratch.join("store"), ..Options::default() };
    let options = if name == "bitcask" {
        let sandbox = Sandbox::new(SandboxOptions { directory: scratch.join("plugins"), ..SandboxOptions::default() })?;
        let opened = sandbox.adapter(&AdapterSource::Builtin("bitcask"), &AdapterConfig::default())?;
        adapters::engine_of(defaults, &opened)?.context("bitcask is an engine")?
    } else {
        Options { engine: name.parse().map_err(|error: String| anyhow!(error))?, ..defaults }
    };
    mks_store::open(&options).context("can't open a store to measure its engine")
}
