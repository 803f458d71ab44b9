//! Workers that wait for each answer: to one request, to a call of the client library, or to a pipeline of Redis.

use super::session::{RECONNECT_PAUSE, conflict, reason_of};
use crate::grpc;
use crate::load::op::{Op, Outcome};
use crate::load::{Load, WorkerAction};
use crate::other::{etcd, redis};
use mks_client::{Client, Credentials};
use mks_proto::v1::{GetResponse, RangeResponse, WriteResponse};
use std::io;
use std::time::Instant;
use tokio::task::JoinSet;
use tonic::Code;

const UNREACHABLE: &str = "UNREACHABLE";

enum Caller {
    Node(grpc::Connection),
    Library(Box<Client>),
    Etcd(etcd::Connection),
}

/// Why an operation failed.
struct Failed {
    reason: String,
    code: Code,
}

/// Keeps `slots` calls in flight at one node until the load is over.
pub(super) async fn run(load: Load, address: String, credentials: Credentials, slots: u32) {
    run_slots(load, slots, async || grpc::Connection::open(&address, &credentials).await, Caller::Node).await;
}

/// Keeps `slots` operations in flight until the load is over. The client library routes each to an owner of its key.
pub(super) async fn run_library(load: Load, client: Client, slots: u32) {
    run_slots(load, slots, async || client.clone().discover().await.ok().map(Box::new), Caller::Library).await;
}

/// Keeps `slots` calls in flight at one etcd member until the load is over.
pub(super) async fn run_etcd(load: Load, address: String, slots: u32) {
    run_slots(load, slots, async || etcd::Connection::open(&address).await, Caller::Etcd).await;
}

/// Sends pipelines of up to `depth` operations to the Redis primary, one after the other, until the load is over.
pub(super) async fn run_redis(load: Load, address: String, depth: u32) {
    while !load.is_over()
        && let Some(connection) = connected(&load, async || redis::Connection::open(&address).await).await
        && send_pipelines(&load, connection, depth as usize).await.is_err()
    {
        tokio::time::sleep(RECONNECT_PAUSE).await;
    }
}

async fn send_pipelines(load: &Load, mut connection: redis::Connection, depth: usize) -> io::Result<()> {
    let mut requests = Vec::new();
    loop {
        let idle_since = Instant::now();
        if requests.is_empty() {
            let Some(first) = load.next_due(idle_since).await else { return Ok(()) };
            requests.push(first);
        }
        while requests.len() < depth
            && let WorkerAction::Send(op, ticket) = load.next(Some(idle_since))
        {
            requests.push((op, ticket));
        }
        let (ops, tickets): (Vec<_>, Vec<_>) =
            requests.drain(..).map(|(op, ticket)| (op.into_operands(), ticket)).unzip();
        match connection.pipeline(&ops, 1).await {
            Ok(outcomes) => {
                let answers = tickets.into_iter().zip(outcomes);
                requests.extend(answers.filter_map(|(ticket, outcome)| load.answer(ticket, outcome)));
            }
            Err(error) => {
                tickets.into_iter().for_each(|ticket| load.fail(ticket, UNREACHABLE));
                return Err(error);
            }
        }
    }
}

async fn run_slots<C: Clone>(load: Load, slots: u32, connect: impl AsyncFn() -> Option<C>, caller: fn(C) -> Caller) {
    let Some(connection) = connected(&load, connect).await else { return };
    let mut calls = JoinSet::new();
    for _ in 0..slots {
        calls.spawn_local(run_sequentially(load.clone(), caller(connection.clone())));
    }
    while calls.join_next().await.is_some() {}
}

/// Tries to connect until the load is over.
async fn connected<C>(load: &Load, connect: impl AsyncFn() -> Option<C>) -> Option<C> {
    loop {
        let connection = connect().await;
        if connection.is_some() || load.is_over() {
            return connection;
        }
        load.recorder().fail(UNREACHABLE);
        tokio::time::sleep(RECONNECT_PAUSE).await;
    }
}

async fn run_sequentially(load: Load, caller: Caller) {
    let mut request = load.next_due(Instant::now()).await;
    while let Some((op, ticket)) = request {
        let answer = match &caller {
            Caller::Node(client) => call_node(client, op).await,
            Caller::Library(client) => call_library(client, op).await,
            Caller::Etcd(connection) => {
                connection.call(op).await.map_err(|status| Failed { reason: reason_of(&status), code: status.code() })
            }
        };
        let pauses = matches!(answer, Err(Failed { code: Code::Unavailable, .. }));
        request = load.answer(ticket, answer.unwrap_or_else(|failed| Outcome::Failed(failed.reason)));
        if pauses {
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
        if request.is_none() {
            request = load.next_due(Instant::now()).await;
        }
    }
}

async fn call_node(node: &grpc::Connection, op: Op) -> Result<Outcome, Failed> {
    let answer = match op {
        Op::Put(put) => node.call("/mks.v1.Kv/Put", &put).await.map(WriteResponse::into),
        Op::PutIf(put) => node.call("/mks.v1.Kv/PutIf", &put).await.map(WriteResponse::into),
        Op::Get(get) => node.call("/mks.v1.Kv/Get", &get).await.map(GetResponse::into),
        Op::Range(range) => node.call("/mks.v1.Kv/Range", &range).await.map(RangeResponse::into),
    };
    match answer {
        Ok(outcome) => Ok(outcome),
        Err(status) if status.code() == Code::NotFound && reason_of(&status) != "UNKNOWN_KEYSPACE" => {
            Ok(Outcome::Absent)
        }
        Err(status) => {
            let conflict = mks_proto::detail_of(&status).as_ref().and_then(conflict);
            conflict.ok_or_else(|| Failed { reason: reason_of(&status), code: status.code() })
        }
    }
}

async fn call_library(client: &Client, op: Op) -> Result<Outcome, Failed> {
    let answer = match op {
        Op::Put(put) => client.put(put).await.map(Outcome::from),
        Op::PutIf(put) => client.put_if(put).await.map(Outcome::from),
        Op::Get(get) => client.get(get).await.map(Outcome::from),
        Op::Range(range) => client.range(range).await.map(Outcome::from),
    };
    answer.or_else(|error| error.detail().and_then(conflict).ok_or(error)).map_err(|error| Failed {
        reason: if error.reason().is_empty() { UNREACHABLE } else { error.reason() }.to_owned(),
        code: error.code().unwrap_or(Code::Unavailable),
    })
}
