//! Parses node addresses that users type. An ambiguous or invalid address gets an error that suggests a correction.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// The default client port of a node.
pub const CLIENT_PORT: u16 = 7400;

/// A host with an optional port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub host: Host,
    pub port: Option<u16>,
}

/// An IP address or a host name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    /// An IP address. IPv6 is shown in brackets.
    Ip(IpAddr),
    /// A name for DNS or `/etc/hosts`.
    Name(String),
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Brackets separate an IPv6 address from a port that may follow.
            Self::Ip(IpAddr::V6(ip)) => write!(f, "[{ip}]"),
            Self::Ip(IpAddr::V4(ip)) => ip.fmt(f),
            Self::Name(name) => f.write_str(name),
        }
    }
}

/// Normalizes a node's client address to `host:port`. Also accepts a URL. The port defaults to 7400.
///
/// # Errors
/// Returns a human-readable message if `text` is not a valid address.
pub fn client_address(text: &str) -> Result<String, String> {
    let Address { host, port } = parse(text)?;
    Ok(format!("{host}:{}", port.unwrap_or(CLIENT_PORT)))
}

/// Parses a node address, or extracts the address from a URL.
///
/// # Errors
/// Returns a message that explains why `text` is invalid, and what to write instead.
pub fn parse(text: &str) -> Result<Address, String> {
    let text = text.trim();
    let rest = match text.split_once("://") {
        None => text,
        Some((scheme, rest)) => match scheme.to_ascii_lowercase().as_str() {
            "http" | "grpc" | "tcp" => rest,
            "https" | "grpcs" => {
                return Err(format!("leave out {scheme}://; a CA certificate (--tls-ca) turns on TLS"));
            }
            _ => return Err(format!("leave out {scheme}://")),
        },
    };
    let (rest, path) = rest.split_once('/').unwrap_or((rest, ""));
    if !path.trim_matches('/').is_empty() {
        return Err(format!("leave out the path /{path}"));
    }
    if let Some((ip, after)) = rest.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        let ip: Ipv6Addr = ip.parse().map_err(|_| format!("{ip:?} is no IPv6 address"))?;
        let port = match after.strip_prefix(':') {
            Some(digits) => Some(port(digits)?),
            None if after.is_empty() => None,
            None => return Err(format!("{after:?} can't follow the bracket; a port comes after a colon")),
        };
        return Ok(Address { host: Host::Ip(ip.into()), port });
    }
    match rest.split_once(':') {
        None => Ok(Address { host: host(rest)?, port: None }),
        Some((_, digits)) if digits.contains(':') => bare_ipv6(rest),
        Some((name, digits)) => Ok(Address { host: host(name)?, port: Some(port(digits)?) }),
    }
}

/// Parses an IPv6 address without brackets, with an optional `:port`. Fails if the text is valid both as a plain
/// address and as an address with a port, such as `::1:80`.
fn bare_ipv6(text: &str) -> Result<Address, String> {
    let whole = text.parse::<Ipv6Addr>().ok();
    let before =
        text.rsplit_once(':').and_then(|(ip, digits)| Some((ip.parse::<Ipv6Addr>().ok()?, port(digits).ok()?)));
    match (whole, before) {
        (Some(ip), None) => Ok(Address { host: Host::Ip(ip.into()), port: None }),
        (None, Some((ip, port))) => Ok(Address { host: Host::Ip(ip.into()), port: Some(port) }),
        (Some(whole), Some((ip, port))) => {
            Err(format!("put the IPv6 address into brackets: [{ip}]:{port}, or [{whole}] if that is all of it"))
        }
        (None, None) => Err("there is more than one colon, and it is no IPv6 address".to_owned()),
    }
}

fn host(text: &str) -> Result<Host, String> {
    if let Ok(ip) = text.parse() {
        return Ok(Host::Ip(ip));
    }
    if text.is_empty() {
        return Err("the host is missing; this machine is localhost".to_owned());
    }
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("that is a number alone; if it is the port, write localhost:{text}"));
    }
    match text.chars().find(|c| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '.' | '_')) {
        Some(wrong) => Err(format!("{wrong:?} can't be part of a host name")),
        None => Ok(Host::Name(text.to_owned())),
    }
}

fn port(digits: &str) -> Result<u16, String> {
    match digits.parse::<u64>() {
        Ok(port @ 1..=65_535) => Ok(port as u16),
        Ok(port) => Err(format!("there is no port {port}; ports are 1 to 65535")),
        Err(_) if digits.is_empty() => Err("the port after the colon is missing".to_owned()),
        Err(_) => Err(format!("the port {digits:?} is no number")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_address_is_accepted_in_all_common_forms() {
        for (text, address) in [
            ("127.0.0.1:7400", "127.0.0.1:7400"),
            (" node-1:17400 ", "node-1:17400"),
            ("http://127.0.0.1:7400", "127.0.0.1:7400"),
            ("HTTP://node-1.example:7400/", "node-1.example:7400"),
            ("grpc://node_1:7400", "node_1:7400"),
            ("node-1:7400/", "node-1:7400"),
            ("localhost", "localhost:7400"),
            ("http://localhost/", "localhost:7400"),
            ("10.0.0.7", "10.0.0.7:7400"),
            ("[::1]:7401", "[::1]:7401"),
            ("[::1]", "[::1]:7400"),
            ("::1", "[::1]:7400"),
            ("fd00::7", "[fd00::7]:7400"),
            ("1:2:3:4:5:6:7:8:7401", "[1:2:3:4:5:6:7:8]:7401"),
        ] {
            assert_eq!(client_address(text).as_deref(), Ok(address), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_or_invalid_address_is_rejected_with_the_reason() {
        for (text, reason) in [
            ("", "host is missing"),
            (":7400", "host is missing; this machine is localhost"),
            ("localhost:", "port after the colon is missing"),
            ("7400", "write localhost:7400"),
            ("localhost:http", "\"http\" is no number"),
            ("localhost:0", "no port 0"),
            ("localhost:74000", "no port 74000"),
            ("https://localhost:7400", "--tls-ca"),
            ("dns:///localhost:7400", "leave out dns://"),
            ("http://localhost:7402/get?key=a", "leave out the path /get?key=a"),
            ("me@localhost:7400", "'@' can't be part"),
            ("a b:1", "' ' can't be part"),
            ("::1:7400", "brackets: [::1]:7400, or [::1:7400]"),
            ("[node-1]:7400", "no IPv6 address"),
            ("[::1]7400", "after a colon"),
            ("a:1:2", "more than one colon"),
        ] {
            let error = client_address(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
