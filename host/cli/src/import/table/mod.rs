//! Reads CSV and similar tables.

mod escapes;
pub(super) mod head;
mod titles;
mod columns;
pub(super) mod rows;
