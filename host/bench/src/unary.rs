//! Workers that wait for each answer: with one gRPC call per operation, or through the client library.

use crate::load::{Load, Next, Outcome};
use crate::session::{RECONNECT_PAUSE, reason_of};
use crate::workload::Op;
use mks_client::{Channel, Client, Credentials, connect, kv_client};
use mks_proto::v1::kv_client::KvClient;
use std::time::Instant;
use tokio::task::JoinSet;
use tonic::Code;

const UNREACHABLE: &str = "UNREACHABLE";

#[derive(Clone)]
enum Caller {
    Node(KvClient<Channel>),
    Library(Client),
}

/// Why an operation failed.
struct Failed {
    reason: String,
    code: Code,
}

/// Keeps `slots` calls under way at one node until the load is over.
pub(super) async fn run(load: Load, address: String, credentials: Credentials, slots: u32) {
    run_slots(load, slots, async || connect(&address, &credentials).await.ok().map(kv_client).map(Caller::Node)).await;
}

/// Keeps `slots` operations under way at the owners of their keys until the load is over.
pub(super) async fn run_library(load: Load, client: Client, slots: u32) {
    run_slots(load, slots, async || client.clone().discover().await.ok().map(Caller::Library)).await;
}

async fn run_slots(load: Load, slots: u32, connect: impl AsyncFn() -> Option<Caller>) {
    let caller = loop {
        match connect().await {
            Some(caller) => break caller,
            None if load.is_over() => return,
            None => {
                load.recorder().fail(UNREACHABLE);
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        }
    };
    let mut calls = JoinSet::new();
    for _ in 0..slots {
        calls.spawn_local(one_after_the_other(load.clone(), caller.clone()));
    }
    while calls.join_next().await.is_some() {}
}

async fn one_after_the_other(load: Load, mut caller: Caller) {
    let mut idle_since = None;
    loop {
        let (op, due) = match load.next(idle_since) {
            Next::Send(op, due) => (op, due),
            Next::Wait(until) => {
                idle_since.get_or_insert_with(Instant::now);
                tokio::time::sleep_until(until.into()).await;
                continue;
            }
            Next::Stop => return,
        };
        idle_since = None;
        let kind = op.kind();
        let answer = match &mut caller {
            Caller::Node(client) => call_node(client, op).await,
            Caller::Library(client) => call_library(client, op).await,
        };
        let pauses = matches!(answer, Err(Failed { code: Code::Unavailable, .. }));
        load.done(kind, due, answer.unwrap_or_else(|failed| Outcome::Failed(failed.reason)));
        if pauses {
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }
}

async fn call_node(client: &mut KvClient<Channel>, op: Op) -> Result<Outcome, Failed> {
    let answer = match op {
        Op::Put(put) => client.put(put).await.map(drop),
        Op::Get(get) => client.get(get).await.map(drop),
    };
    match answer {
        Ok(()) => Ok(Outcome::Done),
        Err(status) if status.code() == Code::NotFound && reason_of(&status) != "UNKNOWN_KEYSPACE" => {
            Ok(Outcome::Absent)
        }
        Err(status) => Err(Failed { reason: reason_of(&status), code: status.code() }),
    }
}

async fn call_library(client: &Client, op: Op) -> Result<Outcome, Failed> {
    let answer = match op {
        Op::Put(put) => client.put(put).await.map(|_| Outcome::Done),
        Op::Get(get) => client.get(get).await.map(|found| found.version.map_or(Outcome::Absent, |_| Outcome::Done)),
    };
    answer.map_err(|error| Failed {
        reason: if error.reason().is_empty() { UNREACHABLE } else { error.reason() }.to_owned(),
        code: error.code().unwrap_or(Code::Unavailable),
    })
}
