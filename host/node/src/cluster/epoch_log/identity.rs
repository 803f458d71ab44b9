//! Who a data directory is: made with it, kept in it, and checked at every start.

use super::codec::{decode, encode};
use super::options::StartError;
use bytes::Bytes;
use mks_logic::cluster::{OPENINGS_MAX, Openings};
use mks_logic::model::id::{Epoch, NodeId};
use mks_logic::port::{Change, Durability, Store, StoreError, Table};
use rand::TryRng;
use rand::rngs::SysRng;
use serde::{Deserialize, Serialize};

const KEY: &[u8] = b"identity";
const OPENINGS_KEY: &[u8] = b"openings";

/// The facts about a data directory that never change, and its cluster, once it has one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node it belongs to.
    pub node: NodeId,
    /// Random name of the directory.
    pub directory: u128,
    /// The cluster it belongs to; zero until it has joined one.
    pub cluster: u128,
    /// The node that founded the cluster: it alone may start the first Raft group.
    pub founder: bool,
}

impl Identity {
    /// Reads the identity of a data directory; an empty one gets a new one.
    ///
    /// # Errors
    /// When the directory belongs to another node, when the store fails, or when there is no entropy.
    pub(super) fn open(store: &dyn Store, node: NodeId) -> Result<Self, StartError> {
        if let Some(bytes) = store.get(Table::Meta, KEY)? {
            let identity: Self = decode("identity", &bytes).map_err(StoreError::from)?;
            if identity.node != node {
                return Err(StartError::OtherNode { directory_of: identity.node, node });
            }
            return Ok(identity);
        }
        let identity = Self { node, directory: random_name()?, cluster: 0, founder: false };
        identity.save(store)?;
        Ok(identity)
    }

    /// Writes the identity; it is on the disk when this returns.
    pub(super) fn save(&self, store: &dyn Store) -> Result<(), StoreError> {
        save(store, "identity", KEY, self)
    }
}

/// Remembers that a process opens the data directory, which holds the epoch log up to `epoch`. That is on the disk when
/// this returns, before the cluster hears of it, and before anything newer than the directory comes to it.
pub(super) fn add_opening(store: &dyn Store, opening: u128, epoch: Epoch) -> Result<Openings, StoreError> {
    let mut openings: Openings = match store.get(Table::Meta, OPENINGS_KEY)? {
        Some(bytes) => decode("openings", &bytes)?,
        None => Openings::default(),
    };
    if openings.since.is_empty() {
        openings.epoch = epoch;
    }
    if openings.since.len() == OPENINGS_MAX {
        openings.since.remove(0);
    }
    openings.since.push(opening);
    save(store, "openings", OPENINGS_KEY, &openings)?;
    Ok(openings)
}

/// The cluster has let this opening in, so those before it are over.
pub(super) fn keep_opening(store: &dyn Store, opening: u128) -> Result<(), StoreError> {
    save(store, "openings", OPENINGS_KEY, &Openings { let_in: Some(opening), ..Openings::default() })
}

fn save(store: &dyn Store, what: &'static str, key: &'static [u8], value: &impl Serialize) -> Result<(), StoreError> {
    let value = encode(what, value)?.into();
    store.apply(vec![Change::Put { table: Table::Meta, key: Bytes::from_static(key), value }], Durability::Sync)
}

/// A name that nobody else has, and never zero.
pub(super) fn random_name() -> Result<u128, StartError> {
    let mut bytes = [0; 16];
    SysRng.try_fill_bytes(&mut bytes).map_err(|error| StartError::Entropy(error.to_string()))?;
    Ok(u128::from_le_bytes(bytes).max(1))
}
