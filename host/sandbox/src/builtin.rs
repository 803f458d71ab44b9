//! The built-in plugins, which `build.rs` compiles and this module embeds in the binary.

/// A plugin that is embedded in this binary.
#[derive(Clone, Copy)]
pub(crate) struct Builtin {
    /// The plugin's name, as used in config files and returned by the plugin's `describe` function.
    pub(crate) name: &'static str,
    pub(crate) bytes: &'static [u8],
}

impl Builtin {
    /// The BLAKE3 hash of the component.
    pub(crate) fn hash(&self) -> blake3::Hash {
        blake3::hash(self.bytes)
    }
}

/// Finds a built-in plugin of any kind by its content hash.
pub(crate) fn find(hash: blake3::Hash) -> Option<&'static Builtin> {
    let all = [RESOLVERS, MERGERS, DATA_TYPES, ADAPTERS, ENGINES];
    all.into_iter().flatten().find(|builtin| builtin.hash() == hash)
}

macro_rules! builtin {
    ($name:literal) => {
        Builtin { name: $name, bytes: include_bytes!(concat!(env!("OUT_DIR"), "/", $name, ".wasm")) }
    };
}

// `build.rs` generates the lists of built-in plugins: `RESOLVERS`, `MERGERS`, `ADAPTERS`, `ENGINES` and `DATA_TYPES`.
// The default resolver and the default adapter come first in their lists.
include!(concat!(env!("OUT_DIR"), "/builtin.rs"));
