//! The traits through which a node uses storage and plugins. `mks-store` and `mks-sandbox` implement them.

mod store;
mod resolver;
mod rivals;
mod inspector;
mod data_type;
mod adapter;
mod engine;

pub use adapter::{Adapt, AdaptError, Rows, UNREADABLE, Unpacked};
pub(crate) use data_type::validate_state;
pub use data_type::{DataTypes, Edit, NewState, States, TypeError};
pub use engine::{
    EngineStats, FileError, Files, KeyRange, Location, Locations, MAINTAIN_BYTES, Page, PluginEngine, StartEngine,
};
pub use inspector::{Finding, InspectError, InspectedRow, Inspectors, objection};
pub use resolver::{Columns, Merged, Policy, Resolve, ResolveError, ResolverHash, Role, Siblings, Verdict};
pub(crate) use rivals::kept;
pub use rivals::{TwoConflicts, siblings};
pub use store::{
    BACK_ROWS, Batch, Change, DiskSpace, Durability, EngineMemory, FreeSpace, Read, ReclaimStats, ShadowState,
    ShadowStats, Store, StoreError, StoreStats, Table, Visit, VisitValue,
};
