//! A client that writes continuously through the Service, and finally reads back every acknowledged write.

use crate::harness::Store;
use mks_client::{Client, ClientTls, Credentials, Identity, get_request, key, put_request};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::task::JoinHandle;

const PAUSE: Duration = Duration::from_millis(100);
/// How long a request is retried in tests that keep a quorum of nodes running.
pub(crate) const RETRIES: Duration = Duration::from_secs(30);
/// How long a request is retried in tests that stop all nodes.
pub(crate) const OUTAGE: Duration = Duration::from_secs(400);

pub(crate) struct Writer {
    client: Client,
    acknowledged: Arc<AtomicU64>,
    stops: Arc<AtomicBool>,
    /// The task that writes. It returns the longest time that a write took.
    task: JoinHandle<Duration>,
    _files: TempDir,
}

async fn retry<T>(timeout: Duration, request: impl AsyncFn() -> Result<T, mks_client::Error>) -> T {
    let begun = Instant::now();
    loop {
        match request().await {
            Ok(answer) => return answer,
            Err(error) => assert!(begun.elapsed() < timeout, "a request fails after retries: {error}"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

impl Writer {
    /// Starts writing, with the certificate of `admin` if the store has one.
    pub(crate) fn start(store: &Store, timeout: Duration) -> Self {
        let (files, mut credentials) = (TempDir::new().unwrap(), Credentials::default());
        if store.kubectl("get secrets").contains("store-admin") {
            let [ca, cert, key] = ["ca.crt", "tls.crt", "tls.key"].map(|name| {
                let (path, field) = (files.path().join(name), name.replace('.', r"\."));
                store.kubectl(&format!("get secret store-admin -o jsonpath='{{.data.{field}}}' | base64 -d | install -m 600 /dev/stdin {path:?}"));
                path
            });
            credentials = credentials.with_tls(ClientTls::new(ca, Some(Identity { cert, key })).unwrap());
        }
        let client = Client::new([format!("store.{}.svc:7400", store.namespace)]).unwrap();
        let client = client.with_credentials(credentials).with_deadline(Duration::from_secs(2));
        let (acknowledged, stops) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let (writes, count, stopped) = (client.clone(), Arc::clone(&acknowledged), Arc::clone(&stops));
        let write = async move || {
            let mut longest = Duration::ZERO;
            while !stopped.load(Ordering::Relaxed) {
                let (begun, text) = (Instant::now(), count.load(Ordering::Relaxed).to_string());
                retry(timeout, async || writes.put(put_request(key("", text.clone()), text.clone())).await).await;
                count.fetch_add(1, Ordering::Relaxed);
                longest = longest.max(begun.elapsed());
                tokio::time::sleep(PAUSE).await;
            }
            longest
        };
        // The writer needs its own thread, because kubectl blocks the test's thread.
        let runtime = tokio::runtime::Handle::current();
        let task = tokio::task::spawn_blocking(move || runtime.block_on(write()));
        Self { client, acknowledged, stops, task, _files: files }
    }

    /// Waits until two more writes are acknowledged, so one of them began after this call.
    pub(crate) async fn await_progress(&self, store: &Store) {
        let before = self.acknowledged.load(Ordering::Relaxed);
        let has_written = async || self.acknowledged.load(Ordering::Relaxed) > before + 1 || self.task.is_finished();
        store.eventually("writes are acknowledged", has_written).await;
    }

    /// Stops writing, and checks that every acknowledged write can be read. Returns the number of writes.
    pub(crate) async fn check(mut self) -> u64 {
        self.stops.store(true, Ordering::Relaxed);
        let (longest, count) = ((&mut self.task).await.unwrap(), self.acknowledged.load(Ordering::Relaxed));
        println!("{count} writes, of which the longest took {longest:?}");
        assert!(count > 0);
        for text in (0..count).map(|number| number.to_string()) {
            let found = retry(RETRIES, async || self.client.get(get_request(key("", text.clone()))).await).await;
            assert_eq!(found.version.map(|version| version.value), Some(text.into()), "an acknowledged write is lost");
        }
        count
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stops.store(true, Ordering::Relaxed);
    }
}
