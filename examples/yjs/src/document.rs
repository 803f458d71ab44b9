//! A document of yrs that takes updates in any order.

use crate::wire::Blocks;
use serde_json::{Value, json};
use yrs::branch::BranchPtr;
use yrs::error::UpdateError;
use yrs::updates::decoder::Decode;
use yrs::updates::encoder::Encode;
use yrs::{Array, ArrayRef, Doc, GetString, Map, MapRef, Out, ReadTxn, StateVector, TextRef};
use yrs::{OffsetKind, Options, Transact, Update, WriteTxn};

/// The JSON of a document shows shared types down to this depth, which bounds the stack.
const JSON_DEPTH_MAX: usize = 64;

pub struct Document {
    doc: Doc,
    /// An update with the edits that wait for an earlier one.
    waiting: Vec<u8>,
}

impl Document {
    pub fn load(updates: &[&[u8]]) -> Result<Self, String> {
        // A node must not edit. Its cleanup of formats would depend on the order in which updates arrive.
        let options = Options { cleanup_formatting: false, offset_kind: OffsetKind::Utf16, ..Options::default() };
        let mut document = Self { doc: Doc::with_options(options), waiting: Update::EMPTY_V1.to_vec() };
        updates.iter().try_for_each(|update| document.apply(update))?;
        Ok(document)
    }

    /// Applies each client's edits up to the first missing one, as Yjs does. yrs alone would apply some later edits
    /// too, depending on the order of their arrival.
    pub fn apply(&mut self, update: &[u8]) -> Result<(), String> {
        let mut ready = blocks_of(update)?;
        let combined;
        if self.waiting != Update::EMPTY_V1 {
            combined = combine(&self.waiting, update)?;
            ready = blocks_of(&combined)?;
        }
        let mut txn = self.doc.transact_mut();
        let early = ready.split_off_early(&txn.state_vector());
        // Yjs ignores an item whose parent is no shared type. An error here would refuse the update that brings the
        // parent, if the bad item came first.
        while let Err(UpdateError::InvalidParent(parent, _)) = txn.apply_update(decode(&ready.encode())?) {
            ready.discard_children(parent);
        }
        let blocked = txn.prune_pending().unwrap_or_default();
        self.waiting = combine(&blocked.encode_v1(), &early.encode())?;
        Ok(())
    }

    /// Returns one update with all edits. It lacks deleted content.
    pub fn save(&self) -> Result<Vec<u8>, String> {
        let applied = self.doc.transact().encode_state_as_update_v1(&StateVector::default());
        combine(&applied, &self.waiting)
    }

    /// Returns the ids of all known and all deleted items, and the content.
    pub fn meaning(&self) -> Result<String, String> {
        let all = decode(&self.save()?)?;
        Ok(format!("known {}, deleted {}, content {}", all.insertions(true), all.delete_set(), self.json()))
    }

    /// Returns the content of each root type that is not empty, without the formats of texts.
    pub fn json(&self) -> Value {
        let txn = self.doc.transact();
        let roots = txn.root_refs().map(|(name, root)| (name, to_json(&txn, &root, 0)));
        roots.filter(|(_, content)| *content != json!([])).collect()
    }
}

fn blocks_of(update: &[u8]) -> Result<Blocks<'_>, String> {
    Blocks::read(update).map_err(invalid)
}

fn decode(update: &[u8]) -> Result<Update, String> {
    Update::decode_v1(update).map_err(invalid)
}

fn combine(first: &[u8], second: &[u8]) -> Result<Vec<u8>, String> {
    match second {
        Update::EMPTY_V1 => Ok(first.to_vec()),
        _ => yrs::merge_updates_v1([first, second]).map_err(invalid),
    }
}

fn invalid(reason: impl std::fmt::Display) -> String {
    format!("not a Yjs update in the encoding V1: {reason}")
}

fn to_json(txn: &impl ReadTxn, value: &Out, depth: usize) -> Value {
    let branch = match (value, value.try_branch()) {
        (Out::Any(any), _) => return json!(any),
        (Out::YDoc(doc), _) => return json!({ "guid": *doc.guid() }),
        (_, Some(branch)) if depth < JSON_DEPTH_MAX => BranchPtr::from(branch),
        _ => return json!("..."),
    };
    let map = MapRef::from(branch);
    let text = TextRef::from(branch).get_string(txn);
    let fields = || map.iter(txn).map(|(key, field)| (key, to_json(txn, &field, depth + 1))).collect::<Value>();
    let items = || ArrayRef::from(branch).iter(txn).map(|item| to_json(txn, &item, depth + 1)).collect::<Value>();
    match value {
        Out::YText(_) | Out::YXmlText(_) => json!(text),
        Out::YMap(_) => fields(),
        Out::YXmlElement(element) => json!({ "tag": **element.tag(), "attributes": fields(), "children": items() }),
        // Updates don't name the type of a root, so its content decides.
        _ if !text.is_empty() => json!(text),
        _ if map.len(txn) > 0 => fields(),
        _ => items(),
    }
}
