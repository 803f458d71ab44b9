//! Checks read-your-writes and monotonic reads within a session. A session read must never wait for a purged tombstone.

use super::{Invariant, Verdict};
use crate::log::PARTITION_BITS;
use crate::sessions::SessionRead;
use crate::sim_state::SimState;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;

#[derive(Debug, Default)]
pub(super) struct Sessions;

impl Invariant for Sessions {
    fn name(&self) -> &'static str {
        "sessions"
    }

    fn read_in_session(&mut self, sim: &SimState, read: &SessionRead, reply: &Reply) -> Verdict {
        // A read may miss a version that the session has seen, if tombstone GC may have purged that version. The
        // invariant `tombstone-gc` checks that such purges are safe.
        let below_watermark = read.promised <= sim.log.state.watermark(read.key.place(PARTITION_BITS).partition).clock;
        match reply {
            Ok(Answer::Found { latest, .. }) if *latest < read.promised && !below_watermark => {
                Err(format!("{read:?} goes back to {latest:?}"))
            }
            Err(OpError::BehindSession) if read.below_watermark => Err(format!("{read:?} waits below the watermark")),
            _ => Ok(()),
        }
    }
}
