//! The guards that keep a damaged or outdated disk from counting in quorums.

pub(in crate::cluster) mod rebuilds;
pub(in crate::cluster) mod status;
pub(in crate::cluster) mod keeper;
pub(in crate::cluster) mod lost_log;
