//! Gives a plugin its parameters, and lets it refuse them.

use super::parameters::Parameters;
use super::{Interface, LoadedComponent, Loader};
use crate::error::SandboxError;
use crate::runtime::activity::Activity;
use crate::runtime::bindings::checking::configured;
use crate::runtime::engine::{Deadline, HostState, shorten};
use mks_logic::cluster::bound_version;
use mks_logic::port::ResolverHash;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use wasmtime::StoreContextMut;
use wasmtime::component::{InstancePre, Linker};

/// The import through which a plugin reads its parameters.
pub(crate) const PARAMETERS: Interface = Interface("my-key-store:parameters/parameters@0.1.0");
/// The export with which a plugin checks them.
const CONFIGURED: Interface = Interface("my-key-store:parameters/configured@0.1.0");

/// The parameters of one loaded component, and which of them it has read.
pub(crate) struct Configuration {
    pub(crate) parameters: Parameters,
    is_read: BTreeMap<String, AtomicBool>,
}

impl Configuration {
    pub(super) fn new(parameters: Parameters) -> Self {
        Self { is_read: parameters.keys().map(|name| (name.clone(), AtomicBool::new(false))).collect(), parameters }
    }

    fn read(&self, name: &str) -> Option<Vec<u8>> {
        self.is_read.get(name)?.store(true, Relaxed);
        self.parameters.get(name).map(|value| value.to_vec())
    }
}

impl LoadedComponent {
    /// The version under which the plugin is known. With parameters, it differs from the `declared` one.
    pub(crate) fn version(&self, declared: String) -> String {
        let is_bound = !self.configuration.parameters.is_empty();
        if is_bound { bound_version(&declared, ResolverHash(self.hash.into())) } else { declared }
    }
}

impl Loader {
    /// Like [`Self::linker`], with the import of the component's parameters.
    pub(crate) fn configured_linker(&self, loaded: &LoadedComponent, activity: &Arc<Activity>) -> Linker<HostState> {
        let mut linker = self.linker(Some(activity));
        let configuration = Arc::clone(&loaded.configuration);
        let get = move |_: StoreContextMut<'_, HostState>, (name,): (String,)| Ok((configuration.read(&name),));
        // Adding an import fails only for a duplicate name.
        drop(linker.instance(PARAMETERS.0).and_then(|mut instance| instance.func_wrap("get", get)));
        linker
    }

    pub(crate) fn reads_parameters(&self, loaded: &LoadedComponent) -> bool {
        self.imports(&loaded.component).iter().any(|import| PARAMETERS.matches(import))
    }

    /// Fails if the plugin `name` refuses its parameters, or would ignore one of them.
    pub(crate) fn check_parameters(
        &self,
        name: &str,
        loaded: &LoadedComponent,
        component: &InstancePre<HostState>,
        memory_bytes: usize,
    ) -> Result<(), SandboxError> {
        let Configuration { parameters, is_read } = &*loaded.configuration;
        let has_some = !parameters.is_empty();
        let refused = |reason| SandboxError::Parameters { component: name.to_owned(), has_some, reason };
        if has_some && !self.reads_parameters(loaded) {
            return Err(refused("it takes none".into()));
        }
        if !self.exports(&loaded.component).iter().any(|export| CONFIGURED.is_of_same_name(export)) {
            return Ok(());
        }
        let wrong = |error| self.wrong_world(name, &loaded.component, CONFIGURED, &error);
        let indices = configured::GuestIndices::new(component).map_err(wrong)?;
        let mut store = self.engine.store(Deadline::LOADING);
        store.data_mut().allow_memory(memory_bytes);
        let started = component.instantiate(&mut store).and_then(|exports| indices.load(&mut store, &exports));
        let plugin = started.map_err(|error| self.engine.start_error(Deadline::LOADING, &error).at_load(name))?;
        let checked = plugin.call_check(&mut store);
        let checked =
            checked.map_err(|error| self.engine.call_error(Deadline::LOADING, &store, &error).at_load(name))?;
        checked.map_err(|reason| refused(shorten(reason)))?;
        let unread = is_read.iter().find(|(_, is_read)| !is_read.load(Relaxed));
        unread.map_or(Ok(()), |(unknown, _)| Err(refused(format!("it has no parameter `{unknown}`"))))
    }
}
