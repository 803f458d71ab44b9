//! What the gRPC and HTTP APIs have in common: checking requests, passing them to the event loop, streams and status.

pub mod pace;
pub mod disclosure;
pub mod backlogs;
pub mod call;
pub mod view;
pub mod usage;
pub mod tombstones;
pub mod history;
pub mod handle;
pub mod repair;
pub mod status;
pub mod stream;
pub mod convert;
pub mod delete_range;
pub mod get_many;
