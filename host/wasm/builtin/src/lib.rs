//! The built-in plugins, which `build.rs` compiles and this crate embeds.
//!
//! Only the binary and tests depend on this crate. All other crates get [`BUILTINS`] as an argument, so they neither
//! wait for the plugins nor compile again when one changes.

use mks_sandbox::{Builtin, Builtins};

macro_rules! builtin {
    ($name:literal) => {
        Builtin { name: $name, bytes: include_bytes!(concat!(env!("OUT_DIR"), "/", $name, ".wasm")) }
    };
}

/// All plugins of this binary.
pub static BUILTINS: Builtins = include!(concat!(env!("OUT_DIR"), "/builtins.rs"));

/// The component of the built-in plugin `name`.
///
/// # Panics
/// If there is no such plugin.
#[must_use]
pub fn component(name: &str) -> &'static [u8] {
    BUILTINS.all().find(|builtin| builtin.name == name).unwrap_or_else(|| panic!("{name} is not built in")).bytes
}
