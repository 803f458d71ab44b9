//! A benchmark that offers a cluster more requests than it can serve.
//!
//! It starts three nodes for each kind of request, caps their CPU, finds their best rate, and then offers multiples of
//! that rate. docs/development/benchmarks.md has the method.

mod kind;
mod options;
mod meter;
mod call;
mod etcd;
mod pipeline;
mod load;
mod quiet;
mod cpu_cap;
mod cluster;
mod interrupt;
mod setup;
mod baseline;
mod report;
mod run;

use clap::Parser;
use std::process::ExitCode;

fn main() -> ExitCode {
    let options = options::Options::parse();
    match run::all(&options) {
        Ok(rows) => {
            eprintln!("{}", report::summary(&rows));
            ExitCode::from(u8::from(rows.iter().any(|row| !row.misses().is_empty())))
        }
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}
