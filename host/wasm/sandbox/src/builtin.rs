//! The table of the plugins that a binary embeds. The crate `mks-builtin` fills it.

use mks_logic::port::{ResolverHash, Role};
use std::fmt;

/// A plugin that is embedded in the binary.
#[derive(Clone, Copy)]
pub struct Builtin {
    /// The plugin's name, as used in config files and returned by the plugin's `describe` function.
    pub name: &'static str,
    pub bytes: &'static [u8],
}

impl fmt::Debug for Builtin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl Builtin {
    /// The BLAKE3 hash of the component.
    pub(crate) fn hash(&self) -> blake3::Hash {
        blake3::hash(self.bytes)
    }
}

/// What requests call a built-in filter: the hash of its name. Its results are not stored, so each node may run the
/// build of its own release.
#[must_use]
pub fn builtin_filter_id(name: &str) -> ResolverHash {
    ResolverHash(blake3::hash(name.as_bytes()).into())
}

/// The built-in plugins, by their kinds. The default is a table without any.
#[derive(Clone, Copy, Debug, Default)]
pub struct Builtins {
    /// The resolvers that decide without reading values. The first is the default.
    pub resolvers: &'static [Builtin],
    /// The resolvers that merge siblings at read time.
    pub mergers: &'static [Builtin],
    pub data_types: &'static [Builtin],
    pub adapters: &'static [Builtin],
    pub engines: &'static [Builtin],
    pub filters: &'static [Builtin],
    /// The resolvers that work only with parameters.
    pub unbound_resolvers: &'static [Builtin],
    /// The validators that work only with parameters.
    pub unbound_validators: &'static [Builtin],
}

impl Builtins {
    /// Every built-in plugin.
    pub fn all(self) -> impl Iterator<Item = &'static Builtin> {
        self.known_by_hash().chain(self.filters).chain(self.unbound())
    }

    /// The names and content hashes of [`Self::resolvers`].
    ///
    /// A keyspace identifies its resolver by content hash. Two builds of the same source code may have different
    /// hashes.
    #[must_use]
    pub fn resolver_hashes(self) -> Vec<(&'static str, ResolverHash)> {
        self.resolvers.iter().map(|builtin| (builtin.name, ResolverHash(builtin.hash().into()))).collect()
    }

    /// The names, hashes and roles of all resolvers, data types and filters that need no parameters.
    #[must_use]
    pub fn plugins(self) -> Vec<(&'static str, ResolverHash, Role)> {
        let roles =
            [(self.resolvers, Role::Resolver), (self.mergers, Role::ReadMerger), (self.data_types, Role::DataType)];
        let hashed = with_roles(roles).map(|(builtin, role)| (builtin.name, ResolverHash(builtin.hash().into()), role));
        let filters = self.filters.iter().map(|filter| (filter.name, builtin_filter_id(filter.name), Role::Inspector));
        hashed.chain(filters).collect()
    }

    /// The names, roles and components of the plugins that work only with parameters. A cluster installs them like
    /// uploads, once their parameters are bound.
    pub fn unbound_plugins(self) -> impl Iterator<Item = (&'static str, Role, &'static [u8])> {
        let roles = [(self.unbound_resolvers, Role::WriteMerger), (self.unbound_validators, Role::Inspector)];
        with_roles(roles).map(|(builtin, role)| (builtin.name, role, builtin.bytes))
    }

    /// The bytes of the resolver, data type or storage plugin with this content hash.
    #[must_use]
    pub fn component(self, hash: ResolverHash) -> Option<&'static [u8]> {
        self.known_by_hash().find(|builtin| builtin.hash() == hash.0).map(|builtin| builtin.bytes)
    }

    fn known_by_hash(self) -> impl Iterator<Item = &'static Builtin> {
        [self.resolvers, self.mergers, self.data_types, self.adapters, self.engines].into_iter().flatten()
    }

    pub(crate) fn unbound(self) -> impl Iterator<Item = &'static Builtin> {
        self.unbound_resolvers.iter().chain(self.unbound_validators)
    }

    /// Whether this is the name of a validator or a filter.
    pub(crate) fn has_inspector(self, name: &str) -> bool {
        self.filters.iter().chain(self.unbound_validators).any(|builtin| builtin.name == name)
    }
}

fn with_roles<const N: usize>(
    lists: [(&'static [Builtin], Role); N],
) -> impl Iterator<Item = (&'static Builtin, Role)> {
    lists.into_iter().flat_map(|(list, role)| list.iter().map(move |builtin| (builtin, role)))
}
