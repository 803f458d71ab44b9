//! The node's counter: identifiers of questions and of disk jobs, and random draws.

use crate::protocol::job::JobId;
use crate::protocol::message::Tag;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Each identifier and each random draw takes the next number, so a later job has a greater identifier.
#[derive(Debug)]
pub(crate) struct Serial {
    last: u64,
    /// Seed of the random draws.
    seed: u64,
}

impl Serial {
    /// Counts from `start` on.
    pub(crate) const fn new(start: u64, seed: u64) -> Self {
        Self { last: start, seed }
    }

    /// The last number that was taken.
    pub(crate) const fn last(&self) -> u64 {
        self.last
    }

    /// No job that exists now has a greater identifier.
    pub(crate) const fn last_job(&self) -> JobId {
        JobId(self.last)
    }

    /// Takes the next number.
    pub(crate) fn take(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// For a new question to another node.
    pub(crate) fn tag(&mut self) -> Tag {
        Tag(self.take())
    }

    /// For a new job of the disk.
    pub(crate) fn job(&mut self) -> JobId {
        JobId(self.take())
    }

    /// A random number below `bound`.
    pub(crate) fn random_below(&mut self, bound: u64) -> u64 {
        xxh3_64_with_seed(&self.take().to_le_bytes(), self.seed) % bound.max(1)
    }
}
