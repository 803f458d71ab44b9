//! Holds the number of allocations that three nodes make for a put and for a get.
//!
//! The nodes run in a child process of their own, so that other tests do not add to the count. Each figure is the
//! lowest of many calls, because timers add to some calls, and to most on a busy machine.

use bytes::Bytes;
use mks_builtin::BUILTINS;
use mks_proto::v1::kv_client::KvClient;
use mks_proto::v1::{BatchItem, BatchRequest, GetRequest, Key, PutRequest};
use mks_server::Reload;
use mks_settings::{Config, Sources};
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tonic::transport::{Channel, Endpoint};

/// The limits for a call that is alone, and so pays for whole commits and frames.
const PUT_MAX: u64 = 240;
const GET_MAX: u64 = 56;
/// The limit for each put of a batch, which shares commits and frames as the puts of a busy node do.
const BATCHED_PUT_MAX: u64 = 45;

const BATCH: u64 = 100;
const CALLS: u64 = 51;
const DIRECTORY: &str = "MKS_TEST_ALLOCATIONS_DIRECTORY";

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static IS_CLIENT: Cell<bool> = const { Cell::new(false) };
}

/// Counts allocations and reallocations, except those of the client's thread.
struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: each call goes to the system's allocator unchanged. The default `realloc` calls `alloc` and `dealloc`.
#[expect(unsafe_code, reason = "an allocator is an unsafe trait")]
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(u64::from(!IS_CLIENT.get()), Ordering::Relaxed);
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: `System` has allocated `pointer` with this layout.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// The address of a node, on a loopback network that belongs to this process.
fn host(id: u64) -> String {
    let [_, _, high, low] = std::process::id().to_be_bytes();
    format!("127.{high}.{low}.{}", 240 + id)
}

fn start_node(directory: &Path, id: u64) {
    let (file, data_dir, own) = (directory.join(format!("{id}.toml")), directory.join(id.to_string()), host(id));
    let role =
        if id == 1 { "bootstrap = true\ninitial_nodes = 3".into() } else { format!("join = ['{}:7411']", host(1)) };
    let text = format!(
        "[node]\nid = {id}\ndata_dir = {data_dir:?}\ncores = 1\n\
         [listen]\nclient = '{own}:7410'\npeer = '{own}:7411'\nhttp = '{own}:7412'\n\
         [cluster]\nkey = '{}'\n{role}\n[limits]\nhedge_after_min_ms = 1000\nhedge_after_ms = 1000\n",
        "4f1c8f4d5ad1a1f8".repeat(4)
    );
    std::fs::write(&file, text).unwrap();
    let sources = Sources { file: Some(file), environment: Vec::new(), flags: Vec::new() };
    let config = Config::load(&sources).unwrap();
    std::thread::spawn(move || {
        mks_server::run(config, BUILTINS, Reload { sources, set_level: Arc::new(|_| Ok(())) }).unwrap()
    });
}

fn key(number: u64) -> Option<Key> {
    Some(Key { keyspace: "default".into(), partition_key: format!("key-{number:08}").into(), sort_key: Bytes::new() })
}

fn value() -> Bytes {
    vec![7; 1 << 10].into()
}

/// Waits until the cluster has stored each key once, so that the measured puts are overwrites.
async fn connect_and_fill(batch: &BatchRequest) -> KvClient<Channel> {
    let (begun, endpoint) = (Instant::now(), Endpoint::from_shared(format!("http://{}:7410", host(1))).unwrap());
    loop {
        if let Ok(mut client) = endpoint.connect().await.map(KvClient::new)
            && client.put(PutRequest { key: key(0), value: value(), options: None }).await.is_ok()
            && client.batch(batch.clone()).await.is_ok()
        {
            return client;
        }
        assert!(begun.elapsed() < Duration::from_secs(180), "the cluster has not formed");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The lowest number of allocations from the start of one call to the start of the next.
async fn fewest(mut call: impl AsyncFnMut()) -> u64 {
    let mut counts = Vec::new();
    for _ in 0..CALLS {
        let before = ALLOCATIONS.load(Ordering::Relaxed);
        call().await;
        // The third owner may finish after the reply.
        tokio::time::sleep(Duration::from_millis(10)).await;
        counts.push(ALLOCATIONS.load(Ordering::Relaxed) - before);
    }
    counts.into_iter().min().expect("there were calls")
}

#[tokio::test]
#[ignore = "runs in a process of its own, started by another test"]
async fn child_counts() {
    IS_CLIENT.set(true);
    let directory = std::env::var(DIRECTORY).unwrap();
    (1..=3).for_each(|id| start_node(Path::new(&directory), id));
    let item = |number| BatchItem { key: key(number), value: Some(value()), ..BatchItem::default() };
    let batch = BatchRequest { items: (0..BATCH).map(item).collect(), options: None };
    let mut client = connect_and_fill(&batch).await;
    let batched = fewest(async || drop(client.batch(batch.clone()).await.unwrap())).await / BATCH;
    let put = PutRequest { key: key(0), value: value(), options: None };
    let put = fewest(async || drop(client.put(put.clone()).await.unwrap())).await;
    let get = fewest(async || drop(client.get(GetRequest { key: key(0), options: None }).await.unwrap())).await;
    let counts = format!("{put} for a put, {get} for a get, {batched} for a put in a batch");
    assert!(put <= PUT_MAX && get <= GET_MAX && batched <= BATCHED_PUT_MAX, "too many allocations: {counts}");
    assert!(put > PUT_MAX / 2 && get > GET_MAX / 2 && batched > BATCHED_PUT_MAX / 2, "lower the limits: {counts}");
    println!("allocations: {counts}");
}

/// Timers and late replicas change the counts on a busy machine.
mod real_time {
    use super::*;

    #[test]
    fn a_put_and_a_get_stay_within_their_allocations() {
        let directory = tempfile::tempdir().unwrap();
        let mut child = Command::new(std::env::current_exe().unwrap());
        child
            .args(["--ignored", "--exact", "allocations::child_counts", "--nocapture"])
            .env(DIRECTORY, directory.path());
        let output = child.output().unwrap();
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        println!("{said}");
        assert!(output.status.success() && said.contains("allocations: "), "{said}");
    }
}
