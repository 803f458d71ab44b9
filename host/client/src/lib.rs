//! A client of my-key-store.
//!
//! [`Client::connect`] fetches the ring. The client then sends each request to an owner of its key (token-aware
//! routing), over one pipelined stream per node. If a node fails, it retries reads and writes on the next one.
//! It prefers fast nodes, and sends a late read to a second one. In a cluster with regions, it stays in one.
//!
//! ```no_run
//! # async fn example() -> Result<(), mks_client::Error> {
//! use mks_client::{Client, get_request, key, put_request};
//! use std::time::Duration;
//!
//! let client = Client::connect(["10.0.0.1:7400", "10.0.0.2:7400"]).await?.with_deadline(Duration::from_secs(2));
//! let greeting = key("default", "greeting");
//! client.put(put_request(greeting.clone(), "hello")).await?;
//! let found = client.get(get_request(greeting)).await?;
//! assert_eq!(found.version.expect("the key was written").value, "hello");
//! # Ok(())
//! # }
//! ```
//!
//! With TLS and an API token:
//!
//! ```no_run
//! # async fn example(token: &str) -> Result<(), Box<dyn std::error::Error>> {
//! use mks_client::{Client, ClientTls, Credentials};
//!
//! let credentials = Credentials::default().with_tls(ClientTls::new("ca.crt".into(), None)?).with_token(token)?;
//! let client = Client::new(["10.0.0.1:7400"])?.with_credentials(credentials).discover().await?;
//! # Ok(())
//! # }
//! ```
//!
//! In a causal keyspace, a write replaces exactly the versions whose context it has:
//!
//! ```no_run
//! # async fn example(client: mks_client::Client) -> Result<(), mks_client::Error> {
//! use mks_client::{get_request, key, put_request, v1::{PutRequest, WriteOptions}};
//!
//! let cart = key("carts", "ada");
//! let found = client.get_siblings(get_request(cart.clone())).await?;
//! let merged: Vec<u8> = found.versions.iter().flat_map(|version| version.value.to_vec()).collect();
//! let options = Some(WriteOptions { context: found.context, ..WriteOptions::default() });
//! client.put(PutRequest { options, ..put_request(cart, merged) }).await?;
//! # Ok(())
//! # }
//! ```
//!
//! In a linearizable keyspace, writes can have conditions. [`Client::update`] and [`Client::lock`] build on them:
//!
//! ```no_run
//! # async fn example(client: mks_client::Client) -> Result<(), mks_client::Error> {
//! use mks_client::{if_absent, key, put_if_request};
//!
//! match client.put_if(put_if_request(key("names", "ada"), "user 7", if_absent())).await {
//!     Ok(written) => println!("registered with revision {}", written.revision),
//!     Err(error) if error.is_condition_failed() => println!("taken: {:?}", error.current()),
//!     Err(error) => return Err(error),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! [`Client::transact`] and [`Client::transaction`] change several keys of such keyspaces atomically.

// Bottom up: each module imports only modules above it, and a test checks that.
mod message;
mod error;
mod transport;

mod queues;
mod session;
mod definitions;
mod client;
mod dispatch;
mod choice;
mod keyspaces;
mod discover;
mod resend;
mod kv;
mod lock;
mod streams;
#[cfg(test)]
mod tests;

pub use client::Client;
pub use dispatch::Retry;
pub use error::{Attempt, Change, Error};
pub use keyspaces::data_type::DataShape;
pub use kv::transaction::{Transaction, TransactionSteps};
pub use kv::update::Update;
pub use lock::{LOCK_TTL_MIN, Lock, LockLost, LockWatch};
pub use message::durability::{Durability, durability};
pub use message::duration::duration;
pub use message::item::{apply_item, check_item, delete_item, get_item, put_item};
pub use message::request::{
    Siblings, delete_if_request, delete_request, get_request, if_absent, if_present, if_revision, key, put_if_request,
    put_request, touch_request,
};
pub use message::request_id::request_id;
/// The request and response messages of the gRPC API.
pub use mks_proto::v1;
pub use mks_tls::{ClientTls, Identity};
pub use streams::{Pages, Scan, Watch};
pub use transport::connect::{connect, kv_client};
pub use transport::credentials::{Bearer, Channel, Credentials, MalformedToken};
pub use transport::region::ALL_REGIONS;
