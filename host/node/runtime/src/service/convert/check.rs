//! Validates client requests against this node's limits, the current cluster state and the caller's rights.

mod quorum;
mod condition;
mod lifetime;
mod filter;
mod list;
mod delete_range;
mod watch;
mod transaction;

use crate::security::{Action, Caller, Permit};
use crate::service::handle::Handle;
use bytes::Bytes;
use condition::condition;
use mks_format::fault::{Fault, Reason};
use mks_format::token::{BadToken, Tokens};
use mks_logic::cluster::{DEFAULT_KEYSPACE, Keyspace, State};
use mks_logic::coordinator::retry::is_of_library;
use mks_logic::model::context::Context;
use mks_logic::model::id::{Key, KeyspaceId};
use mks_logic::model::kind::Feature;
use mks_logic::model::limits::Limits;
use mks_logic::model::time::Hlc;
use mks_logic::port;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::{Item, Operation, OperationKind};
use mks_logic::protocol::request::{CallPart, Origin, Request, Turn};
use mks_logic::protocol::session::Session;
use mks_os::clock::wall_ms;
use mks_proto::v1::{self, session_operation};
use std::time::Duration;

/// Validates protobuf requests and converts them into requests for the node's state machine.
#[derive(Clone, Copy, Debug)]
pub struct Checker<'a> {
    limits: &'a Limits,
    state: &'a State,
    tokens: &'a Tokens,
    permit: Option<&'a Permit<'a>>,
    timeout: Option<Duration>,
    is_preview: bool,
}

/// Validates a request, and authorizes it against the rights that the caller has at this moment.
pub fn check<T>(
    handle: &Handle,
    caller: &Caller,
    make: impl FnOnce(Checker<'_>) -> Result<T, Fault>,
) -> Result<T, Fault> {
    let latest = caller.state();
    make(Checker::new(&handle.limits, &handle.state.load(), &handle.tokens, Some(&caller.permit(&latest))))
        .map_err(|fault| allow_for_stall(handle, fault))
}

/// A node with a stalled disk learns of no new keyspace. So it sends the client on, and does not deny that one exists.
pub(crate) fn allow_for_stall(handle: &Handle, fault: Fault) -> Fault {
    if fault.reason != Reason::UnknownKeyspace || !handle.view.load().speed.stalled.contains(&handle.node) {
        return fault;
    }
    let message = "this node does not know the keyspace, and can't learn of new keyspaces while its disk is stalled; \
                   this attempt changed nothing. Ask another node";
    Fault::new(Reason::NoOwner, message)
}

impl<'a> Checker<'a> {
    /// Creates a request validator. If `permit` is `None`, the caller's access rights are not checked.
    #[must_use]
    pub const fn new(limits: &'a Limits, state: &'a State, tokens: &'a Tokens, permit: Option<&'a Permit<'a>>) -> Self {
        Self { limits, state, tokens, permit, timeout: None, is_preview: false }
    }

    /// Caps the deadline of each request at the transport's `timeout`.
    #[must_use]
    pub const fn within(self, timeout: Option<Duration>) -> Self {
        Self { timeout, ..self }
    }

    /// Returns a validator that skips auditing and rate limits. Use it for an early check of a request that is
    /// validated again later.
    pub fn preview(self) -> Self {
        Self { is_preview: true, permit: self.permit.filter(|permit| permit.enforces()), ..self }
    }

    /// Applies rate limits and auditing to a valid request. This is the last step of every validation.
    fn start(self, request: Request) -> Result<Request, Fault> {
        self.start_all(std::slice::from_ref(&request))?;
        Ok(request)
    }

    fn start_all(self, requests: &[Request]) -> Result<(), Fault> {
        match self.permit {
            Some(permit) if !self.is_preview => permit.start(requests),
            _ => Ok(()),
        }
    }

    /// Validates and authorizes a put.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn put(self, request: v1::PutRequest) -> Result<Request, Fault> {
        self.put_when(request, None)
    }

    fn put_when(self, request: v1::PutRequest, when: Option<v1::Condition>) -> Result<Request, Fault> {
        let (key, keyspace) = self.key(OperationKind::Put, request.key)?;
        let condition = condition(when, keyspace)?;
        self.value_size(&request.value)?;
        let options = request.options.unwrap_or_default();
        check_retry(&options)?;
        let context = self.context(&options.context, &key, keyspace)?;
        let request = self.write(Operation::Put { key, value: request.value }, options, &[keyspace])?;
        Ok(Request { condition, context, ..request })
    }

    /// Validates and authorizes a delete.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn delete(self, request: v1::DeleteRequest) -> Result<Request, Fault> {
        self.delete_when(request, None)
    }

    fn delete_when(self, request: v1::DeleteRequest, when: Option<v1::Condition>) -> Result<Request, Fault> {
        let (key, keyspace) = self.key(OperationKind::Delete, request.key)?;
        let condition = condition(when, keyspace)?;
        let options = request.options.unwrap_or_default();
        if options.ttl_ms.is_some() || options.expires_ms.is_some() {
            return Err(Fault::invalid("ttl_ms or expires_ms is set on a delete, which has no lifetime; leave it out"));
        }
        let context = self.context(&options.context, &key, keyspace)?;
        let request = self.write(Operation::Delete { key }, options, &[keyspace])?;
        Ok(Request { condition, context, ..request })
    }

    /// Validates and authorizes a get.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn get(self, request: v1::GetRequest) -> Result<Request, Fault> {
        let (key, keyspace) = self.key(OperationKind::Get, request.key)?;
        self.read(Operation::Get { key }, request.options.unwrap_or_default(), keyspace)
    }

    /// Validates and authorizes a get of several keys. Returns one request for each key.
    ///
    /// # Errors
    /// Rejects all keys if one of them is invalid or not permitted.
    pub fn get_many(self, request: v1::GetManyRequest) -> Result<Vec<Request>, Fault> {
        self.check_key_count(&request)?;
        let get = |(position, key)| self.one_of_many(position, key, request.options.clone());
        let gets = request.keys.into_iter().enumerate().map(get).collect::<Result<Vec<_>, _>>()?;
        self.start_all(&gets)?;
        Ok(gets)
    }

    /// Validates the number of keys of a get of many, and its first key. That counts for no rate limit.
    ///
    /// # Errors
    /// If there are no keys or too many, or the first is invalid or not permitted.
    pub fn first_of_many(self, request: &v1::GetManyRequest) -> Result<Request, Fault> {
        self.check_key_count(request)?;
        self.one_of_many(0, request.keys[0].clone(), request.options.clone())
    }

    fn check_key_count(self, request: &v1::GetManyRequest) -> Result<(), Fault> {
        match (request.keys.len(), self.limits.batch_items_max) {
            (0, _) => Err(Fault::invalid("the request has no keys; send at least one")),
            (count, max) if count > max => {
                Err(Fault::new(Reason::TooLarge, format!("the request has {count} keys, the limit is {max}; split it")))
            }
            _ => Ok(()),
        }
    }

    fn one_of_many(self, position: usize, key: v1::Key, options: Option<v1::ReadOptions>) -> Result<Request, Fault> {
        let at_key = |fault: Fault| Fault { message: format!("key {position}: {}", fault.message), ..fault };
        Self { is_preview: true, ..self }.get(v1::GetRequest { key: Some(key), options }).map_err(at_key)
    }

    /// Validates and authorizes a query of a CRDT value.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn view(self, request: v1::ViewRequest) -> Result<Request, Fault> {
        let (key, keyspace) = self.key(OperationKind::View, request.key)?;
        size("the question", request.question.len(), self.limits.value_bytes_max)?;
        let operation = Operation::View { key, query: request.question };
        self.read(operation, request.options.unwrap_or_default(), keyspace)
    }

    /// Validates and authorizes an operation on a CRDT value.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn apply(self, request: v1::ApplyRequest) -> Result<Request, Fault> {
        self.apply_when(Some(request), None, None)
    }

    /// Validates and authorizes an operation that may have a condition, and a query of its result.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn apply_when(
        self,
        request: Option<v1::ApplyRequest>,
        when: Option<v1::Condition>,
        question: Option<Bytes>,
    ) -> Result<Request, Fault> {
        let request = request.ok_or_else(|| Fault::invalid("the field `apply` is missing; set it to the write"))?;
        if let Some(question) = &question {
            self.key(OperationKind::View, request.key.clone())?;
            size("the question", question.len(), self.limits.value_bytes_max)?;
        }
        let (key, keyspace) = self.key(OperationKind::Apply, request.key)?;
        let condition = condition(when, keyspace)?;
        size("the operation", request.operation.len(), self.limits.value_bytes_max)?;
        let operation = Operation::Apply { key, operation: request.operation };
        Ok(Request { condition, question, ..self.typed_write(operation, request.options, keyspace)? })
    }

    /// Validates and authorizes an operation on a CRDT value, with a query of its result.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn apply_and_view(self, request: v1::ApplyAndViewRequest) -> Result<Request, Fault> {
        self.apply_when(request.apply, None, Some(request.question))
    }

    /// Validates and authorizes a request that replaces a CRDT value with a state that the client supplies.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn put_state(self, request: v1::PutStateRequest) -> Result<Request, Fault> {
        let (key, keyspace) = self.key(OperationKind::PutState, request.key)?;
        size("the state", request.state.len(), self.limits.value_bytes_max)?;
        self.typed_write(Operation::PutState { key, state: request.state }, request.options, keyspace)
    }

    fn typed_write(
        self,
        operation: Operation,
        options: Option<v1::WriteOptions>,
        keyspace: &Keyspace,
    ) -> Result<Request, Fault> {
        let options = options.unwrap_or_default();
        if !options.context.is_empty() {
            let message = "an operation of a data type takes no context; leave it out";
            return Err(Fault::new(Reason::BadContext, message));
        }
        check_retry(&options)?;
        self.write(operation, options, &[keyspace])
    }

    /// Refuses a request that needs a higher level than the cluster has, because a member could ignore its options.
    fn check_level(self, required: u32) -> Result<(), Fault> {
        let level = self.state.level;
        if required <= level {
            return Ok(());
        }
        let message = format!(
            "the request needs level {required}, but the cluster is at level {level}; this attempt changed nothing. \
             Upgrade all nodes, then send the request again"
        );
        Err(Fault::new(Reason::NotUpgraded, message))
    }

    fn read(self, operation: Operation, options: v1::ReadOptions, keyspace: &Keyspace) -> Result<Request, Fault> {
        self.check_level(options.required_level)?;
        self.start(Request {
            condition: None,
            operation,
            quorum: options.r.map(|r| self.quorum("r", r, keyspace)).transpose()?,
            durability: None,
            deadline_ms: self.deadline_ms(options.deadline_ms)?,
            ttl_ms: None,
            expires_ms: None,
            keeps_ttl: false,
            question: None,
            request_id: None,
            retried: false,
            may_be_first: false,
            last_seen: None,
            is_write_only: false,
            part: CallPart::Whole,
            turn: Turn::Free,
            first_arrived_ms: None,
            context: None,
            sloppy: false,
            node_confirms: self.node_confirms(options.node_confirms, keyspace)?,
            connection: 0,
            origin: Origin::Client,
            backdated_after: None,
            validated_by: None,
            filter: None,
            reach: self.reach(&options.region)?,
            session: self.session_token(&options.session)?,
        })
    }

    /// Validates and authorizes a batch.
    ///
    /// # Errors
    /// Rejects the whole batch if the batch or any item is invalid or not permitted.
    pub fn batch(self, request: v1::BatchRequest) -> Result<Request, Fault> {
        self.batch_when(request.items.into_iter().map(|item| (item, None)), request.options)
    }

    fn batch_when(
        self,
        asked: impl ExactSizeIterator<Item = (v1::BatchItem, Option<v1::Condition>)>,
        options: Option<v1::WriteOptions>,
    ) -> Result<Request, Fault> {
        let count = asked.len();
        let max = self.limits.batch_items_max;
        if count == 0 {
            return Err(Fault::invalid("the batch is empty; send at least one item"));
        }
        if count > max {
            let message = format!("the batch has {count} items, the limit is {max}; split it");
            return Err(Fault::new(Reason::TooLarge, message));
        }
        let mut bytes = 0;
        let mut keyspaces: Vec<&Keyspace> = Vec::with_capacity(1);
        let mut items = Vec::with_capacity(count);
        for (position, (item, when)) in asked.enumerate() {
            let (item, keyspace) = self.item(item, when).map_err(|fault| at_item(position, fault))?;
            bytes += item.key.partition_key.len() + item.key.sort_key.len() + item.value.as_ref().map_or(0, Bytes::len);
            if !keyspaces.iter().any(|known| std::ptr::eq(*known, keyspace)) {
                keyspaces.push(keyspace);
            }
            items.push(item);
        }
        size("the batch", bytes, self.limits.batch_bytes_max)?;
        let options = options.unwrap_or_default();
        if !options.context.is_empty() {
            let message = "a context belongs to one key, but this one is set for a whole batch; give each item its own";
            return Err(Fault::new(Reason::BadContext, message));
        }
        self.write(Operation::Batch { items }, options, &keyspaces)
    }

    /// Validates and authorizes one operation of a pipelined gRPC session.
    ///
    /// # Errors
    /// Fails if the operation is invalid or not permitted.
    pub fn session(self, operation: Option<session_operation::Operation>) -> Result<Request, Fault> {
        match operation {
            Some(session_operation::Operation::Put(request)) => self.put(request),
            Some(session_operation::Operation::Get(request)) => self.get(request),
            Some(session_operation::Operation::Delete(request)) => self.delete(request),
            Some(session_operation::Operation::Batch(request)) => self.batch(request),
            Some(session_operation::Operation::Apply(request)) => self.apply(request),
            Some(session_operation::Operation::View(request)) => self.view(request),
            Some(session_operation::Operation::Range(request)) => self.range(request),
            Some(session_operation::Operation::PutIf(request)) => self.put_if(request),
            Some(session_operation::Operation::DeleteIf(request)) => self.delete_if(request),
            Some(session_operation::Operation::BatchIf(request)) => self.batch_if(request),
            Some(session_operation::Operation::ApplyAndView(request)) => self.apply_and_view(request),
            Some(session_operation::Operation::ApplyIf(request)) => self.apply_if(request),
            Some(session_operation::Operation::ApplyKeepingTtl(request)) => self.apply_keeping_ttl(request),
            Some(session_operation::Operation::Touch(request)) => self.touch(request),
            Some(session_operation::Operation::PutKeepingTtl(request)) => self.put_keeping_ttl(request),
            Some(session_operation::Operation::Transact(request)) => self.transact(request),
            None => Err(Fault::invalid(
                "the operation is not put, get, delete, batch, apply, view, range, put_if, delete_if, batch_if, \
                 apply_and_view, apply_if, apply_keeping_ttl, touch, put_keeping_ttl or transact; it may be newer \
                 than this node",
            )
            .with_cause(v1::ErrorCause::UnknownCall)),
        }
    }

    /// Validates a key and looks up its keyspace.
    ///
    /// # Errors
    /// If a part of the key is missing, empty or too long, the keyspace does not exist, or the action is not permitted.
    pub fn key(self, action: impl Into<Action>, key: Option<v1::Key>) -> Result<(Key, &'a Keyspace), Fault> {
        let key = key.ok_or_else(|| Fault::invalid("the key is missing"))?;
        let (id, keyspace) = self.keyspace(action, &key.keyspace)?;
        if key.partition_key.is_empty() {
            return Err(Fault::invalid("the partition key is empty; it must have at least one byte"));
        }
        size("the partition key", key.partition_key.len(), self.limits.key_bytes_max)?;
        size("the sort key", key.sort_key.len(), self.limits.key_bytes_max)?;
        Ok((Key { keyspace: id, partition_key: key.partition_key, sort_key: key.sort_key }, keyspace))
    }

    /// Looks up a keyspace and authorizes the action. Every request uses this lookup, so none can skip authorization.
    pub fn keyspace(self, action: impl Into<Action>, name: &str) -> Result<(KeyspaceId, &'a Keyspace), Fault> {
        let name = if name.is_empty() { DEFAULT_KEYSPACE } else { name };
        self.permit.map_or(Ok(()), |permit| permit.require(action.into(), name))?;
        if let Some(found) = self.state.keyspace(name) {
            return Ok(found);
        }
        if self.state.ring.is_none() {
            let joined = u32::try_from(self.state.members.len()).unwrap_or(u32::MAX);
            return Err(OpError::Forming { joined, expected: self.state.expect }.into());
        }
        let message = format!("there is no keyspace named {name:?}; `mks keyspace list` shows those that exist");
        Err(Fault::new(Reason::UnknownKeyspace, message))
    }

    fn item(self, item: v1::BatchItem, when: Option<v1::Condition>) -> Result<(Item, &'a Keyspace), Fault> {
        let action = if item.value.is_some() { OperationKind::Put } else { OperationKind::Delete };
        let (key, keyspace) = self.key(action, item.key)?;
        let condition = condition(when, keyspace)?;
        if let Some(value) = &item.value {
            self.value_size(value)?;
        }
        let context = self.context(&item.context, &key, keyspace)?;
        if item.value.is_none() && item.expires_ms.is_some() {
            return Err(Fault::invalid("expires_ms is set on a delete, which has no lifetime; leave it out"));
        }
        ttl_ms(None, item.expires_ms, wall_ms)?;
        Ok((Item { condition, key, value: item.value, context, expires_ms: item.expires_ms }, keyspace))
    }

    /// Verifies a write's context token and returns its causal context. An empty token gives `None`.
    fn context(self, token: &Bytes, key: &Key, keyspace: &Keyspace) -> Result<Option<Context>, Fault> {
        if token.is_empty() {
            return Ok(None);
        }
        let bad = |message: String| Fault::new(Reason::BadContext, message);
        keyspace.require(Feature::Context).map_err(bad)?;
        let hint = |error: BadToken| bad(format!("{error}; read the key and send the context of that answer"));
        self.tokens.verify(self.state.cluster, key, token).map(Some).map_err(hint)
    }

    fn session_token(self, token: &[u8]) -> Result<Option<Box<Session>>, Fault> {
        if token.is_empty() {
            return Ok(None);
        }
        let message =
            "the session token is damaged, or belongs to another cluster; nothing was done. Begin a new session";
        let session = self.tokens.verify_session(self.state.cluster, token);
        session.map(|session| Some(Box::new(session))).ok_or_else(|| Fault::new(Reason::BadToken, message))
    }

    fn value_size(self, value: &Bytes) -> Result<(), Fault> {
        size("the value", value.len(), self.limits.value_bytes_max)
    }

    fn write(self, operation: Operation, options: v1::WriteOptions, keyspaces: &[&Keyspace]) -> Result<Request, Fault> {
        self.check_level(options.required_level)?;
        let (mut quorum_of_all, mut confirms_of_all) = (None, None);
        for keyspace in keyspaces {
            quorum_of_all = options.w.map(|w| self.quorum("w", w, keyspace)).transpose()?;
            confirms_of_all = self.node_confirms(options.node_confirms, keyspace)?;
        }
        let request_id = request_id(&options.request_id)?;
        self.start(Request {
            condition: None,
            operation,
            quorum: quorum_of_all,
            durability: durability(options.durability)?,
            deadline_ms: self.deadline_ms(options.deadline_ms)?,
            ttl_ms: ttl_ms(options.ttl_ms, options.expires_ms, wall_ms)?,
            expires_ms: options.expires_ms,
            keeps_ttl: false,
            question: None,
            request_id,
            retried: options.retried,
            may_be_first: options.may_be_first && !request_id.is_some_and(is_of_library),
            last_seen: options.last_seen.map(Hlc),
            is_write_only: !keyspaces.iter().all(|keyspace| self.may_read(keyspace)),
            part: CallPart::Whole,
            turn: Turn::Free,
            first_arrived_ms: None,
            context: None,
            sloppy: options.sloppy,
            node_confirms: confirms_of_all,
            connection: 0,
            origin: Origin::Client,
            backdated_after: None,
            validated_by: None,
            filter: None,
            reach: self.reach(&options.region)?,
            session: self.session_token(&options.session)?,
        })
    }

    /// Returns the time allowed for a request: its field `deadline_ms` or the gRPC call's timeout, whichever is
    /// shorter.
    fn deadline_ms(self, own: Option<u64>) -> Result<Option<u64>, Fault> {
        let max = self.limits.deadline_max_ms;
        match own {
            Some(0) => return Err(Fault::invalid("deadline_ms is 0; leave it out for the node's default")),
            Some(ms) if ms > max => {
                return Err(Fault::invalid(format!("deadline_ms is {ms}, but this node waits at most {max}")));
            }
            _ => {}
        }
        let transport = self.timeout.map(|timeout| u64::try_from(timeout.as_millis()).unwrap_or(max).clamp(1, max));
        Ok(own.into_iter().chain(transport).min())
    }
}

fn at_item(position: usize, fault: Fault) -> Fault {
    Fault {
        message: format!(
            "item {position} of the batch: {}; this attempt started none of the batch's items",
            fault.message
        ),
        ..fault
    }
}

fn size(what: &'static str, bytes: usize, max: usize) -> Result<(), Fault> {
    if bytes <= max {
        return Ok(());
    }
    Err(OpError::TooLarge { what, bytes: bytes as u64, max: max as u64 }.into())
}

/// Converts the protobuf enum `Durability`. Returns `None` if it is unspecified, so the keyspace's default applies.
///
/// # Errors
/// If `number` is not an enum value that this node knows.
pub fn durability(number: i32) -> Result<Option<port::Durability>, Fault> {
    match v1::Durability::try_from(number) {
        Ok(v1::Durability::Unspecified) => Ok(None),
        Ok(v1::Durability::Os) => Ok(Some(port::Durability::Os)),
        Ok(v1::Durability::Sync) => Ok(Some(port::Durability::Sync)),
        Err(_) => Err(Fault::invalid(format!(
            "durability is {number}; use 0 (the default of the keyspace), 1 (os) or 2 (sync)"
        ))),
    }
}

/// Refuses a retry that no node could recognize. Deletes and batches skip this check, because released clients mark
/// them without an id when they ask the next node.
fn check_retry(options: &v1::WriteOptions) -> Result<(), Fault> {
    if options.retried && options.request_id.is_empty() {
        return Err(Fault::invalid(
            "retried is set without request_id, so the write could take effect twice. Nothing was written; send each \
             attempt with the same request_id",
        ));
    }
    Ok(())
}

/// Returns a write's TTL, unless it also has an expiry time, or that time had passed when the write began.
fn ttl_ms(ttl_ms: Option<u64>, expires_ms: Option<u64>, began_ms: impl Fn() -> u64) -> Result<Option<u64>, Fault> {
    let Some(expires_ms) = expires_ms else { return Ok(ttl_ms) };
    if ttl_ms.is_some() {
        return Err(Fault::invalid("ttl_ms and expires_ms are both set; leave one of them out"));
    }
    if expires_ms > 0 && expires_ms <= began_ms() {
        let message = format!("expires_ms is {expires_ms}, which has passed; this attempt changed nothing");
        return Err(Fault::invalid(message));
    }
    Ok(None)
}

fn request_id(bytes: &[u8]) -> Result<Option<u128>, Fault> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let bytes = <[u8; 16]>::try_from(bytes)
        .map_err(|_| Fault::invalid(format!("request_id has {} bytes; it must have 16, or be empty", bytes.len())))?;
    Ok(Some(u128::from_be_bytes(bytes)))
}
