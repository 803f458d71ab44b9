//! Conditional requests (RFC 9110, section 13). In a linearizable keyspace, a value's entity tag (`ETag`) is its
//! revision in decimal.
//!
//! A revision identifies one value, so a weak tag (`W/"7"`) counts like a strong one. Proxies that compress responses
//! make tags weak. The quotes are optional, because shells remove them easily.

use axum::http::header::{CACHE_CONTROL, ETAG, IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use mks_format::fault::Fault;
use mks_proto::v1::condition::When;

/// A condition that no key meets: revisions are timestamps, and this one is from 1970. A write with it changes nothing,
/// and its error has the key's current revision.
pub(super) const NEVER: When = When::Revision(1);

/// One element of the list in `If-Match` or `If-None-Match`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum EntityTag {
    /// `*`, which matches every value.
    Any,
    Revision(u64),
    /// A tag that no node has issued.
    Foreign,
    /// Not a tag, or one that can only be a mistake.
    Malformed,
}

impl EntityTag {
    fn parse(text: &[u8]) -> Self {
        if text == b"*" {
            return Self::Any;
        }
        let text = text.strip_prefix(b"W/").unwrap_or(text);
        let quoted = text.strip_prefix(b"\"").and_then(|text| text.strip_suffix(b"\""));
        let digits = Some(quoted.unwrap_or(text)).filter(|text| text.iter().all(u8::is_ascii_digit));
        let number = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
        match (number, quoted) {
            (Some(revision @ 1..), _) => Self::Revision(revision),
            (_, None | Some(b"" | b"*")) => Self::Malformed,
            (_, Some(tag)) if tag.contains(&b'"') => Self::Malformed,
            _ => Self::Foreign,
        }
    }

    const fn revision(self) -> Option<u64> {
        if let Self::Revision(revision) = self { Some(revision) } else { None }
    }
}

/// Parses all header lines with this name. `None` if the request has no such line.
fn tags(headers: &HeaderMap, name: &HeaderName) -> Option<Vec<EntityTag>> {
    let elements = headers.get_all(name).into_iter().flat_map(|line| {
        let mut is_quoted = false;
        line.as_bytes().split(move |byte| {
            is_quoted ^= *byte == b'"';
            *byte == b',' && !is_quoted
        })
    });
    let elements = elements.map(<[u8]>::trim_ascii).filter(|element| !element.is_empty());
    headers.contains_key(name).then(|| elements.map(EntityTag::parse).collect())
}

/// What the conditions of a request say about the current value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ConditionVerdict {
    Holds,
    /// `If-None-Match` matches, so the client already has the value.
    NotModified,
    /// `If-Match` does not match.
    Failed,
}

/// The headers `If-Match` and `If-None-Match` of a request that has at least one of them.
#[derive(Debug)]
pub(super) struct Conditions {
    if_match: Option<Vec<EntityTag>>,
    if_none_match: Option<Vec<EntityTag>>,
}

impl Conditions {
    /// Returns the conditions of a read. A malformed tag matches no value.
    pub(super) fn of_read(headers: &HeaderMap) -> Option<Self> {
        let if_match = tags(headers, &IF_MATCH);
        let if_none_match = tags(headers, &IF_NONE_MATCH);
        (if_match.is_some() || if_none_match.is_some()).then_some(Self { if_match, if_none_match })
    }

    /// Returns the conditions of a put or a delete.
    ///
    /// # Errors
    /// If a header is malformed, or the write depends on a time.
    pub(super) fn of_write(headers: &HeaderMap) -> Result<Option<Self>, Fault> {
        // The RFC gives If-Match precedence over the time.
        if headers.contains_key(IF_UNMODIFIED_SINCE) && !headers.contains_key(IF_MATCH) {
            return Err(Fault::invalid(
                "the header If-Unmodified-Since is not supported, because values have no Last-Modified. Nothing was \
                 written; use If-Match in a linearizable keyspace",
            ));
        }
        let Some(conditions) = Self::of_read(headers) else { return Ok(None) };
        for (name, tags) in [("If-Match", &conditions.if_match), ("If-None-Match", &conditions.if_none_match)] {
            let problem = match tags.as_deref() {
                Some([]) => "is empty",
                Some(tags) if tags.contains(&EntityTag::Malformed) => "is not a revision",
                _ => continue,
            };
            return Err(Fault::invalid(format!(
                "{name} {problem}. Nothing was written; send the ETag of a read, or * without quotes. `If-Match: *` \
                 requires a value, and `If-None-Match: *` an absent key"
            )));
        }
        Ok(Some(conditions))
    }

    /// Evaluates the conditions. `revision` is `None` for an absent key, and 0 for a value without an entity tag.
    pub(super) fn verdict(&self, revision: Option<u64>) -> ConditionVerdict {
        let matches = |tags: &[EntityTag]| {
            revision
                .is_some_and(|revision| tags.contains(&EntityTag::Any) || tags.contains(&EntityTag::Revision(revision)))
        };
        match (self.if_match.as_deref().map(matches), self.if_none_match.as_deref().map(matches)) {
            (Some(false), _) => ConditionVerdict::Failed,
            (_, Some(true)) => ConditionVerdict::NotModified,
            _ => ConditionVerdict::Holds,
        }
    }

    /// Returns the one condition of the store that means the same as the headers, if there is one.
    pub(super) fn as_one(&self) -> Option<When> {
        match (&self.if_match, &self.if_none_match) {
            (Some(tags), None) if tags.contains(&EntityTag::Any) => Some(When::Present(true)),
            (None, Some(tags)) if tags.contains(&EntityTag::Any) => Some(When::Absent(true)),
            (Some(tags), None) => {
                let mut revisions = tags.iter().filter_map(|tag| tag.revision());
                let Some(first) = revisions.next() else { return Some(NEVER) };
                revisions.all(|other| other == first).then_some(When::Revision(first))
            }
            _ => None,
        }
    }
}

/// Sets the `ETag` of a response, unless `revision` is 0. Also makes caches ask the node before they reuse the
/// response, which keeps reads linearizable.
pub(super) fn put_etag(headers: &mut HeaderMap, revision: u64) {
    if revision != 0
        && let Ok(tag) = HeaderValue::try_from(format!("\"{revision}\""))
    {
        headers.insert(ETAG, tag);
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    }
}
