//! Runs a client's filter on a page, after the quorum's merge and after the keyspace's own plugin.

use crate::coordinator::list::Found;
use crate::model::id::Key;
use crate::model::impossible::impossible;
use crate::node::{Node, Op, OpKind, Step};
use crate::port::{Finding, InspectError};
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, PluginInput, PluginJob};
use crate::protocol::message::Tag;
use alloc::vec::Vec;
use bytes::Bytes;

impl Node {
    /// Passes merged keys to the read's filter, or straight into its page if it has none.
    pub(super) fn filter_page(&mut self, step: &mut Step<'_>, tag: Tag, found: Vec<Found>, stop: Option<Bytes>) {
        let Some(Op { kind: OpKind::List(op), .. }) = self.ops.get(&tag) else { return };
        let Some(filter) = op.filter() else { return self.extend_page(step, tag, found, stop) };
        let rows: Vec<_> = found.iter().flat_map(Found::rows).collect();
        // One call is made even without rows, so that a wrong argument does not pass for an empty result.
        if rows.is_empty() && !op.is_first_round() {
            return self.extend_page(step, tag, found, stop);
        }
        let plugin = filter.plugin;
        let input = match filter.shows_refused {
            true => PluginInput::Refusals(rows),
            false => PluginInput::Inspect { argument: filter.argument.clone(), rows },
        };
        let key = Key { keyspace: op.listing().span.keyspace, partition_key: Bytes::new(), sort_key: Bytes::new() };
        if self.disk_is_busy() {
            return self.reject_busy(step, tag);
        }
        let job = self.new_read_job(self.view.me, tag);
        let Some(Op { deadline: until, kind: OpKind::List(op), .. }) = self.ops.get_mut(&tag) else {
            return impossible();
        };
        op.suspend(found, stop);
        step.out.push(Effect::Disk(Job::Plugin(PluginJob { job, key, plugin, input, until: *until })));
    }

    pub(super) fn on_filtered(&mut self, step: &mut Step<'_>, tag: Tag, findings: Result<Vec<Finding>, InspectError>) {
        let Some(Op { kind: OpKind::List(op), .. }) = self.ops.get_mut(&tag) else { return };
        let Some((found, stop)) = op.resume() else { return };
        let kept = match findings {
            Ok(findings) => op.filtered(found, findings),
            Err(InspectError::NoSpace(why)) => {
                let Some(filter) = op.filter() else { return impossible() };
                Err(OpError::Inspector { error: self.view.state.inspector_not_ready("filter", filter.plugin, &why) })
            }
            Err(error) => Err(OpError::Inspector { error }),
        };
        match kept {
            Ok(kept) => self.extend_page(step, tag, kept, stop),
            Err(error) => self.finish(step, tag, Err(error)),
        }
    }
}
