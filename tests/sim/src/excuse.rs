//! The cases that an invariant leaves out because the manual promises nothing there.
//!
//! An excuse covers one write, one reply or one key, and never a whole run.

/// Why an invariant has left out a case.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Excuse {
    Unacknowledged,
    Sloppy,
    Unsynced,
    NewTimestamp,
    Purged,
    DamagedCopy,
    Paused,
    TwoClocksAhead,
    OtherRegion,
    LostRegion,
    DeadMember,
    CutEnds,
    LostReceipts,
    NoKeeper,
    SlowClient,
}

/// Each excuse with its name in a report, and with the words of `docs/guarantees.md` that allow it.
const EXCUSES: [(Excuse, &str, &str); 15] = [
    (Excuse::Unacknowledged, "unacknowledged", "After a timeout, the write may take effect later, or never."),
    (Excuse::Sloppy, "sloppy", "may miss a sloppy write until hinted handoff has delivered it"),
    (Excuse::Unsynced, "unsynced", "may be lost if a machine that counted towards W loses power"),
    (Excuse::NewTimestamp, "new timestamp", "its first attempt may get a new timestamp"),
    (Excuse::Purged, "purged", "the cluster keeps no record of that key"),
    (Excuse::DamagedCopy, "damaged copy", "one disk is lost or damaged"),
    (Excuse::Paused, "paused", "is paused may answer after the request's deadline"),
    (Excuse::TwoClocksAhead, "two clocks ahead", "If two clocks are far ahead"),
    (Excuse::OtherRegion, "other region", "only after the write has been replicated to the read's region"),
    (Excuse::LostRegion, "lost region", "had not yet reached another region are lost too"),
    (Excuse::DeadMember, "dead member", "A node that you declare dead may still acknowledge writes"),
    (Excuse::CutEnds, "end of a cut", "may wait for the other region at the moment when a network partition ends"),
    (Excuse::LostReceipts, "lost receipts", "If a node has left the cluster since the first attempt"),
    (Excuse::NoKeeper, "no mark keeper", "a recent copy is not detected"),
    (Excuse::SlowClient, "slow client clock", "or is late and older than the restart of most replicas"),
];

impl Excuse {
    #[must_use]
    pub const fn name(self) -> &'static str {
        EXCUSES[self as usize].1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_excuse_quotes_the_guarantees() {
        let words: Vec<&str> = include_str!("../../../docs/guarantees.md").split_whitespace().collect();
        let guarantees = words.join(" ");
        for (at, (excuse, _, quote)) in EXCUSES.into_iter().enumerate() {
            assert_eq!(excuse as usize, at);
            assert!(guarantees.contains(quote), "docs/guarantees.md no longer allows {excuse:?}");
        }
    }
}
