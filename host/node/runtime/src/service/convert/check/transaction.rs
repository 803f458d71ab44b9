//! Validates transactions. Each item needs the rights of the single request that does the same.

use super::condition::condition;
use super::{Checker, check_retry, request_id};
use mks_format::fault::{Fault, Reason};
use mks_logic::cluster::{Keyspace, TRANSACTION_LEVEL};
use mks_logic::coordinator::retry::plausible_made_ms;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::transaction::{ITEMS_MAX, ItemAction, TransactionItem};
use mks_logic::protocol::operation::{Operation, OperationKind};
use mks_logic::protocol::request::Request;
use mks_os::clock::wall_ms;
use mks_proto::v1::{self, transact_item::Action};

/// The earliest time at which an attempt may have begun. One that committed before an item expired has written the
/// other items too, so its retry must not be refused for that expiry.
fn first_attempt_ms(options: &v1::WriteOptions) -> Result<u64, Fault> {
    let now_ms = wall_ms();
    Ok(match request_id(&options.request_id)?.and_then(|id| plausible_made_ms(id, now_ms)) {
        Some(made_ms) if options.retried || options.may_be_first => made_ms.min(now_ms),
        None if options.retried => 0,
        _ => now_ms,
    })
}

impl<'a> Checker<'a> {
    /// Validates and authorizes a transaction or a consistent read.
    ///
    /// # Errors
    /// Rejects the whole transaction if it or any item is invalid or not permitted.
    pub fn transact(self, request: v1::TransactRequest) -> Result<Request, Fault> {
        if request.items.len() > ITEMS_MAX {
            let (what, bytes) = ("the number of items of a transaction", request.items.len() as u64);
            return Err(OpError::TooLarge { what, bytes, max: ITEMS_MAX as u64 }.into());
        }
        let mut options = request.options.unwrap_or_default();
        let began_ms = first_attempt_ms(&options)?;
        let item = |(position, item)| self.transaction_item(item, began_ms).map_err(|fault| fault.of_item(position));
        let (items, keyspaces): (Vec<_>, Vec<_>) = (0..).zip(request.items).map(item).collect::<Result<_, _>>()?;
        if options.ttl_ms.is_some() || options.expires_ms.is_some() {
            return Err(Fault::invalid("ttl_ms or expires_ms is set for a whole transaction; set it in each item"));
        }
        if !options.context.is_empty() {
            return Err(Fault::new(Reason::BadContext, "a transaction takes no context; leave it out"));
        }
        if items.iter().any(TransactionItem::writes) {
            check_retry(&options)?;
        }
        options.required_level = options.required_level.max(TRANSACTION_LEVEL);
        self.write(Operation::Transaction { items }, options, &keyspaces)
    }

    fn transaction_item(self, item: v1::TransactItem, began_ms: u64) -> Result<(TransactionItem, &'a Keyspace), Fault> {
        let v1::TransactItem { key, condition: when, action, question, ttl_ms, expires_ms, keep_ttl } = item;
        let (kind, action) = match action {
            Some(Action::Put(value)) => (OperationKind::Put, ItemAction::Put(value)),
            Some(Action::Delete(true)) => (OperationKind::Delete, ItemAction::Delete),
            Some(Action::Apply(operation)) => (OperationKind::Apply, ItemAction::Apply(operation)),
            Some(Action::Get(true)) => (OperationKind::Get, ItemAction::Get),
            Some(Action::Delete(false) | Action::Get(false)) => {
                return Err(Fault::invalid("`delete` or `get` is false; set it to true, or leave it out"));
            }
            None if when.is_some() || question.is_some() => (OperationKind::Get, ItemAction::Check),
            None => return Err(Fault::invalid("the item does nothing; give it an action, a condition or a question")),
        };
        if question.is_some() {
            self.key(OperationKind::View, key.clone())?;
        }
        let (key, keyspace) = self.key(kind, key)?;
        let has_lifetime = ttl_ms.is_some() || expires_ms.is_some() || keep_ttl;
        if has_lifetime && !matches!(kind, OperationKind::Put | OperationKind::Apply) {
            return Err(Fault::invalid("only a put or an operation has a lifetime; leave it out"));
        }
        let ttl_ms = super::ttl_ms(ttl_ms, expires_ms, || began_ms)?;
        // The node's own check says more about a keyspace of another kind than that it takes no condition.
        let condition = if keyspace.is_linearizable() { condition(when, keyspace)? } else { None };
        Ok((TransactionItem { key, condition, action, question, ttl_ms, expires_ms, keeps_ttl: keep_ttl }, keyspace))
    }
}
