//! IRIs (RFC 3987) and URI templates (RFC 6570). A URI is an IRI in ASCII.

use super::address::is_ipv6;

pub(super) fn is_iri(text: &str) -> bool {
    split_scheme(text).is_some() && is_reference(text)
}

pub(super) fn is_reference(text: &str) -> bool {
    let (text, fragment) = text.split_once('#').unwrap_or((text, ""));
    let (text, query) = text.split_once('?').unwrap_or((text, ""));
    let (scheme, rest) = split_scheme(text).unwrap_or(("a", text));
    let (authority, path) = match rest.strip_prefix("//") {
        Some(rest) => rest.split_once('/').unwrap_or((rest, "")),
        None => ("", rest),
    };
    is_scheme(scheme)
        && is_authority(authority)
        && is_encoded(path, |c| is_plain(c, ":@/"))
        && is_encoded(query, |c| is_plain(c, ":@/?") || is_private(c))
        && is_encoded(fragment, |c| is_plain(c, ":@/?"))
}

fn split_scheme(text: &str) -> Option<(&str, &str)> {
    text.split_once(':').filter(|(scheme, _)| !scheme.contains(['/', '?', '#']))
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
}

fn is_authority(text: &str) -> bool {
    let (user, rest) = text.split_once('@').unwrap_or(("", text));
    let has_port = |(_, port): &(&str, &str)| port.bytes().all(|byte| byte.is_ascii_digit());
    let host = rest.rsplit_once(':').filter(has_port).map_or(rest, |(host, _)| host);
    let is_host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(literal) => is_ipv6(literal) || is_future_address(literal),
        None => is_encoded(host, |c| is_plain(c, "")),
    };
    is_host && is_encoded(user, |c| is_plain(c, ":"))
}

/// Whether `text` is the address of a later version of IP, such as `v7.abc`.
fn is_future_address(text: &str) -> bool {
    let Some((version, address)) = text.strip_prefix(['v', 'V']).and_then(|rest| rest.split_once('.')) else {
        return false;
    };
    let is_version = !version.is_empty() && version.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_version && !address.is_empty() && address.chars().all(|c| c.is_ascii() && is_plain(c, ":"))
}

/// Whether `text` has only allowed characters, and escapes such as `%20`.
fn is_encoded(text: &str, allows: fn(char) -> bool) -> bool {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    text.chars().all(|c| c == '%' || allows(c)) && text.split('%').skip(1).all(is_escape)
}

/// Whether all parts of an IRI may have this character without an escape, or it is one of `more`.
fn is_plain(c: char, more: &str) -> bool {
    match u32::from(c) {
        0..0x80 => c.is_ascii_alphanumeric() || "-._~!$&'()*+,;=".contains(c) || more.contains(c),
        0xA0..=0xD7FF | 0xF900..=0xFDCF | 0xFDF0..=0xFFEF => true,
        code @ (0x1_0000..0xE_0000 | 0xE_1000..0xF_0000) => code & 0xFFFF < 0xFFFE,
        _ => false,
    }
}

fn is_private(c: char) -> bool {
    matches!(u32::from(c), 0xE000..=0xF8FF | 0xF_0000..=0xF_FFFD | 0x10_0000..=0x10_FFFD)
}

pub(super) fn is_template(text: &str) -> bool {
    let is_literal = |text: &str| is_encoded(text, |c| is_plain(c, ":/?#[]@") || is_private(c));
    let is_filled = |part: &str| part.split_once('}').is_some_and(|(it, rest)| is_expression(it) && is_literal(rest));
    let mut parts = text.split('{');
    parts.next().is_some_and(is_literal) && parts.all(is_filled)
}

fn is_expression(text: &str) -> bool {
    text.strip_prefix(|c| "+#./;?&".contains(c)).unwrap_or(text).split(',').all(is_variable)
}

fn is_variable(text: &str) -> bool {
    let (name, length) = text.split_once(':').unwrap_or((text.strip_suffix('*').unwrap_or(text), "1"));
    let is_word = |word: &str| !word.is_empty() && is_encoded(word, |c| c.is_ascii_alphanumeric() || c == '_');
    let is_length = !length.starts_with(['0', '+']) && length.parse().is_ok_and(|length: u16| length < 10_000);
    is_length && name.split('.').all(is_word)
}
