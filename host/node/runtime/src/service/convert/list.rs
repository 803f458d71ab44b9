//! Converts pages of keys and of changes into protobuf responses.

use super::{answer_of, get_response};
use crate::service::handle::Handle;
use crate::service::stream::watch::Notice;
use bytes::Bytes;
use mks_format::fault::Fault;
use mks_format::token::TokenSigner;
use mks_logic::protocol::answer::{Answer, Reply};
use mks_logic::protocol::page::Listed;
use mks_proto::v1::{Change, Item, RangeResponse, WatchResponse};

/// Builds the response to a range request.
///
/// # Errors
/// If the reply is an error.
pub fn ranged(handle: &Handle, reply: Reply, signer: &TokenSigner) -> Result<RangeResponse, Fault> {
    match answer_of(handle, reply)? {
        Answer::Listed { found, count, rest, .. } => Ok(response(found, count, rest.as_ref(), signer)),
        _ => Err(Fault::wrong_answer()),
    }
}

pub(super) fn response(found: Vec<Listed>, count: u64, rest: Option<&Bytes>, signer: &TokenSigner) -> RangeResponse {
    let next = signer.next_page_token(rest);
    RangeResponse { items: items(found, signer), count, next, filter_applied: signer.is_filtered() }
}

/// Converts the keys of a page into protobuf items.
#[must_use]
pub fn items(found: Vec<Listed>, signer: &TokenSigner) -> Vec<Item> {
    found.into_iter().map(|listed| item(listed, signer)).collect()
}

fn item(Listed { key, versions, context, value_bytes, .. }: Listed, signer: &TokenSigner) -> Item {
    let context = signer.sign_item(&key, context.as_ref());
    let record = get_response(versions, context).ok();
    Item { partition_key: key.partition_key, sort_key: key.sort_key, record, value_bytes }
}

/// Builds one response of a watch stream.
#[must_use]
pub fn watched(Notice { partition, changes, signer, token, reset, live, .. }: Notice) -> WatchResponse {
    let change = |mut listed: Listed| {
        let written = listed.versions.iter().map(|version| version.written.0).max().unwrap_or(0);
        listed.versions.retain(|version| !version.is_tombstone());
        Change {
            deleted: listed.versions.is_empty(),
            excluded: listed.is_excluded,
            written,
            item: Some(item(listed, &signer)),
        }
    };
    WatchResponse {
        partition: partition.0.into(),
        changes: changes.into_iter().map(change).collect(),
        token,
        reset,
        live,
        filter_applied: signer.is_filtered(),
    }
}
