//! The driver of the Rust client.

use bytes::Bytes;
use mks_client::v1::transact_item::Action;
use mks_client::v1::{
    ApplyKeepingTtlRequest, ApplyRequest, BatchIfItem, BatchItem, Condition, GetManyRequest, GetResponse, Key,
    KeyspaceDefinition, PutIfRequest, PutRequest, RangeRequest, ScanRequest, Scope, TransactItem, TransactResult,
    ViewRequest, WatchRequest, WriteOptions, get_result,
};
use mks_client::{
    Client, ClientTls, Credentials, DataShape, Error, Identity, Lock, Watch, delete_request, get_request, if_absent,
    if_revision, put_request, touch_request,
};
use mks_tests_cluster::{text, texts};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::io::{BufRead as _, BufReader, PipeReader, PipeWriter, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Builder;

/// Answers requests until the input ends.
pub(super) fn serve(input: PipeReader, output: PipeWriter) {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let output = Arc::new(Mutex::new(output));
    let state = Arc::<State>::default();
    for line in BufReader::new(input).lines() {
        let request = Request(serde_json::from_str(&line.unwrap()).unwrap());
        let (state, output) = (Arc::clone(&state), Arc::clone(&output));
        runtime.spawn(async move {
            let answer = match Box::pin(state.run(&request)).await {
                Ok(result) => json!({"id": request.0["id"], "ok": result}),
                Err(error) => json!({"id": request.0["id"], "error": describe(&error)}),
            };
            output.lock().write_all(format!("{answer}\n").as_bytes())
        });
    }
}

fn describe(error: &Error) -> Value {
    json!({
        "reason": error.reason(),
        "may_have_happened": error.may_have_happened(),
        "item": error.item(),
        "message": error.to_string(),
    })
}

struct Request(Value);

impl Request {
    fn text(&self, field: &str) -> String {
        self.0[field].as_str().unwrap_or_default().to_owned()
    }

    fn is(&self, field: &str) -> bool {
        self.0[field] == true
    }

    fn time(&self, field: &str) -> Option<Duration> {
        self.0[field].as_u64().map(Duration::from_millis)
    }

    fn limit(&self, client: Client) -> Client {
        self.time("timeout_ms").into_iter().fold(client, Client::with_timeout)
    }

    fn write_options(&self) -> WriteOptions {
        let context: Vec<u8> = serde_json::from_value(self.0["context"].clone()).unwrap_or_default();
        let id = u128::from_str_radix(&self.text("request_id").replace('-', ""), 16);
        let request_id = id.map(|id| id.to_be_bytes().to_vec()).unwrap_or_default().into();
        WriteOptions { ttl_ms: self.0["ttl_ms"].as_u64(), context: context.into(), request_id, ..Default::default() }
    }

    fn key(&self) -> Key {
        Key { sort_key: self.text("sort_key").into(), ..mks_client::key(&self.text("keyspace"), self.text("key")) }
    }

    /// The key with each of `sort_keys`.
    fn keys(&self) -> Vec<Key> {
        let sort_keys: Vec<String> = serde_json::from_value(self.0["sort_keys"].clone()).unwrap_or_default();
        sort_keys.into_iter().map(|name| Key { sort_key: name.into(), ..self.key() }).collect()
    }

    fn condition(&self) -> Option<Condition> {
        self.text("if_revision").parse().ok().map(if_revision).or(self.is("if_absent").then(if_absent))
    }

    fn item(&self) -> TransactItem {
        let action = match self.text("op").as_str() {
            "put" => Some(Action::Put(self.text("value").into())),
            "delete" => Some(Action::Delete(true)),
            "apply" => Some(Action::Apply(self.text("value").into())),
            "get" => Some(Action::Get(true)),
            _ => None,
        };
        let question = self.0["question"].as_str().map(|question| question.to_owned().into());
        TransactItem { key: Some(self.key()), condition: self.condition(), action, question, ..Default::default() }
    }
}

#[derive(Default)]
struct State {
    client: OnceLock<Client>,
    locks: Mutex<HashMap<String, Lock>>,
    watches: Mutex<HashMap<String, Watch>>,
}

impl State {
    async fn run(&self, request: &Request) -> Result<Value, Error> {
        let Some(client) = self.client.get() else { return self.connect(request) };
        let (client, name) = (&request.limit(client.clone()), request.text("key"));
        Ok(match request.text("op").as_str() {
            "lock" => {
                let ttl = request.time("ttl_ms").unwrap();
                let lock = if request.is("wait") {
                    Some(client.lock(request.key(), ttl).await?)
                } else {
                    client.try_lock(request.key(), ttl).await?
                };
                let Some(lock) = lock else { return Ok(Value::Null) };
                let token = lock.fencing_token();
                self.locks.lock().insert(name, lock);
                token.to_string().into()
            }
            "held" => (!self.locks.lock()[&name].remaining().is_zero()).into(),
            "unlock" => {
                let lock = self.locks.lock().remove(&name).unwrap();
                lock.release().await?.into()
            }
            "watch" => {
                let scope = Scope::PartitionKey.into();
                let mut watch = client.watch(WatchRequest { key: Some(request.key()), scope, ..Default::default() });
                while !watch.next().await?.live {}
                self.watches.lock().insert(name, watch);
                Value::Null
            }
            "next_change" => {
                let mut watch = self.watches.lock().remove(&name).unwrap();
                let change = loop {
                    if let Some(change) = watch.next().await?.changes.pop() {
                        break change;
                    }
                };
                self.watches.lock().insert(name, watch);
                change.item.and_then(|item| item.record).and_then(text).into()
            }
            "range" | "scan" | "get_many" | "put_many" => Box::pin(call_on_many(client, request)).await?,
            "transact" => Box::pin(transact(client, request)).await?,
            "transfer" => Box::pin(transfer(client, &request.keys())).await?.into(),
            _ => Box::pin(call(client, request)).await?,
        })
    }

    fn connect(&self, request: &Request) -> Result<Value, Error> {
        let mut client = Client::new([request.text("address")])?;
        if let Some(directory) = request.0["tls"].as_str().map(Path::new) {
            let identity = Identity { cert: directory.join("tls.crt"), key: directory.join("tls.key") };
            let tls = ClientTls::new(directory.join("ca.crt"), Some(identity)).unwrap();
            client = client.with_credentials(Credentials::default().with_tls(tls));
        }
        client = request.time("attempt_timeout_ms").into_iter().fold(client, Client::with_attempt_timeout);
        client = request.limit(client);
        // Only the suite's observer does not route.
        self.client.set(if request.0["route"] == false { client } else { client.discover_on_use() }).unwrap();
        Ok(Value::Null)
    }
}

/// Runs a request that leaves nothing open.
async fn call(client: &Client, request: &Request) -> Result<Value, Error> {
    let key = request.key();
    Ok(match request.text("op").as_str() {
        "get" => record(client.get(get_request(key)).await?),
        "put" => put(client, request).await?.to_string().into(),
        "delete" => client.delete(delete_request(key)).await.map(drop)?.into(),
        "touch" => client.touch(touch_request(key, request.time("ttl_ms"))).await?.is_some().into(),
        "append" => {
            let mut calls = 0;
            let append = |old: Option<Bytes>| {
                calls += 1;
                [&old.unwrap_or_default()[..], request.text("value").as_bytes()].concat()
            };
            if request.is("keep_ttl") {
                client.update_keeping_ttl(key, append).await?;
            } else {
                client.update(key, append).await?;
            }
            calls.into()
        }
        "add" => {
            let operation = format!("add {}", request.text("amount")).replace("add -", "sub ").into();
            let options = Some(request.write_options());
            client.apply(ApplyRequest { key: Some(key), operation, options }).await.map(drop)?.into()
        }
        "add_and_get" => client.add_and_get(key, request.text("amount").parse().unwrap()).await?.to_string().into(),
        "hit" => {
            let options = Some(request.write_options());
            let apply = Some(ApplyRequest { key: Some(key), operation: "add 1".into(), options });
            let hit = ApplyKeepingTtlRequest { apply, condition: None, question: Some("".into()) };
            String::from_utf8_lossy(&client.apply_keeping_ttl(hit).await?.answer).into()
        }
        "count" => {
            client.check_data_type(&key.keyspace, DataShape::Counter).await?;
            let viewed = client.view(ViewRequest { key: Some(key), ..Default::default() }).await?;
            viewed.as_ref().map_or("0", |viewed| str::from_utf8(&viewed.answer).unwrap()).into()
        }
        "create_keyspace" => {
            let linearizable = Some(request.is("linearizable"));
            let definition = KeyspaceDefinition { name: key.keyspace, linearizable, ..Default::default() };
            let keyspace = if request.is("if_not_exists") {
                client.create_keyspace_if_not_exists(definition).await?
            } else {
                client.create_keyspace(definition).await?
            };
            (!keyspace.existed).into()
        }
        "list_keyspaces" => client.list_keyspaces().await?.into_iter().map(|one| one.keyspace.unwrap().name).collect(),
        "drop_keyspace" => client.drop_keyspace(&key.keyspace).await.map(drop)?.into(),
        op => panic!("the driver has no operation {op}"),
    })
}

async fn call_on_many(client: &Client, request: &Request) -> Result<Value, Error> {
    let key = request.key();
    let keys = request.keys().into_iter();
    let mut records = Vec::new();
    match request.text("op").as_str() {
        "range" => {
            let mut pages = client.pages(RangeRequest { key: Some(key), ..Default::default() });
            while let Some(page) = pages.next().await? {
                records.extend(page.items.into_iter().map(|item| item.record));
            }
        }
        "scan" => {
            let (keyspace, prefix) = (key.keyspace, key.partition_key);
            let mut pages = client.scan(ScanRequest { keyspace, prefix, ..Default::default() });
            while let Some(page) = pages.next().await? {
                records.extend(page.items.into_iter().map(|item| item.record));
            }
        }
        "get_many" if request.is("consistent") => {
            let versions = client.get_many_consistent(keys.as_slice()).await?;
            records.extend(versions.into_iter().map(|version| Some(GetResponse { version, ..Default::default() })));
        }
        "get_many" => {
            for found in client.get_many(GetManyRequest { keys: keys.collect(), options: None }).await? {
                match found.result.unwrap() {
                    get_result::Result::Found(record) => records.push(Some(record)),
                    get_result::Result::Error(detail) => return Err(detail.into()),
                }
            }
        }
        _ => {
            let put = |key: Key| BatchItem { value: Some(key.sort_key.clone()), key: Some(key), ..Default::default() };
            let items = Vec::from_iter(keys.map(|key| BatchIfItem { item: Some(put(key)), condition: None }));
            let results = client.write_many(&items, WriteOptions::default()).await?;
            return Ok(results.into_iter().try_for_each(|result| result.map(drop))?.into());
        }
    }
    Ok(records.into_iter().map(|record| record.and_then(text)).collect())
}

async fn transact(client: &Client, request: &Request) -> Result<Value, Error> {
    let items = request.0["items"].as_array().unwrap().iter().map(|item| Request(item.clone()).item());
    let results = client.transact(items.collect()).await?.results;
    let describe = |result: &TransactResult| {
        let [value, answer] = [&result.value, &result.answer].map(|data| data.as_deref().map(String::from_utf8_lossy));
        json!({"revision": result.revision.to_string(), "value": value, "answer": answer})
    };
    Ok(if results.is_empty() { Value::Null } else { results.iter().map(describe).collect() })
}

/// Moves 1 from the first key to the second one. Returns how often the function has run.
async fn transfer(client: &Client, keys: &[Key]) -> Result<u64, Error> {
    let runs = AtomicU64::new(0);
    let function = client.transaction(async |txn| {
        runs.fetch_add(1, Ordering::Relaxed);
        for (key, change) in keys.iter().zip([-1, 1]) {
            let found = txn.get(key.clone()).await?;
            let balance: i64 = found.map_or(0, |version| str::from_utf8(&version.value).unwrap().parse().unwrap());
            txn.put(key.clone(), (balance + change).to_string())?;
        }
        Ok::<_, Error>(())
    });
    function.await?;
    Ok(runs.into_inner())
}

fn record(found: GetResponse) -> Value {
    let first = found.version.clone().unwrap_or_default();
    json!({
        "values": texts(found.version.into_iter().chain(found.siblings).collect()),
        "revision": first.revision.to_string(),
        "expires_ms": (first.expires_ms != 0).then_some(first.expires_ms),
        "context": found.context.to_vec(),
    })
}

/// Returns the revision.
async fn put(client: &Client, request: &Request) -> Result<u64, Error> {
    let client = if request.is("idempotent") { client.idempotent() } else { client.clone() };
    let put =
        PutRequest { options: Some(request.write_options()), ..put_request(request.key(), request.text("value")) };
    let condition = request.condition();
    let written = match condition {
        _ if request.is("keep_ttl") => client.put_keeping_ttl(put, condition).await?,
        Some(_) => client.put_if(PutIfRequest { put: Some(put), condition }).await?,
        None => client.put(put).await?,
    };
    Ok(written.revision)
}
