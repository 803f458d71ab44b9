//! Tracks this node's unfinished disk jobs.

use super::unsynced::Unsynced;
use crate::admission::fits;
use crate::index::receipt::ReceiptId;
use crate::model::id::NodeId;
use crate::model::limits::Limits;
use crate::protocol::job::JobId;
use crate::protocol::message::Tag;
use alloc::collections::{BTreeMap, BTreeSet};

/// Identifies which part of the node gets the outcome of a disk job. Hinted handoff has no variant here, because it
/// tracks and limits its own jobs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum JobFor {
    /// Disk I/O for an operation that this node coordinates, or for a read repair.
    Own(Tag),
    /// A request that a peer coordinates, and that this node serves as a replica.
    Peer {
        node: NodeId,
        tag: Tag,
    },
    /// A disk write on behalf of a watch request. It copies versions that this node lacks from other owners. The watch
    /// request waits for the write.
    Watch(Tag),
    /// An anti-entropy session that this node started, or that it serves for another owner.
    Sync(Tag),
    /// The disk job serves a Paxos request, or stores the bound of the Paxos promises.
    Acceptor,
    Scrub,
    Move,
    /// A write of a withheld record, which the job with this id has read.
    Revival(JobId),
    Gc,
}

impl JobFor {
    /// Whether this is a background job, for which no client waits. Such jobs don't count towards the limit on client
    /// jobs.
    const fn is_background(self) -> bool {
        matches!(self, Self::Sync(_) | Self::Scrub | Self::Move | Self::Revival(_) | Self::Gc)
    }

    const fn is_for_peer(self) -> bool {
        matches!(self, Self::Peer { .. } | Self::Acceptor)
    }
}

#[derive(Debug)]
struct RunningJob {
    origin: JobFor,
    /// The size of the value that the job writes, or of the page that it may read for a peer.
    bytes: usize,
    /// The request with which the job is cancelled.
    request: Option<(NodeId, Tag)>,
}

/// The unfinished disk jobs of a node.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    running: BTreeMap<JobId, RunningJob>,
    in_background: usize,
    for_peers: usize,
    /// The memory of all running jobs.
    bytes: usize,
    /// The jobs that only read, each with the coordinator and the tag of its request.
    cancellable: BTreeSet<(NodeId, Tag, JobId)>,
    /// The receipt that each running write may store, and the same pairs ordered by receipt.
    receipts: BTreeMap<JobId, ReceiptId>,
    by_receipt: BTreeSet<(ReceiptId, JobId)>,
    pub(crate) unsynced: Unsynced,
}

impl Jobs {
    pub(crate) fn insert(&mut self, job: JobId, origin: JobFor) {
        self.in_background += usize::from(origin.is_background());
        self.for_peers += usize::from(origin.is_for_peer());
        self.running.insert(job, RunningJob { origin, bytes: 0, request: None });
    }

    /// Counts `bytes` of memory until `job` ends.
    pub(crate) fn note_bytes(&mut self, job: JobId, bytes: usize) {
        if let Some(running) = self.running.get_mut(&job) {
            running.bytes += bytes;
            self.bytes += bytes;
        }
    }

    /// Lets `job` end with the request that `coordinator` runs under `tag`.
    pub(crate) fn make_cancellable(&mut self, job: JobId, coordinator: NodeId, tag: Tag) {
        if let Some(running) = self.running.get_mut(&job) {
            running.request = Some((coordinator, tag));
            self.cancellable.insert((coordinator, tag, job));
        }
    }

    /// Notes that `job` has run, although its outcome may still wait for an fsync.
    pub(crate) fn note_done(&mut self, job: JobId) {
        if let Some((coordinator, tag)) = self.running.get_mut(&job).and_then(|running| running.request.take()) {
            self.cancellable.remove(&(coordinator, tag, job));
        }
    }

    /// Returns the jobs to cancel because a request has ended. Each is returned once.
    pub(crate) fn take_cancellable(&mut self, coordinator: NodeId, tag: Tag) -> impl Iterator<Item = JobId> {
        let jobs = (coordinator, tag, JobId(0))..=(coordinator, tag, JobId(u64::MAX));
        self.cancellable.extract_if(jobs, |_| true).map(|(.., job)| job)
    }

    pub(crate) fn note_receipt(&mut self, job: JobId, id: ReceiptId) {
        self.receipts.insert(job, id);
        self.by_receipt.insert((id, job));
    }

    /// Whether a running write may still store the receipt `id`.
    pub(crate) fn may_store_receipt(&self, id: ReceiptId) -> bool {
        self.by_receipt.range((id, JobId(0))..).next().is_some_and(|(first, _)| *first == id)
    }

    pub(crate) fn remove(&mut self, job: JobId) -> Option<JobFor> {
        let RunningJob { origin, bytes, .. } = self.running.remove(&job)?;
        self.in_background -= usize::from(origin.is_background());
        self.for_peers -= usize::from(origin.is_for_peer());
        self.bytes -= bytes;
        if let Some(id) = self.receipts.remove(&job) {
            self.by_receipt.remove(&(id, job));
        }
        Some(origin)
    }

    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }

    /// The number of unfinished disk jobs that serve client requests, whichever node coordinates those requests.
    pub(crate) fn for_clients(&self) -> usize {
        self.running.len() - self.in_background
    }

    /// The number of unfinished disk jobs that this node runs as an owner, for requests that others may coordinate.
    pub(crate) const fn for_peers(&self) -> usize {
        self.for_peers
    }

    /// Whether the disk queue has memory for a job of this size.
    pub(crate) fn has_memory(&self, limits: &Limits, bytes: usize) -> bool {
        fits(limits, self.bytes, bytes, true)
    }

    /// Whether all disk jobs up to and including `job` have ended.
    pub(crate) fn have_ended_up_to(&self, job: JobId) -> bool {
        self.running.first_key_value().is_none_or(|(oldest, _)| *oldest > job)
    }
}
