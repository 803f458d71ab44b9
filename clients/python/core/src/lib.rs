//! The Rust client as the module `mks_client._core`. `_core.pyi` has its interface.
//!
//! This crate has no rules of its own. It converts arguments and results, and runs the client's futures beside Python's
//! threads, event loops and forks. The package checks arguments, and calls the functions that users pass.
//!
//! Each operation returns a `Call`. Python either waits for it, or hands it to the `Inbox` of its
//! event loop. No thread of this crate ever needs the interpreter.
//!
//! This crate calls no code that is written in Python, not even a generator. Before Python 3.14, the interpreter's exit
//! ends a daemon thread that runs such code, and the process aborts if that thread has frames of Rust.

// Bottom up: each module imports only modules above it, and a test checks that.
mod process;
mod driver;
mod logs;
mod arguments;
mod results;
mod call;
mod inbox;
mod source;
mod keyspaces;
mod listing;
mod lease;
mod update;
mod transaction;
mod scope;

use pyo3::prelude::*;
use pyo3::types::PyBytes;

#[pyfunction]
fn request_id(py: Python<'_>) -> Bound<'_, PyBytes> {
    PyBytes::new(py, &mks_client::request_id())
}

// A fork happens while its thread holds the GIL. So a child finds no mutex locked that is only taken under the GIL.
#[pymodule(gil_used = true)]
fn _core(module: &Bound<'_, PyModule>) -> PyResult<()> {
    logs::install();
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add("Failure", module.py().get_type::<results::Failure>())?;
    module.add_class::<call::Call>()?;
    module.add_class::<inbox::Inbox>()?;
    module.add_class::<lease::Lease>()?;
    module.add_class::<listing::Listing>()?;
    module.add_class::<scope::Scope>()?;
    module.add_class::<transaction::Transaction>()?;
    module.add_class::<transaction::TransactionSteps>()?;
    module.add_class::<update::Update>()?;
    module.add_function(wrap_pyfunction!(logs::log_lines, module)?)?;
    module.add_function(wrap_pyfunction!(request_id, module)?)
}
