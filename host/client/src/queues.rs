//! Queues the requests of one client that would harm each other if all ran at once.

mod fairness;

use crate::error::{Error, refusal};
use crate::transport::routes::name_of;
use fairness::UpdatePauses;
use mks_proto::v1::Key;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::Code;

/// The window for the writes of one key. A linearizable key remembers 256 writes. Fewer than twice this many can
/// overtake a write that is stuck, so its retry is still recognized.
const WRITES_MAX: usize = 120;

#[derive(Debug)]
pub(crate) struct Queues {
    writes: Arc<Windows>,
    /// The updates and transactions that have lost their first attempt. Only one wins each round, so N of them would
    /// need N * N / 2 attempts if all tried again at once.
    losers: Arc<Windows>,
    /// The lookups of a keyspace's data type. The first one serves the others.
    lookups: Arc<Windows>,
    pub(crate) update_pauses: UpdatePauses,
}

impl Default for Queues {
    fn default() -> Self {
        Self {
            writes: Windows::new(WRITES_MAX),
            losers: Windows::new(1),
            lookups: Windows::new(1),
            update_pauses: UpdatePauses::default(),
        }
    }
}

impl Queues {
    /// Waits until a write of `keys` may be sent. All writes take their places in one order, so two batches never wait
    /// for each other.
    pub(crate) async fn admit_write(&self, mut keys: Vec<&Key>, limit: Duration) -> Result<Vec<Place>, Error> {
        keys.sort_unstable_by_key(|key| name_of(key));
        keys.dedup_by_key(|key| name_of(key));
        let mut places = Vec::with_capacity(keys.len());
        for key in keys {
            let mut place = self.writes.join(name_of(key));
            if !place.wait(limit).await {
                let message = "the write waited too long behind this client's other writes to the same key, and was \
                               not sent. Nothing was changed; send fewer writes at once";
                return Err(refusal(Code::ResourceExhausted, "BUSY", message).into());
            }
            places.push(place);
        }
        Ok(places)
    }

    /// Waits for the earlier losers of `key`, as long as one of them ends in each period `limit`.
    pub(crate) async fn admit_loser(&self, key: &Key, limit: Duration) -> Place {
        let mut place = self.losers.join(name_of(key));
        loop {
            let ahead = place.ahead();
            if place.wait(limit).await || place.ahead() == ahead {
                return place;
            }
        }
    }

    /// Waits for the running lookup of `keyspace`, at most for `limit`.
    pub(crate) async fn admit_lookup(&self, keyspace: &str, limit: Duration) -> Place {
        let mut place = self.lookups.join(keyspace);
        place.wait(limit).await;
        place
    }
}

/// A sliding window for each name: a request is admitted when fewer than `width` places lie between it and the oldest
/// request that has not ended.
#[derive(Debug)]
struct Windows {
    width: usize,
    hasher: RandomState,
    lines: Mutex<HashMap<u64, Line>>,
}

/// The requests of one name, from the oldest that has not ended.
#[derive(Debug, Default)]
struct Line {
    /// The number of the first slot.
    first: usize,
    slots: VecDeque<Slot>,
}

#[derive(Debug)]
enum Slot {
    /// Dropping the sender admits the request.
    Waiting {
        _sender: oneshot::Sender<()>,
    },
    Admitted,
    Ended,
}

/// The place of one request, until it is dropped.
#[derive(Debug)]
pub(crate) struct Place {
    windows: Arc<Windows>,
    name: u64,
    number: usize,
    admission: Option<oneshot::Receiver<()>>,
    /// Whether the request was not admitted at once.
    pub(crate) has_waited: bool,
}

impl Windows {
    fn new(width: usize) -> Arc<Self> {
        Arc::new(Self { width, hasher: RandomState::new(), lines: Mutex::default() })
    }

    fn join(self: &Arc<Self>, name: impl Hash) -> Place {
        let name = self.hasher.hash_one(name);
        let mut lines = self.lines.lock();
        let line = lines.entry(name).or_default();
        let (sender, admission) = (line.slots.len() >= self.width).then(oneshot::channel).unzip();
        let number = line.first + line.slots.len();
        line.slots.push_back(sender.map_or(Slot::Admitted, |sender| Slot::Waiting { _sender: sender }));
        Place { windows: Arc::clone(self), name, number, has_waited: admission.is_some(), admission }
    }
}

impl Place {
    /// Returns false if the request is not admitted within `limit`.
    async fn wait(&mut self, limit: Duration) -> bool {
        if let Some(admission) = &mut self.admission
            && timeout(limit, admission).await.is_err()
        {
            return false;
        }
        self.admission = None;
        true
    }

    fn ahead(&self) -> usize {
        self.windows.lines.lock().get(&self.name).map_or(0, |line| self.number - line.first)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut lines = self.windows.lines.lock();
        let Some(line) = lines.get_mut(&self.name) else { return };
        line.slots[self.number - line.first] = Slot::Ended;
        while matches!(line.slots.front(), Some(Slot::Ended)) {
            line.slots.pop_front();
            line.first += 1;
            if let Some(slot @ Slot::Waiting { .. }) = line.slots.get_mut(self.windows.width - 1) {
                *slot = Slot::Admitted;
            }
        }
        if line.slots.is_empty() {
            lines.remove(&self.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_that_is_stuck_holds_back_all_beyond_its_window() {
        let windows = Windows::new(2);
        let [stuck, second, mut third, fourth, mut fifth] = [(); 5].map(|()| windows.join("hot"));
        assert!(!second.has_waited && !windows.join("other").has_waited);
        drop((second, fourth));
        assert!(!third.wait(Duration::ZERO).await);
        drop(stuck);
        assert!(third.wait(Duration::ZERO).await && !fifth.wait(Duration::ZERO).await);
        drop(third);
        assert!(fifth.wait(Duration::ZERO).await);
        drop(fifth);
        assert!(windows.lines.lock().is_empty());
    }

    #[tokio::test]
    async fn a_write_that_waits_too_long_for_one_of_its_keys_has_changed_nothing() {
        let (queues, cold) = (Queues::default(), Key::default());
        let hot = Key { partition_key: "hot".into(), ..Key::default() };
        let running = Vec::from_iter((0..WRITES_MAX).map(|_| queues.writes.join(name_of(&hot))));
        let error = queues.admit_write(vec![&cold, &hot], Duration::ZERO).await.unwrap_err();
        assert_eq!((error.reason(), error.may_have_happened()), ("BUSY", false));
        drop(running);
        assert_eq!(queues.admit_write(vec![&hot, &cold, &hot], Duration::ZERO).await.unwrap().len(), 2);
    }
}
