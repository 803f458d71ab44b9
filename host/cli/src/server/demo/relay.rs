//! Carries the traffic between the nodes of a demo, so that a user can cut a region off without privileges.
//!
//! Each node advertises a port of the relay as its peer address. The nodes themselves know nothing of cuts.

use super::cut::{Cut, Ports};
use super::ports::Port;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::OnceCell;

/// More than the largest gossip datagram.
const BUFFER_BYTES: usize = 16 << 10;
/// The pause after an error of a listening socket, so that a persistent error does not cause a busy loop.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// Relays a new port to the peer address `node`, until the runtime ends. Returns the address of that port.
pub(super) fn start(node: SocketAddr, cut: &Arc<Cut>) -> io::Result<SocketAddr> {
    let port = Port::reserve()?;
    let streams = std::net::TcpListener::bind(port.address)?;
    let datagrams = std::net::UdpSocket::bind(port.address)?;
    streams.set_nonblocking(true)?;
    datagrams.set_nonblocking(true)?;
    tokio::spawn(relay_streams(TcpListener::from_std(streams)?, node, Arc::clone(cut)));
    tokio::spawn(relay_datagrams(UdpSocket::from_std(datagrams)?, node, Arc::clone(cut)));
    Ok(port.address)
}

async fn relay_datagrams(socket: UdpSocket, node: SocketAddr, cut: Arc<Cut>) {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match socket.recv_from(&mut buffer).await {
            Ok((_, source)) if (source == cut.peer) != (node == cut.peer) && cut.is_on() => {}
            // Gossip tolerates lost datagrams.
            Ok((bytes, _)) => drop(socket.send_to(&buffer[..bytes], node).await),
            Err(_) => tokio::time::sleep(ERROR_PAUSE).await,
        }
    }
}

async fn relay_streams(listener: TcpListener, node: SocketAddr, cut: Arc<Cut>) {
    loop {
        match listener.accept().await {
            // An error closes the connection, and the node opens another one.
            Ok((caller, _)) => drop(tokio::spawn(relay_stream(caller, node, Arc::clone(&cut)))),
            Err(_) => tokio::time::sleep(ERROR_PAUSE).await,
        }
    }
}

async fn relay_stream(mut caller: TcpStream, node: SocketAddr, cut: Arc<Cut>) -> io::Result<()> {
    let ports = (caller.peer_addr()?.port(), caller.local_addr()?.port());
    let connection = Connection { ports, accepted: Instant::now(), node, cut, is_from_cut_node: OnceCell::new() };
    if connection.is_cut().await? {
        return Ok(());
    }
    let mut called = TcpStream::connect(node).await?;
    caller.set_nodelay(true)?;
    called.set_nodelay(true)?;
    let (from_caller, to_caller) = caller.split();
    let (from_called, to_called) = called.split();
    tokio::select! {
        ended = connection.copy(from_caller, to_called) => ended,
        ended = connection.copy(from_called, to_caller) => ended,
    }
}

/// A connection that the relay has accepted for `node`.
struct Connection {
    ports: Ports,
    accepted: Instant,
    node: SocketAddr,
    cut: Arc<Cut>,
    /// Finding the caller is slow, so that waits for the first cut.
    is_from_cut_node: OnceCell<bool>,
}

impl Connection {
    async fn is_cut(&self) -> io::Result<bool> {
        let Self { ports, accepted, node, cut, is_from_cut_node } = self;
        let is_from_cut_node = is_from_cut_node.get_or_try_init(|| cut.has_opened(*ports, *accepted));
        Ok(cut.is_on() && *is_from_cut_node.await? != (*node == cut.peer))
    }

    async fn copy(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let bytes = from.read(&mut buffer).await?;
            if bytes == 0 || self.is_cut().await? {
                return Ok(());
            }
            to.write_all(&buffer[..bytes]).await?;
        }
    }
}
