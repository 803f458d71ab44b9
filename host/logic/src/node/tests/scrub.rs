//! Tests of scrub on a disk that is so slow that the periodic scrub never pauses.

use super::solo::Solo;
use crate::model::id::PartitionId;
use crate::model::limits::Limits;
use crate::protocol::event::{Effect, Input};
use crate::protocol::job::{Job, Outcome, Scanned, ScrubJob, ScrubOutcome, ScrubWork};
use crate::testing::{done, formed};

fn scrub_jobs(effects: Vec<Effect>) -> Vec<ScrubJob> {
    let job = |effect| if let Effect::Disk(Job::Scrub(job)) = effect { Some(job) } else { None };
    effects.into_iter().filter_map(job).collect()
}

/// Ends the jobs after a second, and returns those that the node starts next.
fn end_slowly(solo: &mut Solo, jobs: Vec<ScrubJob>) -> Vec<ScrubJob> {
    let mut effects = solo.after(1_000);
    for ScrubJob { job, work } in jobs {
        let outcome = match work {
            ScrubWork::Scan { .. } => ScrubOutcome::Scanned(Scanned::default()),
            ScrubWork::Save(_) => ScrubOutcome::Saved,
            other => panic!("{other:?} on a healthy disk"),
        };
        effects.extend(solo.feed(done(job, Outcome::Scrubbed(outcome))));
    }
    scrub_jobs(effects)
}

#[test]
fn a_requested_scrub_ends_while_the_periodic_scrub_goes_on() {
    let limits = Limits { scrub_period_ms: 1_000, ..Limits::default() };
    let mut solo = Solo::bounded(1, &formed(3, (3, 2, 2)), limits);
    let mut jobs = scrub_jobs(solo.after(1_000));
    jobs.extend(scrub_jobs(solo.feed(Input::Scrub { partition: Some(PartitionId(0)) })));
    assert_eq!(solo.node.scrub_stats().demanded, 1);
    for _ in 0..3 {
        jobs = end_slowly(&mut solo, jobs);
        assert!(jobs.iter().any(|job| matches!(job.work, ScrubWork::Scan { .. })), "the disk is idle: {jobs:?}");
    }
    assert_eq!(solo.node.scrub_stats().demanded, 0);
}
