//! Carries the traffic between the nodes of a demo, so that a user can cut a region off without privileges.
//!
//! Each node advertises a port of the relay as its peer address. The nodes themselves know nothing of cuts.

use super::cut::Cut;
use super::ports::Port;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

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
    let mut first_bytes = Vec::new();
    let crosses_cut = cut.has_opened(&mut caller, &mut first_bytes).await? != (node == cut.peer);
    let is_cut = || crosses_cut && cut.is_on();
    if is_cut() {
        return Ok(());
    }
    let mut called = TcpStream::connect(node).await?;
    caller.set_nodelay(true)?;
    called.set_nodelay(true)?;
    called.write_all(&first_bytes).await?;
    let (from_caller, to_caller) = caller.split();
    let (from_called, to_called) = called.split();
    tokio::select! {
        ended = copy(from_caller, to_called, is_cut) => ended,
        ended = copy(from_called, to_caller, is_cut) => ended,
    }
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, is_cut: impl Fn() -> bool) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let bytes = from.read(&mut buffer).await?;
        if bytes == 0 || is_cut() {
            return Ok(());
        }
        to.write_all(&buffer[..bytes]).await?;
    }
}
