//! Finds out whether the keyspaces of an operation are linearizable. That decides how it is queued and retried.

use crate::client::Client;
use crate::transport::connect::ANSWER_BYTES_MAX;
use crate::transport::credentials::Channel;
use crate::transport::operation::{has_condition, keys_of};
use crate::transport::routes::{KeyspaceKind, Routes, keyspace_of};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Answer;
use mks_proto::v1::{BatchResult, KeyspaceDefinition, KeyspaceResponse, ListKeyspacesRequest, batch_result};
use std::time::Duration;
use tokio::time::timeout;

/// How long a failed write waits to learn the kind of its keyspace. After that, the write is not retried.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

impl Client {
    /// The kind that decides how to send an operation. A batch counts as linearizable only if all its keys do. `None`:
    /// the client does not know a keyspace of the operation.
    pub(crate) fn kind_of(&self, operation: &Operation, routes: Option<&Routes>) -> Option<KeyspaceKind> {
        match operation {
            Operation::Range(_) => Some(KeyspaceKind::Plain),
            Operation::BatchIf(_) => self.known_kind(operation, routes),
            // Other keyspaces reject conditions.
            _ if has_condition(operation) => {
                if let Some(routes) = routes
                    && self.known_kind(operation, Some(routes)).is_none()
                {
                    routes.outdated.notify_one();
                }
                Some(KeyspaceKind::Linearizable)
            }
            _ => self.known_kind(operation, routes),
        }
    }

    fn known_kind(&self, operation: &Operation, routes: Option<&Routes>) -> Option<KeyspaceKind> {
        let kind_of = |name: &str| match routes {
            Some(routes) => routes.keyspaces.get(name).map(|placement| placement.kind),
            None => self.plain_keyspaces.read().contains(name).then_some(KeyspaceKind::Plain),
        };
        let mut all = Some(KeyspaceKind::Linearizable);
        for key in keys_of(operation) {
            match kind_of(keyspace_of(key)) {
                Some(KeyspaceKind::Plain) => return Some(KeyspaceKind::Plain),
                Some(KeyspaceKind::Linearizable) => {}
                None => all = None,
            }
        }
        all
    }

    /// Remembers what a successful answer shows about keyspaces that the client did not know.
    pub(crate) fn learn_kinds(&self, operation: &Operation, answer: &Answer) {
        if let Some(routes) = self.routes() {
            return routes.outdated.notify_one();
        }
        let revision_of = |item: &BatchResult| match &item.result {
            Some(batch_result::Result::Written(written)) => Some(written.revision),
            _ => None,
        };
        let revisions = match answer {
            Answer::Written(written) => vec![Some(written.revision)],
            Answer::Applied(applied) => vec![Some(applied.revision)],
            Answer::Batch(batch) => batch.results.iter().map(revision_of).collect(),
            _ => return,
        };
        let plain = keys_of(operation).zip(revisions).filter(|(_, revision)| *revision == Some(0));
        let mut known = self.plain_keyspaces.write();
        known.extend(plain.map(|(key, _)| keyspace_of(key).to_owned()));
    }

    /// Asks the cluster whether all keyspaces of an operation are linearizable. False if no node answers.
    pub(crate) async fn is_linearizable(&self, operation: &Operation) -> bool {
        let Ok(Ok(list)) = timeout(LOOKUP_TIMEOUT, Box::pin(self.list_keyspaces())).await else { return false };
        all_keyspaces(operation, &list, KeyspaceDefinition::linearizable)
    }
}

/// Asks a node whether all keyspaces of an operation store the request ids of their writes. False without an answer.
pub(crate) async fn has_receipts(channel: Channel, operation: &Operation) -> bool {
    let mut admin = AdminClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX);
    let listed = timeout(LOOKUP_TIMEOUT, admin.list_keyspaces(ListKeyspacesRequest {})).await;
    let Ok(Ok(listed)) = listed else { return false };
    let has_receipts = |one: &KeyspaceDefinition| one.linearizable() || one.causal() || !one.data_type().is_empty();
    all_keyspaces(operation, &listed.get_ref().keyspaces, has_receipts)
}

fn all_keyspaces(operation: &Operation, list: &[KeyspaceResponse], holds: fn(&KeyspaceDefinition) -> bool) -> bool {
    let definitions = || list.iter().filter_map(|keyspace| keyspace.keyspace.as_ref());
    keys_of(operation).all(|key| definitions().any(|one| one.name == keyspace_of(key) && holds(one)))
}
