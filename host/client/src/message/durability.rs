//! The durability levels of a write.

use mks_proto::v1;

/// What a write must survive before a replica acknowledges it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
pub enum Durability {
    /// Survives a crash of the process, but not a power cut
    Os,
    /// Survives a power cut
    Sync,
}

/// Converts `choice` to the value for a request. `None` selects the keyspace's default.
#[must_use]
pub fn durability(choice: Option<Durability>) -> v1::Durability {
    match choice {
        None => v1::Durability::Unspecified,
        Some(Durability::Os) => v1::Durability::Os,
        Some(Durability::Sync) => v1::Durability::Sync,
    }
}
