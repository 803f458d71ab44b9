//! Validates requests that delete a range of sort keys.

use super::Checker;
use super::list::limit_of;
use bytes::Bytes;
use mks_format::fault::Fault;
use mks_logic::model::kind::{Feature, KeyspaceKind};
use mks_logic::protocol::operation::{Operation, OperationKind};
use mks_logic::protocol::page::Show;
use mks_logic::protocol::request::Request;
use mks_proto::v1;

/// The maximum number of keys that one range delete request removes if the client sets no limit.
const LIMIT_DEFAULT: u32 = 500;

impl Checker<'_> {
    /// Validates and authorizes a range delete. Returns a request that lists the next page of keys, and whether
    /// deleting them needs causal contexts.
    pub(crate) fn delete_range(self, request: v1::DeleteRangeRequest) -> Result<(Request, bool), Fault> {
        let (_, keyspace) = self.key(OperationKind::Delete, request.key.clone())?;
        self.key(OperationKind::Range, request.key.clone())?;
        check_selection(&request)?;
        let v1::DeleteRangeRequest { key, prefix, start, end, limit, next, r, options, all: _ } = request;
        let options = options.unwrap_or_default();
        if !options.request_id.is_empty() || !options.context.is_empty() {
            return Err(Fault::invalid(
                "a range delete takes no request id and no context, because it lists its keys itself. Nothing was \
                 deleted; leave them out",
            ));
        }
        let deadline_ms = options.deadline_ms;
        let node_confirms = options.node_confirms;
        let (session, region) = (options.session.clone(), options.region.clone());
        let read =
            v1::ReadOptions { r, deadline_ms, node_confirms, session, region, required_level: options.required_level };
        // Reject wrong write options even if the range has no keys.
        self.preview().delete(v1::DeleteRequest { key: key.clone(), options: Some(options) })?;
        let batch_max = u32::try_from(self.limits.batch_items_max).unwrap_or(u32::MAX);
        let mut listing = self.range(v1::RangeRequest {
            key,
            filter: None,
            prefix: prefix.unwrap_or_default(),
            start,
            end,
            reverse: false,
            limit: Some(limit_of(limit.or(Some(LIMIT_DEFAULT)))?.min(batch_max)),
            show: v1::Show::Keys.into(),
            next,
            options: Some(read),
        })?;
        if let (Operation::List(page), KeyspaceKind::ErasingResolver) = (&mut listing.operation, keyspace.kind()) {
            page.show = Show::Deletable;
        }
        Ok((listing, keyspace.kind().has(Feature::Context)))
    }
}

/// Guards against deleting too many keys by accident. A range delete must set either `all` or non-empty bounds.
fn check_selection(request: &v1::DeleteRangeRequest) -> Result<(), Fault> {
    let bounds = [("prefix", &request.prefix), ("start", &request.start), ("end", &request.end)];
    if let Some((name, _)) = bounds.iter().find(|(_, bound)| bound.as_ref().is_some_and(Bytes::is_empty)) {
        return Err(Fault::invalid(format!(
            "{name} is empty. Nothing was deleted; give it a value, or set `all` to delete all sort keys"
        )));
    }
    if request.all == bounds.iter().any(|(_, bound)| bound.is_some()) {
        return Err(Fault::invalid(
            "a range delete needs either `all`, or at least one of prefix, start and end. Nothing was deleted",
        ));
    }
    Ok(())
}
