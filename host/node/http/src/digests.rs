//! Verifies the checksums that a client sends with a body: `Content-Digest` and `Repr-Digest` (RFC 9530), and the older
//! `Digest` and `Content-MD5`. A body has no content coding, so all of them cover the same bytes.

use super::content::{elements, is_any_of};
use axum::http::header::TRAILER;
use axum::http::{HeaderMap, HeaderName};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use md5::{Digest as _, Md5};
use mks_format::fault::Fault;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA512, digest};

const CONTENT_MD5: &str = "content-md5";
const HEADERS: [&str; 4] = ["content-digest", "repr-digest", "digest", CONTENT_MD5];

type HashFunction = fn(&[u8]) -> Vec<u8>;

const ALGORITHMS: [(&str, HashFunction); 4] = [
    ("sha-512", |body| digest(&SHA512, body).as_ref().to_vec()),
    ("sha-256", |body| digest(&SHA256, body).as_ref().to_vec()),
    ("sha", |body| digest(&SHA1_FOR_LEGACY_USE_ONLY, body).as_ref().to_vec()),
    ("md5", |body| Md5::digest(body).to_vec()),
];

/// One digest that a request states for its body.
struct StatedDigest<'a> {
    header: &'static str,
    algorithm: &'a str,
    value: &'a str,
}

impl<'a> StatedDigest<'a> {
    fn parse(header: &'static str, element: &'a str) -> Self {
        let element = element.split_once(';').map_or(element, |(digest, _parameters)| digest);
        let (algorithm, value) = match header {
            CONTENT_MD5 => ("md5", element),
            _ => element.split_once('=').unwrap_or((element, "")),
        };
        Self { header, algorithm, value: value.trim_matches(':') }
    }

    /// The standards ask for base64, but scripts often send the hex digits of `md5sum`.
    fn matches(&self, digest: &[u8]) -> bool {
        let hex: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        self.value.trim_end_matches('=') == STANDARD_NO_PAD.encode(digest) || self.value.eq_ignore_ascii_case(&hex)
    }
}

/// Checks `body` against each stated digest whose algorithm the node knows.
///
/// # Errors
/// If a digest differs, or the request has digests and none can be checked.
pub(super) fn verify(headers: &HeaderMap, body: &[u8]) -> Result<(), Fault> {
    if let Some(name) = elements(headers, TRAILER, b',').find(|name| is_any_of(name, &HEADERS)) {
        return Err(Fault::invalid(format!("the node reads no trailers. Nothing was done; send {name} as a header")));
    }
    let Some(first) = HEADERS.into_iter().find(|name| headers.contains_key(*name)) else { return Ok(()) };
    let claims_of = |name| {
        elements(headers, HeaderName::from_static(name), b',').map(move |element| StatedDigest::parse(name, element))
    };
    let claims: Vec<StatedDigest<'_>> = HEADERS.into_iter().flat_map(claims_of).collect();
    let mut is_verified = false;
    for (algorithm, hash) in ALGORITHMS {
        let mut computed = None;
        for claim in claims.iter().filter(|one| one.algorithm.eq_ignore_ascii_case(algorithm)) {
            let computed = computed.get_or_insert_with(|| hash(body));
            if !claim.matches(computed) {
                let header = claim.header;
                let computed = STANDARD.encode(computed);
                return Err(Fault::invalid(format!(
                    "the body does not match the header {header}: its {algorithm} in base64 is {computed}. Nothing was \
                     done; correct the header, or send the body again"
                )));
            }
            is_verified = true;
        }
    }
    if !is_verified {
        return Err(Fault::invalid(format!(
            "the header {first} has no digest that the node can check. Nothing was done; send `Content-Digest: \
             sha-256=:BASE64:`"
        )));
    }
    Ok(())
}
