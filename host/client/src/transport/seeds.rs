//! The links to the addresses that a client was given, and the time from which it ranks them.
//!
//! Other nodes learn of a new keyspace or right a moment after the node that made the change. So the client ranks no
//! nodes just after a change of its own, nor at its start, which may follow a change by another `mks` command.

use super::dial::Dialer;
use super::link::Link;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// How long a new client keeps to the order of its addresses.
const UNRANKED_AT_START: Duration = Duration::from_millis(250);
/// How long a client stays with the node through which it has changed the configuration.
const UNRANKED_AFTER_CHANGE: Duration = Duration::from_secs(1);

/// The links to the addresses that a client was created with.
#[derive(Debug, Default)]
pub(crate) struct Seeds {
    links: OnceLock<Vec<Link>>,
    ranked_from: Mutex<Option<Instant>>,
}

impl Seeds {
    /// A link for each address. It connects on its first use.
    pub(crate) fn links(&self, addresses: &[String], dialer: &Arc<Dialer>, is_pipelined: bool) -> Vec<&Link> {
        let link = |address: &String| Link::new(address, dialer, is_pipelined);
        self.links.get_or_init(|| addresses.iter().filter_map(link).collect()).iter().collect()
    }

    pub(crate) fn note_change(&self) {
        *self.ranked_from.lock() = Some(Instant::now() + UNRANKED_AFTER_CHANGE);
    }

    /// `None` if the client may rank its nodes now. The first call marks the client's start.
    pub(crate) fn unranked_until(&self) -> Option<Instant> {
        let now = Instant::now();
        Some(*self.ranked_from.lock().get_or_insert(now + UNRANKED_AT_START)).filter(|from| now < *from)
    }
}
