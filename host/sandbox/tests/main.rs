//! Tests of the plugin sandbox. Built-in plugins must match their native versions; hostile ones can only cause errors.

mod adapters;
mod cache;
mod data_types;
mod handwritten;
mod hostile;
mod modules;
mod rules;
mod storage_engines;
mod stored;
mod value_adapters;
mod values;

use mks_logic::model::id::{Dot, Incarnation, NodeId};
use mks_logic::port::Columns;
use mks_sandbox::{Sandbox, SandboxOptions};
use std::sync::Arc;
use tempfile::TempDir;

/// Creates a sandbox in a temporary directory. The directory is deleted when the `TempDir` is dropped.
fn sandbox() -> (TempDir, Arc<Sandbox>) {
    let home = tempfile::tempdir().expect("a directory");
    let sandbox = sandbox_in(&home);
    (home, sandbox)
}

fn sandbox_in(home: &TempDir) -> Arc<Sandbox> {
    let options = SandboxOptions { directory: home.path().join("plugins"), ..SandboxOptions::default() };
    Sandbox::new(options).expect("a sandbox")
}

/// Builds `count` conflicts of two versions each. The second version is the newer.
fn conflicts(count: u64) -> Columns {
    let mut columns = Columns::default();
    for i in 0..count {
        for node in 1..=2 {
            let dot = Dot { node: NodeId(node), incarnation: Incarnation(1), counter: i + 1 };
            columns.row(dot, 1_000 + node, 8, false, node);
        }
        columns.close();
    }
    columns
}
