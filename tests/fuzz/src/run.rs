//! Runs a fuzz target, and reports the input that made it panic.

use crate::{Mutator, Target, escaped, unescaped};
use std::cell::RefCell;
use std::panic;
use std::sync::Once;
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64;

thread_local! {
    static CURRENT: RefCell<Option<(&'static str, Vec<u8>)>> = const { RefCell::new(None) };
}

/// Installs a panic hook that prints the current input of [`run_once`] as a corpus line.
pub fn print_input_on_panic() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let current = CURRENT.with_borrow_mut(Option::take);
            if let Some((name, input)) = current {
                eprintln!("to reproduce, add this line to tests/fuzz/corpus/{name}.txt:\n{}", escaped(&input));
            }
            before(info);
        }));
    });
}

/// Runs a target on one input, and saves the input for the panic hook.
pub fn run_once(target: &Target, input: &[u8]) {
    CURRENT.set(Some((target.name, input.to_vec())));
    (target.run)(input);
    CURRENT.set(None);
}

/// The initial inputs of a target: its seeds, its corpus, and the empty input.
///
/// # Panics
/// If a line of the corpus has an invalid escape.
#[must_use]
pub fn inputs(target: &Target) -> Vec<Vec<u8>> {
    let read = |line| unescaped(line).unwrap_or_else(|| panic!("{}.txt has an invalid line: {line}", target.name));
    let kept = target.corpus.lines().filter(|line| !line.starts_with('#')).map(read);
    (target.seeds)().into_iter().chain(kept).chain([Vec::new()]).collect()
}

/// Runs all [`inputs`], then mutations of them until `rounds_max` or `time` is reached. Returns the number of
/// mutations.
///
/// # Panics
/// If the target panics.
pub fn short_run(target: &Target, rounds_max: u64, time: Duration) -> u64 {
    print_input_on_panic();
    let inputs = inputs(target);
    for input in &inputs {
        run_once(target, input);
    }
    let mut mutator = Mutator::new(xxh3_64(target.name.as_bytes()));
    let begin = Instant::now();
    let mut rounds = 0;
    while rounds < rounds_max && begin.elapsed() < time {
        run_once(target, &mutator.mutate(&inputs));
        rounds += 1;
    }
    rounds
}
