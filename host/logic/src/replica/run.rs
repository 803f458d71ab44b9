//! Runs a disk job against a store. The server, the simulator and the tests all use this one function.

use crate::protocol::job::{Done, Job, Outcome};
use crate::protocol::message::WriteOutcome;
use crate::replica::{self, Ports, TypePlugins, bound, hint, moves, pack, purge, read, scrub, sync};
use alloc::boxed::Box;
use core::slice;

impl Job {
    /// Runs the job on the calling thread, which must be the thread that serves [`Job::queue`].
    ///
    /// Each write or hint job gets its own commit here. For a group commit, pass the jobs to [`replica::merge_writes`]
    /// or [`hint::work`], and call [`Job::done`] for each.
    #[must_use]
    pub fn run(self, ports: Ports<'_>) -> Done {
        let mut damaged = None;
        let outcome = match &self {
            Self::Write(job) => Outcome::Written(replica::merge_writes(ports, slice::from_ref(job)).0.remove(0)),
            Self::Read(job) => Outcome::Found(replica::find(ports, &job.key, job.want)),
            Self::Receipt(job) => Outcome::Written(
                read::find_attempt(ports, job).map_or_else(WriteOutcome::Refused, WriteOutcome::DedupAnswer),
            ),
            Self::List(job) => {
                let page;
                (page, damaged) = replica::read_page(ports, &job.ask);
                Outcome::Listed(page)
            }
            Self::Pack(job) => {
                let outcome;
                (outcome, damaged) = pack::read(ports, job);
                Outcome::Packed(Box::new(outcome))
            }
            Self::Plugin(job) => Outcome::Called(job.call(ports.types, ports.resolve, ports.inspectors)),
            Self::Hint(job) => Outcome::Hinted(hint::work(ports.store, slice::from_ref(job)).remove(0)),
            Self::Compare(job) => Outcome::Compared(sync::found(ports, &job.work, job.bytes_max)),
            Self::Scrub(job) => Outcome::Scrubbed(scrub::work(ports, &job.work)),
            Self::Move(job) => Outcome::Moved(moves::work(ports, &job.work)),
            Self::Gc(job) => Outcome::Gc(purge::work(ports, &job.work)),
            Self::Bound(job) => Outcome::Bound(bound::raise(ports.store, job.raise_to).ok()),
            Self::Decide(job) => {
                let (Ports { types, inspectors, .. }, key) = (ports, &job.draft.key);
                let plugins =
                    TypePlugins { types, inspectors, key, data_type: job.plugin, has_documents: job.has_documents };
                Outcome::Decided(Box::new(replica::decide(&job.draft, Some(plugins))))
            }
        };
        let done = self.done(outcome);
        Done { damaged: done.damaged.or(damaged), ..done }
    }
}
