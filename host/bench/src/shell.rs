//! The callbacks that the command line provides to a benchmark, and the benchmark's errors.

use comfy_table::Table;
use indicatif::ProgressBar;
use mks_logic::port::Store;
use std::path::Path;
use std::sync::Arc;

/// Makes an empty table with these headings.
pub type NewTable = fn(&[&str]) -> Table;
/// Opens a store of the engine with this name in an empty directory.
pub type OpenEngine = fn(&str, &Path) -> anyhow::Result<Arc<dyn Store>>;

/// The callbacks that the command line provides to a benchmark.
#[derive(Clone, Copy, Debug)]
pub struct Shell {
    /// Prints a note on stderr.
    pub remark: fn(&str),
    /// Creates a progress bar with a label and, if known, the total number of steps.
    pub progress: fn(&str, Option<u64>) -> ProgressBar,
    /// Opens an engine to measure it.
    pub open_engine: OpenEngine,
}

/// Why a benchmark failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The arguments contradict each other.
    #[error("{0}")]
    Usage(String),
    /// This signal has ended the run.
    #[error("interrupted by signal {0}")]
    Signalled(i32),
    /// No node answers.
    #[error(transparent)]
    Request(#[from] mks_client::Error),
    /// Something failed on this machine.
    #[error("{0:#}")]
    Local(#[from] anyhow::Error),
}
