//! Shares the event loop's long queues with the gRPC handlers, so that these refuse their excess cheaply.
//!
//! A request that the event loop refuses has already taken two queues, a ticket and a token signer.

use crate::net::SharedLimit;
use mks_logic::admission::Backlog;
use mks_logic::model::limits::Limits;
use mks_logic::model::time::MonoUs;
use mks_logic::node::Node;
use mks_logic::protocol::request::Request;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug, Default)]
pub struct Backlogs {
    /// Spares the lock while there is no overload.
    has_any: AtomicBool,
    /// Each backlog, with the number of requests that it has refused since the last update.
    known: Mutex<Vec<(Backlog, u64)>>,
    /// The keys of the large calls that were decoded, and have not been answered.
    pub(super) keys: Arc<SharedLimit>,
}

impl Backlogs {
    /// Reports the refusals to `node`, and copies its current backlogs.
    pub(crate) fn update(&self, node: &mut Node, now: impl FnOnce() -> MonoUs) {
        if node.waiting() == 0 && !self.has_any.load(Ordering::Relaxed) {
            return;
        }
        let mut known = self.known.lock();
        known.drain(..).for_each(|(backlog, refused)| node.note_refused(&backlog, refused));
        known.extend(node.backlogs(now()).map(|backlog| (backlog, 0)));
        self.has_any.store(!known.is_empty(), Ordering::Relaxed);
    }

    /// Whether `request` must get `BUSY`. It then counts as refused.
    pub(crate) fn refuse(&self, request: &Request, limits: &Limits) -> bool {
        if !self.has_any.load(Ordering::Relaxed) {
            return false;
        }
        let mut known = self.known.lock();
        let found = known.iter_mut().find(|(backlog, _)| backlog.refuses(request, limits));
        found.map(|(_, refused)| *refused += 1).is_some()
    }
}
