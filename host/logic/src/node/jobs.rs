//! Tracks this node's unfinished disk jobs, and passes the outcome of each to the part of the node that started it.

use super::{Node, Step};
use crate::model::id::NodeId;
use crate::protocol::job::{Done, JobId, Outcome};
use crate::protocol::message::{Message, Tag};
use alloc::collections::BTreeMap;

/// Only values above this size count towards the memory limit of disk jobs. Smaller values need no accounting, because
/// the number of jobs is limited.
const LARGE_BYTES: usize = 4 << 10;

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
    Gc,
}

impl JobFor {
    /// Whether this is a background job, for which no client waits. Such jobs don't count towards the limit on client
    /// jobs.
    const fn is_background(self) -> bool {
        matches!(self, Self::Sync(_) | Self::Scrub | Self::Move | Self::Gc)
    }

    const fn is_for_peer(self) -> bool {
        matches!(self, Self::Peer { .. } | Self::Acceptor)
    }
}

/// The unfinished disk jobs of a node.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    running: BTreeMap<JobId, JobFor>,
    in_background: usize,
    for_peers: usize,
    /// The value size in bytes of each running write job whose value is larger than [`LARGE_BYTES`].
    large: BTreeMap<JobId, usize>,
    large_bytes: usize,
}

impl Jobs {
    pub(crate) fn insert(&mut self, job: JobId, origin: JobFor) {
        self.in_background += usize::from(origin.is_background());
        self.for_peers += usize::from(origin.is_for_peer());
        self.running.insert(job, origin);
    }

    /// Adds the size of a value to the memory total of pending disk writes, until the write `job` ends. Ignores values
    /// of up to [`LARGE_BYTES`].
    pub(crate) fn note_value(&mut self, job: JobId, bytes: usize) {
        if bytes > LARGE_BYTES {
            self.large_bytes += bytes;
            self.large.insert(job, bytes);
        }
    }

    fn remove(&mut self, job: JobId) -> Option<JobFor> {
        let origin = self.running.remove(&job)?;
        self.in_background -= usize::from(origin.is_background());
        self.for_peers -= usize::from(origin.is_for_peer());
        self.large_bytes -= self.large.remove(&job).unwrap_or(0);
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

    pub(crate) const fn large_bytes(&self) -> usize {
        self.large_bytes
    }

    /// Returns the id of the oldest disk read or write that is still pending.
    pub(crate) fn oldest(&self) -> Option<JobId> {
        self.running.first_key_value().map(|(job, _)| *job)
    }
}

impl Node {
    /// Registers a new disk job, and returns its id.
    pub(crate) fn new_job(&mut self, origin: JobFor) -> JobId {
        let job = self.serial.job();
        self.jobs.insert(job, origin);
        job
    }

    /// Routes the outcome of a finished disk job. For a peer's request, this sends the answer, such as the
    /// acknowledgement of a write.
    pub(crate) fn job_done(&mut self, step: &mut Step<'_>, Done { job, outcome, changed, damaged }: Done) {
        if let Some(key) = damaged {
            self.scrub_damage_found(step, &key);
        }
        if let Some(key) = &changed {
            self.log_change(step, key);
            if matches!(outcome, Outcome::Scrubbed(_)) {
                self.note_restored(key);
            }
        }
        let origin = self.jobs.remove(job);
        // `origin` is `None` for a job that has already ended, and for hint jobs, which are tracked separately.
        match outcome {
            Outcome::Written(outcome) => {
                self.watches.pause_if_refused(step.now.mono_us, &outcome);
                self.register_written(step, job, &outcome);
                match origin {
                    Some(JobFor::Own(tag)) => self.on_written(step, tag, self.me, &outcome),
                    Some(JobFor::Peer { node, tag }) => self.send(step, node, Message::Written { tag, outcome }),
                    Some(JobFor::Sync(tag)) => self.sync_written(step, tag, &outcome),
                    Some(JobFor::Watch(tag)) => self.caught_up(step, tag, &outcome),
                    Some(JobFor::Acceptor | JobFor::Scrub | JobFor::Move | JobFor::Gc) | None => {}
                }
            }
            Outcome::Found(outcome) => match origin {
                Some(JobFor::Own(tag)) => self.on_found(step, tag, self.me, outcome),
                Some(JobFor::Peer { node, tag }) => self.send(step, node, Message::Found { tag, outcome }),
                Some(JobFor::Acceptor) => self.register_found(step, job, outcome),
                _ => {}
            },
            Outcome::Listed(outcome) => match origin {
                Some(JobFor::Own(tag)) => self.on_listed(step, tag, self.me, outcome),
                Some(JobFor::Peer { node, tag }) => self.send(step, node, Message::Listed { tag, outcome }),
                _ => {}
            },
            Outcome::Called(output) => {
                if let Some(JobFor::Own(tag)) = origin {
                    self.on_plugin_output(step, tag, output);
                }
            }
            Outcome::Decided(decision) => {
                if let Some(JobFor::Own(tag)) = origin {
                    self.on_decided(step, tag, *decision);
                }
            }
            Outcome::Packed(outcome) => {
                if let Some(JobFor::Own(tag)) = origin {
                    self.on_packed(step, tag, *outcome);
                }
            }
            Outcome::Bound(stored) => self.bound_stored(step, stored),
            Outcome::Hinted(outcome) => self.hint_job_done(step, job, outcome),
            Outcome::Compared(found) => {
                if let Some(JobFor::Sync(tag)) = origin {
                    self.sync_read_done(step, tag, found);
                }
            }
            Outcome::Moved(outcome) => match origin {
                Some(JobFor::Sync(tag)) => self.serve_flushed(step, tag, &outcome),
                Some(JobFor::Move) => self.moves_job_done(step, job, outcome),
                _ => {}
            },
            Outcome::Scrubbed(_) | Outcome::Gc(_) if origin.is_none() => {}
            Outcome::Scrubbed(outcome) => self.scrub_job_done(step, job, outcome),
            Outcome::Gc(outcome) => self.gc_job_done(step, job, &outcome),
        }
    }
}
