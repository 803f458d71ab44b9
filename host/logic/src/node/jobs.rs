//! Tracks this node's unfinished disk jobs, and passes the outcome of each to the part of the node that started it.

use super::{Node, Step};
use crate::model::id::NodeId;
use crate::protocol::job::{Done, JobId, Outcome};
use crate::protocol::message::{Message, Tag};
use alloc::collections::BTreeMap;

/// Only values above this size count towards the memory limit of jobs. The number of jobs bounds the smaller ones.
const LARGE_BYTES: usize = 4 << 10;

/// The part of the node that waits for a disk job. Hinted handoff tracks its own jobs, within a limit of its own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum JobFor {
    /// An operation that this node coordinates, or a read repair.
    Own(Tag),
    /// A request of another coordinator.
    Peer {
        node: NodeId,
        tag: Tag,
    },
    /// The poll of a watcher. The job stores versions that this node lacked.
    Watch(Tag),
    /// An anti-entropy session, whichever owner started it.
    Sync(Tag),
    Scrub,
    Move,
    Seal,
}

impl JobFor {
    /// Whether no client waits for the job. Background jobs have their own limits, and take no client's slot.
    const fn is_background(self) -> bool {
        matches!(self, Self::Sync(_) | Self::Scrub | Self::Move | Self::Seal)
    }
}

/// The unfinished disk jobs of a node.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    running: BTreeMap<JobId, JobFor>,
    in_background: usize,
    /// The value size of each write above [`LARGE_BYTES`].
    large: BTreeMap<JobId, usize>,
    large_bytes: usize,
}

impl Jobs {
    pub(crate) fn insert(&mut self, job: JobId, whose: JobFor) {
        self.in_background += usize::from(whose.is_background());
        self.running.insert(job, whose);
    }

    /// Counts the value of a write towards [`Self::large_bytes`] until the job ends.
    pub(crate) fn note_value(&mut self, job: JobId, bytes: usize) {
        if bytes > LARGE_BYTES {
            self.large_bytes += bytes;
            self.large.insert(job, bytes);
        }
    }

    fn remove(&mut self, job: JobId) -> Option<JobFor> {
        let whose = self.running.remove(&job)?;
        self.in_background -= usize::from(whose.is_background());
        self.large_bytes -= self.large.remove(&job).unwrap_or(0);
        Some(whose)
    }

    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }

    /// The number of jobs for which a client waits, on this node or on another one.
    pub(crate) fn for_clients(&self) -> usize {
        self.running.len() - self.in_background
    }

    pub(crate) const fn large_bytes(&self) -> usize {
        self.large_bytes
    }

    /// The unfinished job that was started first.
    pub(crate) fn oldest(&self) -> Option<JobId> {
        self.running.first_key_value().map(|(job, _)| *job)
    }
}

impl Node {
    /// Registers a new disk job, and returns its id.
    pub(crate) fn job(&mut self, whose: JobFor) -> JobId {
        let job = self.serial.job();
        self.jobs.insert(job, whose);
        job
    }

    /// Routes the outcome of a finished disk job. For a peer's request, this sends the answer, such as the
    /// acknowledgement of a write.
    pub(crate) fn job_done(&mut self, step: &mut Step<'_>, Done { job, outcome, changed, damaged }: Done) {
        if let Some(key) = damaged {
            self.scrub_met(step, &key);
        }
        for key in &changed {
            self.log_change(step, key);
        }
        let whose = self.jobs.remove(job);
        // `origin` is `None` for a job that has already ended, and for hint jobs, which `hints` tracks itself.
        match outcome {
            Outcome::Written(outcome) => {
                self.watches.pause_if_refused(step.now.mono_us, &outcome);
                match whose {
                    Some(JobFor::Own(tag)) => self.written(step, tag, self.me, &outcome),
                    Some(JobFor::Peer { node, tag }) => self.send(step, node, Message::Written { tag, outcome }),
                    Some(JobFor::Sync(tag)) => self.sync_written(step, tag, &outcome),
                    Some(JobFor::Watch(tag)) => self.caught_up(step, tag, &outcome),
                    Some(JobFor::Scrub | JobFor::Move | JobFor::Seal) | None => {}
                }
            }
            Outcome::Found(outcome) => match whose {
                Some(JobFor::Own(tag)) => self.found(step, tag, self.me, outcome),
                Some(JobFor::Peer { node, tag }) => self.send(step, node, Message::Found { tag, outcome }),
                _ => {}
            },
            Outcome::Listed(outcome) => match whose {
                Some(JobFor::Own(tag)) => self.listed(step, tag, self.me, outcome),
                Some(JobFor::Peer { node, tag }) => self.send(step, node, Message::Listed { tag, outcome }),
                _ => {}
            },
            Outcome::Told(told) => {
                if let Some(JobFor::Own(tag)) = whose {
                    self.told(step, tag, told);
                }
            }
            Outcome::Hinted(outcome) => self.hinted(step, job, outcome),
            Outcome::Compared(found) => {
                if let Some(JobFor::Sync(tag)) = whose {
                    self.compared(step, tag, found);
                }
            }
            Outcome::Moved(outcome) => match whose {
                Some(JobFor::Sync(tag)) => self.serve_flushed(step, tag, &outcome),
                Some(JobFor::Move) => self.moved(step, job, outcome),
                _ => {}
            },
            Outcome::Scrubbed(_) | Outcome::Sealed(_) if whose.is_none() => {}
            Outcome::Scrubbed(outcome) => self.scrubbed(step, job, outcome),
            Outcome::Sealed(outcome) => self.sealed(step, job, &outcome),
        }
    }
}
