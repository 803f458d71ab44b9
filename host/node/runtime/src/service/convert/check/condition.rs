//! Validates conditional writes.

use super::Checker;
use crate::service::disclosure::Disclosure;
use mks_format::fault::Fault;
use mks_logic::cluster::access::Right;
use mks_logic::cluster::{FILL_LEVEL, Keyspace};
use mks_logic::model::id::Key;
use mks_logic::model::kind::Feature;
use mks_logic::model::time::Hlc;
use mks_logic::protocol::operation::Condition;
use mks_logic::protocol::request::Request;
use mks_proto::v1::{self, condition::When};

impl Checker<'_> {
    /// Validates and authorizes a put with a condition.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn put_if(self, request: v1::PutIfRequest) -> Result<Request, Fault> {
        let put = request.put.ok_or_else(|| Fault::invalid("the field `put` is missing; set it to the write"))?;
        self.put_when(put, Some(request.condition.unwrap_or_default()))
    }

    /// Validates and authorizes a delete with a condition.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn delete_if(self, request: v1::DeleteIfRequest) -> Result<Request, Fault> {
        let missing = || Fault::invalid("the field `delete` is missing; set it to the write");
        self.delete_when(request.delete.ok_or_else(missing)?, Some(request.condition.unwrap_or_default()))
    }

    /// Validates and authorizes an operation of a data type with a condition.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn apply_if(self, request: v1::ApplyIfRequest) -> Result<Request, Fault> {
        self.apply_when(request.apply, Some(request.condition.unwrap_or_default()), request.question)
    }

    /// Validates and authorizes a state of a data type that must replace no value.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn put_state_if_absent(self, mut request: v1::PutStateRequest) -> Result<Request, Fault> {
        let options = request.options.get_or_insert_default();
        options.required_level = options.required_level.max(FILL_LEVEL);
        Ok(Request { condition: Some(Condition::Absent), ..self.put_state(request)? })
    }

    /// Validates and authorizes a batch whose items may have conditions.
    ///
    /// # Errors
    /// Rejects the whole batch if the batch or any item is invalid or not permitted.
    pub fn batch_if(self, request: v1::BatchIfRequest) -> Result<Request, Fault> {
        let items = request.items.into_iter().map(|item| (item.item.unwrap_or_default(), item.condition));
        self.batch_when(items, request.options)
    }

    /// Decides what the reply to `request` shows of stored values. The failed condition of a request without a batch
    /// returns its value only if that has at most `single_bytes_max` bytes.
    pub fn disclosure(self, request: &Request, single_bytes_max: usize) -> Disclosure {
        let keyspace = |key: &Key| self.state.keyspaces.get(&key.keyspace);
        let may_read = |key: &Key| keyspace(key).is_some_and(|found| self.may_read(found));
        let has_gets = |key: &Key| keyspace(key).is_some_and(|found| found.kind().has(Feature::Get));
        Disclosure::of(request, single_bytes_max, may_read, has_gets)
    }

    pub(super) fn may_read(self, keyspace: &Keyspace) -> bool {
        self.permit.is_none_or(|permit| !permit.enforces() || permit.shows(Right::Read, &keyspace.name))
    }
}

/// Validates the condition of a write to `keyspace`, if the write has one.
pub(super) fn condition(asked: Option<v1::Condition>, keyspace: &Keyspace) -> Result<Option<Condition>, Fault> {
    let Some(asked) = asked else { return Ok(None) };
    keyspace.require(Feature::Condition).map_err(Fault::invalid)?;
    let problem = match asked.when {
        Some(When::Absent(true)) => return Ok(Some(Condition::Absent)),
        Some(When::Present(true)) => return Ok(Some(Condition::Present)),
        Some(When::Revision(revision @ 1..)) => return Ok(Some(Condition::Revision(Hlc(revision)))),
        Some(When::Absent(false)) => "the condition `absent` is false; to require a value, set `present` to true",
        Some(When::Present(false)) => "the condition `present` is false; to require no value, set `absent` to true",
        Some(When::Revision(_)) => "no value has revision 0; to require no value, use the condition `absent`",
        None => "the condition is missing, or newer than this node; set `absent`, `present` or `revision`",
    };
    Err(Fault::invalid(problem))
}
