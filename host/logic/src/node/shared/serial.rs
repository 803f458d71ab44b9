//! Allocates a node's message tags and disk job ids from one counter. Hashing the counter gives random numbers.

use crate::protocol::job::JobId;
use crate::protocol::message::Tag;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The counter for a node's message tags and disk job ids. It only grows, so a later disk job has a greater id.
#[derive(Debug)]
pub(crate) struct Serial {
    last: u64,
    seed: u64,
}

impl Serial {
    /// Creates a counter whose first number is `start + 1`.
    pub(crate) const fn new(start: u64, seed: u64) -> Self {
        Self { last: start, seed }
    }

    /// Returns the counter's current value, without advancing it.
    pub(crate) const fn last(&self) -> u64 {
        self.last
    }

    /// An upper bound for the ids of all disk jobs started so far.
    pub(crate) const fn last_job(&self) -> JobId {
        JobId(self.last)
    }

    /// Increments the counter for message tags and disk job ids, and returns its new value.
    pub(crate) fn take(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Allocates the tag that correlates a request to a peer with its answer.
    pub(crate) fn tag(&mut self) -> Tag {
        Tag(self.take())
    }

    /// Allocates the id of a disk job.
    pub(crate) fn job(&mut self) -> JobId {
        JobId(self.take())
    }

    /// A random number below `bound`.
    pub(crate) fn random_below(&mut self, bound: u64) -> u64 {
        xxh3_64_with_seed(&self.take().to_le_bytes(), self.seed) % bound.max(1)
    }
}
