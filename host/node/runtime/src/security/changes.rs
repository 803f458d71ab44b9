//! Records which user made each cluster change, both in the change's epoch log entry and in the audit log.

use super::audit::{Event, Line};
use super::caller::Caller;
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::Entry;
use mks_os::clock::wall_ms;
use std::sync::Arc;

/// The maximum length of a cluster change's description in the audit log. Rejected changes are logged too, and may
/// contain names of any length.
const DESCRIPTION_CHARACTERS_MAX: usize = 1_024;

impl Caller {
    /// Records the caller as the author of a cluster change. Fails if the caller has lost access. With access control
    /// off, an anonymous caller is recorded as `unproven`, the name that the client claims.
    pub fn sign(&self, entry: Entry, unproven: &str) -> Result<Entry, Fault> {
        let state = self.state();
        let author = self.permit(&state).author(unproven)?;
        let mut proposed = self.proposed.lock();
        proposed.extend(state.describe(&entry).map(|text| text.chars().take(DESCRIPTION_CHARACTERS_MAX).collect()));
        proposed.dedup();
        Ok(entry.signed(author, wall_ms()))
    }

    /// Starts the audit record of this call, if its method changes the cluster.
    pub fn change_record(self: &Arc<Self>) -> Option<ChangeRecord> {
        let unconfirmed = || ChangeRecord { caller: Arc::clone(self), outcome: Reason::Unconfirmed.word().to_owned() };
        self.method.changes.then(unconfirmed)
    }
}

/// A guard that audits a cluster change when dropped, so a client can't avoid the audit log by cancelling its call.
#[derive(Debug)]
pub struct ChangeRecord {
    caller: Arc<Caller>,
    /// The result of the audited call: `OK`, or the error's reason code.
    pub outcome: String,
}

impl Drop for ChangeRecord {
    fn drop(&mut self) {
        let detail = Some(self.caller.proposed.lock().join("; ")).filter(|text| !text.is_empty());
        self.caller.security().record(Line { detail, ..Line::new(Event::Change, self.caller.source(), &self.outcome) });
    }
}
