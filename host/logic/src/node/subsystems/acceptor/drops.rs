//! Tells the cluster when no transaction needs this owner's records of a keyspace whose drop is pending.

use super::Acceptor;
use crate::cluster::{Duty, Entry};
use crate::model::holds::Holds;
use crate::model::id::{Epoch, Key, KeyspaceId};
use crate::model::time::MonoUs;
use crate::node::SHORT_RETRY_DIVISOR;
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::protocol::event::Effect;
use alloc::collections::BTreeSet;

/// The reports of this owner for pending drops.
#[derive(Debug, Default)]
pub(super) struct DropReports {
    /// Each keyspace for which it has proposed a report, with the epoch of that report.
    proposed: BTreeSet<(KeyspaceId, Epoch)>,
    check_at: MonoUs,
}

fn awaited_keyspaces(view: &NodeView) -> impl Iterator<Item = KeyspaceId> {
    let pending = view.state.pending_drops.keys().copied();
    pending.filter(|id| view.state.has_living(view.me) && !view.state.has_settled(view.me, *id))
}

impl Acceptor {
    pub(super) fn next_drop_check(&self, view: &NodeView) -> Option<MonoUs> {
        awaited_keyspaces(view).next().map(|_| self.drop_reports.check_at)
    }

    /// Forgets the reports of earlier epochs, which no longer count.
    pub(super) fn renew_drop_reports(&mut self, cx: &NodeContext<'_>) {
        let DropReports { proposed, check_at } = &mut self.drop_reports;
        proposed.retain(|(_, epoch)| *epoch == cx.view.state.epoch);
        if proposed.is_empty() {
            *check_at = cx.now.mono_us;
        }
    }

    pub(super) fn report_for_drops(&mut self, cx: &mut NodeContext<'_>) {
        let view = cx.view;
        if self.next_drop_check(view).is_none_or(|at| cx.now.mono_us < at) {
            return;
        }
        let retry_us = view.limits.move_retry_ms * 1_000;
        self.drop_reports.check_at = cx.now.mono_us + retry_us / SHORT_RETRY_DIVISOR;
        // Nothing can be settled in a partition with a loss, and a drop is one way to end that.
        let can_settle = |pivot: &&Key| !view.state.losses.include(view.place_of(pivot));
        for keyspace in awaited_keyspaces(view).filter(|_| view.may(Duty::Report)) {
            if self.unsettled.pivots().filter(can_settle).all(|pivot| pivot.keyspace != keyspace) {
                let epoch = view.state.epoch;
                self.drop_reports.proposed.insert((keyspace, epoch));
                self.drop_reports.check_at = cx.now.mono_us + retry_us;
                cx.out.push(Effect::Propose { entry: Entry::PivotsSettled { node: view.me, keyspace, epoch } });
            }
        }
    }

    /// Whether a proposal would make a report of this owner untrue. It may carry on a note that only a minority has.
    pub(super) fn contradicts_drop_report(&self, view: &NodeView, key: &Key, holds: &Holds) -> bool {
        let has_reported = self.drop_reports.proposed.contains(&(key.keyspace, view.state.epoch))
            || view.state.has_settled(view.me, key.keyspace);
        has_reported && holds.attempts(key).any(|(attempt, _)| attempt.pivot == *key)
    }
}
