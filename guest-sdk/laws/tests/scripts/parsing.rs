//! Scripts with mistakes.

use crate::data_types::Set;
use crate::resolvers::{Rule, plugin};
use crate::script;
use mks_laws::{Random, play_data_type, play_resolver};

#[test]
fn an_error_names_its_line_and_no_step_is_played() {
    for (line, expected) in [
        ("F writes a", "is no replica"),
        ("A applies a", "no step of a resolver"),
        ("A writes", "a value is missing"),
        ("A writes \"a", "closing quote"),
        ("A writes \"\\q\"", "unknown escape"),
        ("A writes x'123'", "two hex digits"),
        ("A writes \"a\" b", "should end before"),
        ("A writes a # first", "put the value in quotes"),
        ("A writes a (clock 1)", "put the value in quotes"),
        ("A writes @absent", "no such file"),
        ("A writes \"a\" and more, 9 bytes", "write the whole value"),
        ("A deletes (dot 1.1.1)", "the same dot"),
        ("A deletes (clock -1)", "no whole number"),
        ("A -> A", "to itself"),
        ("A -> B -> C", "write a message as"),
        ("message 1 -> B", "there is no message 1"),
        ("replicas 6", "1 to 5"),
        ("ask count", "only data types"),
    ] {
        let text = format!("A writes a\n\n{line}");
        let error = play_resolver(&plugin(Rule::KeepAll), &script(&text), |step| panic!("{step:?}")).expect_err(line);
        assert!(error.line == 3 && error.reason.contains(expected), "{line}: {error}");
    }
    for (text, expected) in [("# nothing", "has no write"), (&"A -> B\n".repeat(10_001), "line 10001: ")] {
        let error = play_data_type(&Set::default(), &script(text), drop).expect_err(expected);
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn a_mutated_script_is_refused_or_played_without_blaming_a_correct_plugin() {
    const OPERATIONS: &str = "A applies \"\\u{e4}\\n\" (2 ticks later)\nB applies x'00ff'\nask count\n";
    const VERSIONS: &str =
        "A writes \"a\" and more, 9 bytes (dot 1.1.1, clock 1)\nkey 1 deletes\nkey 1 writes b\nB deletes\n";
    const MESSAGES: &str = "replicas 3\nA -> B, lost\nmessage 1 -> C\nB -> C # late\nC shows \"a\", x'62'";
    const PIECES: [&str; 14] =
        ["", "\"", "'", "\\", "\n", " ", "ä", "\u{a0}", "#", ",", "(", "E", "0", "18446744073709551615"];
    let mut played = 0;
    for seed in 0..20_000 {
        let mut random = Random::new(seed);
        let is_typed = random.one_in(2);
        let mut text: Vec<char> = [if is_typed { OPERATIONS } else { VERSIONS }, MESSAGES].concat().chars().collect();
        for _ in 0..=random.below(3) {
            let start = random.below(text.len() as u64) as usize;
            let end = text.len().min(start + random.below(3) as usize);
            text.splice(start..end, random.pick(&PIECES).expect("a piece").chars());
        }
        let text = String::from_iter(text);
        let result = match is_typed {
            true => play_data_type(&Set::default(), &script(&text), drop),
            false => play_resolver(&plugin(Rule::Latest), &script(&text), drop),
        };
        played += usize::from(result.is_ok());
        match result {
            Ok(violation) => assert_eq!(violation, None, "{text}"),
            Err(error) => assert!((1..=text.lines().count()).contains(&error.line), "{error}: {text}"),
        }
    }
    assert!(played > 500, "only {played} scripts were valid");
}
