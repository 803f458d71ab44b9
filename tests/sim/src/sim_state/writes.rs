//! Puts the writes of both kinds of clients into one history, for the checks that treat every read as a quorum read.

use super::SimState;
use super::expiry::Expiries;
use crate::excuse::Excuse;
use crate::history::{ALL_REGIONS, Action, Event, Observed, RegisterEvent};

impl SimState {
    /// Returns the writes of all clients so far, and their expiries.
    ///
    /// With `shows_failed_deletes`, a linearizable delete whose condition has failed counts as unacknowledged. An
    /// earlier round may have left its tombstone on one owner, and owners omit their tombstones from a range.
    pub(crate) fn all_writes(&self, shows_failed_deletes: bool) -> (Vec<Event>, Expiries) {
        let mut events = Vec::new();
        let mut expiries = Expiries::new();
        let mut add = |event: Event, expires_ms: u64| {
            expiries.extend((expires_ms > 0).then(|| (events.len(), self.expiry(expires_ms))));
            events.push(event);
        };
        for (at, event) in self.history.events.iter().enumerate() {
            if matches!(event.action, Action::Write(_)) {
                add(event.clone(), self.history.expiries.get(&at).copied().unwrap_or(0));
            }
        }
        for RegisterEvent { key, call, seen, expires_ms, is_void, .. } in &self.history.registers {
            let may_show = |value: &Option<u64>| seen.is_none() || shows_failed_deletes && value.is_none();
            let Some(value) = call.writes.filter(|value| !is_void && may_show(value)) else { continue };
            let action = Action::Write(value);
            let ended = if seen.is_none() { call.ended } else { None };
            let observed = Observed::new();
            add(Event { key: *key, action, began: call.began, ended, observed, home: ALL_REGIONS }, *expires_ms);
        }
        (events, expiries)
    }

    /// Lets the sloppy writes bind all later reads, because their hints have been delivered. Only clocks order such a
    /// write, so it counts as having begun by the slowest clock.
    pub(crate) fn bind_sloppy_writes(&mut self) {
        let sloppy = self.history.excuses.iter().filter(|(_, excuse)| **excuse == Excuse::Sloppy);
        for (at, _) in sloppy {
            let event = &mut self.history.events[*at];
            event.began = event.began.saturating_sub(self.clock_errors.spread_us());
            event.ended = Some(self.now_us);
        }
    }
}
