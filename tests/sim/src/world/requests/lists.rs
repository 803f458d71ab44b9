//! Runs the disk jobs of range reads and scans, and injects their deliberate bugs.

use crate::mocks::inspectors::filter;
use crate::mutation::Mutation;
use crate::plan::MS;
use crate::world::World;
use crate::world::event::{Frame, ProcessEvent};
use bytes::Bytes;
use mks_logic::coordinator::list::{Interval, ListOp};
use mks_logic::coordinator::quorum::Spread;
use mks_logic::model::id::{NodeId, Place};
use mks_logic::model::version::Version;
use mks_logic::port::Finding;
use mks_logic::protocol::job::{Job, ListJob, Outcome};
use mks_logic::protocol::message::{Message, PageOutcome};
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::page::{Page, PageAsk};
use mks_logic::replica;

impl World {
    pub(crate) fn list_soon(&mut self, id: NodeId, job: ListJob) {
        let delay = self.rng.between(20, MS) * self.machine(id).slow;
        if self.rng.chance(50) {
            self.list(id, job, delay);
        } else {
            self.schedule_local(id, delay, ProcessEvent::List(Box::new(job)));
        }
    }

    pub(crate) fn list(&mut self, id: NodeId, mut job: ListJob, delay: u64) {
        // In a third of the runs, one node sends all its tombstones, although it may omit them.
        job.ask.may_omit_tombstones &= !(self.sim.plan.seed.is_multiple_of(3) && id == NodeId(2));
        let ask = job.ask.clone();
        let mut done = self.run_unless_cancelled(id, Job::List(job));
        if let Outcome::Listed(PageOutcome::Page(page)) = &mut done.outcome {
            self.mutate_page(&ask, page);
        }
        self.report_done(id, delay, done);
    }

    /// Applies the injected bugs that falsify a replica's results for a range read or scan.
    fn mutate_page(&self, ask: &PageAsk, page: &mut Page) {
        match self.sim.plan.mutation {
            Some(Mutation::RangeShort) => page.stop = None,
            Some(Mutation::OmissionUnreported) => page.omits_tombstones = false,
            Some(Mutation::RangeNoTombstones) => {
                page.rows.retain(|row| !row.record.versions().iter().all(Version::is_tombstone));
            }
            Some(Mutation::RangeNoDigests) if !ask.known.is_empty() => {
                page.rows.clear();
                page.missing.clear();
            }
            Some(Mutation::FilterBeforeMerge) => {
                let findings = |version: &Version| Some(filter(self.sim.plan.filter?, version.value.as_ref()?));
                let is_rejected = |version: &Version| matches!(findings(version), Some(Finding::Reject(_)));
                page.rows.retain(|row| !row.record.versions().iter().all(is_rejected));
            }
            Some(Mutation::ScanSkipsBucket) if ask.scans => {
                let bucket = |key: &Bytes| Place::of_engine_key(key).map_or(0, |place| place.bucket);
                page.rows.retain(|row| !bucket(&row.engine_key).is_multiple_of(3));
            }
            _ => {}
        }
    }

    /// Injects the bug [`Mutation::ScanOldOwner`]: the sender answers a scan from its own disk instead of forwarding
    /// it. Returns true if it has done so.
    pub(crate) fn intercept_list(&mut self, from: NodeId, to: NodeId, message: &Message) -> bool {
        let (Message::Forward { tag, request, .. }, Some(Mutation::ScanOldOwner)) = (message, self.sim.plan.mutation)
        else {
            return false;
        };
        let Operation::List(listing) = &request.operation else { return false };
        // Injected bug: the node answers the scan from its own disk instead of forwarding the scan. If the node once
        // owned the partition, the disk may still hold stale records.
        let machine = self.sim.machine(from);
        let policy = machine.state.keyspaces[&listing.span.keyspace].policy();
        let mut op = ListOp::new(listing.clone(), vec![from], (1, Spread::default()), policy).within(1 << 20, 1_000);
        for (owner, ask) in op.unanswered() {
            op.answered(owner, replica::read_page(machine.ports(), &ask).0);
        }
        let Interval { found, stop, .. } = op.interval(&machine.plugins, machine.now(self.sim.now_us).wall_ms);
        let Some(answer) = op.take(found, stop) else { return false };
        let answer = Message::Forwarded { tag: *tag, reply: Ok(answer) };
        self.send(to, from, Frame::Message(Box::new(answer)));
        true
    }
}
