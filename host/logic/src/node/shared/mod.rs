//! What all parts of a node use: its view of the cluster, its clocks, its ids, its disk jobs and its counters.
//!
//! A subsystem borrows them for one call, as a [`context::NodeContext`].

pub(crate) mod serial;
pub(crate) mod stats;
pub(crate) mod pace;
pub(crate) mod unsynced;
pub(crate) mod jobs;
pub(crate) mod ring_digests;
pub(crate) mod delays;
pub(crate) mod view;
pub(crate) mod ranking;
pub(crate) mod clocks;
pub(crate) mod context;
