//! Merges the owners' records of one key interval, and finds the keys on which the owners differ.

use super::{Found, ListOp, OwnerResponse, Watched};
use crate::model::erasure::Survivors;
use crate::model::id::{Key, NodeId};
use crate::model::lineage;
use crate::model::record::Record;
use crate::model::version::Version;
use crate::port::Role;
use crate::port::{Resolve, ResolverHash};
use crate::protocol::error::OpError;
use crate::protocol::page::{Listed, Page, Show, Span};
use crate::replica::{self, Reading};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;

/// The merged result of reading one key interval from R owners.
#[derive(Clone, Debug, Default)]
pub struct Interval {
    /// The keys that may go into the client's page of results, in reading order.
    pub found: Vec<Found>,
    /// The key at which the quorum read stopped. `None`: it reached the end of the requested range.
    pub stop: Option<Bytes>,
    /// The keys on which the owners differ, with each owner's record, for read repair.
    pub differing: Vec<(Key, Vec<(NodeId, Record)>)>,
    /// Why the value of one of the keys is unknown.
    pub failure: Option<OpError>,
    /// Whether the key at `stop` can't be merged without the owners' tombstones.
    is_undecided_at_stop: bool,
}

impl ListOp {
    /// Merges the records that the owners returned. Each answer may stop at a different key. The result includes only
    /// the key range that every answer covers. It ends before a value that an omitted tombstone may supersede, and
    /// before a key that still needs a linearizable read.
    #[must_use]
    pub fn interval(&mut self, resolve: &dyn Resolve, wall_ms: u64) -> Interval {
        let interval = self.merge_pages(resolve, wall_ms);
        self.needs_tombstones = interval.is_undecided_at_stop;
        interval
    }

    fn merge_pages(&self, resolve: &dyn Resolve, wall_ms: u64) -> Interval {
        let Some(lead) = self.lead_page() else { return Interval::default() };
        let pages = self.owners.iter().filter_map(|owner| match &owner.response {
            OwnerResponse::Page(page) => Some((owner.node, page)),
            OwnerResponse::Nothing | OwnerResponse::Refused => None,
        });
        let pages: Vec<(NodeId, &Page)> = pages.collect();
        let span = &self.listing.span;
        let stop = pages.iter().fold(None, |nearest, (_, page)| span.nearest(nearest, page.stop.clone()));
        let mut read = stop.as_ref().map_or_else(|| span.clone(), |stop| span.split(stop).0);
        let mut interval = Interval { stop, ..Interval::default() };
        let mut differing = differing_keys(lead, &pages, &read);
        let may_lack_tombstone = |held: &[(NodeId, Record)]| {
            held.iter().zip(&pages).any(|((_, record), (_, page))| record.is_empty() && page.omits_tombstones)
        };
        let mut undecided = differing
            .iter()
            .filter(|(_, held)| may_lack_tombstone(held) && held.iter().any(|(_, record)| record.has_value()));
        if let Some((engine_key, _)) = if span.reverse { undecided.next_back() } else { undecided.next() } {
            let stop = span.before(engine_key);
            read = span.split(&stop).0;
            interval.stop = Some(stop);
            interval.is_undecided_at_stop = true;
        }
        // One owner may send a tombstone that another has left out of its page. That difference needs no repair.
        differing.retain(|engine_key, held| read.contains(engine_key) && !may_lack_tombstone(held));
        let confirmed = self.confirmed.as_ref().filter(|confirmed| confirmed.has_begun());
        let chosen = |engine_key: &Bytes| confirmed?.record(&Key::from_engine_key(engine_key)?);
        let mut unread = differing.keys().filter(|engine_key| confirmed.is_some() && chosen(engine_key).is_none());
        if let Some(engine_key) = if span.reverse { unread.next_back() } else { unread.next() } {
            let stop = span.before(engine_key);
            read = span.split(&stop).0;
            interval.stop = Some(stop);
            differing.retain(|engine_key, _| read.contains(engine_key));
        }
        let mut merged = BTreeMap::new();
        for (engine_key, held) in differing {
            let merge = || replica::merge(resolve, self.policy, held.iter().map(|(_, record)| record.clone()));
            merged.insert(engine_key, chosen(engine_key).cloned().unwrap_or_else(merge));
            interval.differing.extend(Key::from_engine_key(engine_key).map(|key| (key, held)));
        }
        let mut add =
            |engine_key: &Bytes, record: &Record| match self.visible_item(resolve, engine_key, record, wall_ms) {
                Ok(found) => interval.found.extend(found),
                Err(error) => drop(interval.failure.get_or_insert(error)),
            };
        let lead = lead.rows.iter().filter(|row| read.contains(&row.engine_key));
        if merged.is_empty() {
            lead.for_each(|row| add(&row.engine_key, &row.record));
            return interval;
        }
        let mut all: BTreeMap<&Bytes, &Record> = lead.map(|row| (&row.engine_key, &row.record)).collect();
        all.extend(merged.iter().map(|(engine_key, record)| (*engine_key, record)));
        if span.reverse {
            all.into_iter().rev().for_each(|(engine_key, record)| add(engine_key, record));
        } else {
            all.into_iter().for_each(|(engine_key, record)| add(engine_key, record));
        }
        interval
    }

    /// Converts a record into the item that the client sees. Returns `None` if the key must be left out of the results.
    fn visible_item(
        &self,
        resolve: &dyn Resolve,
        engine_key: &Bytes,
        record: &Record,
        wall_ms: u64,
    ) -> Result<Option<Found>, OpError> {
        // A merged value changes when one of its siblings expires.
        let may_change = self.policy.role == Role::ReadMerger
            && record.versions().len() > 1
            && record.versions().iter().any(|version| version.expires_ms > 0);
        let is_known = |epoch| !may_change && record.versions().iter().all(|version| version.epoch <= epoch);
        let Some(key) = Key::from_engine_key(engine_key) else { return Ok(None) };
        if matches!(self.watched, Some(Watched::After(epoch)) if is_known(epoch)) {
            return Ok(None);
        }
        let is_stored = self.listing.show.is_stored();
        let mut versions = match is_stored {
            true => record.versions().to_vec(),
            false => self.visible_versions(resolve, &key, record, wall_ms)?,
        };
        if versions.is_empty() && !is_stored {
            if !self.shows_deletes() {
                return Ok(None);
            }
            versions.extend(record.last_write().map(|latest| Version { value: None, ..latest.clone() }));
        }
        let context = (if is_stored { self.policy.kind.is_causal() } else { self.policy.kind.has_contexts() })
            .then(|| record.context());
        let listed = Listed { key, versions, context, value_bytes: 0, is_excluded: false };
        Ok(Some(Found { engine_key: engine_key.clone(), listed, view: None }))
    }

    /// The values of a record, or the versions from which the keyspace's plugin computes them.
    fn visible_versions(
        &self,
        resolve: &dyn Resolve,
        key: &Key,
        record: &Record,
        wall_ms: u64,
    ) -> Result<Vec<Version>, OpError> {
        let policy = self.policy;
        if policy.kind.has_data_type() {
            let states = lineage::living_states(record.versions(), wall_ms);
            let expires_ms = lineage::expires_ms(states.iter());
            return Ok(states.into_iter().map(|state| Version { expires_ms, ..state }).collect());
        }
        if self.listing.show == Show::Deletable {
            let values = Survivors::of(record.versions().to_vec()).values;
            return Ok(values.into_iter().find(|value| !value.is_expired(wall_ms)).into_iter().collect());
        }
        let reading = Reading::of(resolve, policy, [record.clone()]);
        if !policy.role.sees_values() {
            return reading.into_values(key, wall_ms);
        }
        let rivals = replica::rivals(policy, key, reading.record.into_versions(), wall_ms)?;
        let has_value = rivals.iter().any(|version| !version.is_absent(wall_ms));
        if rivals.len() > 1 && has_value && policy.resolver != ResolverHash::NONE {
            return Ok(rivals);
        }
        replica::visible(policy, key, rivals, None, wall_ms)
    }
}

/// Returns how one owner's `page` of records differs from `lead`, the page that the coordinator received first.
pub(super) fn diff_against(lead: &Page, page: Page) -> Page {
    let theirs: BTreeSet<u64> = page.rows.iter().map(|row| row.print).collect();
    let ours: BTreeSet<u64> = lead.rows.iter().map(|row| row.print).collect();
    let missing = (0..).zip(&lead.rows).filter(|(_, row)| !theirs.contains(&row.print)).map(|(i, _)| i).collect();
    let rows = page.rows.into_iter().filter(|row| !ours.contains(&row.print)).collect();
    Page { rows, missing, ..page }
}

/// Finds the keys on which the owners differ, and returns each owner's record for those keys, in the order of `pages`.
fn differing_keys<'a>(
    lead: &'a Page,
    pages: &[(NodeId, &'a Page)],
    read: &Span,
) -> BTreeMap<&'a Bytes, Vec<(NodeId, Record)>> {
    let others = || pages.iter().filter(|(_, page)| !core::ptr::eq(*page, lead));
    let missing = others().flat_map(|(_, page)| &page.missing).filter_map(|at| lead.rows.get(*at as usize));
    let keys = others().flat_map(|(_, page)| &page.rows).chain(missing).map(|row| &row.engine_key);
    let keys: BTreeSet<&Bytes> = keys.filter(|engine_key| read.contains(engine_key)).collect();
    if keys.is_empty() {
        return BTreeMap::new();
    }
    let order = |one: &Bytes, other: &Bytes| if read.reverse { other.cmp(one) } else { one.cmp(other) };
    let find = |page: &Page, key: &Bytes| page.rows.binary_search_by(|row| order(&row.engine_key, key)).ok();
    let held = |page: &Page, key: &Bytes| {
        let own = find(page, key).map(|at| &page.rows[at]);
        let same = || {
            let at = find(lead, key).filter(|at| page.missing.binary_search(&(*at as u32)).is_err());
            at.map(|at| &lead.rows[at])
        };
        own.or_else(same).map(|row| row.record.clone()).unwrap_or_default()
    };
    let by_owner = |key: &'a Bytes| (key, pages.iter().map(|(node, page)| (*node, held(page, key))).collect());
    keys.into_iter().map(by_owner).collect()
}
