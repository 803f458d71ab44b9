//! The formats that clients and operators see: sizes, paths, errors, warnings, signed tokens and JSON items.

#![warn(clippy::disallowed_methods, clippy::print_stderr, clippy::print_stdout)]

pub mod size;
pub mod path;
pub mod text;
pub mod keys;
pub mod version;
pub mod fault;
pub mod warning;
pub mod cursor;
pub mod token;
pub mod json;
pub mod items;
pub mod input;
pub mod pack;
pub mod keyspace;
pub mod filter;
