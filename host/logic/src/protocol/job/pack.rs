//! The job that reads digests or records for a backup.

use super::JobId;
use crate::protocol::pack::{Pack, Packed};

/// Reads what a backup has asked for, and checks the records against the digests of their buckets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PackJob {
    pub job: JobId,
    pub pack: Pack,
    /// The page ends with the bucket in which it reaches this size.
    pub bytes_max: usize,
    /// Whether the job runs on the writer thread, so that no concurrent write can cause a mismatch.
    pub is_exclusive: bool,
}

/// The result of a [`PackJob`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PackOutcome {
    Packed(Packed),
    /// The records of a bucket don't add up to its digest.
    Mismatch,
    /// A record fails its checksum.
    Damaged,
    /// The store returned an error.
    Failed,
}
