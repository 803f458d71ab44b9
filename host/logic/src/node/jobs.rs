//! Passes the outcome of each disk job to the part of the node that started it.

use super::shared::context::context;
use super::shared::jobs::JobFor;
use super::subsystems::acceptor::HeldOffer;
use super::{Node, Step};
use crate::model::id::NodeId;
use crate::model::time::Hlc;
use crate::protocol::job::{Done, HintOutcome, JobId, Outcome};
use crate::protocol::message::{Message, Refused, Tag, Vote, WriteOutcome};

impl Node {
    /// Registers a new disk job, and returns its id.
    pub(crate) fn new_job(&mut self, origin: JobFor) -> JobId {
        let job = self.serial.job();
        self.jobs.insert(job, origin);
        job
    }

    /// Registers a job that only reads, and is cancelled when the request with `tag` ends on its `coordinator`.
    pub(crate) fn new_read_job(&mut self, coordinator: NodeId, tag: Tag) -> JobId {
        let is_own = coordinator == self.view.me;
        let job = self.new_job(if is_own { JobFor::Own(tag) } else { JobFor::Peer { node: coordinator, tag } });
        self.jobs.make_cancellable(job, coordinator, tag);
        job
    }

    /// Routes the outcome of a finished disk job. For a peer's request, this sends the answer, such as the
    /// acknowledgement of a write.
    pub(crate) fn job_done(&mut self, step: &mut Step<'_>, Done { job, outcome, changed, damaged }: Done) {
        self.jobs.note_done(job);
        if let Some(key) = damaged {
            self.with_scrub(step, |scrub, cx, neighbors| scrub.on_damage_found(cx, neighbors, &key));
        }
        if let Some(key) = &changed {
            self.log_change(step, key);
            if matches!(outcome, Outcome::Scrubbed(_)) {
                self.acceptor.note_restored(&self.view, key);
            }
        }
        let has_failed = outcome.store_failed();
        let readers = self.jobs.unsynced.end(job);
        self.route_once_synced(step, job, outcome);
        for (reader, read) in readers {
            self.route_once_synced(step, reader, if has_failed { read.into_failure() } else { read });
        }
    }

    fn route_once_synced(&mut self, step: &mut Step<'_>, job: JobId, outcome: Outcome) {
        if let Some(outcome) = self.jobs.unsynced.hold(self.view.me, job, outcome) {
            self.route_outcome(step, job, outcome);
        }
    }

    fn route_outcome(&mut self, step: &mut Step<'_>, job: JobId, outcome: Outcome) {
        let origin = self.jobs.remove(job);
        // `origin` is `None` for a job that has already ended, and for hint jobs, which are tracked separately.
        match outcome {
            Outcome::Written(outcome) => self.write_done(step, job, origin, outcome),
            Outcome::Found(outcome) => match origin {
                Some(JobFor::Own(tag)) => self.on_found(step, tag, self.view.me, outcome),
                Some(JobFor::Peer { node, tag }) => self.send(step, node, Message::Found { tag, outcome }),
                Some(JobFor::Acceptor) => {
                    if let Some((recipient, vote)) = self.acceptor.on_found(&self.view, &self.gc, job, outcome) {
                        self.send_vote(step, recipient, vote);
                    }
                }
                _ => {}
            },
            Outcome::Listed(outcome) => match origin {
                Some(JobFor::Own(tag)) => self.on_listed(step, tag, self.view.me, outcome),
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
                    self.with_proposer(step, |proposer, cx, neighbors| {
                        proposer.on_decided(cx, neighbors, tag, *decision)
                    });
                }
            }
            Outcome::Packed(outcome) => {
                if let Some(JobFor::Own(tag)) = origin {
                    self.on_packed(step, tag, *outcome);
                }
            }
            Outcome::Cancelled => {}
            Outcome::Bound(stored) => self.bound_stored(step, stored),
            Outcome::Hinted(outcome) => self.on_hint_outcome(step, job, outcome),
            Outcome::Compared(found) => {
                if let Some(JobFor::Sync(tag)) = origin {
                    self.with_anti_entropy(step, |sync, cx, neighbors| sync.on_read(cx, neighbors, tag, found));
                }
            }
            Outcome::Moved(outcome) => match origin {
                Some(JobFor::Sync(tag)) => {
                    self.anti_entropy.on_flushed(&mut context!(self, step), &self.acceptor, tag, &outcome)
                }
                Some(JobFor::Move) => {
                    self.with_moves(step, |moves, cx, neighbors| moves.on_job_done(cx, neighbors, job, outcome))
                }
                _ => {}
            },
            Outcome::Scrubbed(_) | Outcome::Gc(_) if origin.is_none() => {}
            Outcome::Scrubbed(outcome) => {
                self.with_scrub(step, |scrub, cx, neighbors| scrub.on_job_done(cx, neighbors, job, outcome))
            }
            Outcome::Gc(outcome) => {
                self.with_gc(step, |gc, cx, neighbors| gc.on_job_done(cx, neighbors, job, &outcome))
            }
        }
    }

    fn bound_stored(&mut self, step: &mut Step<'_>, stored: Option<Hlc>) {
        for recipient in self.acceptor.on_bound_stored(&mut context!(self, step), stored) {
            self.send_vote(step, recipient, Vote::Refused(Refused::Store));
        }
        for HeldOffer { recipient, key, epoch, ask } in self.acceptor.take_held_offers() {
            self.serve_paxos(step, recipient, key, epoch, ask);
        }
    }

    fn write_done(&mut self, step: &mut Step<'_>, job: JobId, origin: Option<JobFor>, outcome: WriteOutcome) {
        let outcome = self.limit_dedup_answer(step.now.mono_us, outcome);
        self.watches.pause_if_refused(step.now.mono_us, &outcome);
        if let Some((recipient, vote)) = self.acceptor.on_written(&mut context!(self, step), job, &outcome) {
            self.send_vote(step, recipient, vote);
        }
        match origin {
            Some(JobFor::Own(tag)) => self.on_written(step, tag, self.view.me, &outcome),
            Some(JobFor::Peer { node, tag }) => self.send(step, node, Message::Written { tag, outcome }),
            Some(JobFor::Sync(tag)) => {
                self.with_anti_entropy(step, |sync, cx, neighbors| sync.on_written(cx, neighbors, tag, &outcome))
            }
            Some(JobFor::Watch(tag)) => self.caught_up(step, tag, &outcome),
            Some(JobFor::Revival(read)) => self.moves.on_revived(&mut context!(self, step), read, outcome.is_stored()),
            Some(JobFor::Acceptor | JobFor::Scrub | JobFor::Move | JobFor::Gc) | None => {}
        }
    }

    fn on_hint_outcome(&mut self, step: &mut Step<'_>, job: JobId, outcome: HintOutcome) {
        let answer = self.with_hints(step, |hints, cx, neighbors| hints.on_job_done(cx, neighbors, job, outcome));
        if let Some((waiter, outcome)) = answer {
            self.answer_store_hint(step, waiter, outcome);
        }
    }
}
