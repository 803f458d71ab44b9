//! Checks read-your-writes and monotonic reads within a client's session. Also checks that a read never waits for
//! replicas to return a version that tombstone GC has purged.

use crate::clients::numbers;
use crate::excuse::Excuse;
use crate::history::SessionRead;
use crate::invariants::{Invariant, Verdict};
use crate::plan::PARTITION_BITS;
use crate::sim_state::SimState;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;

#[derive(Debug, Default)]
pub(crate) struct Sessions;

impl Invariant for Sessions {
    fn name(&self) -> &'static str {
        "sessions"
    }

    fn read_in_session(&mut self, sim: &SimState, read: &SessionRead, reply: &Reply) -> Verdict {
        // A read must not return an older version than the client has already seen. The exception is a version old
        // enough for tombstone GC to have purged it.
        let below_watermark = read.promised <= sim.log.state.watermark(read.key.place(PARTITION_BITS).partition).clock;
        sim.count_checks(1);
        match reply {
            Ok(Answer::Found { latest, .. })
                if *latest < read.promised && !sim.excuses(Excuse::Purged, below_watermark) =>
            {
                Err(format!("{read:?} goes back to {latest:?}"))
            }
            Ok(Answer::Viewed { answer, .. }) => {
                let shown = numbers(answer.as_deref().unwrap_or_default()).collect();
                read.added.difference(&shown).next().map_or(Ok(()), |own| Err(format!("{read:?} misses {own}")))
            }
            Err(OpError::BehindSession) if read.below_watermark => Err(format!("{read:?} waits below the watermark")),
            _ => Ok(()),
        }
    }
}
