//! Fills the client's page of results from merged intervals, and decides where the next read begins.

use super::confirm::Confirmed;
use super::{Found, ListOp};
use crate::model::version::Version;
use crate::protocol::answer::Answer;
use crate::protocol::page::{Page, Show, after_partition_key};
use alloc::vec::Vec;
use bytes::Bytes;

/// Maximum number of quorum reads that fill one page of results. A page may be short if many keys are deleted or
/// expired.
const ROUNDS_MAX: u32 = 16;

impl ListOp {
    /// Pauses the range read while a plugin runs. Keeps the keys found so far in memory.
    pub fn suspend(&mut self, found: Vec<Found>, stop: Option<Bytes>) {
        self.suspended = Some((found, stop));
    }

    /// Resumes a range read that waited for a plugin. Returns the keys found and the key at which reading stopped.
    pub fn resume(&mut self) -> Option<(Vec<Found>, Option<Bytes>)> {
        self.suspended.take()
    }

    /// Whether the read has its quorum, and waits for a plugin or for linearizable reads.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.suspended.is_some() || self.confirmed.as_ref().is_some_and(Confirmed::is_running)
    }

    /// Adds keys to the client's page of results, up to its limits. Returns the reply if the page is complete.
    pub fn take(&mut self, found: Vec<Found>, stop: Option<Bytes>) -> Option<Answer> {
        self.rounds += 1;
        self.read_bytes += self.lead_page().map_or(0, Page::bytes) as u64;
        let mut stop = stop;
        let mut full = false;
        let mut last: Option<Bytes> = None;
        for Found { engine_key, mut listed, .. } in found {
            if self.listing.show == Show::PartitionKeys {
                if last.as_ref().is_some_and(|last| engine_key < *last) {
                    continue;
                }
                last = after_partition_key(&engine_key);
            }
            listed.value_bytes = listed.versions.iter().map(|version| version.value_bytes() as u64).sum();
            if !self.listing.show.has_values() {
                let bare = |version: &mut Version| version.value = version.value.take().map(|_| Bytes::new());
                listed.versions.iter_mut().for_each(bare);
            }
            let bytes = listed.bytes();
            let counts = self.listing.show == Show::Count;
            if !counts && !self.found.is_empty() && self.bytes + bytes > self.bytes_max {
                // The next page starts with this key.
                stop = Some(self.listing.span.before(&engine_key));
                full = true;
                last = None;
                break;
            }
            self.count += 1;
            if counts {
                continue;
            }
            self.bytes += bytes;
            let boundary = self.listing.span.after(&engine_key);
            self.found.push(listed);
            if self.found.len() >= self.listing.limit as usize {
                full = true;
                stop = Some(boundary);
                break;
            }
        }
        // A listing of partition keys must return each key only once. So the next read skips the remaining records of
        // the last partition key that was returned.
        if let (Some(last), Some(at)) = (last, &mut stop) {
            *at = last.max(at.clone());
        }
        let rest = stop.filter(|stop| !self.listing.span.split(stop).1.is_empty());
        // The time of a filter follows what it reads, however little of that it keeps. But a key that needs
        // tombstones gets its round, because the next page would begin without them again.
        let counts_reads = self.filter.is_some() && !self.needs_tombstones;
        let bytes = if counts_reads { self.bytes.max(self.read_bytes as usize) } else { self.bytes };
        let goes_on = !full && self.rounds < ROUNDS_MAX && bytes < self.bytes_max;
        let boundary = if goes_on { rest.clone() } else { None };
        let Some(boundary) = boundary else {
            let found = core::mem::take(&mut self.found);
            return Some(Answer::Listed { found, count: self.count, rest, read_bytes: self.read_bytes });
        };
        self.listing.span = self.listing.span.split(&boundary).1;
        None
    }
}
