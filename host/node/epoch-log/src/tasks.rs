//! The background tasks of the epoch log: joining the cluster, fencing this process, elections, and the leader's
//! duties.

pub(super) mod fence;
mod addresses;
pub(super) mod admission;
pub(super) mod contact;
pub(super) mod election;
pub(super) mod reconcile;
pub(super) mod level;
pub(super) mod catch_up;
pub(super) mod rebuilds;
pub(super) mod recovery;
