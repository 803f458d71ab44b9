//! A session reads what it has written or read before, or something later. It never waits for a purged tombstone.

use super::{Invariant, Verdict};
use crate::log::PARTITION_BITS;
use crate::sessions::SessionRead;
use crate::site::Site;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;

#[derive(Debug, Default)]
pub(super) struct Sessions;

impl Invariant for Sessions {
    fn name(&self) -> &'static str {
        "sessions"
    }

    fn read_in_session(&mut self, site: &Site, read: &SessionRead, reply: &Reply) -> Verdict {
        // The invariant `seals` checks that owners agree on what is sealed.
        let is_sealed = read.promised <= site.log.state.sealed(read.key.place(PARTITION_BITS).partition).clock;
        match reply {
            Ok(Answer::Found { latest, .. }) if *latest < read.promised && !is_sealed => {
                Err(format!("{read:?} goes back to {latest:?}"))
            }
            Err(OpError::BehindSession) if read.was_sealed => Err(format!("{read:?} waits for a sealed timestamp")),
            _ => Ok(()),
        }
    }
}
