//! Validates range and scan requests.

use super::{Checker, size};
use crate::service::stream::scan::{PrefixFilter, ScanPlan};
use bytes::Bytes;
use mks_format::cursor;
use mks_format::fault::{Fault, Reason};
use mks_logic::model::id::PartitionId;
use mks_logic::protocol::operation::{Operation, OperationKind};
use mks_logic::protocol::page::{Filter, Listing, Show, Span};
use mks_logic::protocol::request::Request;
use mks_proto::v1;
use std::ops::Range;

/// The most items in one page.
const LIMIT_MAX: u32 = 1_000;

impl Checker<'_> {
    /// Validates and authorizes a range read.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn range(self, request: v1::RangeRequest) -> Result<Request, Fault> {
        let v1::RangeRequest { key, prefix, start, end, reverse, limit, show, next, options, filter } = request;
        let (key, keyspace) = self.key(OperationKind::Range, key)?;
        if !key.sort_key.is_empty() {
            return Err(Fault::invalid(
                "the key of a range must not have a sort key. Leave it out; prefix, start and end choose the sort keys",
            ));
        }
        for (what, bytes) in [("the prefix", Some(&prefix)), ("the start", start.as_ref()), ("the end", end.as_ref())] {
            size(what, bytes.map_or(0, Bytes::len), self.limits.key_bytes_max)?;
        }
        let show = show_of(show)?;
        if show == Show::PartitionKeys {
            return Err(Fault::invalid("a range has one partition key, so it can't list partition keys; use a scan"));
        }
        let (from, to) = bounds(&prefix, start.as_ref(), end.as_ref());
        let span = Span::of_sort_keys(&key, self.state.partition_bits, &from, to.as_deref());
        let filter = self.filter(filter)?;
        let span = self.resume(Span { reverse, ..span }, filter.as_deref(), &next)?;
        let listing = Listing { span, show, limit: limit_of(limit)?, scans: false };
        Ok(Request { filter, ..self.read(Operation::List(listing), options.unwrap_or_default(), keyspace)? })
    }

    /// Validates and authorizes a scan of a keyspace.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn scan(self, request: v1::ScanRequest) -> Result<ScanPlan, Fault> {
        let v1::ScanRequest {
            keyspace,
            show,
            segment,
            segments,
            next,
            limit,
            options,
            bytes_per_second,
            prefix,
            filter,
        } = request;
        let (id, keyspace) = self.keyspace(OperationKind::Scan, &keyspace)?;
        let partitions = self.segment(segment, segments)?;
        for (what, number) in [("limit", limit), ("bytes_per_second", bytes_per_second)] {
            if number == Some(0) {
                return Err(Fault::invalid(format!("{what} is 0, so nothing could be read; leave it out")));
            }
        }
        let filter = self.filter(filter)?;
        let mut span = Span::of_partition(id, PartitionId(partitions.start as u16));
        if !next.is_empty() {
            let salt = cursor::salt(self.state.cluster, filter.as_deref());
            let boundary = cursor::decode(salt, &span, true, &next).map_err(bad_token)?;
            let partition = boundary.get(..2).map(|bytes| u16::from_be_bytes([bytes[0], bytes[1]]));
            let partition = partition.filter(|partition| partitions.contains(&u32::from(*partition)));
            let partition = partition.ok_or_else(|| {
                Fault::new(Reason::BadToken, "the page token belongs to another segment of the scan; nothing was read")
            })?;
            span = Span::of_partition(id, PartitionId(partition));
            span.start = boundary.max(span.start);
        }
        size("the prefix", prefix.len(), self.limits.key_bytes_max)?;
        let show = show_of(show)?;
        let partition_bits = self.state.partition_bits;
        let prefix = (!prefix.is_empty()).then_some(PrefixFilter { prefix, show, partition_bits });
        // A prefix needs the keys in order to count them.
        let show = if prefix.is_some() && show == Show::Count { Show::Keys } else { show };
        let listing = Listing { span, show, limit: LIMIT_MAX, scans: true };
        let request = Request { filter, ..self.read(Operation::List(listing), options.unwrap_or_default(), keyspace)? };
        Ok(ScanPlan { keyspace: id, request, partitions, limit: limit.unwrap_or(u64::MAX), bytes_per_second, prefix })
    }

    /// Returns the partitions that one reader of a parallel scan must read. Divides all partitions into `segments`
    /// ranges, and returns the range with the index `segment`. If `segments` is 0, returns all partitions.
    pub(super) fn segment(self, segment: u32, segments: u32) -> Result<Range<u32>, Fault> {
        let count = 1u32 << self.state.partition_bits;
        let segments = segments.max(1);
        if segments > count || segment >= segments {
            return Err(Fault::invalid(format!(
                "segment {segment} of {segments} does not exist; this cluster can be read in up to {count} segments, \
                 and the first one is 0"
            )));
        }
        let of = |segment: u32| (u64::from(segment) * u64::from(count) / u64::from(segments)) as u32;
        Ok(of(segment)..of(segment + 1))
    }

    /// Returns the key range that remains to be read when a client resumes with the pagination token `next`.
    fn resume(self, span: Span, filter: Option<&Filter>, next: &Bytes) -> Result<Span, Fault> {
        if next.is_empty() {
            return Ok(span);
        }
        let boundary =
            cursor::decode(cursor::salt(self.state.cluster, filter), &span, false, next).map_err(bad_token)?;
        if boundary < span.start || boundary > span.end {
            let message =
                "the page token lies outside of these bounds. Send it with the same bounds as the previous page";
            return Err(Fault::new(Reason::BadToken, message));
        }
        Ok(span.split(&boundary).1)
    }
}

pub(super) fn bad_token(error: cursor::BadToken) -> Fault {
    Fault::new(Reason::BadToken, format!("{error}; nothing was read. Begin again without it"))
}

pub(super) fn show_of(number: i32) -> Result<Show, Fault> {
    match v1::Show::try_from(number) {
        Ok(v1::Show::Unspecified | v1::Show::Values) => Ok(Show::Values),
        Ok(v1::Show::Keys) => Ok(Show::Keys),
        Ok(v1::Show::States) => Ok(Show::States),
        Ok(v1::Show::Count) => Ok(Show::Count),
        Ok(v1::Show::PartitionKeys) => Ok(Show::PartitionKeys),
        Err(_) => Err(Fault::invalid(format!("show is {number}, which this node does not know"))),
    }
}

pub(super) fn limit_of(limit: Option<u32>) -> Result<u32, Fault> {
    match limit {
        None => Ok(LIMIT_MAX),
        Some(0) => Err(Fault::invalid("limit is 0; ask for at least one item, or leave it out")),
        Some(limit) if limit > LIMIT_MAX => Err(Fault::invalid(format!(
            "limit is {limit}, but a page has at most {LIMIT_MAX} items. Leave it out, and follow `next` to the end"
        ))),
        Some(limit) => Ok(limit),
    }
}

/// The inclusive lower bound and the exclusive upper bound of a range's sort keys. An empty range has equal bounds.
fn bounds(prefix: &Bytes, start: Option<&Bytes>, end: Option<&Bytes>) -> (Bytes, Option<Bytes>) {
    let from = start.map_or(prefix, |start| start.max(prefix)).clone();
    let to = prefix_end(prefix).into_iter().chain(end.cloned()).min();
    (from.clone(), to.map(|to| to.max(from)))
}

/// The smallest byte string that is greater than every key with `prefix`. `None` if the prefix is empty or all `0xff`.
pub(super) fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_start_and_end_are_intersected() {
        let of = |prefix: &'static str, start: Option<&'static str>, end: Option<&'static str>| {
            bounds(&prefix.into(), start.map(Bytes::from).as_ref(), end.map(Bytes::from).as_ref())
        };
        let is = |from: &'static str, to: Option<&'static str>| (from.into(), to.map(Bytes::from));
        assert_eq!(of("", None, None), is("", None));
        assert_eq!(of("2026-", None, None), is("2026-", Some("2026.")));
        assert_eq!(of("2026-", Some("2026-03"), Some("2027")), is("2026-03", Some("2026.")));
        assert_eq!(of("", Some("b"), Some("a")), is("b", Some("b")));
        assert_eq!(of("a", Some("c"), None), is("c", Some("c")));
        assert_eq!((prefix_end(b"a\xff\xff"), prefix_end(b"\xff")), (Some("b".into()), None));
    }
}
