//! The gossip transport: a UDP socket with [encrypted](crypto) datagrams, and an address book of the members.
//!
//! This module only carries bytes and authenticates their sender. [`mks_logic::cluster::gossip`] interprets the bytes,
//! and checks that the sender is a member.

use bytes::Bytes;
use crypto::{Decryptor, ENCRYPTED_BYTES_MAX, Encryptor};
use mks_format::keys::ClusterKeys;
use mks_logic::model::id::{Incarnation, NodeId};
use rand::TryRng;
use rand::rngs::SysRng;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket as StdUdpSocket};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::UdpSocket;

pub(crate) use address_book::AddressBook;
pub use crypto::DropReason;

mod address_book;
pub mod crypto;

/// Called for every dropped datagram, outgoing or incoming. It runs on the tasks that use the socket, so it must not
/// block.
pub type OnDrop = Arc<dyn Fn(DropReason) + Send + Sync>;

/// The pause after a receive error, so that a persistent error does not cause a busy loop.
const RECEIVE_PAUSE: Duration = Duration::from_millis(10);

/// Splits `socket` into a gossip sender and receiver. Must be called within a tokio runtime.
///
/// The sender stays silent until the cluster has admitted this process.
///
/// # Errors
/// Fails if the socket can't be set to non-blocking, or if the system has no random bytes.
pub fn open(
    socket: StdUdpSocket,
    key: &ClusterKeys,
    me: NodeId,
    cluster: u128,
    on_drop: OnDrop,
) -> io::Result<(GossipSender, GossipReceiver)> {
    socket.set_nonblocking(true)?;
    let mut nonce_prefix = [0; 16];
    SysRng.try_fill_bytes(&mut nonce_prefix).map_err(io::Error::other)?;
    let sender = GossipSender {
        is_ipv6: socket.local_addr()?.is_ipv6(),
        socket: socket.try_clone()?,
        other_version: OnceLock::new(),
        encryptor: Encryptor::new(&key.own, me, cluster, nonce_prefix),
        on_drop: on_drop.clone(),
    };
    let receiver = GossipReceiver {
        socket: UdpSocket::from_std(socket)?,
        decryptor: Decryptor::new(key, me, cluster),
        buffer: Box::new([0; ENCRYPTED_BYTES_MAX + 1]),
        on_drop,
    };
    Ok((sender, receiver))
}

/// Waits for gossip of any cluster, and returns its sender.
///
/// # Errors
/// If the socket can't be shared, or fails.
pub async fn overhear(socket: &StdUdpSocket) -> io::Result<(NodeId, SocketAddr)> {
    socket.set_nonblocking(true)?;
    let socket = UdpSocket::from_std(socket.try_clone()?)?;
    let mut datagram = [0; ENCRYPTED_BYTES_MAX];
    loop {
        let (length, address) = socket.recv_from(&mut datagram).await?;
        if let Some(sender) = crypto::claimed_sender(&datagram[..length]) {
            return Ok((sender, address));
        }
    }
}

/// The sending half of the gossip socket.
pub struct GossipSender {
    /// A standard library socket, which can send immediately. A tokio socket can't send until tokio has seen the socket
    /// become writable.
    socket: StdUdpSocket,
    is_ipv6: bool,
    /// Sends to members that `socket` can't reach because of their IP version. It receives nothing, since members
    /// answer to the advertised address.
    other_version: OnceLock<StdUdpSocket>,
    encryptor: Encryptor,
    on_drop: OnDrop,
}

impl fmt::Debug for GossipSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GossipSender").field("socket", &self.socket).finish_non_exhaustive()
    }
}

impl GossipSender {
    /// Encrypts `data` and sends it without waiting, as delayed gossip is useless. A datagram that can't be sent is
    /// dropped and counted.
    pub fn try_send(&self, to: SocketAddr, incarnation: Incarnation, data: &[u8]) {
        let mut datagram = [0; ENCRYPTED_BYTES_MAX];
        let sent = self
            .encryptor
            .encrypt(incarnation, data, &mut datagram)
            .and_then(|len| self.send(&datagram[..len], to).map_err(|_| DropReason::NotSent));
        if let Err(reason) = sent {
            (self.on_drop)(reason);
        }
    }

    fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        match self.socket.send_to(datagram, self.reachable(to)) {
            Err(error) if to.is_ipv6() != self.is_ipv6 && error.kind() != io::ErrorKind::WouldBlock => {
                self.other_version()?.send_to(datagram, to)
            }
            sent => sent,
        }
    }

    /// Opens the socket of the other IP version on first use. Most clusters never need it.
    fn other_version(&self) -> io::Result<&StdUdpSocket> {
        if let Some(socket) = self.other_version.get() {
            return Ok(socket);
        }
        let any: IpAddr = if self.is_ipv6 { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = StdUdpSocket::bind((any, 0))?;
        socket.set_nonblocking(true)?;
        Ok(self.other_version.get_or_init(|| socket))
    }

    pub(crate) const fn is_ipv6(&self) -> bool {
        self.is_ipv6
    }

    /// Converts a destination address into a form that this socket can reach. An IPv6 socket needs IPv4 addresses in
    /// their IPv6-mapped form.
    fn reachable(&self, to: SocketAddr) -> SocketAddr {
        match to {
            SocketAddr::V4(v4) if self.is_ipv6 => SocketAddr::from((v4.ip().to_ipv6_mapped(), v4.port())),
            _ => to,
        }
    }
}

/// The receiving half of the gossip socket.
pub struct GossipReceiver {
    socket: UdpSocket,
    decryptor: Decryptor,
    /// The receive buffer. It is one byte longer than the largest valid datagram, so that an oversized datagram is
    /// detected.
    buffer: Box<[u8; ENCRYPTED_BYTES_MAX + 1]>,
    on_drop: OnDrop,
}

impl fmt::Debug for GossipReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GossipReceiver").field("socket", &self.socket).finish_non_exhaustive()
    }
}

impl GossipReceiver {
    /// The address that the socket is bound to.
    ///
    /// # Errors
    /// If the system call fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Waits for the next authentic datagram, and returns its sender, the sender's incarnation and the payload. Invalid
    /// datagrams are counted and dropped.
    ///
    /// Cancel safe. Yields to other tasks even during a flood.
    pub async fn recv(&mut self) -> (NodeId, Incarnation, Bytes) {
        loop {
            match self.socket.recv_from(&mut self.buffer[..]).await {
                Ok((len, _)) => match self.decryptor.decrypt(&mut self.buffer[..len]) {
                    Ok(decrypted) => {
                        return (decrypted.from, decrypted.incarnation, Bytes::copy_from_slice(decrypted.data));
                    }
                    Err(reason) => (self.on_drop)(reason),
                },
                Err(_) => {
                    (self.on_drop)(DropReason::NotReceived);
                    tokio::time::sleep(RECEIVE_PAUSE).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::collections::BTreeMap;
    use tokio::time::timeout;

    const KEY: [u8; 32] = [7; 32];
    /// The test timeout. It is far longer than any test takes, and only turns a hang into a failure.
    const TIMEOUT: Duration = Duration::from_secs(180);

    type Drops = Arc<Mutex<BTreeMap<DropReason, u64>>>;

    fn open(node: u64) -> (GossipSender, GossipReceiver, Drops) {
        let drops = Drops::default();
        let counted = drops.clone();
        let on_drop = Arc::new(move |reason| *counted.lock().entry(reason).or_insert(0) += 1);
        let (sender, receiver) =
            super::open(StdUdpSocket::bind("127.0.0.1:0").unwrap(), &KEY.into(), NodeId(node), 1 << 100, on_drop)
                .unwrap();
        (sender, receiver, drops)
    }

    #[tokio::test]
    async fn a_datagram_arrives_with_its_sender() {
        let (sender, _, _) = open(1);
        let (_, mut receiver, drops) = open(2);
        sender.try_send(receiver.local_addr().unwrap(), Incarnation(5), b"hello");
        let received = timeout(TIMEOUT, receiver.recv()).await.unwrap();
        assert_eq!(received, (NodeId(1), Incarnation(5), Bytes::from_static(b"hello")));
        assert!(drops.lock().is_empty());
    }

    #[tokio::test]
    async fn invalid_datagrams_are_counted_and_the_next_valid_one_is_received() {
        let (sender, _, _) = open(1);
        let (_, mut receiver, drops) = open(2);
        let address = receiver.local_addr().unwrap();
        let stranger = StdUdpSocket::bind("127.0.0.1:0").unwrap();
        let mut right_header = [0; ENCRYPTED_BYTES_MAX];
        let forger = Encryptor::new(&[8; 32], NodeId(3), 1 << 100, [1; 16]);
        let len = forger.encrypt(Incarnation(1), b"x", &mut right_header).unwrap();
        for bad in [&[][..], &[0; 10], &[0; 100], &[1; 65_507], &right_header[..len]] {
            stranger.send_to(bad, address).unwrap();
        }
        sender.try_send(address, Incarnation(5), b"hello");
        let (from, _, _) = timeout(TIMEOUT, receiver.recv()).await.unwrap();
        assert_eq!(from, NodeId(1));
        let expected =
            [(DropReason::TooShort, 2), (DropReason::TooLong, 1), (DropReason::Version, 1), (DropReason::Forged, 1)];
        assert_eq!(*drops.lock(), BTreeMap::from(expected));
    }

    #[tokio::test]
    async fn the_receiver_keeps_working_under_a_flood_of_garbage() {
        let (sender, _, _) = open(1);
        let (_, mut receiver, drops) = open(2);
        let address = receiver.local_addr().unwrap();
        let stranger = StdUdpSocket::bind("127.0.0.1:0").unwrap();
        for round in 0u32..50 {
            for garbage in 0u32..100 {
                let bytes = (round * 100 + garbage).to_be_bytes().repeat(100);
                stranger.send_to(&bytes, address).unwrap();
            }
            // Datagrams that overflow the socket's buffer are lost, so resend until one arrives.
            let delivered = async {
                loop {
                    sender.try_send(address, Incarnation(5), b"hello");
                    if let Ok(received) = timeout(Duration::from_millis(50), receiver.recv()).await {
                        return received;
                    }
                }
            };
            assert_eq!(timeout(TIMEOUT, delivered).await.unwrap().0, NodeId(1));
        }
        assert!(drops.lock().values().sum::<u64>() > 0);
    }

    #[tokio::test]
    async fn datagrams_that_cannot_be_sent_are_counted() {
        let (sender, receiver, drops) = open(1);
        let address = receiver.local_addr().unwrap();
        sender.try_send(address, Incarnation(0), b"too early");
        sender.try_send(address, Incarnation(5), &[0; ENCRYPTED_BYTES_MAX]);
        sender.try_send(([127, 0, 0, 1], 0).into(), Incarnation(5), b"port 0 is nowhere");
        let expected = [(DropReason::TooLong, 1), (DropReason::NoIncarnation, 1), (DropReason::NotSent, 1)];
        assert_eq!(*drops.lock(), BTreeMap::from(expected));
    }

    #[tokio::test]
    async fn gossip_reaches_a_member_of_the_other_ip_version() {
        if StdUdpSocket::bind("[::1]:0").is_err() {
            // Write directly to stderr, which the test runner does not capture. `./dev test` can then report that this
            // test was skipped.
            let line = b"SKIPPED gossip_reaches_a_member_of_the_other_ip_version: this machine has no IPv6\n";
            std::io::Write::write_all(&mut std::io::stderr(), line).unwrap();
            return;
        }
        let open = |node, address: &str| {
            let on_drop: OnDrop = Arc::new(|reason| panic!("{reason:?}"));
            super::open(StdUdpSocket::bind(address).unwrap(), &KEY.into(), NodeId(node), 1 << 100, on_drop).unwrap()
        };
        for (from, to) in [("[::]:0", "127.0.0.1:0"), ("[::1]:0", "127.0.0.1:0"), ("127.0.0.1:0", "[::1]:0")] {
            let (sender, _) = open(1, from);
            let (_, mut receiver) = open(2, to);
            sender.try_send(receiver.local_addr().unwrap(), Incarnation(5), b"hello");
            assert_eq!(timeout(TIMEOUT, receiver.recv()).await.unwrap().0, NodeId(1), "from {from} to {to}");
        }
    }
}
