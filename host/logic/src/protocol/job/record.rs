//! Jobs that write or read the records of this node.

use super::JobId;
use crate::index::receipt::ReceiptId;
use crate::model::context::Context;
use crate::model::id::{Dot, Key};
use crate::model::version::Version;
use crate::port::{Durability, Policy};
use crate::protocol::exchange::Work;
use crate::protocol::message::Want;
use crate::protocol::page::PageAsk;
use alloc::vec::Vec;
use bytes::Bytes;

/// A write to this node's own store: see [`super::Job::Write`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteJob {
    pub job: JobId,
    /// The key of the record.
    pub key: Key,
    /// The version to merge into the record.
    pub version: Version,
    /// Dots that the version supersedes.
    pub past: Context,
    /// The version has no counter yet. [`crate::index::dots`] assigns one, with this wall clock in milliseconds.
    pub mint: Option<u64>,
    /// A client's write: refuse it if the record has a later timestamp.
    pub fresh: bool,
    /// The durability that must be reached before the job is done.
    pub durability: Durability,
    /// How versions of this keyspace supersede one another.
    pub policy: Policy,
    /// Overwrite a stored version with the same dot. Set when scrub found that the stored record is corrupt.
    pub replaces: bool,
    /// Dots that must already be stored. Applying `past` without them would delete versions whose successors are
    /// missing. Empty if `past` is the version's own.
    pub beside: Vec<Dot>,
    /// The version has no value yet: this operation makes it from the stored versions.
    pub apply: Option<Apply>,
    /// The operation on a data type that made, or makes, the version.
    pub receipt: Option<ReceiptId>,
}

/// An operation on a data type. The writer of this node's records applies it, so that it starts from a state with all
/// earlier operations of this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Apply {
    /// Versions that a quorum of the owners has. The job's `past` is the causal context of that read.
    pub seen: Vec<Version>,
    /// What to do.
    pub deed: Deed,
    /// See [`crate::protocol::request::Request::connection`].
    pub connection: u64,
}

/// What an [`Apply`] does to the state of a data type.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Deed {
    /// Change the state by this operation.
    Operate(Bytes),
    /// The operation was applied before, under this dot, and it is not known which owners have it: write the state that
    /// contains it again.
    Again(Dot),
    /// Change nothing. The replica says whether it has a receipt of the operation.
    Recall,
}

/// See [`super::Job::Read`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadJob {
    pub job: JobId,
    /// Which record.
    pub key: Key,
    /// How much of it.
    pub want: Want,
}

/// See [`super::Job::List`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListJob {
    pub job: JobId,
    /// Which records.
    pub ask: PageAsk,
}

/// Reads digests or records for an anti-entropy session with another owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CompareJob {
    pub job: JobId,
    pub work: Work,
    /// The approximate size limit of the result, which must fit into one message to the other owner.
    pub bytes_max: usize,
}
