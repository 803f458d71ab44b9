//! Decides whether a run deletes its keys, and deletes them.

use super::workload::{Workload, WorkloadPlan, value_pool};
use crate::args::BenchArgs;
use crate::keys::{OwnKeys, SHARED_PREFIX, is_shared, key_of};
use crate::shell::Shell;
use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use mks_client::{Client, Error, get_request, key};
use mks_proto::v1::{BatchItem, BatchRequest, GetManyRequest, Key, ScanRequest, batch_result, get_result};
use std::time::{Duration, Instant};

/// The number of keys in each of the two samples that look for an earlier run.
const SAMPLE_KEYS: u64 = 8;
/// The start of a value that tells whether a benchmark has written it.
const TELLING_BYTES: usize = 16;
const BATCH_KEYS: usize = 100;
const BATCHES_AT_ONCE: usize = 4;
/// A batch is repeated for this time while the cluster is busy.
const RETRY_TIME: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Whether the run uses the shared keys: it loads data for later runs, or works on the data of an earlier one.
pub(crate) async fn shares_keys(client: &Client, args: &BenchArgs) -> bool {
    let is_mixed = args.reads > 0.0 && args.reads < 1.0;
    !args.clean && args.workload.is_none() && (args.fills() || !is_mixed || has_earlier_keys(client, args).await)
}

/// Looks at the keys that a fill writes first, and at those that a run with this seed does.
async fn has_earlier_keys(client: &Client, args: &BenchArgs) -> bool {
    let mut workload = Workload::new(args, WorkloadPlan::Mixed);
    let drawn = (0..SAMPLE_KEYS).filter_map(|_| Some(workload.next()?.op.key()));
    let names = (0..SAMPLE_KEYS).map(key_of).chain(drawn);
    let answers = join_all(names.map(|name| client.get(get_request(key(&args.keyspace, name))))).await;
    let mut values = answers.into_iter().filter_map(|answer| Some(answer.ok()?.version?.value));
    let pool = value_pool(TELLING_BYTES);
    values.any(|value| is_of_benchmark(&value, &pool, args))
}

fn is_of_benchmark(value: &[u8], pool: &[u8], args: &BenchArgs) -> bool {
    let start = &value[..value.len().min(TELLING_BYTES)];
    // Almost any one byte is in the pool by chance.
    let is_telling = value.len() >= 4 || value.len() == args.value_size as usize;
    is_telling && (start.is_empty() || pool.windows(start.len()).any(|window| window == start))
}

/// Fails if a run on the shared keys could overwrite a user's value. Only the first such run in a keyspace searches for
/// one, because that reads all keys.
pub(crate) async fn check_shared_keys(client: &Client, args: &BenchArgs) -> anyhow::Result<()> {
    if !args.writes() || has_earlier_keys(client, args).await {
        return Ok(());
    }
    let (keyspace, pool) = (&args.keyspace, value_pool(TELLING_BYTES));
    let request = ScanRequest { keyspace: keyspace.clone(), prefix: SHARED_PREFIX.into(), ..ScanRequest::default() };
    let mut scan = client.scan(request);
    let unread = "can't tell if the run would overwrite your keys. Nothing was measured; try again, or add --clean";
    while let Some(page) = scan.next().await.context(unread)? {
        for item in page.items.iter().filter(|item| is_shared(&item.partition_key) && item.sort_key.is_empty()) {
            let mut versions = item.record.iter().flat_map(|record| record.version.iter().chain(&record.siblings));
            ensure!(
                versions.all(|version| is_of_benchmark(&version.value, &pool, args)),
                "the run could overwrite {} in keyspace {keyspace:?}, which no benchmark has written. Nothing was \
                 measured; add --clean, or name another keyspace with -k",
                item.partition_key.escape_ascii()
            );
        }
    }
    Ok(())
}

/// Deletes the keys that a run has put.
pub(crate) async fn delete(client: &Client, keyspace: &str, own: &OwnKeys, shell: Shell) -> anyhow::Result<()> {
    let keys = || own.written().map(|number| own.key(keyspace, number));
    let Some(sample) = keys().next().map(get_request) else { return Ok(()) };
    let bar = (shell.progress)("deleting the keys", Some(own.written().count() as u64));
    let batches = stream::iter(keys()).chunks(BATCH_KEYS);
    let mut deleted = batches.map(|keys| delete_with_retries(client, keys)).buffer_unordered(BATCHES_AT_ONCE);
    while let Some(batch) = deleted.next().await {
        batch?;
        bar.inc(BATCH_KEYS as u64);
    }
    let stays = client.get(sample).await.is_ok_and(|found| found.version.is_some());
    ensure!(!stays, "a deleted key is still there, as under a resolver that prefers values to deletes");
    Ok(())
}

async fn delete_with_retries(client: &Client, keys: Vec<Key>) -> Result<(), Error> {
    let begun = Instant::now();
    let mut is_causal = false;
    loop {
        match delete_batch(client, &keys, is_causal).await {
            Err(error) if error.reason() == "CONTEXT_NEEDED" && !is_causal => is_causal = true,
            Err(error) if error.reason() == "UNKNOWN_KEYSPACE" => return Ok(()),
            Err(error) if error.is_transient() && begun.elapsed() < RETRY_TIME => tokio::time::sleep(RETRY_PAUSE).await,
            done => return done,
        }
    }
}

async fn delete_batch(client: &Client, keys: &[Key], is_causal: bool) -> Result<(), Error> {
    let mut items: Vec<_> =
        keys.iter().map(|key| BatchItem { key: Some(key.clone()), ..BatchItem::default() }).collect();
    if is_causal {
        let reads = client.get_many(GetManyRequest { keys: keys.to_vec(), options: None }).await?;
        for (item, read) in items.iter_mut().zip(reads) {
            match read.result {
                Some(get_result::Result::Found(found)) => item.context = found.context,
                Some(get_result::Result::Error(detail)) => return Err(Error::Refused(detail.into())),
                None => {}
            }
        }
    }
    let results = client.batch(BatchRequest { items, options: None }).await?.results;
    results.into_iter().try_for_each(|item| match item.result {
        Some(batch_result::Result::Error(detail)) => Err(Error::Refused(detail.into())),
        _ => Ok(()),
    })
}
