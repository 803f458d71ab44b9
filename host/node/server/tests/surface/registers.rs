//! The linearizable keyspaces of a fake node: keys with revisions, whose writes may have conditions.

use super::fake::{FakeNode, keyspace};
use bytes::Bytes;
use mks_logic::cluster::{Keyspace, KeyspaceMode};
use mks_logic::model::id::{Epoch, Key, KeyspaceId};
use mks_logic::model::time::Hlc;
use mks_logic::model::trail::Trail;
use mks_logic::model::version::{Lineage, Version};
use mks_logic::port::{Durability, Role};
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::{Condition, Item, Operation};
use mks_logic::protocol::page::Listed;
use mks_logic::protocol::request::Request;
use std::collections::BTreeMap;

/// The names of two linearizable keyspaces. A guarded node audits only the first one.
pub(crate) const LOCKS: &str = "default-locks";
pub(crate) const NAMES: &str = "names";
/// The name of a linearizable keyspace with a data type.
pub(crate) const STOCK: &str = "stock";
/// The revision of the fake node's first write. Each further write adds one.
pub(crate) const FIRST: u64 = (1 << 60) + 1;
/// The id of the first linearizable keyspace.
const FIRST_ID: u32 = 90;

/// Adds the linearizable keyspaces to the cluster state of `node`.
pub(crate) fn add_keyspaces(node: &FakeNode) {
    node.log.edit(|state| {
        for (id, name) in (FIRST_ID..).zip([LOCKS, NAMES, STOCK]) {
            let (mode, role) =
                (KeyspaceMode::Linearizable, if name == STOCK { Role::DataType } else { Role::Resolver });
            let added = Keyspace { mode, role, durability: Durability::Sync, ..keyspace(name, 3) };
            state.keyspaces.insert(KeyspaceId(id), added);
        }
    });
}

#[derive(Default)]
pub(crate) struct Registers {
    values: BTreeMap<Key, Version>,
    writes: u64,
}

impl Registers {
    /// Runs a request for a linearizable keyspace. Returns `None` for other requests.
    pub(crate) fn reply(&mut self, request: &Request) -> Option<Reply> {
        let mut is_linearizable = false;
        request.operation.for_each_access(|access| is_linearizable |= access.keyspace.0 >= FIRST_ID);
        if !is_linearizable {
            return None;
        }
        Some(match &request.operation {
            Operation::Put { key, value } | Operation::PutState { key, state: value } => {
                self.write(key, Some(value.clone()), request.condition)
            }
            Operation::Delete { key } => self.write(key, None, request.condition),
            Operation::Touch { .. } | Operation::Transaction { .. } | Operation::Step(_) => return None,
            Operation::Batch { items } => {
                let write = |item: &Item| self.write(&item.key, item.value.clone(), item.condition);
                Ok(Answer::Batch { replies: items.iter().map(write).collect() })
            }
            Operation::Get { key } => {
                let versions = self.values.get(key).cloned().into_iter().collect();
                Ok(Answer::Found { versions, context: None, latest: Hlc::ZERO })
            }
            Operation::Apply { .. } => {
                let written = self.next_revision();
                Ok(Answer::Applied {
                    written,
                    revision: Some(written),
                    acks: 2,
                    hints: 0,
                    reply: None,
                    answer: request.question.clone(),
                    expires_ms: request.expires_ms.unwrap_or_default(),
                })
            }
            // A listing returns all keys in one page, whatever its bounds are.
            Operation::List(_) => {
                let listed = |(key, version): (&Key, &Version)| Listed {
                    key: key.clone(),
                    versions: vec![version.clone()],
                    context: None,
                    value_bytes: version.value_bytes() as u64,
                    is_excluded: false,
                };
                let found: Vec<_> = self.values.iter().map(listed).collect();
                Ok(Answer::Listed { count: found.len() as u64, found, rest: None, read_bytes: 0 })
            }
            Operation::View { .. } | Operation::Watch(_) | Operation::Pack(_) => return None,
        })
    }

    const fn next_revision(&mut self) -> Hlc {
        self.writes += 1;
        Hlc(FIRST + self.writes - 1)
    }

    fn write(&mut self, key: &Key, value: Option<Bytes>, condition: Option<Condition>) -> Reply {
        let current = self.values.get(key);
        if condition.is_some_and(|condition| !condition.holds(current.and_then(Version::revision))) {
            return Err(OpError::ConditionFailed { current: current.cloned().map(Box::new) });
        }
        let written = self.next_revision();
        self.values.remove(key);
        if value.is_some() {
            let (dot, trail) = (Version::REGISTER_DOT, Some(Trail::of_revision(written).into()));
            let version = Version {
                dot,
                written,
                epoch: Epoch(1),
                lineage: Lineage::NONE,
                trail,
                expires_ms: 0,
                digest: 0,
                value,
            };
            self.values.insert(key.clone(), version);
        }
        Ok(Answer::Written { written, revision: Some(written), acks: 2, hints: 0, context: None, is_overruled: false })
    }
}
