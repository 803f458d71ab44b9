//! Validates a request before it starts: its arguments, the rules of its keyspace, and the limits on sizes.

use super::plugin::check_quarantine;
use crate::cluster::{Duty, Keyspace, TRANSACTION_LEVEL};
use crate::model::context::Context;
use crate::model::id::{Key, KeyspaceId};
use crate::model::kind::Feature;
use crate::node::Node;
use crate::node::shared::clocks::{CheckedTime, ClockReading};
use crate::port::Durability;
use crate::protocol::error::OpError;
use crate::protocol::operation::transaction::{self, TransactionItem};
use crate::protocol::operation::{Condition, Item, Operation};
use crate::protocol::page::{ARGUMENT_BYTES_MAX, Show, Span};
use crate::protocol::reach::Reach;
use crate::protocol::request::Request;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;

impl Node {
    /// Rejects a request that is invalid.
    pub(crate) fn check_request(&self, request: &Request) -> Result<(), OpError> {
        if self.view.state.ring.is_none() {
            let joined = self.view.state.members.len() as u32;
            let expected = self.view.state.expect;
            return Err(OpError::Forming { joined, expected });
        }
        if request.deadline_ms == Some(0) {
            return Err(OpError::Invalid(
                "the deadline of the request has already passed; this attempt changed nothing".into(),
            ));
        }
        self.check_restore(request)?;
        let fills_state = matches!(request.operation, Operation::PutState { .. });
        let condition = request.condition.filter(|condition| !fills_state || *condition != Condition::Absent);
        if let Some(key) = request.operation.key() {
            self.check_ordering(request, key, condition)?;
        }
        if condition.is_some() {
            check_takes_condition(&request.operation)?;
        }
        self.check_question(request)?;
        check_kept_ttl(request)?;
        self.check_filter(request)?;
        check_reach(request)?;
        match &request.operation {
            Operation::Put { key, value } => self.check_write(request, key, Some(value), request.context.as_ref()),
            Operation::Delete { key } => self.check_write(request, key, None, request.context.as_ref()),
            Operation::Touch { key } => self.check_touch(request, key),
            Operation::Get { key } => self.require(key, Feature::Get).and_then(|()| self.check_key(request, key)),
            Operation::Batch { items } => self.check_batch(request, items),
            Operation::Apply { key, operation } => self.check_typed(request, key, "the operation", operation),
            Operation::View { key, query } => self.check_typed(request, key, "the question", query),
            Operation::PutState { key, state } => self.check_typed(request, key, "the value", state),
            Operation::List(listing) if listing.limit == 0 => {
                Err(OpError::Invalid("the limit of the page is 0; nothing was read".into()))
            }
            Operation::List(listing) => self.check_span(request, &listing.span, listing.show),
            Operation::Watch(poll) => self.check_span(request, &poll.span, poll.show),
            Operation::Pack(pack) => self.check_span(request, &pack.span, Show::Keys),
            Operation::Transaction { items } => self.check_transaction(request, items),
            Operation::Step(step) => self.check_item(request, &step.item),
        }
    }

    /// Checks that the node may start `more` operations. An idle node may start any number, because a large batch could
    /// otherwise never run.
    ///
    /// A request may then take one further operation: the batch that collects its items, or the read before a plugin
    /// call. A request that starts this read only later must pass the check again.
    pub(crate) fn check_capacity(&self, more: usize) -> Result<(), OpError> {
        let running = self.operations_taken();
        let is_full = running > 0 && running + more > self.view.limits.operations_max;
        if is_full { Err(self.busy()) } else { Ok(()) }
    }

    /// Checks that this node may coordinate writes. The node must have registered with the cluster since startup, and
    /// its clock must agree with the peers' clocks.
    pub(crate) fn check_coordinates(&self, now: ClockReading) -> Result<CheckedTime, OpError> {
        if self.view.may(Duty::Coordinate) { self.view.check_clock(now) } else { Err(OpError::NotAdmitted) }
    }

    /// A value of a backup may be larger than those of clients: a merge has made it, or its cluster had another limit.
    const fn value_bytes_max(&self, request: &Request) -> usize {
        if request.origin.restores() { usize::MAX } else { self.view.limits.value_bytes_max }
    }

    /// Validates a CRDT operation or query. Only keyspaces with a data type accept them.
    fn check_typed(&self, request: &Request, key: &Key, what: &'static str, bytes: &Bytes) -> Result<(), OpError> {
        too_large(what, bytes.len(), self.value_bytes_max(request))?;
        self.check_key(request, key)?;
        self.require(key, Feature::Operation)?;
        if request.context.is_some() {
            self.require(key, Feature::Context)?;
        }
        self.check_lifetime(key, request.ttl_ms.max(request.expires_ms))
    }

    fn check_question(&self, request: &Request) -> Result<(), OpError> {
        let Some(question) = &request.question else { return Ok(()) };
        let Operation::Apply { key, .. } = &request.operation else {
            return Err(OpError::Invalid("only an operation of a data type takes a question; nothing was done".into()));
        };
        too_large("the question", question.len(), self.view.limits.value_bytes_max)?;
        self.require(key, Feature::Operation)?;
        let keyspace = self.view.keyspace(key.keyspace)?;
        if keyspace.is_linearizable() {
            return Ok(());
        }
        Err(OpError::Invalid(format!(
            "keyspace {:?} is not linearizable, so an operation can't return the value: concurrent callers could get \
             the same one. Nothing was written; read the value after the operation, or use a keyspace from `mks \
             keyspace create NAME --datatype {} --linearizable`",
            keyspace.name, keyspace.resolver
        )))
    }

    fn check_filter(&self, request: &Request) -> Result<(), OpError> {
        let Some(filter) = &request.filter else { return Ok(()) };
        let is_merged_read = match &request.operation {
            Operation::List(listing) => !listing.show.is_stored(),
            operation => matches!(operation, Operation::Watch(_)),
        };
        if !is_merged_read {
            return Err(OpError::Invalid("only a range, a scan or a watch takes a filter; nothing was done".into()));
        }
        too_large("the argument of the filter", filter.argument.len(), ARGUMENT_BYTES_MAX)?;
        self.view.state.check_inspector(filter.plugin).map_err(|error| OpError::Inspector { error })
    }

    pub(super) fn check_touch(&self, request: &Request, key: &Key) -> Result<(), OpError> {
        self.check_key(request, key)?;
        self.require(key, Feature::Touch)?;
        let keyspace @ Keyspace { name, .. } = self.view.keyspace(key.keyspace)?;
        let invalid =
            |problem: &str, remedy: &str| Err(OpError::Invalid(format!("{problem}. Nothing was written; {remedy}")));
        if request.ttl_ms.or(request.expires_ms).is_none() && keyspace.ttl_ms == 0 {
            let problem = format!("the touch has no lifetime, and keyspace {name:?} has no default");
            return invalid(&problem, "give a lifetime, or 0 to remove it (`--ttl never` in mks)");
        }
        if request.condition == Some(Condition::Absent) {
            return invalid("an absent key can't be touched", "leave out the condition `absent`");
        }
        if request.sloppy { Err(not_sloppy("a touch")) } else { Ok(()) }
    }

    /// Rejects a condition outside a linearizable keyspace, and options that would weaken a linearizable write.
    fn check_ordering(&self, request: &Request, key: &Key, condition: Option<Condition>) -> Result<(), OpError> {
        let keyspace @ Keyspace { name, w, .. } = self.view.keyspace(key.keyspace)?;
        if condition.is_some() {
            self.require(key, Feature::Condition)?;
        }
        if request.sloppy && !request.operation.reads() {
            self.require(key, Feature::Sloppy)?;
        }
        if !keyspace.is_linearizable() {
            return Ok(());
        }
        let options = [
            (request.quorum.is_some_and(|quorum| quorum != *w), "w"),
            (request.durability == Some(Durability::Os), "durability"),
            (request.node_confirms.is_some(), "node_confirms"),
        ];
        let unfit = options
            .into_iter()
            .find(|(is_set, option)| *is_set && (!request.operation.reads() || *option == "node_confirms"));
        unfit.map_or(Ok(()), |(_, option)| {
            Err(OpError::Invalid(format!(
                "keyspace {name:?} is linearizable, so each request needs a majority of the owners, and each write an \
             fsync. Nothing was done; send the request without `{option}`"
            )))
        })
    }

    fn check_batch(&self, request: &Request, items: &[Item]) -> Result<(), OpError> {
        let limits = &self.view.limits;
        too_large("the number of items of a batch", items.len(), limits.batch_items_max)?;
        too_large("a batch", request.bytes(), limits.batch_bytes_max)?;
        if items.is_empty() {
            return Err(OpError::Invalid("the batch is empty".into()));
        }
        items.iter().try_for_each(|item| {
            self.check_write(request, &item.key, item.value.as_ref(), item.context.as_ref())?;
            self.check_ordering(request, &item.key, item.condition)?;
            self.check_lifetime(&item.key, item.expires_ms)
        })
    }

    fn check_transaction(&self, request: &Request, items: &[TransactionItem]) -> Result<(), OpError> {
        if self.view.state.level < TRANSACTION_LEVEL {
            let members = self.view.state.members.keys().copied().filter(|node| self.view.state.has_living(*node));
            let nodes: Vec<_> = members.filter(|node| !self.view.supports(*node, TRANSACTION_LEVEL)).collect();
            // The level rises moments after the last upgrade.
            return Err(if nodes.is_empty() { OpError::NotAdmitted } else { OpError::NotUpgraded { nodes } });
        }
        too_large("the number of items of a transaction", items.len(), transaction::ITEMS_MAX)?;
        too_large("a transaction", request.bytes(), transaction::BYTES_MAX)?;
        if items.is_empty() {
            return Err(OpError::Invalid("the transaction is empty; send at least one item".into()));
        }
        let mut keys = BTreeSet::new();
        (0..).zip(items).try_for_each(|(position, item)| {
            let repeated = "an earlier item has the same key. Nothing was done; give each key one item";
            let checked = if keys.insert(&item.key) {
                self.check_item(request, item)
            } else {
                Err(OpError::Invalid(repeated.into()))
            };
            checked.map_err(|error| OpError::Item { position, error: error.into() })
        })
    }

    /// Checks an item of a transaction like the single request that does the same.
    fn check_item(&self, request: &Request, item: &TransactionItem) -> Result<(), OpError> {
        let keyspace @ Keyspace { name, .. } = self.view.keyspace(item.key.keyspace)?;
        if !keyspace.is_linearizable() {
            return Err(OpError::Invalid(format!(
                "keyspace {name:?} is not linearizable, so it can't take part in a transaction or a consistent read. \
                 Nothing was done; use a keyspace from `mks keyspace create NAME --linearizable`"
            )));
        }
        self.check_key(request, &item.key)?;
        self.check_ordering(request, &item.key, None)?;
        item.single_request().map_or(Ok(()), |single| self.check_request(&single))
    }

    fn check_write(
        &self,
        request: &Request,
        key: &Key,
        value: Option<&Bytes>,
        context: Option<&Context>,
    ) -> Result<(), OpError> {
        too_large("the value", value.map_or(0, Bytes::len), self.value_bytes_max(request))?;
        self.check_key(request, key)?;
        let keyspace = self.view.keyspace(key.keyspace)?;
        self.require(key, if value.is_some() { Feature::Put } else { Feature::Delete })?;
        if context.is_some() {
            self.require(key, Feature::Context)?;
        }
        if keyspace.typed() {
            return Ok(());
        }
        // A restored value keeps its expiry time, even if its keyspace has got another resolver since it was written.
        let lifetime = if request.origin.restores() { None } else { request.ttl_ms.max(request.expires_ms) };
        self.check_lifetime(key, lifetime)?;
        let lacks_context = value.is_none() && context.is_none() && keyspace.kind().has(Feature::Context);
        if lacks_context { Err(OpError::ContextNeeded) } else { Ok(()) }
    }

    /// Rejects a TTL or an expiry time if the keyspace does not support them.
    fn check_lifetime(&self, key: &Key, ms: Option<u64>) -> Result<(), OpError> {
        if ms.is_none_or(|ms| ms == 0) {
            return Ok(());
        }
        self.require(key, Feature::Ttl)
    }

    /// Rejects a feature that the kind of the key's keyspace lacks.
    fn require(&self, key: &Key, feature: Feature) -> Result<(), OpError> {
        self.view.keyspace(key.keyspace)?.require(feature).map_err(OpError::Invalid)
    }

    fn check_key(&self, request: &Request, key: &Key) -> Result<(), OpError> {
        too_large("the partition key", key.partition_key.len(), self.view.limits.key_bytes_max)?;
        too_large("the sort key", key.sort_key.len(), self.view.limits.key_bytes_max)?;
        if key.partition_key.is_empty() {
            return Err(OpError::Invalid("the key is empty".into()));
        }
        self.check_quorum(request, key.keyspace)
    }

    fn check_span(&self, request: &Request, span: &Span, show: Show) -> Result<(), OpError> {
        if span.partition.0 >> self.view.state.partition_bits != 0 {
            return Err(OpError::Invalid(format!(
                "this cluster has no partition {}; nothing was read",
                span.partition
            )));
        }
        self.check_quorum(request, span.keyspace)?;
        let needs_plugin = show.has_values() && !show.is_stored();
        if needs_plugin { check_quarantine(self.view.keyspace(span.keyspace)?) } else { Ok(()) }
    }

    fn check_quorum(&self, request: &Request, keyspace: KeyspaceId) -> Result<(), OpError> {
        self.view.keyspace(keyspace)?;
        // During a change of the replication factor, validate the quorum against the smaller of the two factors.
        let n = self.view.state.quorum_max(keyspace);
        let each = || if self.view.state.is_regional(keyspace) { "per key in each region" } else { "per key" };
        if let Some(confirms) = request.node_confirms.filter(|confirms| *confirms == 0 || *confirms > n) {
            return Err(OpError::Invalid(format!(
                "node_confirms can't be {confirms}: this keyspace has {n} owners {}, so ask for 1 to {n}",
                each()
            )));
        }
        match request.quorum {
            Some(quorum) if quorum == 0 || quorum > n => Err(OpError::Invalid(format!(
                "a quorum can't be {quorum}: this keyspace has {n} owners {}, so ask for 1 to {n}",
                each()
            ))),
            _ => Ok(()),
        }
    }
}

fn check_takes_condition(operation: &Operation) -> Result<(), OpError> {
    match operation {
        Operation::Put { .. } | Operation::Delete { .. } | Operation::Touch { .. } | Operation::Apply { .. } => Ok(()),
        _ => Err(OpError::Invalid(
            "only a put, a delete, a touch or an operation takes a condition; nothing was done".into(),
        )),
    }
}

fn check_kept_ttl(request: &Request) -> Result<(), OpError> {
    match request.operation {
        _ if !request.keeps_ttl => Ok(()),
        Operation::Put { .. } if request.sloppy => Err(not_sloppy("a put that keeps the lifetime")),
        Operation::Put { .. } | Operation::Apply { .. } => Ok(()),
        _ => Err(OpError::Invalid("only a put or an operation can keep a lifetime; nothing was done".into())),
    }
}

fn check_reach(request: &Request) -> Result<(), OpError> {
    let problem = match request.operation {
        _ if request.reach != Reach::All => return Ok(()),
        Operation::Watch(_) => "a watch reads from one region, which receives the writes of all regions",
        _ if request.sloppy => "fallback nodes count only in one region, so a sloppy write can't wait for all regions",
        _ => return Ok(()),
    };
    Err(OpError::Invalid(format!("{problem}. Nothing was done; do not ask for all regions")))
}

fn not_sloppy(what: &str) -> OpError {
    OpError::Invalid(format!("{what} must read from the owners. Nothing was written; send it without `sloppy`"))
}

fn too_large(what: &'static str, bytes: usize, max: usize) -> Result<(), OpError> {
    if bytes > max { Err(OpError::TooLarge { what, bytes: bytes as u64, max: max as u64 }) } else { Ok(()) }
}
