//! Continuation tokens for range reads, scans and watches. A token works on every node, even after the cluster changes.
//!
//! ```text
//! format version (1 byte) | checksum (8 bytes) | position
//! ```
//!
//! The position says where the query resumes. It is a sort key for a range read, a storage engine key for a scan, and
//! one cursor per partition for a watch.
//!
//! The checksum covers the cluster id, the query with its filter, and the position. It detects damaged tokens and
//! tokens of other queries.

use blake3::Hasher;
use bytes::Bytes;
use mks_logic::protocol::page::{Filter, Span, partition_key_end};
use mks_logic::protocol::watch::{Cursor, Poll};

const FORMAT: u8 = 1;
const CHECK: usize = 8;

/// A continuation token is damaged, or belongs to another range read, scan or watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the token is damaged, or belongs to another key, keyspace, direction, segment, filter or cluster")]
pub struct BadToken;

/// Returns the number that ties a token to its cluster and its filter. A cache that was filled through one filter would
/// be wrong if it went on with another.
#[must_use]
pub fn salt(cluster: u128, filter: Option<&Filter>) -> u128 {
    let Some(Filter { plugin, argument, shows_refused }) = filter else { return cluster };
    let hash = QueryChecksum::new(cluster ^ u128::from(*shows_refused), &[&plugin.0, argument]).0.finalize();
    u128::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}

/// Computes the checksum of a continuation token. The checksum includes the parameters of the range read, scan or
/// watch, so the token is valid only for that query.
struct QueryChecksum(Hasher);

impl QueryChecksum {
    fn new(salt: u128, parts: &[&[u8]]) -> Self {
        let mut hasher = Hasher::new();
        hasher.update(&salt.to_be_bytes());
        for part in parts {
            hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
        }
        Self(hasher)
    }

    fn of_list(salt: u128, span: &Span, scans: bool) -> Self {
        let kind = [u8::from(span.reverse), u8::from(scans)];
        Self::new(salt, &[&kind, &span.keyspace.0.to_be_bytes(), scope(span, scans)])
    }

    fn of_watch(salt: u128, polls: &[Poll]) -> Self {
        let first = &polls[0].span;
        let last = &polls[polls.len() - 1].span;
        Self::new(salt, &[b"watch", &first.keyspace.0.to_be_bytes(), &first.start, &last.end])
    }

    fn encode(mut self, position: &[u8]) -> Bytes {
        [&[FORMAT], &self.0.update(position).finalize().as_bytes()[..CHECK], position].concat().into()
    }

    fn decode(self, token: &[u8]) -> Result<&[u8], BadToken> {
        token.get(1 + CHECK..).filter(|position| self.encode(position) == token).ok_or(BadToken)
    }
}

/// The prefix that all keys of a range read share in the storage engine. Empty for a scan.
fn scope(span: &Span, scans: bool) -> &[u8] {
    let end = if scans { None } else { partition_key_end(&span.start) };
    end.map_or(&[], |end| &span.start[..end])
}

/// Encodes the token for the page that starts at `boundary`. It is valid only for the same keyspace and direction and,
/// in a range read, the same partition key.
#[must_use]
pub fn encode(salt: u128, span: &Span, scans: bool, boundary: &[u8]) -> Bytes {
    QueryChecksum::of_list(salt, span, scans).encode(&boundary[scope(span, scans).len().min(boundary.len())..])
}

/// Decodes a page token into the key at which a range or scan continues.
///
/// # Errors
/// If the token is damaged or belongs to another query.
pub fn decode(salt: u128, span: &Span, scans: bool, token: &[u8]) -> Result<Bytes, BadToken> {
    let position = QueryChecksum::of_list(salt, span, scans).decode(token)?;
    Ok([scope(span, scans), position].concat().into())
}

/// Encodes the token with which a client can resume a watch. `polls` must not be empty: it holds the next request for
/// each watched partition.
#[must_use]
pub fn encode_watch(salt: u128, polls: &[Poll]) -> Bytes {
    let cursors: Vec<&Cursor> = polls.iter().map(|poll| &poll.cursor).collect();
    QueryChecksum::of_watch(salt, polls)
        .encode(&postcard::to_vec(&cursors).expect("cursors have only numbers and bytes"))
}

/// Restores the positions of a watch from a resume token.
///
/// # Errors
/// If the token is damaged or belongs to another watch.
pub fn resume_watch(salt: u128, polls: &mut [Poll], token: &[u8]) -> Result<(), BadToken> {
    let position = QueryChecksum::of_watch(salt, polls).decode(token)?;
    // A watch token holds one cursor per watched partition. Check the number of cursors first, so that a forged token
    // can't make the node decode millions of them.
    if !postcard::from_bytes::<usize>(position).is_ok_and(|count| count == polls.len()) {
        return Err(BadToken);
    }
    let cursors: Vec<Cursor> = postcard::from_bytes(position).map_err(|_| BadToken)?;
    polls.iter_mut().zip(cursors).for_each(|(poll, cursor)| poll.cursor = cursor);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::id::{Epoch, Incarnation, Key, KeyspaceId, NodeId, PartitionId};
    use mks_logic::protocol::page::Show;
    use mks_logic::protocol::watch::{LogPosition, Pass, Since};

    fn span(partition_key: &'static str, from: &str) -> Span {
        let key = Key { keyspace: KeyspaceId(3), partition_key: partition_key.into(), sort_key: Bytes::new() };
        Span::of_sort_keys(&key, 8, from.as_bytes(), None)
    }

    /// Clients keep watch tokens across upgrades, so the encoding must not change.
    #[test]
    fn a_watch_token_has_a_stable_encoding_and_fits_only_its_watch() {
        let poll =
            |from| [Poll { span: span("notes", from), show: Show::Values, cursor: Cursor::new(true), waits: false }];
        let source = Some(LogPosition { node: NodeId(2), incarnation: Incarnation(3), position: 4 });
        let pass = Some(Pass { from: b"k".to_vec(), upto: Some(5), then: Since::Watermark(Epoch(6)) });
        let (mut polls, mut resumed) = (poll(""), poll(""));
        polls[0].cursor = Cursor { since: Since::Ever, source, pass };
        let token = encode_watch(7, &polls);
        assert_eq!(token[1 + CHECK..], [1, 1, 1, 2, 3, 4, 1, 1, b'k', 1, 5, 2, 6]);
        assert_eq!(mks_proto::context_text::to_text(&token), "AcFA2Y2JzCGfAQEBAgMEAQFrAQUCBg");
        assert_eq!((resume_watch(7, &mut resumed, &token), resumed), (Ok(()), polls));
        assert_eq!(resume_watch(8, &mut poll(""), &token), Err(BadToken));
        assert_eq!(resume_watch(7, &mut poll("2026"), &token), Err(BadToken));
    }

    #[test]
    fn a_token_yields_its_boundary_with_any_span_of_its_query() {
        let (first, later) = (span("notes", ""), span("notes", "2026"));
        let boundary = first.after(&[&first.start[..], b"2026-05"].concat());
        let token = encode(7, &later, false, &boundary);
        assert_eq!(decode(7, &first, false, &token), Ok(boundary.clone()));
        assert!(token.len() < 24, "{}", token.len());
        let all = Span::of_partition(KeyspaceId(3), PartitionId(9));
        let token = encode(7, &all, true, &boundary);
        assert_eq!(decode(7, &Span::of_partition(KeyspaceId(3), PartitionId(1)), true, &token), Ok(boundary));
    }

    #[test]
    fn a_damaged_token_or_one_of_another_query_is_rejected() {
        let notes = span("notes", "");
        let token = encode(7, &notes, false, &notes.after(&notes.start));
        let reverse = Span { reverse: true, ..notes.clone() };
        let other_keyspace = Span { keyspace: KeyspaceId(4), ..notes.clone() };
        for (cluster, span, scans) in [
            (8, &notes, false),
            (7, &span("note", ""), false),
            (7, &reverse, false),
            (7, &other_keyspace, false),
            (7, &notes, true),
        ] {
            assert_eq!(decode(cluster, span, scans, &token), Err(BadToken));
        }
        for at in 0..token.len() {
            let mut changed = token.to_vec();
            changed[at] ^= 1;
            assert_eq!(decode(7, &notes, false, &changed), Err(BadToken));
            assert_eq!(decode(7, &notes, false, &token[..at]), Err(BadToken));
        }
    }
}
