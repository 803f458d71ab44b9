//! Makes one request with gRPC calls of its own, without retries, and checks that the answer is complete.

use crate::etcd;
use crate::kind::Request;
use crate::meter::{Failure, Outcome};
use mks_proto::v1::kv_client::KvClient;
use mks_proto::v1::{GetManyRequest, RangeRequest, ScanRequest, WatchRequest, batch_result, get_result};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};

pub(crate) type Client = Channel;

/// A runtime on the calling thread. Dropping it closes all its connections.
pub(crate) fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// A client with its own connection, which it opens at its first request.
pub(crate) fn client(node: &SocketAddr) -> Client {
    let endpoint = Endpoint::from_shared(format!("http://{node}")).expect("a socket address is a valid authority");
    endpoint.connect_lazy()
}

pub(crate) fn kv(client: Client) -> KvClient<Channel> {
    KvClient::new(client).max_decoding_message_size(32 << 20)
}

/// Makes the request, and cancels it at the time `expires`.
pub(crate) async fn call(client: Client, request: Request, expires: Instant) -> Outcome {
    let call = Call { client: kv(client.clone()), expires }.run(client, request);
    tokio::time::timeout_at(expires.into(), call).await.unwrap_or(Err(Failure::Timeout))
}

/// Makes the request, and returns its latency.
pub(crate) async fn timed(client: &Client, request: Request, deadline: Duration) -> Result<Duration, Failure> {
    let start = Instant::now();
    call(client.clone(), request, start + deadline).await?;
    Ok(start.elapsed())
}

struct Call {
    client: KvClient<Channel>,
    expires: Instant,
}

impl Call {
    async fn run(mut self, channel: Client, request: Request) -> Outcome {
        match request {
            Request::EtcdPut(put) => etcd::put(channel, until(self.expires, put)).await?,
            Request::Put(put) => drop(self.client.put(until(self.expires, put)).await?),
            Request::Get(get) => drop(self.client.get(until(self.expires, get)).await?),
            Request::Apply(apply) => drop(self.client.apply(until(self.expires, apply)).await?),
            Request::Batch(batch) => {
                for item in self.client.batch(until(self.expires, batch)).await?.into_inner().results {
                    if let Some(batch_result::Result::Error(detail)) = item.result {
                        return Err(detail.into());
                    }
                }
            }
            Request::GetMany(many) => self.get_many(many).await?,
            Request::Range { range, keys } => complete(self.range(range).await?, keys)?,
            Request::Scan { scan, keys } => complete(self.scan(scan).await?, keys)?,
            Request::Watch { watch, keys } => complete(self.watch(watch).await?, keys)?,
        }
        Ok(())
    }

    /// Reads all keys, also if the node answers only for the first ones.
    async fn get_many(&mut self, mut many: GetManyRequest) -> Outcome {
        while !many.keys.is_empty() {
            let results = self.client.get_many(until(self.expires, many.clone())).await?.into_inner().results;
            many.keys.drain(..results.len().min(many.keys.len()));
            for item in results {
                match item.result {
                    Some(get_result::Result::Found(found)) if found.version.is_some() => {}
                    Some(get_result::Result::Error(detail)) => return Err(detail.into()),
                    _ => return Err(Failure::Other("a get of many lacks a key".into())),
                }
            }
        }
        Ok(())
    }

    /// Counts the keys on all pages.
    async fn range(&mut self, mut range: RangeRequest) -> Result<usize, Failure> {
        let mut keys = 0;
        loop {
            let page = self.client.range(until(self.expires, range.clone())).await?.into_inner();
            keys += page.items.len();
            if page.next.is_empty() {
                return Ok(keys);
            }
            range.next = page.next;
        }
    }

    async fn scan(&mut self, scan: ScanRequest) -> Result<usize, Failure> {
        let mut stream = self.client.scan(until(self.expires, scan)).await?.into_inner();
        let mut keys = 0;
        while let Some(message) = stream.message().await? {
            keys += message.items.len();
        }
        Ok(keys)
    }

    /// Counts the keys that a watch sends until it has caught up, and then ends the watch.
    async fn watch(&mut self, watch: WatchRequest) -> Result<usize, Failure> {
        let mut stream = self.client.watch(until(self.expires, watch)).await?.into_inner();
        let mut keys = 0;
        while let Some(message) = stream.message().await? {
            keys += message.changes.len();
            if message.live {
                return Ok(keys);
            }
        }
        Err(Failure::Other("a watch ended before it had caught up".into()))
    }
}

/// Gives a message its gRPC deadline.
fn until<T>(expires: Instant, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(expires.saturating_duration_since(Instant::now()));
    request
}

/// More keys than expected are no failure, because a watch may send a key twice.
fn complete(keys: usize, expected: u64) -> Outcome {
    if (keys as u64) < expected {
        return Err(Failure::Other(format!("an answer has {keys} of {expected} keys")));
    }
    Ok(())
}
