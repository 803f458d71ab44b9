//! Converts pages of keys and of changes into protobuf responses.

use super::get_response;
use crate::format::fault::Fault;
use crate::format::token::Seals;
use crate::service::watch::Notice;
use bytes::Bytes;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::page::Listed;
use mks_proto::v1::{Change, Item, RangeResponse, WatchResponse};

/// Builds the response to a range request.
///
/// # Errors
/// If the reply is an error.
pub fn ranged(reply: Reply, seals: &Seals) -> Result<RangeResponse, Fault> {
    match reply? {
        Answer::Listed { found, count, rest, .. } => Ok(response(found, count, rest.as_ref(), seals)),
        _ => Err(Fault::wrong_answer()),
    }
}

pub(super) fn response(found: Vec<Listed>, count: u64, rest: Option<&Bytes>, seals: &Seals) -> RangeResponse {
    RangeResponse { items: items(found, seals), count, next: seals.seal_next(rest) }
}

/// Converts the keys of a page into protobuf items.
#[must_use]
pub fn items(found: Vec<Listed>, seals: &Seals) -> Vec<Item> {
    found.into_iter().map(|listed| item(listed, seals)).collect()
}

fn item(Listed { key, versions, context, value_bytes }: Listed, seals: &Seals) -> Item {
    let context = seals.seal_item(&key, context.as_ref());
    let record = get_response(versions, context).ok();
    Item { partition_key: key.partition_key, sort_key: key.sort_key, record, value_bytes }
}

/// Builds one response of a watch stream.
#[must_use]
pub fn watched(Notice { partition, changes, seals, token, reset, live, .. }: Notice) -> WatchResponse {
    let change = |mut listed: Listed| {
        let written = listed.versions.iter().map(|version| version.written.0).max().unwrap_or(0);
        listed.versions.retain(|version| !version.is_tombstone());
        Change { deleted: listed.versions.is_empty(), written, item: Some(item(listed, &seals)) }
    };
    WatchResponse {
        partition: partition.0.into(),
        changes: changes.into_iter().map(change).collect(),
        token,
        reset,
        live,
    }
}
