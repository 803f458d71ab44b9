//! Gives links between [`Hosts`] a delay, packet loss and a limited rate.
//!
//! Not every kernel has netem, so this process holds the packets back. The hub diverts those of slow links to a TAP
//! device, which returns them to the bridge when they are due. Other links stay in the kernel, and cuts apply to both.

use crate::hosts::{Hosts, OUTSIDE, ip, nft};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read as _, Write as _};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

/// The name of the TAP device in the hub, and of the nftables table that diverts packets to it.
const NAME: &str = "slow";
/// A full link drops packets that would wait longer than this.
const BACKLOG_MAX: Duration = Duration::from_secs(1);
/// The MTU plus the Ethernet header. The kernel splits larger packets, because the device offers no offloading.
const FRAME_BYTES_MAX: usize = 1514;

/// The properties of a link. Loss and rate apply to each direction separately. The default is a fast link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Link {
    pub round_trip: Duration,
    pub loss_percent: u8,
    /// `None`: unlimited.
    pub bits_per_second: Option<u32>,
}

impl Link {
    /// A link that only has a delay.
    #[must_use]
    pub fn far(round_trip: Duration) -> Self {
        Self { round_trip, ..Self::default() }
    }
}

/// One direction of a link.
#[derive(Debug)]
struct Wire {
    link: Link,
    /// When the last accepted packet has left the sender.
    busy_until: Instant,
    /// The size of all accepted frames.
    bytes: usize,
}

impl Wire {
    fn new(link: Link, now: Instant) -> Self {
        Self { link, busy_until: now, bytes: 0 }
    }

    /// Sends a packet, and returns when it arrives. `None` if it is lost.
    fn send(&mut self, now: Instant, bytes: usize, random: u64) -> Option<Instant> {
        if random % 100 < self.link.loss_percent.into() || self.busy_until > now + BACKLOG_MAX {
            return None;
        }
        self.bytes += bytes;
        let sending = self.link.bits_per_second.map(|rate| Duration::from_secs(8 * bytes as u64) / rate);
        self.busy_until = self.busy_until.max(now) + sending.unwrap_or_default();
        Some(self.busy_until + self.link.round_trip / 2)
    }
}

/// The wires by their source and destination.
type Wires = Mutex<BTreeMap<(Ipv4Addr, Ipv4Addr), Wire>>;

struct Packet {
    due: Instant,
    /// Keeps the order of packets that are due at the same time.
    number: u64,
    frame: Vec<u8>,
}

/// The slow links of a network. Dropping the value makes all links fast again, and loses the packets in flight.
#[derive(Debug)]
pub struct SlowLinks {
    hub: String,
    /// The addresses of all hosts, and of the test process.
    addresses: BTreeMap<u8, Ipv4Addr>,
    wires: Arc<Wires>,
}

impl SlowLinks {
    /// Prepares the network. No link is slow yet.
    ///
    /// # Errors
    /// If the kernel has no TAP devices or no `fwd` in nftables, or if the network has slow links already.
    pub fn new(hosts: &Hosts) -> Result<Self, String> {
        let (tap, device) = create_tap().map_err(|error| format!("no TAP device can be created: {error}"))?;
        let hub = hosts.hub();
        ip(&["link", "set", &device, "netns", &hub])?;
        ip(&["-n", &hub, "link", "set", &device, "name", NAME, "master", "hub", "txqueuelen", "10000"])?;
        // The bridge must not conclude that the senders of returned packets are behind this port.
        ip(&["-n", &hub, "link", "set", NAME, "type", "bridge_slave", "learning", "off", "flood", "off"])?;
        ip(&["-n", &hub, "link", "set", NAME, "up"])?;
        let addresses: BTreeMap<_, _> = hosts.all().chain([OUTSIDE]).map(|host| (host, hosts.address(host))).collect();
        let ports = addresses.keys().copied().map(Hosts::port).collect::<Vec<_>>().join(", ");
        let rules = format!(
            "add table netdev {NAME}
             add set netdev {NAME} wires {{ type ipv4_addr . ipv4_addr; }}
             add chain netdev {NAME} sent {{ type filter hook ingress devices = {{ {ports} }} priority 0; }}
             add rule netdev {NAME} sent ip saddr . ip daddr @wires fwd to {NAME}"
        );
        nft(&hub, &rules)?;
        let links = Self { hub, addresses, wires: Arc::default() };
        let wires = Arc::clone(&links.wires);
        std::thread::spawn(move || relay(&tap, &wires));
        Ok(links)
    }

    /// Changes the link between two hosts.
    pub fn set(&self, host: u8, other: u8, link: Link) {
        self.set_between(host, [other], link);
    }

    /// Changes all links of a host, including that to the test and its clients.
    pub fn set_all_of(&self, host: u8, link: Link) {
        self.set_between(host, self.addresses.keys().copied().filter(|other| *other != host), link);
    }

    /// Changes the link between a host and the test with its clients.
    pub fn set_to_test(&self, host: u8, link: Link) {
        self.set(host, OUTSIDE, link);
    }

    /// The bytes that have crossed a slow link since its last change, in both directions and with all headers.
    #[must_use]
    pub fn bytes(&self, host: u8, other: u8) -> usize {
        let (host, other, wires) = (self.addresses[&host], self.addresses[&other], self.wires.lock());
        [(host, other), (other, host)].iter().filter_map(|ends| wires.get(ends)).map(|wire| wire.bytes).sum()
    }

    fn set_between(&self, host: u8, others: impl IntoIterator<Item = u8>, link: Link) {
        let mut elements = Vec::new();
        for (from, to) in others.into_iter().flat_map(|other| [(host, other), (other, host)]) {
            let (from, to) = (self.addresses[&from], self.addresses[&to]);
            self.wires.lock().insert((from, to), Wire::new(link, Instant::now()));
            elements.push(format!("{from} . {to}"));
        }
        let elements = format!("element netdev {NAME} wires {{ {} }}", elements.join(", "));
        // In the device, the packets of a fast link would queue behind those of busy ones.
        let removal = if link == Link::default() { format!("delete {elements}") } else { String::new() };
        // Adding comes first in any case, because nft refuses to delete an absent element.
        nft(&self.hub, &format!("add {elements}\n{removal}")).expect("nft accepts the addresses");
    }
}

impl Drop for SlowLinks {
    fn drop(&mut self) {
        // Both fail only if the hub has been removed.
        drop(nft(&self.hub, &format!("delete table netdev {NAME}")));
        drop(ip(&["-n", &self.hub, "link", "delete", NAME]));
    }
}

/// Creates a TAP device, and returns it with the name that the kernel chose.
#[expect(unsafe_code, reason = "the standard library does not have this call")]
fn create_tap() -> io::Result<(File, String)> {
    let tap = File::options().read(true).write(true).open("/dev/net/tun")?;
    // SAFETY: zeros are a valid `ifreq`, which is the struct of this request. The kernel ends the name with a zero.
    unsafe {
        let mut request: libc::ifreq = std::mem::zeroed();
        request.ifr_ifru.ifru_flags = (libc::IFF_TAP | libc::IFF_NO_PI) as libc::c_short;
        if libc::ioctl(tap.as_raw_fd(), libc::TUNSETIFF, &raw mut request) != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok((tap, std::ffi::CStr::from_ptr(request.ifr_name.as_ptr()).to_string_lossy().into_owned()))
    }
}

/// Returns the packets of the device to it when they are due, until the device is deleted.
fn relay(tap: &File, wires: &Wires) {
    let (sender, receiver) = mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(move || deliver(tap, &receiver));
        accept(tap, wires, sender);
    });
}

fn accept(mut tap: &File, wires: &Wires, packets: Sender<Packet>) {
    let random = RandomState::new();
    let mut buffer = [0; FRAME_BYTES_MAX];
    for number in 0_u64.. {
        let Ok(bytes) = tap.read(&mut buffer) else { return };
        let frame = &buffer[..bytes];
        // The bridge also sends broadcasts here. They belong to no wire, and have reached their receivers already.
        let send = |ends| wires.lock().get_mut(&ends)?.send(Instant::now(), bytes, random.hash_one(number));
        if let Some(due) = source_and_destination(frame).and_then(send) {
            packets.send(Packet { due, number, frame: frame.to_vec() }).expect("the receiver outlives the sender");
        }
    }
}

fn deliver(mut tap: &File, packets: &Receiver<Packet>) {
    let mut in_flight: BTreeMap<(Instant, u64), Vec<u8>> = BTreeMap::new();
    loop {
        let next_due = in_flight.keys().next().map(|(due, _)| due.saturating_duration_since(Instant::now()));
        match packets.recv_timeout(next_due.unwrap_or(Duration::MAX)) {
            Ok(Packet { due, number, frame }) => drop(in_flight.insert((due, number), frame)),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        while let Some(packet) = in_flight.first_entry().filter(|packet| packet.key().0 <= Instant::now()) {
            // It fails only if the device has been deleted.
            drop(tap.write_all(&packet.remove()));
        }
    }
}

/// The addresses in an Ethernet frame; `None` unless it holds an IPv4 packet.
fn source_and_destination(frame: &[u8]) -> Option<(Ipv4Addr, Ipv4Addr)> {
    const ETHER_TYPE_IPV4: [u8; 2] = [8, 0];
    let packet = frame.get(12..)?.strip_prefix(&ETHER_TYPE_IPV4)?;
    let address_at = |offset: usize| packet.get(offset..)?.first_chunk::<4>().copied().map(Ipv4Addr::from);
    address_at(12).zip(address_at(16))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_queue_behind_each_other_until_the_link_is_full() {
        let now = Instant::now();
        let link = Link { bits_per_second: Some(8_000), ..Link::far(Duration::from_millis(100)) };
        let mut wire = Wire::new(link, now);
        let send_at = |ms| wire.send(now + Duration::from_millis(ms), 600, 0).map(|due| (due - now).as_millis());
        assert_eq!([0, 0, 0, 5_000].map(send_at), [Some(650), Some(1_250), None, Some(5_650)]);
    }

    #[test]
    fn a_lossy_link_drops_its_share() {
        let now = Instant::now();
        let mut wire = Wire::new(Link { loss_percent: 5, ..Link::default() }, now);
        assert_eq!((0..1_000).filter(|random| wire.send(now, 100, *random).is_none()).count(), 50);
    }
}
