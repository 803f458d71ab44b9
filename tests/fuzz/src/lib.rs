//! Fuzz targets for all code that parses untrusted bytes.
//!
//! A [`Target`] is a plain function that must not panic on any input, and that checks invariants of the parsed result.
//! There are two ways to run the targets:
//!
//! - `./dev test` runs the corpus and, for a second per target, mutations of it ([`short_run`]).
//! - `./dev fuzz TARGET` runs coverage-guided fuzzing with libFuzzer (`libfuzzer/`, a separate workspace).
//!
//! The corpus has one input per line of `corpus/TARGET.txt`, escaped like a Rust byte string. A panic prints the line
//! that reproduces it. Add that line to the corpus together with the fix.

mod lines;
mod mutate;
mod run;
pub mod targets;

pub use lines::{escaped, unescaped};
pub use mutate::Mutator;
pub use run::{inputs, print_input_on_panic, run_once, short_run};

/// A fuzz target for one parser of untrusted bytes.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name that `./dev fuzz` takes.
    pub name: &'static str,
    /// Parses an input, and panics if an invariant is violated.
    pub run: fn(&[u8]),
    /// Valid inputs, as the current version encodes them.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// The saved inputs, one per line.
    pub corpus: &'static str,
}

macro_rules! targets {
    ($($(#[$only:meta])? $name:ident),* $(,)?) => {
        pub const TARGETS: &[Target] = &[$($(#[$only])? Target {
            name: stringify!($name),
            run: targets::$name::run,
            seeds: targets::$name::seeds,
            corpus: include_str!(concat!("../corpus/", stringify!($name), ".txt")),
        }),*];
    };
}

targets! {
    member,
    context,
    record,
    stored,
    log,
    #[cfg(feature = "node")] datagram,
    #[cfg(feature = "node")] token,
    #[cfg(feature = "node")] frame,
    #[cfg(feature = "node")] node,
    #[cfg(feature = "node")] request,
    #[cfg(feature = "node")] http,
    #[cfg(feature = "node")] config,
    #[cfg(feature = "node")] component,
}

/// Finds a target by its name.
#[must_use]
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}
