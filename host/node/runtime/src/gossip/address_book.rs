//! Resolves the members' gossip addresses with DNS. Background tasks repeat each lookup periodically, because a member
//! may restart at another IP address under the same name.

use mks_logic::model::id::NodeId;
use mks_os::dns;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The pause after a failed DNS lookup.
const RETRY: Duration = Duration::from_secs(5);
/// The capacity of the queue of DNS results. The DNS lookup tasks wait while the queue is full.
const ANSWERS_MAX: usize = 64;

/// The last resolved gossip address of each member.
#[derive(Debug)]
pub(crate) struct AddressBook {
    /// Whether the gossip socket is an IPv6 socket.
    is_ipv6: bool,
    /// The time between two DNS lookups of one name.
    period: Duration,
    known: BTreeMap<NodeId, SocketAddr>,
    /// One DNS lookup task for each member. Removing a member from the map aborts its task.
    lookups: BTreeMap<NodeId, JoinSet<()>>,
    answers: mpsc::Receiver<(NodeId, SocketAddr)>,
    answer: mpsc::Sender<(NodeId, SocketAddr)>,
}

impl AddressBook {
    /// Creates an empty address book for an IPv6 or IPv4 socket.
    pub(crate) fn new(is_ipv6: bool, period: Duration) -> Self {
        let (answer, answers) = mpsc::channel(ANSWERS_MAX);
        Self { is_ipv6, period, known: BTreeMap::new(), lookups: BTreeMap::new(), answers, answer }
    }

    /// The last resolved address of `node`.
    pub(crate) fn get(&self, node: NodeId) -> Option<SocketAddr> {
        self.known.get(&node).copied()
    }

    /// Starts to resolve `name` (`host:port`) periodically for `node`. The previous address stays until a lookup
    /// succeeds.
    pub(crate) fn lookup(&mut self, node: NodeId, name: String) {
        let is_ipv6 = self.is_ipv6;
        let period = self.period;
        let answer = self.answer.clone();
        let mut lookup = JoinSet::new();
        lookup.spawn(async move {
            loop {
                let all = dns::resolve(&name).await.unwrap_or_default();
                let Some(address) = choose(&all, dns::reached(&name), is_ipv6) else {
                    sleep(RETRY).await;
                    continue;
                };
                if answer.send((node, address)).await.is_err() {
                    return;
                }
                sleep(period).await;
            }
        });
        self.lookups.insert(node, lookup);
    }

    /// Waits for the next DNS result and stores the address. Cancel safe.
    pub(crate) async fn update(&mut self) {
        if let Some((node, address)) = self.answers.recv().await
            && self.lookups.contains_key(&node)
        {
            self.known.insert(node, address);
        }
    }

    /// Forgets the addresses of all nodes that are not members, and stops their DNS lookups.
    pub(crate) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.known.retain(|node, _| is_member(*node));
        self.lookups.retain(|node, _| is_member(*node));
    }
}

/// Picks the address that TCP has `reached`, because a member listens for UDP on the same one. Until then, prefers the
/// IP version of the gossip socket.
fn choose(all: &[SocketAddr], reached: Option<SocketAddr>, is_ipv6: bool) -> Option<SocketAddr> {
    let guess = all.iter().find(|address| address.is_ipv6() == is_ipv6).or(all.first());
    reached.filter(|address| all.contains(address)).or(guess.copied())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    /// The test timeout. It is far longer than any test takes, and only turns a hang into a failure.
    const TIMEOUT: Duration = Duration::from_secs(180);

    fn at(port: u16) -> Option<SocketAddr> {
        Some(SocketAddr::from(([127, 0, 0, 1], port)))
    }

    #[test]
    fn the_address_that_tcp_has_reached_is_chosen_or_else_one_of_the_own_family() {
        let (old, new) = (at(1).unwrap(), SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, 1)));
        for all in [[old, new], [new, old]] {
            assert_eq!((choose(&all, None, false), choose(&all, None, true)), (Some(old), Some(new)));
            assert_eq!((choose(&all, Some(new), false), choose(&all, Some(old), true)), (Some(new), Some(old)));
            assert_eq!(choose(&all, at(2), false), Some(old), "the name no longer has the address");
        }
        assert_eq!((choose(&[old], None, true), choose(&[], None, true)), (Some(old), None));
    }

    #[tokio::test]
    async fn a_member_is_resolved_again_and_forgotten_when_it_leaves() {
        let mut book = AddressBook::new(false, Duration::from_millis(1));
        book.lookup(NodeId(2), "127.0.0.1:1".to_owned());
        for _ in 0..3 {
            timeout(TIMEOUT, book.update()).await.expect("the lookup is repeated");
        }
        assert_eq!(book.get(NodeId(2)), at(1));

        book.lookup(NodeId(2), "127.0.0.1:2".to_owned());
        let moved = async {
            while book.get(NodeId(2)) != at(2) {
                book.update().await;
            }
        };
        timeout(TIMEOUT, moved).await.expect("the new address replaces the old one");

        book.retain(|node| node != NodeId(2));
        // A DNS result for node 2, which was just removed, may still be queued. The address book must ignore that
        // result.
        while timeout(Duration::from_millis(50), book.update()).await.is_ok() {}
        assert_eq!(book.get(NodeId(2)), None);
    }
}
