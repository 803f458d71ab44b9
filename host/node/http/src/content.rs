//! The headers that describe a request's body (RFC 9110, section 8).
//!
//! A node stores only bytes. So it refuses a body that means something else without its headers.

use super::answer::Refusal;
use axum::http::header::{CONTENT_ENCODING, CONTENT_TYPE, TRANSFER_ENCODING};
use axum::http::{HeaderMap, HeaderName, StatusCode};

/// The values of `Content-Encoding` that leave the bytes as they are. Many programs name their charset there.
const NO_CODING: [&str; 11] = [
    "identity",
    "none",
    "binary",
    "8bit",
    "utf-8",
    "utf8",
    "ascii",
    "us-ascii",
    "iso-8859-1",
    "latin1",
    "windows-1252",
];

/// Splits all header lines with this name at `separator`, and trims the parts.
pub(super) fn elements(headers: &HeaderMap, name: HeaderName, separator: u8) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter();
    let parts = lines.flat_map(move |line| line.as_bytes().split(move |byte| *byte == separator));
    parts.map(|part| str::from_utf8(part).map_or("\u{fffd}", str::trim)).filter(|part| !part.is_empty())
}

pub(super) fn is_any_of(word: &str, known: &[&str]) -> bool {
    known.iter().any(|known| word.eq_ignore_ascii_case(known))
}

/// Whether `Content-Type` names this media type.
pub(super) fn has_type(headers: &HeaderMap, media_type: &str) -> bool {
    elements(headers, CONTENT_TYPE, b';').any(|part| part.eq_ignore_ascii_case(media_type))
}

/// Returns a parameter of `Content-Type`.
fn type_parameter<'a>(headers: &'a HeaderMap, wanted: &str) -> Option<&'a str> {
    let mut parameters = elements(headers, CONTENT_TYPE, b';').filter_map(|part| part.split_once('='));
    let (_, value) = parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case(wanted))?;
    Some(value.trim().trim_matches('"'))
}

fn unsupported(problem: &str, remedy: &str) -> Refusal {
    let message = format!("{problem}. Nothing was done; {remedy}");
    Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "UNSUPPORTED_BODY", message)
}

/// Refuses a body that is compressed, or wrapped in a multipart form.
pub(super) fn check_plain(headers: &HeaderMap) -> Result<(), Refusal> {
    for (name, plain) in [(CONTENT_ENCODING, &NO_CODING[..]), (TRANSFER_ENCODING, &["chunked", "identity"])] {
        if let Some(coding) = elements(headers, name.clone(), b',').find(|coding| !is_any_of(coding, plain)) {
            return Err(unsupported(
                &format!("the body has the {name} {coding:?}, which the node neither decodes nor remembers"),
                "send the body uncompressed, or leave the header out to store the compressed bytes",
            ));
        }
    }
    if has_type(headers, "multipart/form-data") && type_parameter(headers, "boundary").is_some() {
        return Err(unsupported(
            "the body is a multipart form",
            "send the content itself as the body, as with `curl --data-binary @FILE`",
        ));
    }
    Ok(())
}

/// Refuses a body that is used as UTF-8 text, if its declared charset gives it another meaning.
pub(super) fn check_charset(headers: &HeaderMap, text: &[u8]) -> Result<(), Refusal> {
    let Some(charset) = type_parameter(headers, "charset") else { return Ok(()) };
    // Several Java libraries declare ISO-8859-1 by default. ASCII is the same there, but has zero bytes in UTF-16.
    if is_any_of(charset, &["utf-8", "utf8"]) || (text.is_ascii() && !text.contains(&0)) {
        return Ok(());
    }
    Err(unsupported(&format!("the body has the charset {charset:?}"), "send it as UTF-8, with charset=utf-8"))
}
