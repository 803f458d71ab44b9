//! Validates writes that change or keep the lifetime of a value.

use super::condition::condition;
use super::{Checker, check_retry};
use mks_format::fault::{Fault, Reason};
use mks_logic::protocol::operation::{Operation, OperationKind};
use mks_logic::protocol::request::Request;
use mks_proto::v1;

impl Checker<'_> {
    /// Validates and authorizes a touch.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn touch(self, request: v1::TouchRequest) -> Result<Request, Fault> {
        let (key, keyspace) = self.key(OperationKind::Touch, request.key)?;
        let condition = condition(request.condition, keyspace)?;
        let options = request.options.unwrap_or_default();
        if !options.context.is_empty() {
            return Err(Fault::new(Reason::BadContext, "a touch takes no context; leave it out"));
        }
        check_retry(&options)?;
        Ok(Request { condition, ..self.write(Operation::Touch { key }, options, &[keyspace])? })
    }

    /// Validates and authorizes a put that keeps the lifetime.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn put_keeping_ttl(self, request: v1::PutKeepingTtlRequest) -> Result<Request, Fault> {
        let put = request.put.ok_or_else(|| Fault::invalid("the field `put` is missing; set it to the write"))?;
        Ok(Request { keeps_ttl: true, ..self.put_when(put, request.condition)? })
    }

    /// Validates and authorizes an operation of a data type that keeps the lifetime.
    ///
    /// # Errors
    /// Fails if the request is invalid or not permitted.
    pub fn apply_keeping_ttl(self, request: v1::ApplyKeepingTtlRequest) -> Result<Request, Fault> {
        Ok(Request { keeps_ttl: true, ..self.apply_when(request.apply, request.condition, request.question)? })
    }
}
