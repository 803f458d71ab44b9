//! Builds the client's reply to a write: its answer, or the error that says what may have been stored.

use super::ExpectedAnswer;
use super::WriteOp;
use crate::model::version::Version;
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::message::Refused;
use crate::replica::SIBLINGS_MAX;
use alloc::string::ToString;
use alloc::vec::Vec;

impl WriteOp {
    pub(super) fn answer(&self) -> Answer {
        let context = self.policy.kind.has_contexts().then(|| {
            let mut context = self.write.superseded.clone();
            context.add(self.write.version.dot);
            context
        });
        let (acks, hints) = (self.tally.acks(), self.tally.hints());
        let Version { written, expires_ms, .. } = self.write.version;
        let expires_ms = if self.write.version.is_remains() { 0 } else { expires_ms };
        match (self.expected, self.write.version.is_tombstone() || self.write.version.is_remains()) {
            // A retry has found that the value was deleted after the operation.
            (ExpectedAnswer::AppliedAndViewed, true) => Answer::Viewed { answer: None, revision: None, expires_ms: 0 },
            (ExpectedAnswer::Touched, true) => Answer::Found { versions: Vec::new(), context: None, latest: written },
            (ExpectedAnswer::Applied | ExpectedAnswer::AppliedAndViewed, _) => {
                let (reply, answer) = (self.plugin_reply.clone(), self.plugin_answer.clone());
                Answer::Applied { written, revision: None, acks, hints, reply, answer, expires_ms }
            }
            (ExpectedAnswer::Written | ExpectedAnswer::Touched, _) => {
                Answer::Written { written, revision: None, acks, hints, context, is_overruled: self.is_overruled }
            }
        }
    }

    /// The error for a write that reaches its deadline without a quorum.
    #[must_use]
    pub fn timed_out(&self) -> OpError {
        self.tally.timed_out(true)
    }

    /// The error for a write whose dot the coordinator could not allocate. [`OpError::NoDot`] guarantees that nothing
    /// was written.
    pub(super) fn no_dot_error(&self, refused: Refused) -> OpError {
        match refused {
            // Report an unknown outcome, because the write may be on disk despite a storage failure. A client that is
            // told "nothing was written" may retry through another owner, which would create a duplicate version.
            Refused::Store | Refused::TooManySiblings => self.quorum_lost(),
            _ if self.is_already_applied() => self.quorum_lost(),
            refused => OpError::NoDot { refused: refused.to_string() },
        }
    }

    fn too_many_siblings(&self) -> OpError {
        let acks = self.tally.acks();
        let needed = self.tally.needed();
        let owners = self.tally.owners();
        OpError::TooManySiblings {
            max: SIBLINGS_MAX as u32,
            acks,
            needed,
            owners,
            causal: self.policy.kind.is_causal(),
        }
    }

    /// The error for a write that can no longer reach its quorum.
    pub(super) fn quorum_lost(&self) -> OpError {
        if self.refusals.contains(&Refused::TooManySiblings) {
            return self.too_many_siblings();
        }
        self.tally.lost(true, &self.refusals)
    }
}
