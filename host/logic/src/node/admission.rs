//! Decides whether this node, as an owner, serves a coordinator's request: a write, a read, a page or a vote.

use super::shared::context::context;
use super::subsystems::local_store::{admit_key, admit_partition};
use super::{Node, Step};
use crate::cluster::Duty;
use crate::model::id::{Epoch, Key, NodeId};
use crate::port::Policy;
use crate::protocol::message::{Declined, Refused, WriteOutcome};
use crate::protocol::page::Span;
use crate::protocol::write::Write;

/// What a request needs of an owner's store.
#[derive(Clone, Copy)]
pub(crate) enum Access<'a> {
    Write(&'a Write),
    /// A read, or a Paxos vote. Both tell what the owner has stored under a key.
    Read(&'a Key, Epoch),
    List(&'a Span, Epoch),
}

impl Access<'_> {
    /// The coordinator's epoch, if the answer counts towards a quorum.
    const fn quorum_epoch(self) -> Option<Epoch> {
        match self {
            Self::Write(write) => write.quorum_epoch(),
            Self::Read(_, epoch) | Self::List(_, epoch) => Some(epoch),
        }
    }
}

impl Node {
    /// Checks the epoch, the status of this process, its ownership and the state of its copy. Returns the policy of the
    /// keyspace.
    pub(crate) fn admit(&mut self, step: &mut Step<'_>, access: Access<'_>) -> Result<Policy, Declined> {
        let (epoch, current) = (access.quorum_epoch(), self.view.state.epoch);
        if epoch.is_some_and(|epoch| !self.view.accepts_epoch(epoch)) {
            return Err(Declined::StaleEpoch { current });
        }
        // Just after a start, this node does not know how far tombstone GC has got, and so which writes are too old.
        if let Access::Write(write) = access
            && !(self.gc.knows_purged() && (write.origin.is_new() || self.view.may(Duty::TakeRepairs)))
        {
            return Err(Refused::Busy.into());
        }
        let cx = &mut context!(self, step);
        let (owned, partition) = match access {
            Access::Write(Write { key, .. }) | Access::Read(key, _) => {
                (admit_key(cx, &self.moves, key), cx.view.place_of(key).1)
            }
            Access::List(span, _) => (admit_partition(cx, &self.moves, span.keyspace, span.partition), span.partition),
        };
        let policy = owned.map_err(|refused| match refused {
            // The request may have been right in the coordinator's epoch, so it must try again in this one.
            Refused::NotOwner | Refused::UnknownKeyspace if epoch.is_some_and(|epoch| epoch < current) => {
                Declined::StaleEpoch { current }
            }
            refused => refused.into(),
        })?;
        // Even the acknowledgement of a write says that the owner has seen no later write, and no delete.
        if epoch.is_some() && !self.view.may_in(partition, Duty::Count) {
            return Err(Refused::Rebuilding.into());
        }
        let may_lack_writes = match access {
            Access::Write(_) => false,
            Access::Read(key, _) => self.scrub.may_lack_writes(key),
            Access::List(span, _) => self.span_may_lack_writes(span),
        };
        if may_lack_writes { Err(Refused::Busy.into()) } else { Ok(policy) }
    }

    /// [Admits](Self::admit) a write of the coordinator `from`, and checks its version. An error is the answer.
    pub(crate) fn admit_write(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        write: &Write,
    ) -> Result<Policy, WriteOutcome> {
        let policy = self.admit(step, Access::Write(write))?;
        if let Some(refusal) = self.refusal_if_closed(write, policy) {
            Err(refusal)
        } else if !self.jobs.has_memory(&self.view.limits, write.version.value_bytes()) {
            Err(WriteOutcome::Refused(Refused::Busy))
        } else if self.view.is_from_future(step.now, from, write.version.written) {
            Err(WriteOutcome::Refused(Refused::TimestampFromFuture))
        } else {
            Ok(policy)
        }
    }

    /// The refusal for a write that is so old that tombstone GC may have purged a later delete. Storing it could bring
    /// back a deleted value.
    fn refusal_if_closed(&self, write: &Write, policy: Policy) -> Option<WriteOutcome> {
        let partition = self.view.place_of(&write.key).1;
        if write.is_repeat() || !self.gc.is_closed(&self.view, partition, &write.version, policy.kind.is_causal()) {
            None
        } else if write.origin.is_new() {
            // Its epoch was accepted, so only its timestamp is too old. The coordinator retries with a later one.
            Some(WriteOutcome::StaleTimestamp { latest: self.gc.timestamp_lower_bound(&self.view, partition) })
        } else {
            Some(WriteOutcome::Refused(Refused::Closed))
        }
    }
}
