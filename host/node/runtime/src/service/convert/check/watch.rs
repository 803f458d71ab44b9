//! Validates watch requests.

use super::Checker;
use super::list::{bad_token, prefix_end, show_of};
use crate::service::stream::watch::WatchPlan;
use mks_format::cursor;
use mks_format::fault::{Fault, Reason};
use mks_logic::model::id::PartitionId;
use mks_logic::protocol::operation::{Operation, OperationKind};
use mks_logic::protocol::page::{Show, Span};
use mks_logic::protocol::request::Request;
use mks_logic::protocol::watch::{Cursor, Poll};
use mks_proto::v1::{self, Scope};

impl Checker<'_> {
    /// Validates and authorizes a watch.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn watch(self, request: v1::WatchRequest) -> Result<WatchPlan, Fault> {
        let v1::WatchRequest { key, scope, token, show, segment, segments, existing, filter, required_level } = request;
        self.check_level(required_level)?;
        let show = show_of(show)?;
        if !matches!(show, Show::Values | Show::Keys) {
            return Err(Fault::invalid("a watch shows values or keys; counts, states and partition keys need a scan"));
        }
        let spans = match Scope::try_from(scope) {
            Err(_) => return Err(Fault::invalid(format!("scope is {scope}, which this node does not know"))),
            Ok(Scope::Keyspace) => self.watched_partitions(&key.unwrap_or_default(), segment, segments)?,
            Ok(_) if segment > 0 || segments > 1 => {
                return Err(Fault::invalid("only a watch of a whole keyspace has segments; leave them out"));
            }
            Ok(scope) => vec![self.watched_sort_keys(key, scope)?],
        };
        let poll = |span| Poll { span, show, cursor: Cursor::new(existing), waits: false };
        let mut polls: Vec<Poll> = spans.into_iter().map(poll).collect();
        let filter = self.filter(filter)?;
        if !token.is_empty() {
            let salt = cursor::salt(self.state.cluster, filter.as_deref());
            cursor::resume_watch(salt, &mut polls, &token).map_err(bad_token)?;
        }
        if let Some(first) = polls.first() {
            self.start(Request::new(Operation::Watch(Box::new(first.clone()))))?;
        }
        Ok(WatchPlan { polls, filter })
    }

    fn watched_partitions(self, key: &v1::Key, segment: u32, segments: u32) -> Result<Vec<Span>, Fault> {
        let (keyspace, _) = self.keyspace(OperationKind::Watch, &key.keyspace)?;
        if !key.partition_key.is_empty() || !key.sort_key.is_empty() {
            return Err(Fault::invalid(
                "a watch of a whole keyspace must not set a key; leave it out, or choose another scope",
            ));
        }
        let partitions = self.segment(segment, segments)?;
        let max = self.limits.watched_partitions_max;
        if partitions.len() > max {
            let message = format!(
                "this watch has {} partitions, the limit is {max} (limits.watched_partitions_max). Watch segments \
                 through several nodes, or raise the limit",
                partitions.len()
            );
            return Err(Fault::new(Reason::TooLarge, message));
        }
        Ok(partitions.map(|partition| Span::of_partition(keyspace, PartitionId(partition as u16))).collect())
    }

    fn watched_sort_keys(self, key: Option<v1::Key>, scope: Scope) -> Result<Span, Fault> {
        let (key, _) = self.key(OperationKind::Watch, key)?;
        let end = match scope {
            Scope::PartitionKey if !key.sort_key.is_empty() => {
                return Err(Fault::invalid(
                    "a watch of a partition key must not set a sort key; leave it out, or watch a prefix",
                ));
            }
            Scope::PartitionKey | Scope::Prefix => prefix_end(&key.sort_key),
            _ => Some([&key.sort_key[..], &[0]].concat().into()),
        };
        Ok(Span::of_sort_keys(&key, self.state.partition_bits, &key.sort_key, end.as_deref()))
    }
}
