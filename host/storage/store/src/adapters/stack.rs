//! Describes the storage stack of a node: an engine, and the adapters that transform values in front of it.

use super::chain::AdapterChain;
use crate::options::{Engine, Options};
use mks_logic::port::Adapt;
use std::fmt;
use std::sync::Arc;

/// Format version of a store with a native engine and no adapters. The version defines the directory layout, and the
/// keys that the store reserves for itself.
pub(crate) const FORMAT: u32 = 1;

/// Format version of a store that uses storage adapters. A release without adapter support refuses to open this
/// version, because it would misread the encoded values.
pub(crate) const FORMAT_ADAPTED: u32 = 2;

/// Format version of a store whose storage engine is a plugin, whether or not its values are compressed or encrypted.
pub(crate) const FORMAT_COMPONENT: u32 = 3;

/// Format version of a store of fjall with separated values, with or without adapters. An earlier release refuses to
/// open this version, because it would never free dead values.
pub(crate) const FORMAT_SEPARATED: u32 = 4;

/// The storage adapters that transform values on their way to and from the engine.
#[derive(Clone, Default)]
pub struct Adapters {
    /// The active adapters, in the order in which a write passes them. If empty, the engine stores values unchanged.
    pub chain: Vec<Arc<dyn Adapt>>,
    /// Previous adapters, used only to read the old store during a migration.
    pub earlier: Vec<Arc<dyn Adapt>>,
}

impl Adapters {
    /// Describes a store that is written with `options` and the active adapters.
    #[must_use]
    pub fn stack(&self, options: &Options) -> Stack {
        Stack {
            engine: options.engine,
            // RocksDB can change this setting without a migration.
            value_separation_bytes: if options.engine == Engine::Fjall { options.value_separation_bytes } else { 0 },
            forms: self.chain.iter().map(|adapter| adapter.form().to_owned()).collect(),
        }
    }
}

impl fmt::Debug for Adapters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let forms = |adapters: &[Arc<dyn Adapt>]| adapters.iter().map(|a| a.form().to_owned()).collect::<Vec<_>>();
        f.debug_struct("Adapters").field("chain", &forms(&self.chain)).field("earlier", &forms(&self.earlier)).finish()
    }
}

/// Identifies how a store was written: its engine, and the value formats of its adapters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stack {
    pub engine: Engine,
    /// The size from which fjall keeps values apart from its tree. Zero: never, or another engine.
    pub value_separation_bytes: u32,
    /// The value format of each adapter (such as compression or encryption), in the order in which they encode a value.
    pub forms: Box<[String]>,
}

impl Stack {
    /// Whether both stacks have the same engine and the same value formats, wherever the engine keeps the values.
    #[must_use]
    pub fn reads_like(&self, other: &Self) -> bool {
        self.engine == other.engine && self.forms == other.forms
    }
}

impl fmt::Display for Stack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the engine {}", self.engine)?;
        if self.value_separation_bytes > 0 {
            write!(f, " with values from {} bytes apart", self.value_separation_bytes)?;
        }
        if self.forms.is_empty() { Ok(()) } else { write!(f, " behind {}", self.forms.join(", ")) }
    }
}

/// The options and adapters that the caller wants to open a store with.
#[derive(Clone, Copy)]
pub(crate) struct OpenRequest<'a> {
    pub(crate) options: &'a Options,
    pub(crate) adapters: &'a Adapters,
}

impl OpenRequest<'_> {
    pub(crate) fn stack(&self) -> Stack {
        self.adapters.stack(self.options)
    }

    pub(crate) fn chain(&self) -> AdapterChain {
        AdapterChain::new(self.adapters.chain.clone())
    }
}
