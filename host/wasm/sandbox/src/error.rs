//! Errors from opening the sandbox and loading plugins.

use std::path::PathBuf;

/// Why a plugin can't be loaded or run. The messages address the plugin author or the operator. No state was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SandboxError {
    /// The wasmtime engine can't be created on this machine with the given options.
    #[error("plugins can't run here: {0}")]
    Engine(String),
    /// The directory for compiled code can't be used.
    #[error("the plugin directory {directory} can't be used: {reason}; make it writable, or choose another directory")]
    Directory {
        directory: PathBuf,
        /// The error from the OS.
        reason: String,
    },
    /// The component's file can't be read.
    #[error("the component {component} can't be read: {reason}")]
    Unreadable {
        /// The path of the plugin's file.
        component: String,
        /// The error from the OS.
        reason: String,
    },
    /// The component exceeds the size limit.
    #[error(
        "the component {component} has {bytes} bytes, and the limit is {bytes_max}. Strip its debug information, or \
         use fewer libraries"
    )]
    TooLarge {
        /// The plugin's name or file path.
        component: String,
        bytes: u64,
        bytes_max: usize,
    },
    /// A resolver that decides by metadata alone exceeds its lower size limit.
    #[error(
        "the component {component} has {bytes} bytes. A plugin of the kind `resolver` may have only {bytes_max}, \
         because its calls block all other requests of the node. Make it smaller, or write it as a `value-resolver`"
    )]
    ResolverTooLarge {
        /// The plugin's name or file path.
        component: String,
        bytes: usize,
        bytes_max: usize,
    },
    /// The bytes are not a valid component.
    #[error("{component} is not a valid WebAssembly component: {reason}")]
    Malformed {
        /// The plugin's name or file path.
        component: String,
        /// Why the WebAssembly validator rejected the plugin.
        reason: String,
    },
    /// The component imports something from the host, which plugins may not do.
    #[error(
        "the component {component} imports {import}. Plugins can't import anything from the node: no clock, no random \
         numbers, no files. To correct it, {fix}"
    )]
    Import {
        /// The plugin's name or file path.
        component: String,
        /// The full name of the first forbidden import.
        import: String,
        /// Advice for the plugin author.
        fix: &'static str,
    },
    /// The component was built for a version of its contract that this node does not support.
    #[error(
        "the component {component} was built for {found}, and this node supports {expected}. Build it again with the \
         SDK of this release (`mks plugin new` has it), or install a release that supports it"
    )]
    OtherVersion {
        /// The plugin's name or file path.
        component: String,
        /// The WIT interface that this node supports, including the interface's version.
        expected: &'static str,
        /// The interface and version that the component exports.
        found: String,
    },
    /// The component is valid, but is not the required kind of plugin.
    #[error("the component {component} is the wrong kind of plugin: it must export {expected}, and exports {found}")]
    WrongWorld {
        /// The plugin's name or file path.
        component: String,
        /// The WIT interface that the component must export.
        expected: &'static str,
        /// What the plugin exports instead, or how its types differ from the required ones.
        found: String,
    },
    /// The plugin trapped, timed out, ran out of memory, or returned an invalid description.
    #[error("the component {component} failed: {reason}")]
    Failed {
        /// The plugin's name or file path.
        component: String,
        reason: String,
    },
    /// The parameters are invalid, or the plugin refuses them.
    #[error("{component} can't run with {}: {reason}", if *has_some { "these parameters" } else { "no parameters" })]
    Parameters {
        /// The plugin's name or file path.
        component: String,
        has_some: bool,
        reason: String,
    },
    /// The node ran out of memory, or its pool of plugin instances was full. The plugin is not at fault.
    #[error("this node has no capacity to run the component {component} now: {reason}. Nothing was changed; try again")]
    NoSpace {
        /// The plugin's name or file path.
        component: String,
        reason: String,
    },
    /// The limit of installed data types is reached.
    #[error("{0} data types are installed, which is the limit. Remove one with `mks plugin remove`")]
    TooManyDataTypes(usize),
    /// The limit of installed resolvers is reached.
    #[error("{0} resolvers are installed, which is the limit. Remove one with `mks plugin remove`")]
    TooManyResolvers(usize),
    /// No such built-in adapter.
    #[error("there is no built-in storage adapter `{name}`: use {known}, or the path of a component file")]
    UnknownAdapter {
        name: String,
        /// The names of the built-in adapters and storage engines.
        known: String,
    },
    /// The config has an option that the adapter does not support.
    #[error("the storage adapter {adapter} has no option `{option}`; it knows {known}")]
    UnknownOption {
        adapter: String,
        option: String,
        /// The options that the adapter supports.
        known: String,
    },
    /// The adapter rejected the value of an option.
    #[error("the storage adapter {adapter} can't use {option} = \"{value}\": it must be {expected}")]
    BadValue {
        adapter: String,
        option: String,
        value: String,
        /// Describes which values the storage adapter accepts for this option.
        expected: String,
    },
    /// The adapter rejected its config for a reason that has no variant of its own.
    #[error("the storage adapter {adapter} refused: {reason}")]
    Refused { adapter: String, reason: String },
    /// A storage adapter asks to transform stored values, but does not export the WIT interface for that.
    #[error(
        "the storage adapter {adapter} asks to see {sees} of all operations, but does not export {expected}. Build it \
         as a `value-adapter`, or remove that request from its plan"
    )]
    Interception {
        adapter: String,
        /// What the storage adapter asks to receive from the node: values only, or keys and values.
        sees: &'static str,
        /// The WIT interface that a storage adapter must export if it transforms stored values.
        expected: &'static str,
    },
    /// A storage adapter returned invalid settings for the storage engine.
    #[error("the plan of the storage adapter {adapter} is not valid: {reason}")]
    BadPlan { adapter: String, reason: String },
}
