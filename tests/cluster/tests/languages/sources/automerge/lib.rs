//! Automerge documents as a data type, for a test. An operation is one change.

use automerge::{AutoSerde, Automerge};
use mks_guest_sdk::codec::Reader;
use mks_guest_sdk::data_type::Context;
use mks_guest_sdk::raw_data_type::{RawDataType, Updated};
use std::collections::BTreeSet;

/// The magic number, checksum and type before the length of each chunk of a saved document.
const CHUNK_HEADER_BYTES: usize = 9;

/// Loads documents and changes. Automerge accepts a change that waits for another only after a document.
fn load(parts: &[&[u8]]) -> Result<Automerge, String> {
    Automerge::load(&[Automerge::new().save(), parts.concat()].concat()).map_err(|error| error.to_string())
}

pub struct Plugin;

impl RawDataType for Plugin {
    const NAME: &'static str = "automerge";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");

    fn update(_: &Context, state: Option<&[u8]>, op: &[u8]) -> Result<Updated, String> {
        Ok(Updated::silent(load(&[state.unwrap_or_default(), op])?.save()))
    }

    fn merge(states: &[&[u8]]) -> Result<Vec<u8>, String> {
        Ok(load(states)?.save())
    }

    fn query(state: &[u8], _: &[u8]) -> Result<Vec<u8>, String> {
        serde_json::to_vec(&AutoSerde::from(&load(&[state])?)).map_err(|error| error.to_string())
    }

    fn validate(state: &[u8]) -> Result<(), String> {
        load(&[state]).map(drop)
    }

    /// The heads, and the changes that wait for another. Those are the chunks after the first.
    fn meaning(state: &[u8]) -> Result<Vec<u8>, String> {
        let mut reader = Reader::new(state);
        let mut chunks = Vec::new();
        while !reader.is_at_end() {
            reader.raw(CHUNK_HEADER_BYTES)?;
            chunks.push(reader.bytes()?);
        }
        let waiting: BTreeSet<_> = chunks.iter().skip(1).collect();
        Ok(format!("{:?} {waiting:?}", load(&[state])?.get_heads()).into_bytes())
    }
}

mks_guest_sdk::export_raw_data_type!(Plugin);
