//! Causal contexts: exact sets of dots, stored as ranges of counters.
//!
//! Each actor has a list of such ranges, called *spans*: its dots 1, 2, 3 and 7 are stored as `1..=3` and `7..=7`.
//! Without gaps, this is a plain version vector. With gaps, it stays compact, whereas a dotted version vector (Preguiça
//! et al., 2012) lists each dot beyond a gap.

use crate::model::id::{Dot, Incarnation, NodeId};
use alloc::vec::Vec;
use bytes::{Buf, BufMut, Bytes};

/// Maximum number of spans (ranges of consecutive dots) in a causal context. Owners reject writes that would exceed it.
/// A key needs one span for each boot of each node that coordinated its writes, and one for each gap.
pub const SPANS_MAX: usize = 4_096;

/// An inclusive range of dot counters of one actor. An actor is one boot of one node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Span {
    /// The node that coordinated the writes in this range of consecutive dots.
    pub node: NodeId,
    /// Identifies the boot of `node` during which these dots were allocated.
    pub incarnation: Incarnation,
    pub first: u64,
    pub last: u64,
}

impl Span {
    const fn actor(&self) -> (NodeId, Incarnation) {
        (self.node, self.incarnation)
    }

    /// Whether the span `next` overlaps this span or starts right after its end. `next` must not sort before this span.
    fn adjoins(&self, next: &Self) -> bool {
        self.actor() == next.actor() && next.first <= self.last.saturating_add(1)
    }
}

impl From<Dot> for Span {
    fn from(dot: Dot) -> Self {
        Self { node: dot.node, incarnation: dot.incarnation, first: dot.counter, last: dot.counter }
    }
}

/// A causal context: a set of dots. An empty context allocates nothing, and takes no space in a stored record.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Context {
    /// Sorted ranges of dots. Overlapping or adjacent ranges are always merged, so equal sets have equal encodings.
    spans: Vec<Span>,
}

/// The error for bytes that are not a valid encoding of a context.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the causal context is truncated or malformed")]
pub struct MalformedContext;

impl Context {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Whether the causal context has more than [`SPANS_MAX`] ranges of consecutive dots.
    #[must_use]
    pub fn is_too_large(&self) -> bool {
        self.spans.len() > SPANS_MAX
    }

    /// Returns the causal context's ranges of consecutive dots, sorted by actor and counter.
    #[must_use]
    pub fn spans(&self) -> &[Span] {
        &self.spans
    }

    /// The approximate encoded size of the context, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        16 * self.spans.len()
    }

    /// Whether the context contains `dot`.
    #[must_use]
    pub fn covers(&self, dot: Dot) -> bool {
        self.covers_span(&Span::from(dot))
    }

    /// Whether the context contains every dot of `inner`.
    fn covers_span(&self, inner: &Span) -> bool {
        let at = self.spans.partition_point(|s| (s.actor(), s.first) <= (inner.actor(), inner.first));
        let before = at.checked_sub(1).map(|at| self.spans[at]);
        before.is_some_and(|s| s.actor() == inner.actor() && inner.last <= s.last)
    }

    /// Whether the context is a superset of `other`.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        other.spans.iter().all(|span| self.covers_span(span))
    }

    /// The highest counter that the context has for an actor.
    #[must_use]
    pub fn highest(&self, node: NodeId, incarnation: Incarnation) -> Option<u64> {
        let at = self.spans.partition_point(|s| s.actor() <= (node, incarnation));
        let last = at.checked_sub(1).map(|at| self.spans[at]);
        last.filter(|s| s.actor() == (node, incarnation)).map(|s| s.last)
    }

    pub fn add(&mut self, dot: Dot) {
        if !self.covers(dot) {
            let span = Span::from(dot);
            let at = self.spans.partition_point(|s| *s < span);
            self.spans.insert(at, span);
            self.coalesce();
        }
    }

    /// Adds the `count` dots that directly precede `dot`. For example, counter 9 and `count` = 3 add that actor's dots
    /// 6 to 8.
    pub fn add_preceding(&mut self, dot: Dot, count: u64) {
        if count > 0 {
            let span = Span { first: dot.counter - count, last: dot.counter - 1, ..Span::from(dot) };
            self.unite(&Self { spans: alloc::vec![span] });
        }
    }

    /// Adds all dots of `other`. Returns whether the context changed.
    pub fn unite(&mut self, other: &Self) -> bool {
        if self.includes(other) {
            return false;
        }
        self.spans.extend_from_slice(&other.spans);
        self.spans.sort_unstable();
        self.coalesce();
        true
    }

    /// Merges spans that touch or overlap. The spans must be sorted.
    fn coalesce(&mut self) {
        self.spans.dedup_by(|next, before| {
            let meets = before.adjoins(next);
            if meets {
                before.last = before.last.max(next.last);
            }
            meets
        });
    }

    /// Appends the encoding as varints: the number of spans, then each span's node, incarnation, `first` and `last -
    /// first`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.spans.len() as u64);
        for span in &self.spans {
            put_varint(out, span.node.0);
            put_varint(out, span.incarnation.0);
            put_varint(out, span.first);
            put_varint(out, span.last - span.first);
        }
    }

    /// Encodes the context into a new buffer.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut out = Vec::with_capacity(1 + self.bytes());
        self.encode(&mut out);
        out.into()
    }

    /// Decodes a context from the front of `bytes`. Accepts only the canonical form that [`Self::encode`] produces.
    ///
    /// # Errors
    /// [`MalformedContext`] if the bytes are not in that form. Decoding never panics, and never allocates more than the
    /// size of the input.
    pub fn decode(bytes: &mut Bytes) -> Result<Self, MalformedContext> {
        let mut spans: Vec<Span> = Vec::new();
        for _ in 0..get_varint(bytes)? {
            let (node, incarnation) = (NodeId(get_varint(bytes)?), Incarnation(get_varint(bytes)?));
            let first = get_varint(bytes)?;
            let last = first.checked_add(get_varint(bytes)?).ok_or(MalformedContext)?;
            let span = Span { node, incarnation, first, last };
            if spans.last().is_some_and(|before| *before >= span || before.adjoins(&span)) {
                return Err(MalformedContext);
            }
            spans.push(span);
        }
        Ok(Self { spans })
    }

    /// Decodes a context that fills all of `bytes`.
    ///
    /// # Errors
    /// [`MalformedContext`] if the encoding is invalid, has trailing bytes, or has more than [`SPANS_MAX`] spans.
    pub fn from_bytes(mut bytes: Bytes) -> Result<Self, MalformedContext> {
        let context = Self::decode(&mut bytes)?;
        if bytes.has_remaining() || context.is_too_large() { Err(MalformedContext) } else { Ok(context) }
    }
}

impl FromIterator<Dot> for Context {
    fn from_iter<T: IntoIterator<Item = Dot>>(dots: T) -> Self {
        dots.into_iter().map(Span::from).collect()
    }
}

impl FromIterator<Span> for Context {
    fn from_iter<T: IntoIterator<Item = Span>>(spans: T) -> Self {
        let mut spans: Vec<Span> = spans.into_iter().filter(|span| span.first <= span.last).collect();
        spans.sort_unstable();
        let mut context = Self { spans };
        context.coalesce();
        context
    }
}

/// Appends an unsigned LEB128 varint: seven bits per byte, least significant first.
pub(crate) fn put_varint(out: &mut impl BufMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

/// Reads an unsigned LEB128 varint from the front of `bytes`.
pub(crate) fn get_varint(bytes: &mut Bytes) -> Result<u64, MalformedContext> {
    let mut value = 0u64;
    for shift in (0..64).step_by(7) {
        let byte = bytes.try_get_u8().map_err(|_| MalformedContext)?;
        let part = u64::from(byte & 0x7F);
        if shift == 63 && part > 1 {
            return Err(MalformedContext);
        }
        value |= part << shift;
        if byte & 0x80 == 0 {
            // Reject a trailing zero byte, so that each number has only one encoding.
            return if byte == 0 && shift > 0 { Err(MalformedContext) } else { Ok(value) };
        }
    }
    Err(MalformedContext)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn dot((node, incarnation, counter): (u64, u64, u64)) -> Dot {
        Dot { node: NodeId(node), incarnation: Incarnation(incarnation), counter }
    }

    /// Draws dots from a small range, so that sets have both adjacent counters and gaps.
    fn dots() -> impl Strategy<Value = BTreeSet<Dot>> {
        prop::collection::btree_set((1u64..3, 1u64..3, 0u64..12).prop_map(dot), 0..24)
    }

    fn all() -> impl Iterator<Item = Dot> {
        (1..3).flat_map(|n| (1..3).flat_map(move |i| (0..13).map(move |c| dot((n, i, c)))))
    }

    proptest! {
        /// Compares `Context` with a `BTreeSet` of dots as the model.
        #[test]
        fn a_context_is_a_set_of_dots(a in dots(), b in dots()) {
            let (mut united, other): (Context, Context) = (a.iter().copied().collect(), b.iter().copied().collect());
            prop_assert_eq!(united.includes(&other), b.is_subset(&a));
            let mut one_by_one = Context::default();
            a.iter().for_each(|dot| one_by_one.add(*dot));
            prop_assert_eq!(&one_by_one, &united);
            prop_assert_eq!(united.unite(&other), !b.is_subset(&a));
            for dot in all() {
                prop_assert_eq!(united.covers(dot), a.contains(&dot) || b.contains(&dot), "{:?} in {:?}", dot, united);
            }
            for (node, incarnation) in [(1, 1), (1, 2), (2, 1), (2, 2)].map(|(n, i)| (NodeId(n), Incarnation(i))) {
                let of = a.union(&b).filter(|dot| (dot.node, dot.incarnation) == (node, incarnation));
                prop_assert_eq!(united.highest(node, incarnation), of.map(|dot| dot.counter).max());
            }
        }

        /// Equal sets of dots must encode to the same bytes, however they were built. Record digests include these
        /// bytes.
        #[test]
        fn equal_sets_have_equal_encodings(a in dots(), b in dots(), c in dots()) {
            let context = |dots: &BTreeSet<Dot>| dots.iter().copied().collect::<Context>();
            let (mut left, mut right) = (context(&a), context(&c));
            left.unite(&context(&b));
            left.unite(&context(&c));
            right.unite(&context(&a));
            right.unite(&context(&b));
            prop_assert_eq!(left.to_bytes(), right.to_bytes());
            prop_assert_eq!(Context::from_bytes(left.to_bytes()), Ok(left));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            if let Ok(context) = Context::from_bytes(bytes.clone().into()) {
                prop_assert_eq!(context.to_bytes().len(), bytes.len());
            }
        }
    }

    #[test]
    fn writes_without_a_gap_cost_one_span() {
        let context: Context = (5..10_000).map(|counter| dot((1, 1, counter))).collect();
        assert_eq!(context.spans().len(), 1);
        let without: Context = (5..10_000).filter(|c| *c != 77).map(|counter| dot((1, 1, counter))).collect();
        assert_eq!(without.spans().len(), 2);
    }

    #[test]
    fn a_non_canonical_or_oversized_encoding_is_rejected() {
        let form = |spans: &[[u8; 4]]| {
            let bytes = [&[spans.len() as u8], spans.concat().as_slice()].concat();
            Context::from_bytes(bytes.into())
        };
        assert!(form(&[[1, 1, 5, 2], [1, 1, 9, 0]]).is_ok());
        for spans in [&[[1, 1, 5, 2], [1, 1, 8, 0]][..], &[[1, 1, 5, 2], [1, 1, 6, 0]], &[[2, 1, 5, 0], [1, 1, 5, 0]]] {
            assert_eq!(form(spans), Err(MalformedContext), "{spans:?}");
        }
        let many: Context = (0..=SPANS_MAX as u64).map(|i| dot((1, 1, 2 * i))).collect();
        assert!(many.is_too_large());
        assert_eq!(Context::from_bytes(many.to_bytes()), Err(MalformedContext));
    }
}
