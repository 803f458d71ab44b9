//! Reads JSON without converting its values, for the plugins `highest-field`, `json-schema` and `json-select`.
//!
//! `serde_json::Value` rounds long numbers and hides repeated names. Its feature `arbitrary_precision` would apply to
//! all crates of a build. So `serde_json` only checks the syntax, and a [`Document`] is a flat index into the text.

mod number;
mod string;
mod document;
mod order;
mod pointer;

pub use document::{Document, Kind, Position, Value, without_mark};
pub use number::{Divisor, Number};
pub use order::{Set, first_repeated};
pub use pointer::{Pointer, escape_name};
