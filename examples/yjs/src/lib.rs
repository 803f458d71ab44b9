//! Yjs documents as a data type. Operations and states are Yjs updates in the default encoding (V1).

mod wire;

mod document;

use document::Document;
use mks_guest_sdk::data_type::Context;
use mks_guest_sdk::raw_data_type::{RawDataType, Updated};

#[derive(Debug)]
pub struct Yjs;

impl RawDataType for Yjs {
    const NAME: &'static str = "yjs";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");

    fn update(_: &Context, state: Option<&[u8]>, op: &[u8]) -> Result<Updated, String> {
        let mut document = Document::load(state.as_slice())?;
        document.apply(op)?;
        document.save().map(Updated::silent)
    }

    fn merge(states: &[&[u8]]) -> Result<Vec<u8>, String> {
        Document::load(states)?.save()
    }

    fn query(state: &[u8], question: &[u8]) -> Result<Vec<u8>, String> {
        if let Some(vector) = question.strip_prefix(b"since ") {
            wire::check_state_vector(vector).map_err(|reason| format!("not a Yjs state vector: {reason}"))?;
            return yrs::diff_updates_v1(state, vector).map_err(|error| error.to_string());
        }
        match question {
            b"" => Ok(Document::load(&[state])?.json().to_string().into_bytes()),
            b"update" => Ok(state.to_vec()),
            _ => Err("ask nothing, for JSON, or `update`, or `since STATE_VECTOR`".into()),
        }
    }

    fn validate(state: &[u8]) -> Result<(), String> {
        Document::load(&[state]).map(drop)
    }

    fn meaning(state: &[u8]) -> Result<Vec<u8>, String> {
        Document::load(&[state])?.meaning().map(String::into_bytes)
    }
}

mks_guest_sdk::export_raw_data_type!(Yjs);
