//! What the sandbox tells about parameters, and about plugins that need them.

use super::{ALLOWED, Sandbox};
use crate::error::SandboxError;
use crate::loader::parameters::Parameters;
use crate::runtime::bindings::datatype::crdt;
use crate::runtime::bindings::inspector::inspect;
use crate::runtime::bindings::resolver::{resolve, siblings};
use crate::runtime::engine::{Deadline, HostState};
use mks_logic::port::{ResolverHash, Role};
use std::sync::Arc;
use wasmtime::component::HasSelf;

impl Sandbox {
    /// The parameters of an installed plugin.
    #[must_use]
    pub fn parameters(&self, hash: ResolverHash) -> Parameters {
        self.loader.parameters(&hash.0.into())
    }

    /// What an installed plugin has printed while it checked its parameters.
    #[must_use]
    pub fn remarks(&self, hash: ResolverHash) -> Vec<String> {
        self.activity(hash).map(|activity| activity.remarks()).unwrap_or_default()
    }

    /// Whether a component imports parameters.
    ///
    /// # Errors
    /// As for [`Self::imports`].
    pub fn reads_parameters(&self, source: &str, bytes: &[u8]) -> Result<bool, SandboxError> {
        Ok(self.loader.reads_parameters(&self.loader.load(source, bytes, ALLOWED)?))
    }

    /// Returns the role, name and version of a resolver, a data type or an inspector, without letting it check its
    /// parameters. All resolvers get [`Role::Resolver`].
    ///
    /// # Errors
    /// Fails if the component is no such plugin, or its `describe` fails.
    pub fn identify(&self, source: &str, bytes: &[u8]) -> Result<(Role, String, String), SandboxError> {
        let loaded = self.loader.load(source, bytes, ALLOWED)?;
        let describe = || -> wasmtime::Result<_> {
            let mut linker = self.loader.configured_linker(&loaded, &Arc::default());
            siblings::add_to_linker::<HostState, HasSelf<HostState>>(&mut linker, |state| state)?;
            let component = linker.instantiate_pre(&loaded.component)?;
            let mut store = self.engine.store(Deadline::LOADING);
            let exports = component.instantiate(&mut store)?;
            if let Ok(indices) = crdt::GuestIndices::new(&component) {
                let info = indices.load(&mut store, &exports)?.call_describe(&mut store)?;
                return Ok((Role::DataType, info.name, info.version));
            }
            if let Ok(indices) = inspect::GuestIndices::new(&component) {
                let info = indices.load(&mut store, &exports)?.call_describe(&mut store)?;
                return Ok((Role::Inspector, info.name, info.version));
            }
            let info = resolve::GuestIndices::new(&component)?.load(&mut store, &exports)?.call_describe(&mut store)?;
            Ok((Role::Resolver, info.name, info.version))
        };
        describe().map_err(|error| self.engine.start_error(Deadline::LOADING, &error).at_load(source))
    }
}
