//! Loads components: checks size, validity and imports, and takes native code from the cache or compiles it.

pub(crate) mod cache;
pub(crate) mod debug_output;
pub(crate) mod sections;
pub mod parameters;
pub(crate) mod configuration;
mod expansion;
pub(crate) mod javascript;

use crate::builtin::Builtins;
use crate::error::SandboxError;
use crate::options::SandboxOptions;
use crate::runtime::activity::Activity;
use crate::runtime::engine::{SharedEngine, shorten};
use cache::{CacheState, NativeCodeCache};
use configuration::Configuration;
use parameters::Parameters;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use wasmtime::component::types::{ComponentInstance, ComponentItem};
use wasmtime::component::{Component, Linker};

/// The name prefix of this project's WIT packages. A plugin may import any interface with this prefix that defines only
/// types.
const OWN_PACKAGES: &str = "my-key-store:";
/// The maximum length of a plugin's name or version, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// A compiled plugin component that was checked for forbidden imports.
pub(crate) struct LoadedComponent {
    pub(crate) component: Component,
    pub(crate) hash: blake3::Hash,
    pub(crate) configuration: Arc<Configuration>,
}

/// The name of a plugin interface, with the version that this node supports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Interface(pub(crate) &'static str);

impl Interface {
    /// Splits an interface name into the unversioned name and its semver compatibility prefix, such as `0.1` or `1`.
    fn parts(name: &str) -> (&str, &str) {
        let (name, version) = name.split_once('@').unwrap_or((name, ""));
        let compatible = version.match_indices('.').map(|(at, _)| at).nth(usize::from(version.starts_with("0.")));
        (name, compatible.map_or(version, |at| &version[..at]))
    }

    /// Whether the name `other` refers to this WIT interface, in a compatible version.
    pub(crate) fn matches(self, other: &str) -> bool {
        Self::parts(self.0) == Self::parts(other)
    }

    /// Whether the name `other` refers to this WIT interface, in any version.
    pub(crate) fn is_of_same_name(self, other: &str) -> bool {
        Self::parts(self.0).0 == Self::parts(other).0
    }

    fn is_other_version(self, other: &str) -> bool {
        !self.matches(other) && self.is_of_same_name(other)
    }
}

/// Loads components, and counts compilations and cache hits.
pub(crate) struct Loader {
    pub(crate) builtins: Builtins,
    engine: SharedEngine,
    cache: NativeCodeCache,
    /// The components that were loaded with parameters, each with the hash of its code alone. That names its native
    /// code, so other parameters need no compilation.
    bound: Mutex<HashMap<blake3::Hash, (blake3::Hash, Arc<Configuration>)>>,
    component_bytes_max: usize,
    compiled: AtomicU64,
    cache_hits: AtomicU64,
}

impl Loader {
    pub(crate) fn new(
        engine: SharedEngine,
        builtins: Builtins,
        options: &SandboxOptions,
    ) -> Result<(Self, CacheState), SandboxError> {
        let (cache, state) = NativeCodeCache::open(&options.directory, engine.code_tag())?;
        let loader = Self {
            builtins,
            engine,
            cache,
            bound: Mutex::default(),
            component_bytes_max: options.component_bytes_max,
            compiled: AtomicU64::new(0),
            cache_hits: AtomicU64::new(0),
        };
        Ok((loader, state))
    }

    /// Returns the number of compilations and the number of cache hits.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.compiled.load(Relaxed), self.cache_hits.load(Relaxed))
    }

    pub(crate) fn component_bytes_max(&self) -> usize {
        self.component_bytes_max
    }

    /// Reads a component from a file, after checking the file's size.
    pub(crate) fn read(&self, path: &Path) -> Result<Vec<u8>, SandboxError> {
        let name = path.display().to_string();
        let unreadable =
            |error: std::io::Error| SandboxError::Unreadable { component: name.clone(), reason: error.to_string() };
        let about = std::fs::metadata(path).map_err(unreadable)?;
        if !about.is_file() {
            return Err(SandboxError::Unreadable { component: name, reason: "it is no file".into() });
        }
        self.check_size(&name, about.len())?;
        std::fs::read(path).map_err(unreadable)
    }

    /// Loads a component and audits its imports. `name` appears in errors. `allowed` lists the permitted host
    /// interfaces.
    pub(crate) fn load(
        &self,
        name: &str,
        bytes: &[u8],
        allowed: &[Interface],
    ) -> Result<LoadedComponent, SandboxError> {
        self.check_size(name, bytes.len() as u64)?;
        let hash = blake3::hash(bytes);
        let malformed = |reason| SandboxError::Malformed { component: name.to_owned(), reason };
        let (code, parameters) = parameters::split(bytes).map_err(|error| malformed(error.to_string()))?;
        let configuration = Arc::new(Configuration::new(parameters));
        let is_bound = code.len() < bytes.len();
        let code_hash = if is_bound { blake3::hash(code) } else { hash };
        if is_bound {
            self.bound.lock().insert(hash, (code_hash, Arc::clone(&configuration)));
        }
        let component = match self.cached(&code_hash) {
            Some(component) => component,
            None => self.compile(name, code, &code_hash)?,
        };
        self.audit(name, &component, allowed)?;
        Ok(LoadedComponent { component, hash, configuration })
    }

    /// The parameters of a component that was loaded.
    pub(crate) fn parameters(&self, hash: &blake3::Hash) -> Parameters {
        self.bound.lock().get(hash).map(|(_, configuration)| configuration.parameters.clone()).unwrap_or_default()
    }

    /// Evicts the native code of an unused component from the cache, unless another one has the same code. For a
    /// component with parameters, `is_needed` is asked about the hash of its code.
    pub(crate) fn evict(&self, hash: &blake3::Hash, is_needed: impl FnOnce(blake3::Hash) -> bool) {
        let mut bound = self.bound.lock();
        let code = bound.remove(hash).map_or(*hash, |(code, _)| code);
        let is_shared = bound.values().any(|(other, _)| *other == code);
        drop(bound);
        if !is_shared && (code == *hash || !is_needed(code)) {
            self.cache.remove(&code);
        }
    }

    /// Builds the error for a component that does not export `expected` with the right version and types.
    pub(crate) fn wrong_world(
        &self,
        name: &str,
        component: &Component,
        expected: Interface,
        error: &wasmtime::Error,
    ) -> SandboxError {
        let exports = self.exports(component);
        let same_contract = exports.iter().find(|export| expected.is_other_version(export));
        let found = match (exports.as_slice(), same_contract) {
            ([], _) => "nothing".to_owned(),
            (_, Some(other)) => {
                let component = name.to_owned();
                return SandboxError::OtherVersion { component, expected: expected.0, found: shorten(other.clone()) };
            }
            (exports, _) if exports.iter().any(|export| expected.matches(export)) => {
                format!("it with other types: {error:#}")
            }
            (exports, _) => exports.join(", "),
        };
        SandboxError::WrongWorld { component: name.to_owned(), expected: expected.0, found: shorten(found) }
    }

    /// The names of a component's exports.
    pub(crate) fn exports(&self, component: &Component) -> Vec<String> {
        component.component_type().exports(self.engine.inner()).map(|(export, _)| export.to_owned()).collect()
    }

    /// The names of a component's imports, including types.
    pub(crate) fn imports(&self, component: &Component) -> Vec<String> {
        component.component_type().imports(self.engine.inner()).map(|(import, _)| import.to_owned()).collect()
    }

    /// Creates a linker with only the debug `print` import. Callers add the other imports that their plugin kind may
    /// use. Prints go to the log of `activity`.
    pub(crate) fn linker<T: 'static>(&self, activity: Option<&Arc<Activity>>) -> Linker<T> {
        let mut linker = Linker::new(self.engine.inner());
        // Ignore the result: adding an import fails only for a duplicate name, and the linker is still empty.
        drop(debug_output::link(&mut linker, activity.cloned()));
        linker
    }

    fn check_size(&self, name: &str, bytes: u64) -> Result<(), SandboxError> {
        if bytes <= self.component_bytes_max as u64 {
            return Ok(());
        }
        Err(SandboxError::TooLarge { component: name.to_owned(), bytes, bytes_max: self.component_bytes_max })
    }

    fn cached(&self, hash: &blake3::Hash) -> Option<Component> {
        let file = self.cache.find(hash)?;
        // SAFETY: the file holds native code that this sandbox compiled and wrote to the node's own directory. The
        // cache has just verified the file against the hash that was recorded when the file was written.
        #[allow(unsafe_code)]
        let component = unsafe { Component::deserialize_file(self.engine.inner(), &file) };
        match component {
            Ok(component) => {
                self.cache_hits.fetch_add(1, Relaxed);
                Some(component)
            }
            Err(error) => {
                tracing::warn!(file = %file.display(), %error, "native code of a plugin can't be used; compiling again");
                self.cache.remove(hash);
                None
            }
        }
    }

    fn compile(&self, name: &str, bytes: &[u8], hash: &blake3::Hash) -> Result<Component, SandboxError> {
        let malformed = |reason: String| SandboxError::Malformed { component: name.to_owned(), reason };
        if is_core_module(bytes) {
            let hint =
                "it is a core module; turn it into a component with `mks plugin build` or `wasm-tools component new`";
            return Err(malformed(hint.to_owned()));
        }
        expansion::check(bytes).map_err(|error| malformed(shorten(format!("{error:#}"))))?;
        let component = Component::from_binary(self.engine.inner(), bytes);
        let component = component.map_err(|error| malformed(shorten(format!("{error:#}"))))?;
        self.compiled.fetch_add(1, Relaxed);
        match component.serialize() {
            Ok(code) => self.cache.insert(hash, &code),
            Err(error) => tracing::warn!(component = name, %error, "native code of a plugin can't be stored"),
        }
        Ok(component)
    }

    /// Rejects a plugin that has a forbidden import. A plugin may import:
    /// - The interfaces in `allowed`, and the debug interface.
    /// - Types, because a type gives no access to the host.
    /// - Any interface of this project that defines only types.
    pub(crate) fn audit(&self, name: &str, component: &Component, allowed: &[Interface]) -> Result<(), SandboxError> {
        let kind = component.component_type();
        for (import, item) in kind.imports(self.engine.inner()) {
            let offence = match item.ty {
                ComponentItem::ComponentInstance(_) if import == debug_output::DEBUG => continue,
                ComponentItem::ComponentInstance(_) if allowed.iter().any(|allowed| allowed.matches(import)) => {
                    continue;
                }
                ComponentItem::ComponentInstance(instance) => self.first_non_type(&instance),
                ComponentItem::Type(_) => continue,
                _ => Some(String::new()),
            };
            let is_own = import.starts_with(OWN_PACKAGES);
            let full = match offence {
                None if is_own => continue,
                Some(item) if !item.is_empty() => format!("{import} (such as `{item}`)"),
                _ => import.to_owned(),
            };
            let fix = import_advice(import);
            return Err(SandboxError::Import { component: name.to_owned(), import: shorten(full), fix });
        }
        Ok(())
    }

    /// Returns the name of an interface's first export that is not a type, such as a function. `None` if the interface
    /// has only types.
    fn first_non_type(&self, instance: &ComponentInstance) -> Option<String> {
        let mut exports = instance.exports(self.engine.inner());
        exports.find(|(_, item)| !matches!(item.ty, ComponentItem::Type(_))).map(|(name, _)| name.to_owned())
    }
}

/// Returns advice for the plugin author on how to remove a forbidden import.
fn import_advice(import: &str) -> &'static str {
    if import.starts_with("wasi:") {
        "compile a core module for wasm32-wasip1 or wasm32-unknown-unknown, and give it to `mks plugin build`, which \
         puts WASI into the component"
    } else if import.starts_with(OWN_PACKAGES) {
        "build it against the WIT files of this release, which don't offer this import to this kind of plugin"
    } else {
        "remove the code that needs it; a plugin may use only the arguments of its calls"
    }
}

/// The fifth to eighth bytes distinguish core modules (version 1, layer 0) from components (layer 1).
fn is_core_module(bytes: &[u8]) -> bool {
    bytes.starts_with(b"\0asm\x01\0\0\0")
}

/// Validates the name and version that a plugin reports. The name becomes a metric label.
pub(crate) fn check_info(component: &str, name: &str, version: &str) -> Result<(), SandboxError> {
    let is_name = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
    let is_version = version.len() <= NAME_BYTES_MAX && version.chars().all(|c| !c.is_control());
    if is_name && is_version {
        return Ok(());
    }
    let reason =
        format!("its name is `{name}`, version `{version}`; a name must be 1 to 64 characters of a-z, 0-9 and `-`");
    Err(SandboxError::Failed { component: component.to_owned(), reason: shorten(reason) })
}

#[cfg(test)]
mod tests {
    use super::Interface;

    #[test]
    fn semver_compatible_versions_match_the_interface() {
        let ours = Interface("my-key-store:resolver/resolve@0.1.1");
        for compatible in ["my-key-store:resolver/resolve@0.1.0", "my-key-store:resolver/resolve@0.1.12"] {
            assert!(ours.matches(compatible) && !ours.is_other_version(compatible), "{compatible}");
        }
        for other in ["my-key-store:resolver/resolve@0.2.0", "my-key-store:resolver/resolve@1.1.1"] {
            assert!(!ours.matches(other) && ours.is_other_version(other), "{other}");
        }
        for foreign in ["my-key-store:resolver/settle@0.1.1", "a:b/c@0.1.1", "resolve", ""] {
            assert!(!ours.matches(foreign) && !ours.is_other_version(foreign), "{foreign}");
        }
        assert!(Interface("a:b/c@1.2.0").matches("a:b/c@1.9.0"));
    }
}
