//! Schedules the tasks of a background activity.
//!
//! Each activity, such as scrub, has one function that lists all its tasks: the agenda. Both the node's timer
//! ([`next_wake`]) and the choice of the next task ([`next_due`]) use the agenda. So the node always wakes when a task
//! is due.

use crate::model::time::MonoUs;

/// A task and the earliest time at which it may start.
#[derive(Debug)]
pub(crate) struct Due<T> {
    pub(crate) at: MonoUs,
    pub(crate) task: T,
}

/// Returns the earliest time at which a task in `agenda` is due, or `None` if no task is scheduled.
pub(crate) fn next_wake<T>(agenda: impl Iterator<Item = Due<T>>) -> Option<MonoUs> {
    agenda.map(|due| due.at).filter(|at| *at < MonoUs::MAX).min()
}

/// Returns the first task in `agenda` that is due at `now`.
pub(crate) fn next_due<T>(mut agenda: impl Iterator<Item = Due<T>>, now: MonoUs) -> Option<T> {
    agenda.find(|due| due.at <= now).map(|due| due.task)
}
