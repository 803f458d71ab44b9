//! Reads a keyspace from single owners, which needs no quorum and repairs nothing.

use bytes::Bytes;
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::{PurgeRule, State};
use mks_logic::model::id::{Key, KeyspaceId, NodeId};
use mks_logic::model::lineage;
use mks_logic::model::version::Version;
use mks_logic::port::Policy;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::page::{Listed, Listing, Show, Span};
use mks_logic::protocol::request::Request;
use mks_runtime::service::handle::Handle;
use std::sync::Arc;

/// How long one read waits for an owner or a plugin.
pub(super) const DEADLINE_MS: u64 = 3_000;

/// The fields of [`Answer::Listed`].
pub(super) struct Page {
    pub(super) found: Vec<Listed>,
    pub(super) rest: Option<Bytes>,
    pub(super) read_bytes: u64,
}

/// The reads of one request, which the caller has authorized.
pub(super) struct Reader<'a> {
    pub(super) handle: &'a Handle,
    pub(super) state: Arc<State>,
    pub(super) policy: Policy,
    /// Whether a later write always replaces an earlier one.
    pub(super) latest_wins: bool,
    /// The time up to which lifetimes have ended, in Unix milliseconds.
    pub(super) now_ms: u64,
}

impl<'a> Reader<'a> {
    pub(super) fn new(handle: &'a Handle, keyspace: KeyspaceId) -> Result<Self, Fault> {
        let state = handle.state.load_full();
        let dropped = || Fault::new(Reason::UnknownKeyspace, "the keyspace has been dropped; nothing was read");
        let keyspace = state.keyspaces.get(&keyspace).ok_or_else(dropped)?;
        let policy = keyspace.policy();
        let latest_wins = keyspace.purge_rule() == PurgeRule::Latest;
        Ok(Self { handle, state, policy, latest_wins, now_ms: handle.view.load().expired_ms })
    }

    /// The owners that serve the reads of `span`.
    pub(super) fn owners(&self, span: &Span) -> &[NodeId] {
        self.state.owners_of(span.partition, span.keyspace).read
    }

    pub(super) fn reaches(&self, node: NodeId) -> bool {
        node == self.handle.node
            || self.handle.view.load().peers.iter().any(|peer| peer.node == node && peer.is_reachable())
    }

    pub(super) async fn page(&self, listing: Listing) -> Result<Page, Fault> {
        let request = Request::new(Operation::List(listing));
        match self.handle.call(Request { quorum: Some(1), deadline_ms: Some(DEADLINE_MS), ..request }).await? {
            Answer::Listed { found, rest, read_bytes, .. } => Ok(Page { found, rest, read_bytes }),
            _ => Err(Fault::wrong_answer()),
        }
    }

    /// The versions that are neither deleted nor expired.
    pub(super) fn alive<'v>(&self, versions: &'v [Version]) -> Vec<&'v Version> {
        if self.policy.kind.has_data_type() {
            lineage::alive(versions, self.now_ms).collect()
        } else {
            versions.iter().filter(|version| !version.is_absent(self.now_ms)).collect()
        }
    }

    /// Whether a plugin computes what readers get from this number of stored values.
    pub(super) const fn needs_plugin(&self, values: usize) -> bool {
        self.policy.kind.has_data_type() && values > 0 || self.policy.role.sees_values() && values > 1
    }

    /// The one value that the keyspace's plugin computes for `key`. `None` if it gives none, or several.
    pub(super) async fn computed(&self, key: &Key) -> Result<Option<Bytes>, Fault> {
        let after = [&key.sort_key[..], &[0]].concat();
        let span = Span::of_sort_keys(key, self.state.partition_bits, &key.sort_key, Some(&after));
        let page = self.page(Listing { span, show: Show::Values, limit: 1, scans: false }).await?;
        Ok(match page.found.first().map(|listed| &listed.versions[..]) {
            Some([only]) => only.value.clone(),
            _ => None,
        })
    }
}

/// Whether a read has failed because of its owners, so that others may still succeed.
pub(super) const fn is_about_owners(fault: &Fault) -> bool {
    fault.owners > 0
}
