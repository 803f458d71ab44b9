//! Adds range reads and scans to a workload.
//!
//! A page of results is checked as if the client had sent a get for each key in the page's range, even the absent keys.

use super::PendingRequest;
use crate::history::Action;
use crate::mocks::log::KEYSPACE;
use crate::plan::PARTITION_BITS;
use crate::rng::Rng;
use crate::sim_state::SimState;
use mks_logic::model::id::Key;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::page::{Listing, Show, Span};

/// The percentage of gets that become range reads or scans, in runs that enable range reads and scans.
const PAGES_PERCENT: u64 = 60;
/// The number of sort keys for each partition key, in runs with range reads and scans.
const SORT_KEYS: u64 = 5;

/// Returns test key number `i` for runs with range reads. Consecutive keys share a partition key.
pub(crate) fn key(i: u64) -> Key {
    let partition_key = format!("list {}", i / SORT_KEYS);
    let sort_key = format!("{}", i % SORT_KEYS);
    Key { keyspace: KEYSPACE, partition_key: partition_key.into(), sort_key: sort_key.into() }
}

/// Randomly returns a range read or scan to send instead of a get of `key`, or `None` to keep the get.
pub(crate) fn generate(rng: &mut Rng, key: &Key) -> Option<Listing> {
    if !rng.chance(PAGES_PERCENT) {
        return None;
    }
    let limit = rng.pick(&[1, 2, 3, 1_000]);
    let scans = rng.chance(40);
    let span = if scans {
        Span::of_partition(key.keyspace, key.place(PARTITION_BITS).partition)
    } else {
        let (one, other) = (rng.below(SORT_KEYS + 1).to_string(), rng.below(SORT_KEYS + 1).to_string());
        let to = rng.chance(50).then(|| one.as_bytes().max(other.as_bytes()));
        let from = if rng.chance(50) { &b""[..] } else { one.as_bytes().min(other.as_bytes()) };
        Span { reverse: rng.chance(50), ..Span::of_sort_keys(key, PARTITION_BITS, from, to) }
    };
    Some(Listing { span, show: Show::Values, limit, scans })
}

/// Expands a range read or scan into one read for each test key in its range, for the operation history.
pub(crate) fn parts(listing: &Listing, keys: &[Key]) -> Vec<(usize, Action)> {
    let within = |(_, key): &(usize, &Key)| listing.span.contains(&key.engine_key(PARTITION_BITS));
    keys.iter().enumerate().filter(within).map(|(at, _)| (at, Action::Read(Vec::new()))).collect()
}

/// Splits a page of a range read or scan into one reply per key, each with its index in the operation history.
pub(crate) fn answers(
    pending: &PendingRequest,
    listing: &Listing,
    reply: &Reply,
    sim: &SimState,
) -> Vec<(usize, Reply)> {
    let Ok(Answer::Listed { found, rest, .. }) = reply else {
        return pending.events.iter().map(|at| (*at, reply.clone())).collect();
    };
    let read = rest.as_ref().map_or_else(|| listing.span.clone(), |rest| listing.span.split(rest).0);
    let causal = sim.plan.workload.is_causal();
    let answer = |at: &usize| {
        let key = &sim.keys[sim.history.events[*at].key];
        if !read.contains(&key.engine_key(PARTITION_BITS)) {
            return None;
        }
        let shown = found.iter().find(|found| found.key == *key);
        let versions: Vec<Version> = shown.map(|found| found.versions.clone()).unwrap_or_default();
        let answer = if sim.plan.workload.is_typed() {
            Answer::Viewed {
                answer: versions.first().and_then(|version| version.value.clone()),
                revision: None,
                expires_ms: 0,
            }
        } else {
            // A range read returns no causal context for an absent key. The client must therefore read such a key with
            // a get before writing it.
            let context = if causal { shown.and_then(|found| found.context.clone()) } else { None };
            Answer::Found { versions, context, latest: Hlc::ZERO }
        };
        Some((*at, Ok(answer)))
    };
    pending.events.iter().filter_map(answer).collect()
}
