//! The addresses of hosts (RFC 1123) and of mailboxes (RFC 5321).

use super::idna;
use std::net::{Ipv4Addr, Ipv6Addr};

const HOSTNAME_MAX: usize = 253;
const LABEL_MAX: usize = 63;

pub(super) fn is_ipv4(text: &str) -> bool {
    text.parse::<Ipv4Addr>().is_ok()
}

pub(super) fn is_ipv6(text: &str) -> bool {
    text.parse::<Ipv6Addr>().is_ok()
}

pub(super) fn is_hostname(text: &str) -> bool {
    let is_label = |label: &str| {
        let has_edges = (1..=LABEL_MAX).contains(&label.len()) && !label.starts_with('-') && !label.ends_with('-');
        has_edges && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') && idna::accepts(label)
    };
    text.len() <= HOSTNAME_MAX && text.split('.').all(is_label)
}

pub(super) fn is_email(text: &str) -> bool {
    text.rsplit_once('@').is_some_and(|(user, domain)| is_user(user) && is_domain(domain))
}

fn is_user(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !br#""(),:;<>@[\]"#.contains(&byte);
    match text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(inside) => is_quotable(inside),
        None => text.split('.').all(|word| !word.is_empty() && word.bytes().all(is_plain)),
    }
}

fn is_quotable(inside: &str) -> bool {
    let mut is_escaped = false;
    for byte in inside.bytes() {
        if !matches!(byte, b' '..=b'~') || (byte == b'"' && !is_escaped) {
            return false;
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    !is_escaped
}

fn is_domain(text: &str) -> bool {
    let Some(literal) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) else {
        return is_hostname(text);
    };
    match literal.split_once(':') {
        Some((tag, address)) => tag.eq_ignore_ascii_case("IPv6") && is_ipv6(address),
        None => is_ipv4(literal),
    }
}
