//! Tracks the leader outside openraft, whose task stops while the disk hangs, and whose metrics keep naming a leader
//! that is silent.

use super::storage::Vote;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

#[derive(Debug)]
pub(super) struct Leadership {
    heard: Mutex<Heard>,
    /// When this node last began an election.
    pub(super) campaigned: Mutex<Instant>,
    /// When Raft's task got a request that it has not answered yet.
    pub(super) raft_asked: Mutex<Option<Instant>>,
    /// Whether this node is a leader that gives way. It then sends no heartbeats and no entries.
    pub(super) gives_way: watch::Sender<bool>,
}

/// The latest message of a leader, or of a candidate that has got this node's vote.
#[derive(Clone, Copy, Debug)]
pub(super) struct Heard {
    pub(super) vote: Vote,
    pub(super) at: Instant,
}

impl Default for Leadership {
    fn default() -> Self {
        let now = Instant::now();
        Self {
            heard: Mutex::new(Heard { vote: Vote::default(), at: now }),
            campaigned: Mutex::new(now),
            raft_asked: Mutex::default(),
            gives_way: watch::Sender::default(),
        }
    }
}

impl Leadership {
    /// Notes a message with `vote`, unless this node has `stored` or heard a higher vote.
    pub(super) fn hear(&self, vote: Vote, stored: Vote) {
        let mut heard = self.heard.lock();
        if vote >= stored && vote >= heard.vote {
            *heard = Heard { vote, at: Instant::now() };
        }
    }

    pub(super) fn heard(&self) -> Heard {
        *self.heard.lock()
    }

    /// How long Raft's task has been blocked. It waits for nothing but the disk.
    pub(super) fn raft_wait(&self) -> Duration {
        self.raft_asked.lock().map_or(Duration::ZERO, |asked| asked.elapsed())
    }
}
