//! Data types that need an order: each of their operations must see all earlier ones, as in a linearizable keyspace.
//!
//! Nodes create no other keyspace with such a type. One that an earlier release has created keeps its values, and
//! serves reads, deletes and restores, but no operations.

use crate::cluster::Keyspace;
use crate::port::Resolve;
use alloc::format;
use alloc::string::String;

impl Keyspace {
    /// Whether the built-in data type of this name needs an order.
    ///
    /// The name decides, because a keyspace keeps the build of the release that created it, which may declare nothing.
    #[must_use]
    pub fn built_in_needs_order(data_type: &str) -> bool {
        data_type == "stock"
    }

    /// Whether the data type needs an order that the keyspace does not give.
    #[must_use]
    pub fn lacks_order(&self, plugins: &dyn Resolve) -> bool {
        self.kind().joins_states()
            && (Self::built_in_needs_order(&self.resolver) || plugins.declares_order(self.resolver_hash))
    }

    /// Checks that the data type may run its operations in this keyspace.
    ///
    /// # Errors
    /// The text of the refusal, with the way to a keyspace that works.
    pub fn require_order(&self, plugins: &dyn Resolve) -> Result<(), String> {
        if !self.lacks_order(plugins) {
            return Ok(());
        }
        Err(format!(
            "keyspace {:?} is not linearizable, so concurrent operations could break the rule of its data type {}. \
             Nothing was written; move its values to a linearizable keyspace with the commands that `mks doctor` shows",
            self.name, self.resolver
        ))
    }
}
