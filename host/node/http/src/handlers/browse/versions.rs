//! Compares what the owners of a partition key store.

use super::reader::{DEADLINE_MS, Page, Reader, is_about_owners};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use mks_format::fault::{Fault, Reason};
use mks_format::items::put;
use mks_logic::model::id::NodeId;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::page::{Listed, Listing, Show};
use serde_json::{Map, Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// One page of sort keys, with the versions of each on all owners.
pub(super) struct Comparison {
    pub(super) owners: Vec<Value>,
    pub(super) items: Vec<Value>,
    /// The boundary at which the next page begins.
    pub(super) rest: Option<Bytes>,
}

pub(super) async fn compare(reader: &Reader<'_>, listing: &Listing) -> Result<Comparison, Fault> {
    let span = &listing.span;
    let nodes = reader.owners(span);
    let answers = try_join_all(nodes.iter().map(|node| ask(reader, listing, *node))).await?;
    // The pages may end at different keys. Beyond the first end, a key would seem to be missing on that owner.
    let rest = answers.iter().flatten().fold(None, |nearest, page| span.nearest(nearest, page.rest.clone()));
    let covered = rest.as_ref().map_or_else(|| span.clone(), |rest| span.split(rest).0);
    let mut by_sort_key: BTreeMap<&[u8], Vec<(NodeId, &Listed)>> = BTreeMap::new();
    let mut owners = Vec::new();
    for (node, answer) in nodes.iter().zip(&answers) {
        owners.push(json!({ "node": node.0.to_string(), "failure": answer.as_ref().err() }));
        for listed in answer.iter().flat_map(|page| &page.found) {
            if covered.contains(&listed.key.engine_key(reader.state.partition_bits)) {
                by_sort_key.entry(&listed.key.sort_key).or_default().push((*node, listed));
            }
        }
    }
    let items = join_all(by_sort_key.values().map(|copies| item(reader, copies))).await;
    Ok(Comparison { owners, items, rest })
}

/// The page of one owner, or why it gave none.
async fn ask(reader: &Reader<'_>, listing: &Listing, owner: NodeId) -> Result<Result<Page, String>, Fault> {
    if !reader.reaches(owner) {
        return Ok(Err("not reachable".to_owned()));
    }
    match reader.page(Listing { show: Show::Stored { owner: Some(owner) }, ..listing.clone() }).await {
        Err(fault) if fault.reason == Reason::Timeout => Ok(Err(format!("no answer within {} s", DEADLINE_MS / 1_000))),
        Err(fault) if is_about_owners(&fault) => Ok(Err(fault.message)),
        page => page.map(Ok),
    }
}

/// When a client wrote a version. Paxos may store the same revision again under a later timestamp.
fn written(version: &Version) -> Hlc {
    version.revision().unwrap_or(version.written)
}

/// Describes one sort key from the `copies` of the owners that have it. Each version appears once, the latest first.
async fn item(reader: &Reader<'_>, copies: &[(NodeId, &Listed)]) -> Value {
    let mut distinct = BTreeMap::new();
    let mut needs_plugin = false;
    for (node, listed) in copies {
        let alive = reader.alive(&listed.versions);
        needs_plugin |= reader.needs_plugin(alive.len());
        // Beside a value, the marker of erasing deletes would look like a delete.
        for version in listed.versions.iter().filter(|version| alive.is_empty() || !Version::is_marker(version.dot)) {
            let identity = (Reverse(written(version)), version.dot, version.digest, version.expires_ms);
            let is_alive = alive.iter().any(|other| other.dot == version.dot);
            let (_, holders) = distinct
                .entry(identity)
                .or_insert_with(|| (describe(reader, version, state(reader, version, is_alive, copies)), Vec::new()));
            holders.push(node.0.to_string());
        }
    }
    let versions = distinct.into_values().map(|(mut version, holders)| {
        version.insert("owners".into(), holders.into());
        Value::Object(version)
    });
    let key = &copies[0].1.key;
    let mut item = Map::from_iter([("versions".to_owned(), versions.collect())]);
    put(&mut item, "sort", &key.sort_key);
    if needs_plugin {
        match reader.computed(key).await {
            Ok(Some(value)) => put(&mut item, "value", &value),
            Ok(None) => {}
            Err(fault) => put(&mut item, "failure", fault.message.as_bytes()),
        }
    }
    item.into()
}

fn state(reader: &Reader<'_>, version: &Version, is_alive: bool, copies: &[(NodeId, &Listed)]) -> &'static str {
    let has_replaced = |(_, listed): &(NodeId, &Listed)| {
        if reader.latest_wins {
            return listed.versions.iter().any(|other| written(other) > written(version));
        }
        listed.context.as_ref().is_some_and(|context| context.covers(version.dot))
            && listed.versions.iter().all(|other| other.dot != version.dot)
    };
    match is_alive {
        true if copies.iter().any(has_replaced) => "replaced",
        true => "live",
        false if version.is_expired(reader.now_ms) => "expired",
        false => "deleted",
    }
}

fn describe(reader: &Reader<'_>, version: &Version, state: &str) -> Map<String, Value> {
    let mut object = Map::new();
    object.insert("state".into(), state.into());
    object.insert("written".into(), written(version).0.to_string().into());
    object.insert("expires_ms".into(), version.expires_ms.into());
    object.insert("value_bytes".into(), version.value_bytes().into());
    if let Some(revision) = version.revision() {
        object.insert("revision".into(), revision.0.to_string().into());
    }
    // No reader may get an expired value, and only its plugin understands the state of a data type.
    if let Some(value) = &version.value
        && !version.is_expired(reader.now_ms)
        && !reader.policy.kind.has_data_type()
    {
        put(&mut object, "value", value);
    }
    object
}
