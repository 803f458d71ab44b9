//! Stores which node and cluster a data directory belongs to, which is checked at every start. Also stores the random
//! id that the node picks at each start.

pub(crate) mod member_file;

use super::codec::{decode, encode};
use super::options::StartError;
use bytes::Bytes;
use mks_logic::cluster::{BOOT_IDS_MAX, BootIds};
use mks_logic::model::id::{Epoch, NodeId};
use mks_logic::port::{Change, Durability, Store, StoreError, Table};
use rand::TryRng;
use rand::rngs::SysRng;
use serde::{Deserialize, Serialize};

const KEY: &[u8] = b"identity";
const BOOT_IDS_KEY: &[u8] = b"openings";

/// The node and the cluster that a data directory belongs to. Once the node has joined, only a recovery changes them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub node: NodeId,
    /// The random id of the data directory.
    pub directory: u128,
    /// The id of the epoch log, which is that of the cluster until its first recovery. Zero until the node has joined.
    pub cluster: u128,
    /// Whether this node bootstrapped the cluster. Only that node may initialize the Raft group.
    pub founder: bool,
}

impl Identity {
    /// Reads the identity of a data directory, or creates one if the directory is empty.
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
        let identity = Self { node, directory: random_id()?, cluster: 0, founder: false };
        identity.save(store)?;
        Ok(identity)
    }

    /// Whether a data directory belongs to a cluster.
    ///
    /// # Errors
    /// When the store fails.
    pub fn has_cluster(store: &dyn Store) -> Result<bool, StoreError> {
        let Some(bytes) = store.get(Table::Meta, KEY)? else { return Ok(false) };
        Ok(decode::<Self>("identity", &bytes)?.cluster != 0)
    }

    /// Stores the data directory's identity (its node and its cluster), and syncs the store to disk.
    pub(super) fn save(&self, store: &dyn Store) -> Result<(), StoreError> {
        save(store, "identity", KEY, self)
    }
}

/// Durably records this process's random boot id, which lets the cluster detect a data directory restored from an old
/// copy. `epoch` is the latest epoch in the local epoch log.
///
/// Call this before sending the id to the cluster, and before storing any newer data.
pub(super) fn add_boot_id(store: &dyn Store, boot_id: u128, epoch: Epoch) -> Result<BootIds, StoreError> {
    let mut boot_ids: BootIds = match store.get(Table::Meta, BOOT_IDS_KEY)? {
        Some(bytes) => decode("openings", &bytes)?,
        None => BootIds::default(),
    };
    if boot_ids.since.is_empty() {
        boot_ids.epoch = epoch;
    }
    if boot_ids.since.len() == BOOT_IDS_MAX {
        boot_ids.since.remove(0);
    }
    boot_ids.since.push(boot_id);
    save(store, "openings", BOOT_IDS_KEY, &boot_ids)?;
    Ok(boot_ids)
}

/// Records on disk that the cluster has admitted this process (`boot_id`), and forgets the ids of earlier processes.
pub(super) fn confirm_boot_id(store: &dyn Store, boot_id: u128) -> Result<(), StoreError> {
    save(store, "openings", BOOT_IDS_KEY, &BootIds { admitted: Some(boot_id), ..BootIds::default() })
}

fn save(store: &dyn Store, what: &'static str, key: &'static [u8], value: &impl Serialize) -> Result<(), StoreError> {
    let value = encode(what, value)?.into();
    store.apply(vec![Change::Put { table: Table::Meta, key: Bytes::from_static(key), value }], Durability::Sync)
}

/// A random 128-bit id that is never zero.
pub(super) fn random_id() -> Result<u128, StartError> {
    let mut bytes = [0; 16];
    SysRng.try_fill_bytes(&mut bytes).map_err(|error| StartError::Entropy(error.to_string()))?;
    Ok(u128::from_le_bytes(bytes).max(1))
}
