//! TCP sockets for names with several addresses, and for machines with or without IPv6.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// If an address has not answered after this time, the next one is tried in parallel.
const NEXT_AFTER: Duration = Duration::from_millis(300);

/// Listens on `address`. On a machine without IPv6, `[::]` means `0.0.0.0`.
///
/// # Errors
/// When the port is in use, or the machine does not have the address.
pub async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let has_ipv6 = || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok();
    TcpListener::bind(supported(address, has_ipv6)).await
}

fn supported(mut address: SocketAddr, has_ipv6: impl FnOnce() -> bool) -> SocketAddr {
    if address.ip() == Ipv6Addr::UNSPECIFIED && !has_ipv6() {
        address.set_ip(Ipv4Addr::UNSPECIFIED.into());
    }
    address
}

/// Connects to the address that accepts first ("Happy Eyeballs", RFC 8305).
pub(crate) async fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut untried = alternating(addresses).into_iter();
    let mut attempts = JoinSet::new();
    let mut failure = io::Error::new(ErrorKind::NotFound, "the name has no address");
    loop {
        if let Some(address) = untried.next() {
            attempts.spawn(TcpStream::connect(address));
        }
        let ended = tokio::select! {
            biased;
            ended = attempts.join_next() => ended,
            () = sleep(NEXT_AFTER), if untried.len() > 0 => continue,
        };
        match ended.transpose()? {
            Some(Ok(socket)) => return Ok(socket),
            // A refusal comes from the other machine. It says more than a missing route for the other IP version.
            Some(Err(_)) if failure.kind() == ErrorKind::ConnectionRefused => {}
            Some(Err(error)) => failure = error,
            None => return Err(failure),
        }
    }
}

/// Lets IPv6 and IPv4 take turns. A filter for one version then costs one delay, however many addresses it has.
fn alternating(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let turn = |address: &SocketAddr| {
        let mut of_version = addresses.iter().filter(|other| other.is_ipv6() == address.is_ipv6());
        of_version.position(|other| other == address)
    };
    let mut sorted = addresses.to_vec();
    sorted.sort_by_cached_key(turn);
    sorted
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpSocket;
    use tokio::time::timeout;

    fn parsed(text: &str) -> Vec<SocketAddr> {
        text.split(' ').map(|address| address.parse().unwrap()).collect()
    }

    /// A port that refuses connections until it listens.
    fn port() -> (SocketAddr, TcpSocket) {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        (socket.local_addr().unwrap(), socket)
    }

    #[tokio::test]
    async fn an_address_is_reached_behind_a_silent_one_and_one_that_refuses() {
        let [(silent, full), (refusing, _closed), (good, open)] = [port(), port(), port()];
        let _listeners = (full.listen(0).unwrap(), open.listen(8).unwrap());
        // With its backlog full, a port drops requests. The kernel repeats them for two minutes.
        let _backlog = TcpStream::connect(silent).await.unwrap();
        let socket = timeout(Duration::from_secs(100), connect(&[silent, refusing, good])).await.unwrap();
        assert_eq!(socket.unwrap().peer_addr().unwrap(), good);
        assert_eq!(connect(&[refusing, refusing]).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
        assert_eq!(connect(&[]).await.unwrap_err().kind(), ErrorKind::NotFound);
    }

    #[test]
    fn ip_versions_take_turns() {
        let resolved = parsed("[::1]:1 [::1]:2 [::1]:3 127.0.0.1:1 127.0.0.1:2");
        assert_eq!(alternating(&resolved), parsed("[::1]:1 127.0.0.1:1 [::1]:2 127.0.0.1:2 [::1]:3"));
    }

    #[test]
    fn without_ipv6_only_the_wildcard_changes_to_ipv4() {
        let configured = parsed("[::]:1 [::1]:1 127.0.0.1:1");
        let bound = |has_ipv6| Vec::from_iter(configured.iter().map(|address| supported(*address, || has_ipv6)));
        assert_eq!(bound(true), configured);
        assert_eq!(bound(false), parsed("0.0.0.0:1 [::1]:1 127.0.0.1:1"));
    }
}
