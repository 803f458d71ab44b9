//! Reads a page without its tombstones: seeks past the [cached gaps](crate::index::gaps), and caches new ones.

use super::{PageBuilder, scan_span};
use crate::index::gaps::{Gap, Walk};
use crate::port::StoreError;
use crate::protocol::page::Span;
use crate::replica::Ports;
use alloc::borrow::ToOwned as _;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

/// One page walks a tombstone for each this many bytes of its size limit. That bounds the client's wait.
const TOMBSTONE_BYTES: u32 = 256;

/// Whether a read of `span` meets every stored key between its bounds. Otherwise other keyspaces lie in between.
pub(super) fn is_contiguous(span: &Span) -> bool {
    span.contains(&span.start)
        && span.start.starts_with(&span.partition.0.to_be_bytes())
        && span.start.get(..8) == span.end.get(..8)
}

/// Fills `page` with the records that have a value. Its span must be [contiguous](is_contiguous).
pub(super) fn read_values(ports: Ports<'_>, page: &mut PageBuilder<'_>) -> Result<(), StoreError> {
    let ask = page.ask;
    let keys = ask.span.start.clone()..ask.span.end.clone();
    let mut walk = Walk::default();
    ports.meta_cache.gaps(&mut |gaps| walk = gaps.begin_walk(&keys, ask.span.reverse));
    let tombstones_left = ask.records_max.max(ask.bytes_max / TOMBSTONE_BYTES).max(1);
    let mut reader =
        ValueReader { page, walk: &walk, last_value: None, tombstones: 0, tombstones_left, found: Vec::new() };
    let read = reader.read(ports);
    ports.meta_cache.gaps(&mut |gaps| gaps.end_walk(&walk, &reader.found));
    read
}

struct ValueReader<'a, 'ask> {
    page: &'a mut PageBuilder<'ask>,
    walk: &'a Walk,
    /// The key after which the current gap begins. `None` while the reader is in the first gap of its span.
    last_value: Option<Vec<u8>>,
    /// The tombstones in the current gap so far.
    tombstones: u16,
    /// How many more tombstones the reader may walk.
    tombstones_left: u32,
    found: Vec<Gap>,
}

impl ValueReader<'_, '_> {
    fn read(&mut self, ports: Ports<'_>) -> Result<(), StoreError> {
        let mut rest = self.page.ask.span.clone();
        for Gap { keys, tombstones } in &self.walk.skips {
            let (near, far) = if rest.reverse { (&keys.end, &keys.start) } else { (&keys.start, &keys.end) };
            if self.scan(ports, &rest.split(near).0)?.is_break() {
                return Ok(());
            }
            self.page.page.omits_tombstones = true;
            self.tombstones = self.tombstones.saturating_add(*tombstones);
            rest = rest.split(far).1;
        }
        if self.scan(ports, &rest)?.is_continue() {
            self.end_gap(|| if rest.reverse { rest.start } else { rest.end });
        }
        Ok(())
    }

    fn scan(&mut self, ports: Ports<'_>, span: &Span) -> Result<ControlFlow<()>, StoreError> {
        let mut flow = ControlFlow::Continue(());
        scan_span(ports, span, &mut |engine_key, value| {
            flow = self.take(engine_key, value);
            flow
        })?;
        Ok(flow)
    }

    fn take(&mut self, engine_key: &[u8], value: &[u8]) -> ControlFlow<()> {
        let span = &self.page.ask.span;
        let record = self.page.decode(engine_key, value)?;
        if record.has_value() {
            self.end_gap(|| span.before(engine_key));
            engine_key.clone_into(self.last_value.get_or_insert_default());
            self.page.add(engine_key, record, value.len())?;
        } else {
            self.page.page.omits_tombstones = true;
            self.page.pass(engine_key, value.len());
            self.tombstones = self.tombstones.saturating_add(1);
            self.tombstones_left -= 1;
        }
        // A full page does not look for the next record, because a long gap may come first.
        if self.page.is_full() || self.tombstones_left == 0 {
            self.end_gap(|| span.after(engine_key));
            return self.page.stop();
        }
        ControlFlow::Continue(())
    }

    /// Ends the current gap at the bound `far`, and notes it if it is worth caching.
    ///
    /// The first gap always is: skipping it costs no further seek, and it may hold tombstones of the engine, which no
    /// reader can count.
    fn end_gap(&mut self, far: impl FnOnce() -> Bytes) {
        let span = &self.page.ask.span;
        let tombstones = core::mem::take(&mut self.tombstones);
        let rest = match &self.last_value {
            None => span.clone(),
            Some(last) if tombstones >= self.walk.tombstones_min => span.split(&span.after(last)).1,
            Some(_) => return,
        };
        let Span { start, end, .. } = rest.split(&far()).0;
        self.found.push(Gap { keys: start..end, tombstones });
    }
}
