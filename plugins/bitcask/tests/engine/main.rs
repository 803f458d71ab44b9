//! Tests the engine natively, on a directory in memory.

#![allow(clippy::unwrap_used, reason = "helpers of tests may end the test")]

mod disk;
mod node;
mod checkpoints;
mod cleaning;
mod crashes;
mod damage;
mod formats;
mod memory;

#[test]
fn it_behaves_like_a_map_across_restarts_and_power_cuts() {
    mks_guest_sdk::testing::assert_indexed_engine::<mks_plugin_bitcask::Bitcask>(&[("segment", "1 KiB")]);
}
