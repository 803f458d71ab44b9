//! The kind of a keyspace, and what follows from it: refusals, and the rule for purging its tombstones.

use super::parts::{Keyspace, KeyspaceMode, LAST_WRITE_WINS};
use crate::model::kind::KeyspaceKind::{
    DataType, Documents, ErasingResolver, LastWriteWins, Linearizable, LinearizableDataType, LinearizableDocuments,
    MergeAtRead, MetadataResolver, Siblings, ValueResolver,
};
use crate::model::kind::{Feature, KeyspaceKind, Support};
use crate::port::{ResolverHash, Role};
use alloc::format;
use alloc::string::String;

/// Which records of a keyspace tombstone GC may purge.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PurgeRule {
    /// A record whose latest version is a tombstone or has expired.
    Latest,
    /// A record without a living value, in a keyspace whose deletes erase.
    Erased,
    /// A record without a living value, in a causal keyspace.
    Causal,
    /// A record that has only tombstones, provided that this resolver always prefers a later write to a tombstone.
    /// [`crate::replica::purge::yields_to_later_writes`] tests that.
    IfResolverYields(ResolverHash),
    /// None, because a tombstone is an input to the resolver's merge, and so could change the result of a later write.
    Never,
}

impl Keyspace {
    #[must_use]
    pub fn kind(&self) -> KeyspaceKind {
        match self.mode {
            KeyspaceMode::Linearizable if self.has_documents() => KeyspaceKind::LinearizableDocuments,
            KeyspaceMode::Linearizable if self.typed() => KeyspaceKind::LinearizableDataType,
            KeyspaceMode::Linearizable => KeyspaceKind::Linearizable,
            KeyspaceMode::Causal | KeyspaceMode::CausalErasing if self.has_documents() => KeyspaceKind::Documents,
            KeyspaceMode::Causal | KeyspaceMode::CausalErasing if self.typed() => KeyspaceKind::DataType,
            KeyspaceMode::Causal | KeyspaceMode::CausalErasing if self.role == Role::ReadMerger => {
                KeyspaceKind::MergeAtRead
            }
            KeyspaceMode::Causal | KeyspaceMode::CausalErasing => KeyspaceKind::Siblings,
            KeyspaceMode::PlainErasing => KeyspaceKind::ErasingResolver,
            // The name of an uploaded plugin ends in `@version`, so it can't equal this one.
            KeyspaceMode::Plain if self.resolver == LAST_WRITE_WINS => KeyspaceKind::LastWriteWins,
            KeyspaceMode::Plain if self.role.sees_values() => KeyspaceKind::ValueResolver,
            KeyspaceMode::Plain => KeyspaceKind::MetadataResolver,
        }
    }

    /// Checks that the keyspace has a feature.
    ///
    /// # Errors
    /// The text of the refusal, with the way that works.
    pub fn require(&self, feature: Feature) -> Result<(), String> {
        let Support::Refused { because, instead } = self.kind().support(feature) else { return Ok(()) };
        let because = because.replace("{plugin}", &self.resolver);
        let instead = instead.replace("alter NAME", &format!("alter {}", self.name));
        let done = if matches!(feature, Feature::Get | Feature::Operation) { "done" } else { "written" };
        Err(format!("keyspace {:?} {because}. Nothing was {done}; {instead}", self.name))
    }

    /// Whether the version with the latest timestamp is the key's value.
    #[must_use]
    pub fn is_last_write_wins(&self) -> bool {
        matches!(self.kind(), KeyspaceKind::LastWriteWins | KeyspaceKind::Linearizable)
    }

    /// Whether the keyspace's resolver sees deletes, and so may let a value win over one.
    #[must_use]
    pub fn resolves_deletes(&self) -> bool {
        match self.kind() {
            MetadataResolver | ValueResolver => true,
            MergeAtRead => !self.mode.erases(),
            LastWriteWins | ErasingResolver | Siblings | Linearizable => false,
            DataType | Documents | LinearizableDataType | LinearizableDocuments => false,
        }
    }

    #[must_use]
    pub fn purge_rule(&self) -> PurgeRule {
        match self.kind() {
            LastWriteWins | Linearizable | LinearizableDataType | LinearizableDocuments => PurgeRule::Latest,
            ErasingResolver => PurgeRule::Erased,
            MetadataResolver => PurgeRule::IfResolverYields(self.policy().resolver),
            ValueResolver => PurgeRule::Never,
            Siblings | MergeAtRead | DataType | Documents => PurgeRule::Causal,
        }
    }
}
