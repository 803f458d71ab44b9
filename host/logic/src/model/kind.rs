//! The kinds of keyspaces, and the table of what each operation does in each kind.
//!
//! The checks of requests, their errors, `mks keyspace show` and the table in `docs/keyspaces.md` all come from here. A
//! new kind or feature compiles only when all its cells are filled.

use KeyspaceKind::{
    DataType, Documents, ErasingResolver, LastWriteWins, Linearizable, LinearizableDataType, LinearizableDocuments,
    MergeAtRead, MetadataResolver, Siblings, ValueResolver,
};

/// What becomes of the concurrent writes and the deletes of a key. It follows from the keyspace's mode and plugin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyspaceKind {
    /// The latest write wins, also if it is a delete.
    LastWriteWins,
    /// The store handles deletes and expiry, and a resolver decides among the living values.
    ErasingResolver,
    /// A resolver picks one version by its metadata. A delete is a version like any other.
    MetadataResolver,
    /// A resolver picks or merges versions by their values. A delete is a version like any other.
    ValueResolver,
    /// Readers get all concurrent versions.
    Siblings,
    /// Owners keep all concurrent versions, and a resolver merges them for each read.
    MergeAtRead,
    /// Clients send operations, and a data type joins concurrent states.
    DataType,
    /// The data type also takes puts and gets of whole values.
    Documents,
    /// The owners agree on each write.
    Linearizable,
    /// The owners agree on each operation of a data type.
    LinearizableDataType,
    /// The owners agree on each operation and each put of such a data type.
    LinearizableDocuments,
}

/// An operation or an option that some kinds of keyspaces lack. Ranges, scans, watches, session tokens, validators and
/// backups work in all of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feature {
    Put,
    Get,
    Delete,
    /// A write sets a lifetime.
    Ttl,
    Touch,
    /// A write carries a causal context.
    Context,
    /// A write has a condition.
    Condition,
    /// The operations, queries and states of a data type.
    Operation,
    /// A write has a sloppy quorum.
    Sloppy,
}

/// What a feature does in one kind of keyspace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Support {
    Works,
    /// It works with this limit.
    Limited(&'static str),
    Refused {
        /// Continues the words "the keyspace". `{plugin}` stands for the name of its plugin.
        because: &'static str,
        /// The way that works.
        instead: &'static str,
    },
}

/// What a feature does while the keyspace's plugin fails or is in quarantine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WhileFailing {
    Works,
    /// The write is stored beside the key's other versions, and the resolver decides later.
    Undecided,
    /// The read fails if the key has versions between which the resolver must decide.
    RefusedOnConflict,
    /// The read returns all values as siblings. It fails if a delete or an expiry may have removed them.
    SiblingsOrError,
    Refused,
}

impl Feature {
    pub const ALL: [Self; 9] = [
        Self::Put,
        Self::Get,
        Self::Delete,
        Self::Ttl,
        Self::Touch,
        Self::Context,
        Self::Condition,
        Self::Operation,
        Self::Sloppy,
    ];

    /// The name in the API and in the manual.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Delete => "delete",
            Self::Ttl => "ttl",
            Self::Touch => "touch",
            Self::Context => "context",
            Self::Condition => "condition",
            Self::Operation => "apply, view",
            Self::Sloppy => "sloppy",
        }
    }
}

impl WhileFailing {
    /// The words in the API and in the manual.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::Works => "works",
            Self::Undecided => "stored, and decided later",
            Self::RefusedOnConflict => "refused if the key has a conflict",
            Self::SiblingsOrError => "siblings, or an error",
            Self::Refused => "refused",
        }
    }
}

const fn refused(because: &'static str, instead: &'static str) -> Support {
    Support::Refused { because, instead }
}

const ERASE_INSTEAD: &str = "let its deletes erase: `mks keyspace alter NAME --deletes erase`";

impl KeyspaceKind {
    pub const ALL: [Self; 11] = [
        Self::LastWriteWins,
        Self::ErasingResolver,
        Self::MetadataResolver,
        Self::ValueResolver,
        Self::Siblings,
        Self::MergeAtRead,
        Self::DataType,
        Self::Documents,
        Self::Linearizable,
        Self::LinearizableDataType,
        Self::LinearizableDocuments,
    ];

    /// The name in the API and in the manual.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::LastWriteWins => "last-write-wins",
            Self::ErasingResolver => "erasing resolver",
            Self::MetadataResolver => "metadata resolver",
            Self::ValueResolver => "value resolver",
            Self::Siblings => "siblings",
            Self::MergeAtRead => "merge at read",
            Self::DataType => "data type",
            Self::Documents => "documents",
            Self::Linearizable => "linearizable",
            Self::LinearizableDataType => "linearizable data type",
            Self::LinearizableDocuments => "linearizable documents",
        }
    }

    /// One cell of the table.
    #[must_use]
    pub const fn support(self, feature: Feature) -> Support {
        match feature {
            Feature::Put | Feature::Get if !self.has_data_type() || self.has_documents() => Support::Works,
            Feature::Put | Feature::Get => refused(
                "has the data type {plugin}, so it takes no put or get",
                "change its values with Apply (`mks apply`), and read them with View (`mks view`)",
            ),
            Feature::Operation if self.has_data_type() => Support::Works,
            Feature::Operation => refused(
                "has no data type, so it takes only put, get and delete",
                "create a keyspace with a data type: `mks keyspace create NAME --datatype pn-counter`",
            ),
            Feature::Condition if self.is_linearizable() => Support::Works,
            Feature::Condition => refused(
                "is not linearizable, so it takes no conditions",
                "use a keyspace from `mks keyspace create NAME --linearizable`",
            ),
            Feature::Sloppy if self.is_linearizable() => refused(
                "is linearizable, so each request needs a majority of the owners",
                "send the request without `sloppy`",
            ),
            Feature::Sloppy => Support::Works,
            Feature::Delete => self.delete(),
            Feature::Ttl => self.ttl(),
            Feature::Touch => self.touch(),
            Feature::Context => self.context(),
        }
    }

    /// Whether each write supersedes exactly the versions in its causal context. See [`super::record`].
    #[must_use]
    pub const fn is_causal(self) -> bool {
        matches!(self, Siblings | MergeAtRead | DataType | Documents)
    }

    /// Whether clients get causal contexts, and send them with their writes.
    #[must_use]
    pub const fn has_contexts(self) -> bool {
        matches!(self, Siblings | MergeAtRead)
    }

    /// Whether the values are states of a data type (CRDT).
    #[must_use]
    pub const fn has_data_type(self) -> bool {
        match self {
            DataType | Documents | LinearizableDataType | LinearizableDocuments => true,
            LastWriteWins | ErasingResolver | MetadataResolver | ValueResolver => false,
            Siblings | MergeAtRead | Linearizable => false,
        }
    }

    #[must_use]
    pub const fn is_linearizable(self) -> bool {
        match self {
            Linearizable | LinearizableDataType | LinearizableDocuments => true,
            LastWriteWins | ErasingResolver | MetadataResolver | ValueResolver => false,
            Siblings | MergeAtRead | DataType | Documents => false,
        }
    }

    /// Whether concurrent writes leave states that a data type joins.
    #[must_use]
    pub const fn joins_states(self) -> bool {
        self.has_data_type() && !self.is_linearizable()
    }

    const fn has_documents(self) -> bool {
        matches!(self, Documents | LinearizableDocuments)
    }

    const fn delete(self) -> Support {
        match self {
            LastWriteWins | ErasingResolver | Linearizable => Support::Works,
            DataType | Documents | LinearizableDataType | LinearizableDocuments => Support::Works,
            MetadataResolver | ValueResolver => Support::Limited("the resolver may overrule it"),
            Siblings | MergeAtRead => Support::Limited("it needs the context of a read"),
        }
    }

    const fn ttl(self) -> Support {
        match self {
            LastWriteWins | ErasingResolver | Siblings | MergeAtRead | Linearizable => Support::Works,
            DataType | Documents | LinearizableDataType | LinearizableDocuments => Support::Works,
            MetadataResolver | ValueResolver => refused(
                "has the resolver {plugin}, with which an expired value could win over a later one",
                ERASE_INSTEAD,
            ),
        }
    }

    const fn touch(self) -> Support {
        match self {
            LastWriteWins | Linearizable => Support::Works,
            DataType | Documents | LinearizableDataType | LinearizableDocuments => Support::Works,
            MetadataResolver | ValueResolver => refused(
                "has the resolver {plugin}, so its values have no lifetimes",
                "put the value with the lifetime, after `mks keyspace alter NAME --deletes erase`",
            ),
            ErasingResolver => refused(
                "has been given a resolver (with `--deletes erase`), and a touch works only without a resolver",
                "put the value again with the lifetime. If the resolver prefers the old version, delete the key first",
            ),
            Siblings | MergeAtRead => refused(
                "keeps siblings, but a touch needs a single value",
                "read the key, and put it with that context and the lifetime",
            ),
        }
    }

    const fn context(self) -> Support {
        match self {
            Siblings | MergeAtRead => Support::Works,
            LastWriteWins | ErasingResolver | MetadataResolver | ValueResolver | Linearizable => {
                refused("is not causal and has no contexts", "send the write without one")
            }
            DataType | Documents | LinearizableDataType | LinearizableDocuments => {
                refused("has a data type, which takes no context", "send the write without one")
            }
        }
    }

    /// What a feature that the kind supports does while its plugin fails.
    #[must_use]
    pub const fn while_plugin_fails(self, feature: Feature) -> WhileFailing {
        use Feature as F;
        match (self, feature) {
            (Self::Siblings | Self::Linearizable, _) => WhileFailing::Works,
            (LinearizableDataType | LinearizableDocuments, F::Delete) => WhileFailing::Works,
            (DataType | Documents | LinearizableDataType | LinearizableDocuments, _) => WhileFailing::Refused,
            (Self::MergeAtRead, F::Get | F::Touch) => WhileFailing::SiblingsOrError,
            (_, F::Get | F::Touch) => WhileFailing::RefusedOnConflict,
            (Self::MergeAtRead, _) | (Self::ErasingResolver, F::Delete) => WhileFailing::Works,
            (
                Self::LastWriteWins | Self::ErasingResolver | Self::MetadataResolver | Self::ValueResolver,
                F::Put | F::Delete | F::Ttl | F::Context | F::Condition | F::Operation | F::Sloppy,
            ) => WhileFailing::Undecided,
        }
    }

    #[must_use]
    pub const fn has(self, feature: Feature) -> bool {
        !matches!(self.support(feature), Support::Refused { .. })
    }
}
