//! Conditional requests. In a linearizable keyspace, a value's entity tag (`ETag`) is its revision in decimal.
//!
//! A revision identifies one value, so a weak tag (`W/"7"`) counts like a strong one. Proxies that compress responses
//! make tags weak. The quotes are optional, because shells remove them easily.

use crate::format::fault::Fault;
use axum::http::header::{CACHE_CONTROL, ETAG, IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use mks_proto::v1::Condition;
use mks_proto::v1::condition::When;

/// One element of the list in `If-Match` or `If-None-Match`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Tag {
    /// `*`, which matches every value.
    Any,
    Revision(u64),
    /// A tag that no node has issued.
    Foreign,
}

impl Tag {
    fn parse(text: &[u8]) -> Self {
        if text == b"*" {
            return Self::Any;
        }
        let text = text.strip_prefix(b"W/").unwrap_or(text);
        let digits = text.strip_prefix(b"\"").and_then(|text| text.strip_suffix(b"\"")).unwrap_or(text);
        let digits = std::str::from_utf8(digits).ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
        digits.and_then(|digits| digits.parse().ok()).map_or(Self::Foreign, Self::Revision)
    }
}

/// Parses all header lines with this name. `None` if the request has no such line.
fn tags(headers: &HeaderMap, name: &HeaderName) -> Option<Vec<Tag>> {
    let elements = headers.get_all(name).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    let elements = elements.map(<[u8]>::trim_ascii).filter(|element| !element.is_empty());
    headers.contains_key(name).then(|| elements.map(Tag::parse).collect())
}

/// Returns the condition that the headers of a put or a delete ask for, if any.
///
/// # Errors
/// If a header is malformed, or asks for a condition that a write can't have.
pub(super) fn write_condition(headers: &HeaderMap) -> Result<Option<Condition>, Fault> {
    let when = match (tags(headers, &IF_MATCH).as_deref(), tags(headers, &IF_NONE_MATCH).as_deref()) {
        (None, None) => return Ok(None),
        (Some([Tag::Any]), None) => Ok(When::Present(true)),
        (Some([Tag::Revision(revision @ 1..)]), None) => Ok(When::Revision(*revision)),
        (None, Some([Tag::Any])) => Ok(When::Absent(true)),
        (Some(_), Some(_)) => Err(("If-Match and If-None-Match are both set", "send only one of them")),
        (None, Some(_)) => Err((
            "If-None-Match is not *",
            "send `If-None-Match: *` to require that the key is absent, or If-Match to require a revision",
        )),
        (Some([]), None) => Err(("If-Match is empty", "send the ETag of a read, or * to require any value")),
        (Some([Tag::Revision(_)]), None) => {
            Err(("no value has revision 0", "send `If-None-Match: *` to require that the key is absent"))
        }
        (Some([Tag::Foreign]), None) => {
            Err(("If-Match is not a revision", "send the ETag of a read, or * without quotes to require any value"))
        }
        (Some(_), None) => Err(("If-Match lists several tags", "send only the ETag of the latest read")),
    };
    let refuse = |(problem, remedy)| Fault::invalid(format!("{problem}. Nothing was written; {remedy}"));
    Ok(Some(Condition { when: Some(when.map_err(refuse)?) }))
}

/// How the conditional headers of a read change its response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReadVerdict {
    /// Send the value.
    Send,
    /// `If-None-Match` matches, so the client already has the value.
    NotModified,
    /// `If-Match` does not match.
    Failed,
}

/// Evaluates the conditional headers of a read that found a value with `revision`. They are ignored for revision 0,
/// which means that the keyspace is not linearizable.
pub(super) fn read_verdict(headers: &HeaderMap, revision: u64) -> ReadVerdict {
    if revision == 0 {
        return ReadVerdict::Send;
    }
    let matches =
        |name| tags(headers, name).map(|tags| tags.contains(&Tag::Any) || tags.contains(&Tag::Revision(revision)));
    match (matches(&IF_MATCH), matches(&IF_NONE_MATCH)) {
        (Some(false), _) => ReadVerdict::Failed,
        (_, Some(true)) => ReadVerdict::NotModified,
        _ => ReadVerdict::Send,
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
