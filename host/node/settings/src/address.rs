//! Parses and validates the addresses in the configuration. An error suggests what to write instead.

use mks_logic::cluster::ADDRESS_BYTES_MAX;
use mks_proto::address::{Address, Host, parse};
use serde::de::{Deserializer, Error, Visitor};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};

/// Checks the syntax of a `host:port` address. The host is resolved only when a connection is made.
pub(super) fn host_port(address: &str) -> Result<(), String> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    if let Some((host, 1..)) = parts {
        let bare_ipv6 = host.contains(':') && !(host.starts_with('[') && host.ends_with(']'));
        let is_plain = host.bytes().all(|byte| byte.is_ascii_graphic() && !b"/,$\"'".contains(&byte));
        if !host.is_empty() && is_plain && !bare_ipv6 && address.len() <= ADDRESS_BYTES_MAX {
            return Ok(());
        }
    }
    Err(match parse(address) {
        Ok(Address { host, port: Some(port) }) => format!("{address:?} is not host:port; write \"{host}:{port}\""),
        Ok(Address { host, port: None }) => format!("{address:?} is not host:port: add the port, as in {host}:7401"),
        Err(reason) => format!("{address:?} is not host:port, as in 10.0.0.7:7401: {reason}"),
    })
}

/// Deserializes a listen address: an IP address and a port. `localhost` means 127.0.0.1.
pub(super) fn listen<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    struct Socket;

    impl Visitor<'_> for Socket {
        type Value = SocketAddr;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an IP address and a port, as in \"127.0.0.1:7400\"")
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<SocketAddr, E> {
            socket(text).map_err(|reason| E::custom(format!("{text:?} is not IP:PORT: {reason}")))
        }
    }

    deserializer.deserialize_str(Socket)
}

fn socket(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim();
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    if let Some(port) = text.strip_prefix("*:").or_else(|| text.strip_prefix(':')) {
        return Err(format!("write 0.0.0.0:{port} for all interfaces, or 127.0.0.1:{port} for this machine alone"));
    }
    match parse(text)? {
        Address { host, port: None } => Err(format!("the port is missing, as in {host}:7400")),
        Address { host: Host::Ip(ip), port: Some(port) } => Ok(SocketAddr::new(ip, port)),
        Address { host: Host::Name(name), port: Some(port) } if name == "localhost" => {
            Ok(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port))
        }
        Address { host: Host::Name(name), port: Some(port) } => Err(format!(
            "a node listens on an IP address of its machine; write 0.0.0.0:{port} for all of them, and \
             listen.advertise = \"{name}\" for the name under which others reach it"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_listens_on_ip_addresses_and_on_localhost() {
        for (text, address) in [
            ("localhost:7400", "127.0.0.1:7400"),
            ("0.0.0.0:0", "0.0.0.0:0"),
            (" [::]:7400", "[::]:7400"),
            ("http://127.0.0.1:7400/", "127.0.0.1:7400"),
        ] {
            assert_eq!(socket(text), Ok(address.parse().unwrap()), "{text}");
        }
        for (text, reason) in [
            ("node-1:7400", "write 0.0.0.0:7400 for all of them, and listen.advertise = \"node-1\""),
            ("127.0.0.1", "port is missing, as in 127.0.0.1:7400"),
            ("*:7400", "write 0.0.0.0:7400 for all interfaces"),
            (":7400", "write 0.0.0.0:7400 for all interfaces"),
        ] {
            let error = socket(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
