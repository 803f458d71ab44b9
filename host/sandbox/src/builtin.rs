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

    /// What requests call a built-in filter: the hash of its name. Its results are not stored, so each node may run the
    /// build of its own release.
    pub(crate) fn filter_id(&self) -> blake3::Hash {
        blake3::hash(self.name.as_bytes())
    }
}

/// Finds a built-in resolver, data type or storage plugin by its content hash.
pub(crate) fn find(hash: blake3::Hash) -> Option<&'static Builtin> {
    let all = [RESOLVERS, MERGERS, DATA_TYPES, ADAPTERS, ENGINES];
    all.into_iter().flatten().find(|builtin| builtin.hash() == hash)
}

/// The plugins that work only with parameters.
pub(crate) fn unbound() -> impl Iterator<Item = &'static Builtin> {
    UNBOUND_RESOLVERS.iter().chain(UNBOUND_VALIDATORS)
}

/// Whether this is the name of a built-in validator or filter.
pub(crate) fn is_inspector(name: &str) -> bool {
    FILTERS.iter().chain(UNBOUND_VALIDATORS).any(|builtin| builtin.name == name)
}

macro_rules! builtin {
    ($name:literal) => {
        Builtin { name: $name, bytes: include_bytes!(concat!(env!("OUT_DIR"), "/", $name, ".wasm")) }
    };
}

// `build.rs` generates one list for each kind of built-in plugin, such as `RESOLVERS` and `DATA_TYPES`.
// The default resolver and the default adapter come first in their lists.
include!(concat!(env!("OUT_DIR"), "/builtin.rs"));
