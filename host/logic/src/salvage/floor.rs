//! Decides at a start whether a store has all the writes that it has synced.
//!
//! A store numbers marker records among its writes, and keeps the last synced number in a separate file, its *floor*.

/// Why a store may lack synced writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Shortfall {
    #[error("the file `floor` is missing or damaged, so nothing shows that the store has all its writes")]
    NoFloor,
    #[error("synced writes are lost: the last sync marker is {found}, but marker {floor} had been synced to the disk")]
    Below { found: u64, floor: u64 },
}

/// Compares the last marker of a store with its floor. Only a store without any marker needs no floor.
///
/// # Errors
/// If the store lacks synced writes, or nothing shows that it has them.
pub const fn check(found: u64, floor: Option<u64>) -> Result<(), Shortfall> {
    match floor {
        None if found > 0 => Err(Shortfall::NoFloor),
        Some(floor) if found < floor => Err(Shortfall::Below { found, floor }),
        _ => Ok(()),
    }
}
