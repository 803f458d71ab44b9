//! Detects components that are too large for nodes below feature level 7.

use crate::options::SMALL_COMPONENT_BYTES_MAX;
use wasmparser::{MemoryType, Parser, Payload, Table};

const TABLE_ELEMENTS_MAX: u64 = 10_000;
/// 16 MiB, in pages of 64 KiB.
const MEMORY_PAGES_MAX: u64 = 256;

/// Says what a component has that earlier releases can't load, such as "more than 4 MiB". It does not validate.
#[must_use]
pub fn beyond_earlier_limits(component: &[u8]) -> Option<&'static str> {
    if component.len() > SMALL_COMPONENT_BYTES_MAX {
        return Some("more than 4 MiB");
    }
    Parser::new(0).parse_all(component).map_while(Result::ok).find_map(|payload| match payload {
        Payload::TableSection(tables) => {
            let is_large = |table: Table<'_>| table.ty.initial > TABLE_ELEMENTS_MAX;
            tables.into_iter().map_while(Result::ok).any(is_large).then_some("more than 10,000 entries in a table")
        }
        Payload::MemorySection(memories) => {
            let is_large = |memory: MemoryType| memory.initial > MEMORY_PAGES_MAX;
            memories.into_iter().map_while(Result::ok).any(is_large).then_some("more than 16 MiB of initial memory")
        }
        _ => None,
    })
}
