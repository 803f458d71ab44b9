//! The help lists every command, with examples that parse.

use clap::Command;
use clap::error::ErrorKind;
use mks_cli::command_tree;

/// The words that a shell passes to the command of an example.
fn words(example: &str) -> Vec<&str> {
    let parts = example.split(['#', '>']).next().unwrap().split('\'').enumerate();
    parts
        .flat_map(|(index, part)| if index % 2 == 1 { vec![part] } else { part.split_whitespace().collect() })
        .collect()
}

fn check_examples(parser: &mut Command, command: &Command, name: &str) {
    let notes = command.get_after_help().unwrap().to_string();
    let examples: Vec<_> = notes.lines().skip(1).take_while(|line| line.trim_start().starts_with(name)).collect();
    assert!(!examples.is_empty(), "add an example of `{name}` to host/cli/src/flags/help/examples.txt");
    for example in examples {
        assert!(example.len() <= 80, "a terminal would break this line: {example}");
        if let Err(error) = parser.try_get_matches_from_mut(words(example)) {
            assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{example}\n{error}");
        }
    }
    for inner in command.get_subcommands() {
        check_examples(parser, inner, &format!("{name} {}", inner.get_name()));
    }
}

#[test]
fn every_command_has_examples_that_parse() {
    check_examples(&mut command_tree(), &command_tree(), "mks");
}

#[test]
fn every_command_is_in_one_group() {
    let help = command_tree().render_help().to_string();
    for name in command_tree().get_subcommands().map(Command::get_name) {
        let count = help.matches(&format!("\n  {name} ")).count();
        assert_eq!(count, 1, "host/cli/src/flags/help/groups.rs must list `{name}` once:\n{help}");
    }
}
