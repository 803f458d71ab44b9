//! Coordinates the quorum read of one page of a range or a scan. [`crate::coordinator::list`] merges the owners' pages.

mod filter;
mod confirm;

use super::plugin::check_quarantine;
use crate::coordinator::get::ReadOp;
use crate::coordinator::list::{Found, Interval, ListOp, ListStep};
use crate::coordinator::quorum::{QuorumOptions, Spread};
use crate::model::id::{Key, NodeId};
use crate::model::impossible::impossible;
use crate::model::lineage;
use crate::model::record::Record;
use crate::model::time::MonoUs;
use crate::model::version::Version;
use crate::node::placement::Readers;
use crate::node::{Client, Node, Op, OpKind, Step, Waiter};
use crate::port::{Policy, ResolveError, ResolverHash, Role, States, TypeError};
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, ListJob, PluginInput, PluginJob, PluginOutput};
use crate::protocol::message::{Message, PageOutcome, ReadOutcome, Refused, Tag};
use crate::protocol::page::{Listed, Listing, PageAsk, Show, Span};
use crate::protocol::reach::Reach;
use crate::protocol::request::Request;
use crate::replica;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// A scan reads at a low priority, so it waits this many times longer than a range before it asks another owner.
const SCAN_HEDGE_FACTOR: u64 = 10;

impl Node {
    /// Starts the quorum read of one page of a range or a scan.
    pub(crate) fn start_list(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        request: &Request,
        listing: &Listing,
    ) -> Result<(), OpError> {
        if listing.span.is_empty() {
            self.reply(step, waiter, Ok(Answer::Listed { found: Vec::new(), count: 0, rest: None, read_bytes: 0 }));
            return Ok(());
        }
        let op = self.list_op(step.now.mono_us, listing.clone(), QuorumOptions::of(request))?;
        let is_for_client = !listing.show.is_stored() && !request.origin.restores();
        let op = op.confirming(is_for_client && self.needs_majority(request, listing.span.keyspace));
        let op = op.filtering(request.filter.clone()).began((step.now.mono_us, self.view.state.epoch));
        self.begin_list(step, Op { waiter, deadline, bytes: 0, kind: OpKind::List(Box::new(op)) });
        Ok(())
    }

    /// Creates the quorum read of one page of a range or a scan, from the current owners.
    pub(crate) fn list_op(&self, now_us: MonoUs, listing: Listing, options: QuorumOptions) -> Result<ListOp, OpError> {
        let policy = self.view.keyspace(listing.span.keyspace)?.policy();
        let options = match listing.show {
            Show::Stored { owner } => {
                QuorumOptions { quorum: Some(1), reach: owner.map_or(Reach::Own, Reach::RegionOf), ..options }
            }
            _ => options,
        };
        let Readers { mut owners, needed, hedge_after_us, .. } = self.readers(now_us, listing.span.place(), options)?;
        // A page takes longer than a key, and its owners are asked in two steps.
        let reading_us = self.view.limits.hedge_after_ms * 1_000 * if listing.scans { SCAN_HEDGE_FACTOR } else { 1 };
        let skipped: Vec<NodeId> = match listing.show {
            Show::Stored { owner: Some(only) } => owners.iter().copied().filter(|owner| *owner != only).collect(),
            _ => Vec::new(),
        };
        owners.sort_by_key(|owner| skipped.contains(owner));
        let (spread, _) = self.spread(&owners, &[], options.zones_min)?;
        let spread = Spread { regions: self.region_sets(listing.span.keyspace, options.reach, &owners), ..spread };
        let mut op =
            ListOp::new(listing, owners.into_vec(), (needed, spread), policy).with_options(options).without(&skipped);
        op.hedge_after_us = reading_us.max(2 * hedge_after_us);
        Ok(op.within(self.view.limits.page_bytes_max, self.view.limits.page_records_max))
    }

    pub(crate) fn begin_list(&mut self, step: &mut Step<'_>, op: Op) {
        let OpKind::List(list) = &op.kind else { return impossible() };
        let asks = list.unanswered();
        let hedge_at = step.now.mono_us + list.hedge_after_us;
        let tag = self.next_tag();
        self.ops.insert(tag, op);
        self.ops.hedges.insert((hedge_at, tag));
        self.list_from(step, tag, asks);
    }

    /// Asks one more owner for a page that is late. That owner may be slow too, so the timer starts again.
    pub(crate) fn hedge_list(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::List(op), .. }) = self.ops.get_mut(&tag) else { return impossible() };
        let again_at = step.now.mono_us + op.hedge_after_us;
        if let ListStep::Ask(asks) = op.hedge() {
            self.ops.hedges.insert((again_at, tag));
            self.list_from(step, tag, asks);
        }
    }

    pub(crate) fn list_from(&mut self, step: &mut Step<'_>, tag: Tag, asks: Vec<(NodeId, PageAsk)>) {
        for (owner, ask) in asks {
            let dead = !self.view.state.has_living(self.view.me);
            if owner != self.view.me {
                let epoch = self.view.state.epoch;
                let ring_digest = self.view.ring_digests.of(epoch);
                self.send(step, owner, Message::List { tag, epoch, ring_digest, ask });
            } else if let Some(refused) = self.store_refusal(ask.span.place()) {
                self.on_listed(step, tag, owner, PageOutcome::Refused(refused));
            } else if dead || self.span_may_lack_writes(&ask.span) {
                self.on_listed(step, tag, owner, PageOutcome::Refused(Refused::Busy));
            } else {
                let job = self.new_read_job(self.view.me, tag);
                step.out.push(Effect::Disk(Job::List(ListJob { job, ask })));
            }
        }
    }

    /// Whether a local record in the key range may lack an acknowledged write, because of disk corruption.
    pub(crate) fn span_may_lack_writes(&self, span: &Span) -> bool {
        let bits = self.view.state.partition_bits;
        self.scrub.may_lack_writes_at(|key: &Key| span.contains(&key.engine_key(bits)))
    }

    /// Handles an owner's answer to the request for one page of a range or a scan.
    pub(crate) fn on_listed(&mut self, step: &mut Step<'_>, tag: Tag, owner: NodeId, outcome: PageOutcome) {
        let Some(Op { kind: OpKind::List(op), .. }) = self.ops.get_mut(&tag) else { return };
        if op.is_paused() {
            return;
        }
        if let PageOutcome::StaleEpoch { current } = outcome {
            if current > self.view.state.epoch {
                self.ops.awaiting_epoch.insert(tag, current);
            } else {
                self.relist(step, tag);
            }
            return;
        }
        let next = op.answered(owner, outcome);
        let held = op.held_bytes();
        if self.reserve_bytes(tag, held) || matches!(next, ListStep::Lost(_)) {
            self.advance_list(step, tag, next);
            self.end_if_hopeless(step, tag);
        } else {
            self.reject_busy(step, tag);
        }
    }

    /// Advances the quorum read of a range or a scan: asks more owners, merges their answers, or fails.
    pub(crate) fn advance_list(&mut self, step: &mut Step<'_>, tag: Tag, next: ListStep) {
        match next {
            ListStep::Wait => {}
            ListStep::Ask(asks) => self.list_from(step, tag, asks),
            // The partition's owners changed during the read, so the answers may be from former owners. Restart the
            // read.
            ListStep::Read | ListStep::Lost(_) if self.is_outdated(tag) => self.relist(step, tag),
            ListStep::Lost(error) => self.finish(step, tag, Err(error)),
            ListStep::Read => self.merge_pages(step, tag),
        }
    }

    /// Merges the key lists from R owners, and repairs stale owners. Then runs the keyspace's plugin on the values that
    /// need it.
    fn merge_pages(&mut self, step: &mut Step<'_>, tag: Tag) {
        let reads_max = self.confirming_reads_max();
        let Some(Op { kind: OpKind::List(op), waiter, .. }) = self.ops.get_mut(&tag) else { return };
        let waiter = *waiter;
        let Interval { found, stop, differing, failure, .. } =
            op.interval(step.resolve, self.view.time_passed(step.now).unix_ms());
        let unconfirmed = op.begin_confirming(differing.iter().map(|(key, _)| key), reads_max);
        if !unconfirmed.is_empty() {
            return self.confirm_keys(step, tag, unconfirmed);
        }
        let policy = op.policy();
        let show = op.listing().show;
        let is_filtered = op.filter().is_some();
        for (key, held) in differing {
            match waiter {
                Waiter::Watch(poll) => self.catch_up(step, poll, policy, &key, &held),
                _ => self.repair_listed(step, policy, key, held),
            }
        }
        if let Some(error) = failure {
            return self.finish(step, tag, Err(error));
        }
        if matches!(waiter, Waiter::Watch(_)) && policy.role == Role::ReadMerger {
            found.iter().for_each(|Found { listed, .. }| self.note_merged_for_watch(&listed.key, &listed.versions));
        }
        let inputs_of = |Found { listed: Listed { key, versions, .. }, .. }: &Found| {
            let view =
                needs_own_view(policy, show, is_filtered).then(|| plugin_input(policy, Show::Values, key, versions));
            [view.flatten(), plugin_input(policy, show, key, versions)]
        };
        let inputs: Vec<PluginInput> = found.iter().flat_map(inputs_of).flatten().collect();
        if inputs.is_empty() {
            return self.filter_page(step, tag, found, stop);
        }
        // The plugin may have been stopped (quarantined), restarted or upgraded during the read.
        match self
            .view
            .keyspace(found[0].listed.key.keyspace)
            .and_then(|keyspace| check_quarantine(keyspace).map(|()| keyspace))
        {
            Err(error) => return self.finish(step, tag, Err(error)),
            Ok(keyspace) if keyspace.policy() != policy => return self.relist(step, tag),
            Ok(_) => {}
        }
        if self.disk_is_busy() {
            return self.reject_busy(step, tag);
        }
        let job = self.new_read_job(self.view.me, tag);
        let Some(Op { deadline: until, kind: OpKind::List(op), .. }) = self.ops.get_mut(&tag) else {
            return impossible();
        };
        let key = found[0].listed.key.clone();
        op.suspend(found, stop);
        let input = PluginInput::Many(inputs);
        step.out.push(Effect::Disk(Job::Plugin(PluginJob { job, key, plugin: policy.resolver, input, until: *until })));
    }

    /// Runs read repair for a key on which the owners differed in a range or a scan.
    fn repair_listed(&mut self, step: &mut Step<'_>, policy: Policy, key: Key, held: Vec<(NodeId, Record)>) {
        let owners: Vec<NodeId> = held.iter().map(|(owner, _)| *owner).collect();
        let mut read = ReadOp::new(key.clone(), owners, held.len() as u8, policy);
        held.into_iter().for_each(|(owner, record)| read.answered_late(owner, ReadOutcome::Record(record)));
        let repairs = read.repairs(step.resolve);
        self.send_repairs(step, &key, repairs);
    }

    /// Replaces the siblings or CRDT states in a page of results with the values that the plugin computed from them.
    pub(crate) fn on_list_output(&mut self, step: &mut Step<'_>, tag: Tag, output: PluginOutput) {
        if let PluginOutput::Inspect(findings) = output {
            return self.on_filtered(step, tag, findings);
        }
        let wall_ms = self.view.time_passed(step.now).unix_ms();
        let Some(Op { waiter, kind: OpKind::List(op), .. }) = self.ops.get_mut(&tag) else { return };
        let is_watch = matches!(waiter, Waiter::Watch(_));
        let policy = op.policy();
        let show = op.listing().show;
        let shows_deletes = op.shows_deletes();
        let has_views = needs_own_view(policy, show, op.filter().is_some());
        let (Some((mut found, stop)), PluginOutput::Many(outputs)) = (op.resume(), output) else { return };
        let mut outputs = outputs.into_iter();
        for Found { listed, view, .. } in &mut found {
            if has_views && !listed.versions.iter().all(Version::is_tombstone) {
                match outputs.next() {
                    Some(PluginOutput::View(Ok(value))) => *view = Some(value),
                    Some(PluginOutput::View(Err(error))) if !matches!(error, TypeError::NoSpace(_)) => {
                        return self.finish(step, tag, Err(error.into()));
                    }
                    _ => return self.reject_busy(step, tag),
                }
            }
            if plugin_input(policy, show, &listed.key, &listed.versions).is_none() {
                continue;
            }
            match (outputs.next().map(|output| output.of_last_call(&mut listed.versions)), policy.role) {
                (Some(PluginOutput::View(Ok(answer))), _) => {
                    listed.versions = Vec::from_iter(lineage::showing(&listed.versions, answer))
                }
                (Some(PluginOutput::View(Err(error))), _) if !matches!(error, TypeError::NoSpace(_)) => {
                    return self.finish(step, tag, Err(error.into()));
                }
                // This node has no memory to run the plugin now. The same request may succeed a moment later.
                (Some(PluginOutput::View(Err(_))), _)
                | (Some(PluginOutput::Merge(Err(ResolveError::NoSpace(_)))), Role::WriteMerger) => {
                    return self.reject_busy(step, tag);
                }
                (output, _) => {
                    let is_overloaded = matches!(output, Some(PluginOutput::Merge(Err(ResolveError::NoSpace(_)))));
                    let merged = if let Some(PluginOutput::Merge(merged)) = output { merged.ok() } else { None };
                    let has_verdict = merged.as_ref().is_some_and(|merged| merged.fits(listed.versions.len()));
                    if is_watch && !has_verdict && policy.role == Role::ReadMerger {
                        self.note_unmerged_for_watch(listed, wall_ms);
                    }
                    match replica::visible(policy, &listed.key, core::mem::take(&mut listed.versions), merged, wall_ms)
                    {
                        Ok(values) => listed.versions = values,
                        Err(_) if is_overloaded => return self.reject_busy(step, tag),
                        Err(error) => return self.finish(step, tag, Err(error)),
                    }
                }
            }
        }
        found.retain(|found| shows_deletes || !found.listed.versions.is_empty());
        self.filter_page(step, tag, found, stop);
    }

    /// Adds keys to a listing's page, after the owners' answers for them were merged. Replies if the page is complete,
    /// and otherwise reads more keys.
    fn extend_page(&mut self, step: &mut Step<'_>, tag: Tag, found: Vec<Found>, stop: Option<Bytes>) {
        let Some(Op { kind: OpKind::List(op), .. }) = self.ops.get_mut(&tag) else { return };
        match op.take(found, stop) {
            Some(answer) => self.finish(step, tag, Ok(answer)),
            None => self.relist(step, tag),
        }
    }

    /// Reads the rest of a key range from the current owners. Late answers to the previous read are ignored.
    pub(crate) fn relist(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::List(op), .. }) = self.ops.get(&tag) else { return };
        let (began_us, _) = op.begun();
        match self.list_op(step.now.mono_us, op.listing().clone(), op.options()) {
            Ok(next) => {
                let Some(Op { waiter, deadline, kind: OpKind::List(op), .. }) = self.remove_op(step, tag) else {
                    return impossible();
                };
                let next = next.began((began_us, self.view.state.epoch)).continuing(*op);
                let bytes = next.held_bytes();
                self.begin_list(step, Op { waiter, deadline, bytes, kind: OpKind::List(Box::new(next)) });
            }
            Err(error) => self.finish(step, tag, Err(error)),
        }
    }
}

/// Whether the filter needs the value of a data type, although the client has asked for something else.
fn needs_own_view(policy: Policy, show: Show, is_filtered: bool) -> bool {
    is_filtered && policy.kind.has_data_type() && show != Show::Values
}

/// Builds the plugin's input for one key in the results of a range or a scan. `None` if the key needs no plugin call,
/// and its versions go to the client unchanged.
fn plugin_input(policy: Policy, show: Show, key: &Key, versions: &[Version]) -> Option<PluginInput> {
    if show.is_stored() || versions.iter().all(Version::is_tombstone) {
        return None;
    }
    if policy.kind.has_data_type() {
        let states = States::of(versions);
        return match show {
            Show::Values => Some(PluginInput::View { states, text: Bytes::new() }),
            Show::States => states.single().is_none().then_some(PluginInput::Join(states)),
            Show::Keys | Show::PartitionKeys | Show::Count | Show::Deletable | Show::Stored { .. } => None,
        };
    }
    let merges = policy.role.sees_values() && policy.resolver != ResolverHash::NONE;
    (merges && versions.len() > 1).then(|| PluginInput::merge(policy, key, versions))
}
