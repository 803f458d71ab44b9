//! Tests of the checker and the player together, on plugins that have one deliberate bug each.

mod data_types;
mod resolvers;
mod parsing;

use mks_laws::{Broken, Outcome, Played, Script, Violation};

/// A script that can name one file, `two words.bin`.
fn script(text: &str) -> Script<'_> {
    Script {
        text,
        read_file: &|path| if path == "two words.bin" { Ok(vec![0xff]) } else { Err("no such file".into()) },
    }
}

fn violation(broken: &Broken) -> Option<Violation> {
    Some(Violation { law: broken.law, reason: broken.reason.clone() })
}

/// Returns the numbers of the lines whose `shows` does not hold.
fn unexpected(steps: &[Played]) -> Vec<usize> {
    steps.iter().filter(|step| matches!(step.outcome, Outcome::Unexpected(_))).filter_map(|step| step.line).collect()
}
