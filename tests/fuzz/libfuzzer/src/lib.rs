//! The entry points that connect libFuzzer to the fuzz targets.

use mks_tests_fuzz::{Target, inputs, target, print_input_on_panic, run_once};
use std::path::PathBuf;
use std::sync::OnceLock;

static TARGET: OnceLock<&'static Target> = OnceLock::new();

/// Selects the target of this process, and writes its initial inputs into `$MKS_FUZZ_INPUTS` for libFuzzer.
///
/// # Panics
/// If there is no such target, or the directory can't be written.
pub fn open(name: &str) {
    let found = target(name).expect("the binaries are named after the targets");
    print_input_on_panic();
    if let Some(directory) = std::env::var_os("MKS_FUZZ_INPUTS").map(PathBuf::from) {
        for (number, input) in inputs(found).iter().enumerate() {
            std::fs::write(directory.join(format!("known-{number}")), input).expect("the directory is writable");
        }
    }
    TARGET.get_or_init(|| found);
}

/// Runs the selected target on one input.
///
/// # Panics
/// If the target panics, or if [`open`] was not called.
pub fn run(input: &[u8]) {
    run_once(TARGET.get().expect("libFuzzer initializes first"), input);
}
