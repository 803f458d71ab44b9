//! Ends a comparison: counts its result, tells the subsystem that waits for it, and schedules the next one.

use super::{AntiEntropy, Comparison, SyncNeighbors};
use crate::node::shared::context::NodeContext;
use crate::node::shared::stats::Cause;
use crate::node::subsystems::comparison::{Pair, SyncPurpose};
use crate::protocol::message::Tag;
use crate::replica::sync::{End, Session};
use alloc::vec::Vec;

impl AntiEntropy {
    /// Removes a comparison, and notes where the next one should begin.
    fn take_running(&mut self, tag: Tag) -> Option<Comparison> {
        let running = self.running.remove(&tag)?;
        match running.session.position() {
            Some(position) => self.interrupted.insert(running.pair, position),
            None => self.interrupted.remove(&running.pair),
        };
        Some(running)
    }

    pub(super) fn finish(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut SyncNeighbors<'_>, tag: Tag, end: End) {
        let Some(mut running) = self.take_running(tag) else { return };
        let tally = running.session.stats();
        let stats = &mut self.stats;
        stats.bytes += tally.bytes;
        stats.records_sent += tally.sent;
        stats.records_received += tally.received;
        cx.stats.repairs[Cause::Sync as usize] += tally.sent + tally.received;
        let is_demanded = running.remaining.demanded.is_some();
        let comes_again = running.purpose.is_some() || matches!(running.remaining.demanded, Some(1..));
        match end {
            End::Clean => stats.clean += 1,
            End::Repaired => stats.repaired += 1,
            End::PluginDrift => stats.plugin_drift += 1,
            end if end.is_transient() && comes_again => {}
            End::Partial | End::StepLimit | End::Refused(_) | End::Unready | End::InvalidAnswer => {
                stats.failed += 1;
                stats.given_up += u64::from(is_demanded);
            }
        }
        self.note_drift(running.pair, end);
        if let Some(purpose) = running.purpose {
            Self::report_end(cx, neighbors, running.pair, purpose, Some(end), &running.session);
            return;
        }
        running.remaining.is_refused |= !running.session.stored_all();
        let is_whole = running.remaining.demanded.is_some() && running.remaining.ages.is_empty();
        // Scrub repairs damaged records by requesting an anti-entropy comparison. Report success to scrub only if all
        // versions received from the peer were stored. Otherwise scrub must request another comparison.
        if matches!(end, End::Clean | End::Repaired) && is_whole && !running.remaining.is_refused {
            let (partition, owner) = running.pair;
            neighbors.scrub.on_compared(cx, partition, owner);
        }
        match (end, running.remaining.demanded) {
            (End::Clean | End::Repaired, _) => self.next_age(cx, neighbors.gc, running.pair, running.remaining),
            (end, Some(retries @ 1..)) if end.is_transient() => {
                match end {
                    End::StepLimit => self.demands.push(running.pair, retries - 1),
                    _ => self.demands.postpone(cx.now.mono_us, running.pair, retries - 1),
                }
                self.reschedule(cx, running.pair);
            }
            _ => {
                self.end_missed_write_repair(cx.view, cx.now.mono_us, running.pair, false);
                self.reschedule(cx, running.pair);
            }
        }
    }

    /// Ends a comparison that timed out or lost its connection.
    pub(super) fn fail(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut SyncNeighbors<'_>, tag: Tag) {
        let Some(Comparison { pair, remaining, .. }) = self.running.get(&tag) else { return };
        match remaining.demanded {
            // A timeout takes much longer than a refusal. Keep only a quarter of the remaining retries, to limit the
            // total time.
            Some(retries @ 1..) => self.demands.postpone(cx.now.mono_us, *pair, retries / 4),
            Some(0) => self.stats.given_up += 1,
            None => {}
        }
        self.stats.failed += u64::from(!matches!(remaining.demanded, Some(1..)));
        self.abort(cx, neighbors, tag);
    }

    /// Aborts outdated anti-entropy comparisons. A comparison is outdated once the cluster's epoch or the partition's
    /// GC watermark advances. On-demand comparisons restart at once; the others are rescheduled.
    pub(super) fn abort_stale(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut SyncNeighbors<'_>) {
        let epoch = cx.view.state.epoch;
        let old = |(tag, running): (&Tag, &Comparison)| {
            let range = running.session.range();
            let hands_over = matches!(running.purpose, Some(SyncPurpose::HandOver(_)));
            // Restart an anti-entropy comparison that began before the partition's latest tombstone purge. It could
            // bring deleted records back.
            let watermark_moved = range.purged != cx.view.state.watermark(range.partition).epoch && !hands_over;
            (range.epoch != epoch || watermark_moved).then_some(*tag)
        };
        for tag in self.running.iter().filter_map(old).collect::<Vec<_>>() {
            if self.running.get(&tag).is_some_and(|running| running.purpose.is_some()) {
                self.abort(cx, neighbors, tag);
            } else {
                self.restart(cx, tag);
            }
        }
    }

    /// Aborts a comparison that no other subsystem waits for. An on-demand one restarts at once, and any other later.
    pub(super) fn restart(&mut self, cx: &mut NodeContext<'_>, tag: Tag) {
        let Some(running) = self.take_running(tag) else { return };
        self.end_missed_write_repair(cx.view, cx.now.mono_us, running.pair, false);
        match running.remaining.demanded {
            Some(retries) => self.demands.push(running.pair, retries),
            None => self.reschedule(cx, running.pair),
        }
    }

    fn abort(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut SyncNeighbors<'_>, tag: Tag) {
        if let Some(running) = self.take_running(tag) {
            if let Some(purpose) = running.purpose {
                Self::report_end(cx, neighbors, running.pair, purpose, None, &running.session);
                return;
            }
            self.end_missed_write_repair(cx.view, cx.now.mono_us, running.pair, false);
            self.reschedule(cx, running.pair);
        }
    }

    fn report_end(
        cx: &NodeContext<'_>,
        neighbors: &mut SyncNeighbors<'_>,
        pair: Pair,
        purpose: SyncPurpose,
        end: Option<End>,
        session: &Session,
    ) {
        let has_succeeded = matches!(end, Some(End::Clean | End::Repaired));
        if has_succeeded && purpose == SyncPurpose::Fetch && neighbors.moves.is_fetching(pair) {
            neighbors.acceptor.inherit_promises(cx.view, pair.0, pair.1);
        }
        match purpose {
            SyncPurpose::Fetch | SyncPurpose::HandOver(_) => {
                neighbors.moves.on_compared(cx, pair, purpose, end, session)
            }
            SyncPurpose::Gc(_) => neighbors.gc.on_compared(cx, pair, end),
            SyncPurpose::Pack(attempt) if has_succeeded => neighbors.compared_for_backups.push((attempt, pair)),
            // After a failure, the requests of a backup retry on their timers.
            SyncPurpose::Pack(_) => {}
        }
    }
}
