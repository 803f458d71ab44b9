//! Lets the retry of a write in a causal keyspace send the version of its earlier attempt.

use crate::coordinator::put::WriteOp;
use crate::coordinator::retry::WriteIdentity;
use crate::model::id::Epoch;
use crate::model::version::Version;
use crate::node::Node;
use crate::node::shared::clocks::ClockReading;
use crate::protocol::error::OpError;
use crate::protocol::job::ApplyAction;
use crate::protocol::write::WriteOrigin;

impl Node {
    /// Whether this node can send a client's write in `epoch`: owners accept it, and this process knows its ring.
    fn can_write_in(&self, epoch: Epoch) -> bool {
        self.view.accepts_epoch(epoch) && self.view.ring_digests.knows(epoch)
    }

    /// Continues a write whose earlier attempt ended with an unknown outcome. The retry reuses that attempt's version,
    /// so that the write takes effect only once.
    pub(super) fn continue_attempt(&mut self, now: ClockReading, op: &mut WriteOp, earlier: WriteIdentity) {
        let WriteIdentity { dot, written, epoch, expires_ms, skipped } = earlier;
        if op.policy.kind.has_data_type() {
            if dot.counter != 0
                && let Some(apply) = &mut op.apply
            {
                apply.action = ApplyAction::Rewrite(dot);
            }
        } else if op.write.superseded.covers(dot) {
            // The client reuses a request id, but its causal context covers the version that this id already wrote. So
            // the client has read that version and now overwrites it. This is a new write, and must not reuse the
            // earlier dot.
        } else if self.can_write_in(epoch) {
            op.resume(Version { dot, written, epoch, expires_ms, ..op.write.version.clone() }, false);
            op.supersede_skipped(skipped);
        } else {
            // The first attempt's epoch is over. So write a new version, with a later timestamp that wins over the
            // first attempt.
            let written = self.timestamp(now, written);
            op.resume(Version { dot, written, ..op.write.version.clone() }, false);
            op.supersede_skipped(skipped);
        }
    }

    /// Continues a put or a delete in a causal keyspace, of which an owner has the version `stored`.
    pub(super) fn continue_stored(
        &mut self,
        now: ClockReading,
        op: &mut WriteOp,
        stored: &Version,
    ) -> Result<(), OpError> {
        let Version { dot, written, epoch, .. } = *stored;
        // The owner has no value if a later write has superseded it.
        let expires_ms = if stored.is_tombstone() { op.write.version.expires_ms } else { stored.expires_ms };
        let version = Version { dot, written, epoch, expires_ms, ..op.write.version.clone() };
        if epoch > self.view.state.epoch {
            // This node does not know the ring of that epoch. Owners that are too far ahead make the write restart.
            let written = self.timestamp(now, written);
            op.resume(Version { written, epoch: op.write.version.epoch, ..version }, false);
        } else if self.can_write_in(epoch) {
            op.began = op.began.min(epoch);
            op.resume(version, false);
        } else {
            // In a later epoch, the version could come back after tombstone GC has purged its delete. So it keeps its
            // own, for which fallback nodes take no hints.
            op.write.origin = WriteOrigin::Repeat { epoch: self.view.state.epoch };
            op.write.receipt = None;
            op.sloppy = false;
            op.restart(version, self.replica_set(now.mono_us, &op.write.key, false, op.options)?);
        }
        Ok(())
    }
}
