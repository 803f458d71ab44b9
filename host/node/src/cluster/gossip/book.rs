//! Where gossip finds the members. Names are looked up by tasks, away from whoever asks, again and again: behind the
//! same name a member may come back elsewhere.

use mks_logic::model::id::NodeId;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Pause after a name was not found.
const RETRY: Duration = Duration::from_secs(5);
/// Answers that wait to be learnt at most; the tasks wait then.
const ANSWERS_MAX: usize = 64;

/// The addresses of the members, as far as they are known.
#[derive(Debug)]
pub(crate) struct AddressBook {
    /// What the socket is.
    is_ipv6: bool,
    /// Between two lookups of one name.
    period: Duration,
    known: BTreeMap<NodeId, SocketAddr>,
    /// One task for each member, which ends with its entry.
    lookups: BTreeMap<NodeId, JoinSet<()>>,
    answers: mpsc::Receiver<(NodeId, SocketAddr)>,
    answer: mpsc::Sender<(NodeId, SocketAddr)>,
}

impl AddressBook {
    /// An empty one, for a socket of the sixth version or of the fourth.
    pub(crate) fn new(is_ipv6: bool, period: Duration) -> Self {
        let (answer, answers) = mpsc::channel(ANSWERS_MAX);
        Self { is_ipv6, period, known: BTreeMap::new(), lookups: BTreeMap::new(), answers, answer }
    }

    /// Where `node` was last found.
    pub(crate) fn get(&self, node: NodeId) -> Option<SocketAddr> {
        self.known.get(&node).copied()
    }

    /// Looks `node` up under `name` (`host:port`), now and from now on. Its last address stays until it is found.
    pub(crate) fn look_up(&mut self, node: NodeId, name: String) {
        let (is_ipv6, period, answer) = (self.is_ipv6, self.period, self.answer.clone());
        let mut lookup = JoinSet::new();
        lookup.spawn(async move {
            loop {
                let all: Vec<_> = tokio::net::lookup_host(&name).await.map(Iterator::collect).unwrap_or_default();
                let Some(address) = choose(&all, is_ipv6) else {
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

    /// Waits for the next answer and takes it in. Cancel safe.
    pub(crate) async fn learn(&mut self) {
        if let Some((node, address)) = self.answers.recv().await
            && self.lookups.contains_key(&node)
        {
            self.known.insert(node, address);
        }
    }

    /// Forgets all others.
    pub(crate) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.known.retain(|node, _| is_member(*node));
        self.lookups.retain(|node, _| is_member(*node));
    }
}

/// Of the addresses behind a name, the first that the socket reaches without further ado.
fn choose(all: &[SocketAddr], is_ipv6: bool) -> Option<SocketAddr> {
    all.iter().find(|address| address.is_ipv6() == is_ipv6).or(all.first()).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    /// Far longer than anything here takes: it only turns a hang into a failure.
    const PATIENCE: Duration = Duration::from_secs(20);

    fn at(port: u16) -> Option<SocketAddr> {
        Some(SocketAddr::from(([127, 0, 0, 1], port)))
    }

    #[test]
    fn an_address_of_the_sockets_own_family_is_chosen() {
        let (old, new) = (at(1).unwrap(), SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, 1)));
        for all in [[old, new], [new, old]] {
            assert_eq!((choose(&all, false), choose(&all, true)), (Some(old), Some(new)));
        }
        assert_eq!((choose(&[old], true), choose(&[], true)), (Some(old), None));
    }

    #[tokio::test]
    async fn a_member_is_looked_up_again_and_forgotten_when_it_leaves() {
        let mut book = AddressBook::new(false, Duration::from_millis(1));
        book.look_up(NodeId(2), "127.0.0.1:1".to_owned());
        for _ in 0..3 {
            timeout(PATIENCE, book.learn()).await.expect("it is looked up again");
        }
        assert_eq!(book.get(NodeId(2)), at(1));

        book.look_up(NodeId(2), "127.0.0.1:2".to_owned());
        let moved = async {
            while book.get(NodeId(2)) != at(2) {
                book.learn().await;
            }
        };
        timeout(PATIENCE, moved).await.expect("the new address takes the place of the old one");

        book.retain(|node| node != NodeId(2));
        // What the task had said before it ended changes nothing.
        while timeout(Duration::from_millis(50), book.learn()).await.is_ok() {}
        assert_eq!(book.get(NodeId(2)), None);
    }
}
