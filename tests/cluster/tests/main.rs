//! What a cluster of real processes promises. Each test is one claim, and its name says it.
//!
//! Tests need a runtime with more than one thread: the harness blocks while processes start and end.
#![allow(clippy::unwrap_used, reason = "a test that fails here shows the error and the logs of its nodes")]

mod adapters;
mod bad_input;
mod bench;
mod causal;
mod checking;
mod cli;
mod clocks;
mod config;
mod containment;
mod copies;
mod data_types;
mod deploy;
mod dropping;
mod engines;
mod failures;
mod figures;
mod floods;
mod forming;
mod full;
mod healing;
mod http;
mod kills;
mod languages;
mod members;
mod memory;
mod mending;
mod merging;
mod moving;
mod partitions;
mod plugin_figures;
mod plugins;
mod plugins_life;
mod process;
mod purging;
mod queries;
mod query_figures;
mod quorums;
mod released;
mod resolvers;
mod rolling;
mod routing;
mod scaling;
mod scrub;
mod security;
mod session;
mod session_tokens;
mod settling;
mod shadows;
mod storage_shadow;
mod tutorial;
mod upgrades;
mod uploaded_types;
mod watches;
