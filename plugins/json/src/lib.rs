//! JSON documents that clients change with merge patches (RFC 7396), and query with JSON pointers (RFC 6901).
//!
//! A document is what its patches give when they are applied in the order of their timestamps. Replicas reach that
//! result from states alone. `docs/design/json.md` explains how.

mod text;
mod field;
mod document;
mod encoding;

use field::Nulls;
use mks_guest_sdk::Random;
use mks_guest_sdk::data_type::{Change, Context, DataType, Documents, Removals, Trimming};

pub use document::Document;
pub use text::DEPTH_MAX;

const REMEDY: &str = r#"Send a merge patch such as {"state":"open"}, or `replace DOCUMENT`"#;

/// The `json` data type.
#[derive(Debug)]
pub struct Json;

impl DataType for Json {
    const NAME: &'static str = "json";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    type State = Document;
    // The law check in the tests covers the encoding.
    const READS_BACK: bool = false;

    fn update(context: &Context, state: &Document, op: &[u8]) -> Result<Change<Document>, String> {
        let op = std::str::from_utf8(op).map_err(|_| "JSON must be text in UTF-8; save the file in that encoding")?;
        let (json, nulls) = op.strip_prefix("replace").map_or((op, Nulls::Remove), |json| (json, Nulls::Keep));
        let json = text::minified(json, REMEDY)?;
        // RFC 7396 lets any other patch replace the document. So a JSON Patch would, or a patch that is encoded twice.
        if matches!(nulls, Nulls::Remove) && !json.starts_with('{') {
            return Err(format!("a patch must be an object, and no JSON Patch (RFC 6902) or other value. {REMEDY}"));
        }
        // A delta could not say which writes it overrides, so the new state takes its place.
        let mut document = state.clone();
        document.change(context, &json, nulls)?;
        Ok(Change::silent(document))
    }

    fn query(state: &Document, question: &[u8]) -> Result<Vec<u8>, String> {
        let pointer = std::str::from_utf8(question).map_err(|_| "a JSON pointer must be text in UTF-8")?;
        Ok(text::at_pointer(&state.to_json(), pointer)?.unwrap_or("null").into())
    }

    fn sample(seed: u64) -> Option<Vec<u8>> {
        let mut random = Random::new(seed);
        let replaces = random.one_in(12);
        let json = sample_value(&mut random, 0);
        let word = if replaces || !json.starts_with('{') { "replace " } else { "" };
        Some(format!("{word}{json}").into_bytes())
    }
}

impl Trimming for Json {
    fn drop_before(state: &mut Document, cutoff: u64) {
        state.root.drop_before(cutoff);
    }
}

impl Removals for Json {
    fn expire(state: Document, _: u64) -> Document {
        state.expire()
    }

    fn restate(state: Document, context: &Context) -> Result<Document, String> {
        state.restate(context)
    }

    fn forget(state: &mut Document, stable: u64) {
        state.forget(stable);
    }
}

impl Documents for Json {
    fn replacement(value: &[u8]) -> Result<Vec<u8>, String> {
        let json =
            std::str::from_utf8(value).map_err(|_| "JSON must be text in UTF-8; save the file in that encoding")?;
        Ok(format!("replace {}", text::minified(json, "The value of a put must be a JSON document")?).into())
    }
}

/// Returns JSON with few different names, so that patches often meet.
fn sample_value(random: &mut Random, depth: u64) -> String {
    if random.below(12) > 4 * depth {
        let mut names = Vec::new();
        for name in ["a", "b", "c"] {
            if random.one_in(2) {
                names.push(name);
            }
        }
        let members = names.iter().map(|name| format!("\"{name}\":{}", sample_value(random, depth + 1)));
        return format!("{{{}}}", members.collect::<Vec<_>>().join(","));
    }
    ["null", "null", "1", "2", "\"text\"", "[null,{\"a\":null}]"][random.below(6) as usize].into()
}

mks_guest_sdk::export_data_type!(Json);
mks_guest_sdk::export_trimming!(Json);
mks_guest_sdk::export_removals!(Json);
mks_guest_sdk::export_documents!(Json);
