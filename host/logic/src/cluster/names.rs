//! Validates the names of keyspaces, resolvers and plugins.

use super::{NAME_BYTES_MAX, Refusal};
use crate::port::ResolverHash;
use alloc::format;
use alloc::string::String;

/// Maximum length of a plugin's version, in bytes.
pub const VERSION_BYTES_MAX: usize = 32;
/// The character that separates a plugin's name from its version. Names of built-in resolvers don't contain it.
pub(super) const AT: char = '@';

/// Checks that a name is safe in commands and paths. It must have 1 to [`NAME_BYTES_MAX`] characters from `a-z 0-9 . _
/// -`, and no leading dot.
///
/// # Errors
/// [`Refusal::Invalid`], which calls the name that of a `what`.
pub fn check_name(what: &str, name: &str) -> Result<(), Refusal> {
    let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'.' | b'_' | b'-');
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.starts_with('.') || !name.bytes().all(allowed) {
        return Err(Refusal::Invalid(format!(
            "a {what} can't be named {name:?}: use 1 to {NAME_BYTES_MAX} of a-z, 0-9, '.', '_' and '-', not a dot first"
        )));
    }
    Ok(())
}

pub(super) fn full_name(name: &str, version: &str) -> String {
    format!("{name}{AT}{version}")
}

/// The version of a plugin that has parameters: the one that it declares, and the first digits of its hash.
#[must_use]
pub fn bound_version(declared: &str, ResolverHash([a, b, c, d, ..]): ResolverHash) -> String {
    format!("{declared}+{:08x}", u32::from_be_bytes([a, b, c, d]))
}

/// Validates the name of a resolver: a built-in name, or `name@version`.
pub(super) fn check_resolver_name(name: &str) -> Result<(), Refusal> {
    match name.split_once(AT) {
        None => check_name("resolver", name),
        Some((name, version)) => check_name("plugin", name).and_then(|()| check_version(version)),
    }
}

pub(super) fn check_version(version: &str) -> Result<(), Refusal> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-' | b'+');
    if version.is_empty() || version.len() > VERSION_BYTES_MAX || !version.bytes().all(allowed) {
        return Err(Refusal::Invalid(format!(
            "a plugin can't have version {version:?}: use 1 to {VERSION_BYTES_MAX} letters, digits, '.', '_', '-' \
             and '+'"
        )));
    }
    Ok(())
}
