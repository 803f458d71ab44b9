//! Finds free loopback ports, and keeps other programs from getting them.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use tokio::net::TcpSocket;

/// How many free TCP ports are tried for one whose number is free for UDP too.
const ATTEMPTS: usize = 16;

/// A port that stays reserved while its node starts or is down.
#[derive(Debug)]
pub(super) struct Port {
    pub(super) address: SocketAddr,
    /// A socket that never listens. Linux lets the node bind the same port, but does not hand it out as a free one.
    _reservation: Option<TcpSocket>,
}

impl Port {
    pub(super) fn reserve() -> io::Result<Self> {
        (1..ATTEMPTS).fold(Self::try_reserve(), |port, _| port.or_else(|_| Self::try_reserve()))
    }

    fn try_reserve() -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let address = socket.local_addr()?;
        // Gossip uses the number of the peer port.
        UdpSocket::bind(address)?;
        Ok(Self { address, _reservation: cfg!(target_os = "linux").then_some(socket) })
    }
}
