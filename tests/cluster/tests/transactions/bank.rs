//! Clients that transfer money between accounts and audit the total, and record what they see.

use super::checker::{self, Call, Outcome, Seen};
use crate::linearizable::KEYSPACE;
use mks_client::v1::{Key, TransactItem, Version};
use mks_client::{Client, Error, check_item, get_request, if_revision, key, put_item};
use mks_tests_cluster::WAIT_MAX;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const ACCOUNTS: usize = 24;
const OPENING_BALANCE: i64 = 100;
pub(super) const TOTAL: i64 = ACCOUNTS as i64 * OPENING_BALANCE;
/// One in this number of turns of a client is a consistent read of all accounts.
const AUDITS: usize = 16;

/// An account, whose value is `BALANCE COUNT WRITER`.
struct Account {
    balance: i64,
    seen: Seen,
    revision: u64,
}

impl Account {
    fn of(key: usize, version: Option<Version>) -> Self {
        let Version { value, revision, .. } = version.expect("no account is ever deleted");
        let numbers: Vec<i64> = str::from_utf8(&value).unwrap().split(' ').map(|word| word.parse().unwrap()).collect();
        Self {
            balance: numbers[0],
            seen: Seen { key, count: numbers[1] as u64, writer: numbers[2] as usize },
            revision,
        }
    }

    /// The item that adds `amount`, if the account is unchanged.
    fn add(&self, amount: i64, writer: usize) -> TransactItem {
        let value = format!("{} {} {writer}", self.balance + amount, self.seen.count + 1);
        let condition = Some(if_revision(self.revision));
        TransactItem { condition, ..put_item(account_key(KEYSPACE, self.seen.key), value) }
    }
}

fn account_key(keyspace: &str, number: usize) -> Key {
    key(keyspace, format!("account-{number}"))
}

async fn read_all(client: &Client, keyspace: &str) -> Result<Vec<Account>, Error> {
    let keys: Vec<Key> = (0..ACCOUNTS).map(|number| account_key(keyspace, number)).collect();
    Ok(client.get_many_consistent(&keys).await?.into_iter().enumerate().map(|(at, one)| Account::of(at, one)).collect())
}

/// The sum of all accounts in a keyspace, at one instant.
pub(super) async fn total(client: &Client, keyspace: &str) -> i64 {
    read_all(client, keyspace).await.unwrap().iter().map(|account| account.balance).sum()
}

#[derive(Default)]
struct Shared {
    /// Orders the beginnings and ends of all calls.
    clock: AtomicU64,
    transfers: AtomicU64,
    audits: AtomicU64,
    is_over: AtomicBool,
    history: Mutex<Vec<Call>>,
    /// The number of errors by their reasons, without failed conditions.
    errors: Mutex<BTreeMap<String, u64>>,
}

impl Shared {
    fn now(&self) -> u64 {
        self.clock.fetch_add(1, SeqCst)
    }

    fn record_read(&self, begun: u64, accounts: &[Account]) {
        let reads = accounts.iter().map(|account| account.seen).collect();
        self.history.lock().push(Call { begun, outcome: Outcome::Done(self.now()), reads, writes: 0 });
    }

    async fn audit(&self, client: &Client) -> Result<(), Error> {
        let (begun, accounts) = (self.now(), read_all(client, KEYSPACE).await?);
        self.record_read(begun, &accounts);
        assert_eq!(accounts.iter().map(|account| account.balance).sum::<i64>(), TOTAL, "a consistent read is torn");
        self.audits.fetch_add(1, SeqCst);
        Ok(())
    }

    /// Moves money between the first two accounts, if none of them has changed. Further ones are only checked.
    async fn transfer(&self, client: &Client, numbers: &[usize], amount: i64) -> Result<(), Error> {
        let mut accounts = Vec::new();
        for number in numbers {
            let (begun, found) = (self.now(), client.get(get_request(account_key(KEYSPACE, *number))).await?);
            accounts.push(Account::of(*number, found.version));
            self.record_read(begun, &accounts[accounts.len() - 1..]);
        }
        let own = {
            let (mut history, reads) = (self.history.lock(), accounts.iter().map(|account| account.seen).collect());
            history.push(Call { begun: self.now(), outcome: Outcome::Unknown, reads, writes: 2 });
            history.len() - 1
        };
        let check = |one: &Account| check_item(account_key(KEYSPACE, one.seen.key), if_revision(one.revision));
        let writes = [accounts[0].add(-amount, own), accounts[1].add(amount, own)];
        let result = client.transact(accounts[2..].iter().map(check).chain(writes).collect()).await;
        self.history.lock()[own].outcome = match &result {
            Ok(_) => Outcome::Done(self.now()),
            Err(error) if error.may_have_happened() => Outcome::Unknown,
            Err(_) => Outcome::Refused,
        };
        self.transfers.fetch_add(result.is_ok().into(), SeqCst);
        result.map(drop)
    }

    async fn work(self: Arc<Self>, client: Client) {
        let random = RandomState::new();
        for turn in (0_u64..).take_while(|_| !self.is_over.load(SeqCst)) {
            let draw = |what: u8, below: usize| random.hash_one((turn, what)) as usize % below;
            let result = if draw(0, AUDITS) == 0 {
                self.audit(&client).await
            } else {
                let (first, step) = (draw(1, ACCOUNTS), 1 + draw(2, ACCOUNTS / 2 - 1));
                let numbers: Vec<_> = (0..2 + draw(3, 2)).map(|at| (first + at * step) % ACCOUNTS).collect();
                self.transfer(&client, &numbers, 1 + draw(4, 9) as i64).await
            };
            if let Some(error) = result.err().filter(|error| !error.is_condition_failed()) {
                *self.errors.lock().entry(error.reason().to_owned()).or_default() += 1;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Running clients.
pub(super) struct Bank {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
}

impl Bank {
    /// Opens the accounts in [`KEYSPACE`], and starts the clients.
    pub(super) async fn open(clients: Vec<Client>) -> Self {
        let opening = |number| put_item(account_key(KEYSPACE, number), format!("{OPENING_BALANCE} 0 0"));
        clients[0].transact((0..ACCOUNTS).map(opening).collect()).await.unwrap();
        let shared = Arc::<Shared>::default();
        Self { clients: clients.into_iter().map(|client| Arc::clone(&shared).work(client)).collect(), shared }
    }

    /// The number of acknowledged transfers so far.
    pub(super) fn transfers(&self) -> u64 {
        self.shared.transfers.load(SeqCst)
    }

    /// Waits for this many further transfers, and for an audit.
    pub(super) async fn go_on(&self, transfers: u64) {
        let (goal, audits) = (self.transfers() + transfers, self.shared.audits.load(SeqCst));
        let mut progress = (self.transfers(), Instant::now());
        while self.transfers() < goal || self.shared.audits.load(SeqCst) == audits {
            if self.transfers().min(goal) > progress.0 {
                progress = (self.transfers(), Instant::now());
            }
            assert!(progress.1.elapsed() < WAIT_MAX, "the bank has stopped, with {:?}", self.shared.errors.lock());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Stops the clients, and asserts that their history is strictly serializable. Returns the numbers of their errors.
    pub(super) async fn close(self, client: &Client) -> BTreeMap<String, u64> {
        let Self { shared, clients } = self;
        shared.is_over.store(true, SeqCst);
        clients.join_all().await;
        // A transfer with an unknown outcome may still run. It then changes nothing that another call has seen.
        shared.audit(client).await.unwrap();
        let (history, errors) = (shared.history.lock(), shared.errors.lock().clone());
        assert_eq!(checker::check(&history), Ok(()));
        let unknown = history.iter().filter(|call| call.outcome == Outcome::Unknown).count();
        let (transfers, audits) = (&shared.transfers, &shared.audits);
        println!("{transfers:?} transfers, {unknown} with unknown outcomes, {audits:?} audits; errors: {errors:?}");
        errors
    }
}
