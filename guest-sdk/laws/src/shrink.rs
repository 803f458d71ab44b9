//! Shrinks a failing test history to a small counterexample.

use crate::history::{Delivery, History, Step};
use crate::law::{Broken, Options, Violation};

/// The maximum number of candidate histories to run while shrinking.
const TRIES_MAX: usize = 4_000;

/// Shrinks a failing test history: removes steps and simplifies writes, as long as it still violates the same property.
/// Stops at the deadline or after `TRIES_MAX` candidates.
pub(crate) fn shrink<W: Clone + PartialEq>(
    found: (History<W>, Violation),
    seed: u64,
    options: &Options,
    simpler: impl Fn(&W) -> Vec<W>,
    show: impl Fn(&W) -> String,
    violation: impl Fn(&History<W>) -> Option<Violation>,
) -> Broken {
    let (mut history, mut broken) = found;
    let steps = history.steps.len();
    let mut tries = 0;
    'again: loop {
        for candidate in candidates(&history, &simpler) {
            tries += 1;
            if tries > TRIES_MAX || options.is_late() {
                break 'again;
            }
            let is_same = |smaller: &Violation| smaller.law == broken.law && !options.has_cut_short(smaller);
            if let Some(smaller) = violation(&candidate).filter(is_same) {
                (history, broken) = (candidate, smaller);
                continue 'again;
            }
        }
        break;
    }
    let Violation { law, reason } = broken;
    Broken { law, seed, cases: 1, reason, history: history.show(show), dropped: steps - history.steps.len() }
}

/// Returns the candidates for shrinking a test history, each with one simplification. The largest reductions come
/// first.
fn candidates<W: Clone + PartialEq>(history: &History<W>, simpler: impl Fn(&W) -> Vec<W>) -> Vec<History<W>> {
    let mut smaller = Vec::new();
    let mut with = |steps: Vec<Step<W>>| smaller.push(History { replicas: history.replicas, steps });
    let steps = &history.steps;
    for half in [&steps[..steps.len() / 2], &steps[steps.len() / 2..]] {
        if half.len() < steps.len() {
            with(half.to_vec());
        }
    }
    for dropped in (0..steps.len()).rev() {
        let kept = steps.iter().enumerate().filter(|(i, _)| *i != dropped);
        with(kept.map(|(_, step)| step.clone()).collect());
    }
    for (changed, step) in steps.iter().enumerate() {
        for step in simpler_steps(step, &simpler) {
            let mut steps = steps.clone();
            steps[changed] = step;
            with(steps);
        }
    }
    if history.replicas > 1 {
        let replicas = history.replicas - 1;
        if steps.iter().all(|step| step.highest_replica() < replicas) {
            smaller.push(History { replicas, steps: steps.clone() });
        }
    }
    smaller
}

fn simpler_steps<W: Clone>(step: &Step<W>, simpler: impl Fn(&W) -> Vec<W>) -> Vec<Step<W>> {
    match step {
        Step::Write { at, write } => {
            let mut steps: Vec<_> = simpler(write).into_iter().map(|write| Step::Write { at: *at, write }).collect();
            if *at > 0 {
                steps.push(Step::Write { at: at - 1, write: write.clone() });
            }
            steps
        }
        Step::Send { from, to, delivery: Delivery::Lost } => {
            vec![Step::Send { from: *from, to: *to, delivery: Delivery::Arrives }]
        }
        Step::Send { .. } | Step::Redeliver { .. } => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::law::Law;
    use std::cell::Cell;
    use std::time::Instant;

    /// Shrinks a test history with a check that always fails. Returns the number of steps removed from the history, and
    /// the number of smaller histories tried.
    fn shrunk(options: &Options) -> (usize, usize) {
        let tried = Cell::new(0);
        let violation = || Violation { law: Law::Order, reason: String::new() };
        let breaks = |_: &History<()>| {
            tried.set(tried.get() + 1);
            Some(violation())
        };
        let history = History { replicas: 1, steps: vec![Step::Write { at: 0, write: () }; 8] };
        let broken = shrink((history, violation()), 1, options, |_| Vec::new(), |_| "writes".to_owned(), breaks);
        (broken.dropped, tried.get())
    }

    #[test]
    fn shrinking_stops_at_the_deadline() {
        assert_eq!(shrunk(&Options::default()).0, 8);
        assert_eq!(shrunk(&Options { until: Some(Instant::now()), ..Options::default() }), (0, 0));
    }
}
