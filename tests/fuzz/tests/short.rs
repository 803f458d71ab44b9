//! Runs each fuzz target on its corpus, and on a fixed number of mutations of the corpus.

use mks_tests_fuzz::{inputs, short_run, target};
use std::time::Duration;

/// The number of mutations, which is the same on every machine. They take about a second at most. `./dev fuzz` is for
/// longer runs.
fn rounds(name: &str) -> u64 {
    match name {
        "node" => 2_000,
        "component" | "datagram" => 4_000,
        _ => 20_000,
    }
}

/// The limits on rounds and time. `MKS_FUZZ_SECONDS` sets a time instead of the limit on rounds.
fn bounds(name: &str) -> (u64, Duration) {
    let seconds = std::env::var("MKS_FUZZ_SECONDS").ok();
    let seconds = seconds.map(|text| text.parse().expect("MKS_FUZZ_SECONDS is a number"));
    seconds.map_or((rounds(name), Duration::MAX), |seconds| (u64::MAX, Duration::from_secs(seconds)))
}

fn survives(name: &str) {
    let target = target(name).expect("the target exists");
    assert!(!(target.seeds)().is_empty(), "mutations need valid seeds");
    let (rounds_max, time) = bounds(name);
    let rounds = short_run(target, rounds_max, time);
    println!("{name}: {} kept inputs, {rounds} mutations", inputs(target).len());
}

macro_rules! survive {
    ($($test:ident: $name:literal),* $(,)?) => {
        $(#[test] fn $test() { survives($name); })*

        #[test]
        fn no_target_is_left_out() {
            let tested = [$($name),*];
            let all: Vec<_> = mks_tests_fuzz::TARGETS.iter().map(|target| target.name).collect();
            assert_eq!(tested[..], all[..]);
        }
    };
}

survive! {
    no_gossip_datagram_corrupts_the_membership: "member",
    a_causal_context_has_one_canonical_encoding: "context",
    a_record_round_trips_or_is_rejected: "record",
    stored_hints_and_digests_decode_or_are_detected_as_corrupt: "stored",
    entries_and_states_of_the_epoch_log_apply_or_are_refused: "log",
    only_an_authentic_datagram_is_accepted: "datagram",
    only_an_authentic_token_is_accepted: "token",
    a_peer_message_round_trips_or_is_rejected: "frame",
    no_frame_of_a_peer_stops_a_node: "node",
    a_request_of_a_client_is_within_limits_or_refused: "request",
    paths_and_queries_parse_or_are_refused: "http",
    a_config_is_valid_or_refused_with_a_reason: "config",
    bytes_of_a_component_run_or_are_refused: "component",
}

#[test]
fn every_target_has_a_libfuzzer_binary() {
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("libfuzzer");
    let manifest = std::fs::read_to_string(directory.join("Cargo.toml")).expect("the manifest is there");
    for target in mks_tests_fuzz::TARGETS {
        let name = target.name;
        assert!(directory.join(format!("fuzz_targets/{name}.rs")).is_file(), "{name} has no fuzz_targets/{name}.rs");
        assert!(manifest.contains(&format!("name = \"{name}\"")), "{name} is no binary of libfuzzer/Cargo.toml");
    }
}
