//! What a background activity has to do, and when.
//!
//! Each activity lists all of it in one function. The node's timer ([`next_wake`]) and the work that is started
//! ([`next_due`]) follow from the same list, so the node always wakes for what is due.

use crate::model::time::MonoUs;

/// Something to do, and from when on.
#[derive(Debug)]
pub(crate) struct Due<T> {
    pub(crate) at: MonoUs,
    pub(crate) task: T,
}

/// When the next task is due; `None`: there is none.
pub(crate) fn next_wake<T>(agenda: impl Iterator<Item = Due<T>>) -> Option<MonoUs> {
    agenda.map(|due| due.at).filter(|at| *at < MonoUs::MAX).min()
}

/// The first task of the list that is due now.
pub(crate) fn next_due<T>(mut agenda: impl Iterator<Item = Due<T>>, now: MonoUs) -> Option<T> {
    agenda.find(|due| due.at <= now).map(|due| due.task)
}
