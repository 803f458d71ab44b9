//! Rebuilds the index of an existing store: from the checkpoint and the end of the log, or from the whole log.

use crate::checkpoint::{self, Checkpoint};
use crate::entry::{Position, target};
use crate::index::Index;
use crate::log::{Log, Recovery, Segments};
use crate::memory::Limits;
use mks_guest_sdk::engine::{Failure, FileError, Files};
use std::rc::Rc;

struct Rebuilt {
    index: Index,
    segments: Segments,
    checkpoint: Option<Checkpoint>,
}

/// Returns the log, its index, and the checkpoint if it was usable. A store that is damaged or too large is unchanged.
pub(crate) fn open(
    files: &Rc<dyn Files>,
    tables: u8,
    limits: &Limits,
    segment_option: u64,
) -> Result<(Log, Index, Option<Checkpoint>), Failure> {
    let mut recovery = Recovery::new(files)?;
    let quick = from_checkpoint(&**files, &mut recovery, tables, limits).unwrap_or_else(|failure| {
        let (Failure::Full(why) | Failure::Damaged(why) | Failure::Refused(why) | Failure::Broken(why)) = failure;
        files.warn(&format!("the start from the checkpoint failed, so the whole log is read: {why}"));
        None
    });
    let Rebuilt { index, segments, checkpoint } = match quick {
        Some(rebuilt) => rebuilt,
        None => replay(recovery.start(), &mut recovery, Index::new(tables), limits)?,
    };
    // A rejected checkpoint must go for good, because a log that grows might come to fit it.
    for file in [checkpoint::NEW_FILE].into_iter().chain(checkpoint.is_none().then_some(checkpoint::FILE)) {
        match files.remove(file) {
            Ok(()) | Err(FileError::NotFound) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok((recovery.finish(segments, segment_option)?, index, checkpoint))
}

/// Returns what is left of a damaged log, and its index.
pub(crate) fn remains(files: &Rc<dyn Files>, tables: u8, limits: &Limits) -> Result<(Log, Index), Failure> {
    let mut index = Index::new(tables);
    let log = Log::remains(files, &mut |change, pointer| {
        if target(change).0 < tables {
            index.apply(change, pointer, |_, _| {});
        }
        Limits::check_fits(&index, limits.replay)
    })?;
    Ok((log, index))
}

fn from_checkpoint(
    files: &dyn Files,
    recovery: &mut Recovery,
    tables: u8,
    limits: &Limits,
) -> Result<Option<Rebuilt>, Failure> {
    if files.length(checkpoint::FILE) == Err(FileError::NotFound) {
        return Ok(None);
    }
    let mut index = Index::new(tables);
    let Some(checkpoint) = checkpoint::load(files, recovery, &mut index, limits)? else { return Ok(None) };
    let rebuilt = replay(checkpoint.start, recovery, index, limits)?;
    if rebuilt.segments.end() < checkpoint.end {
        return Err(Failure::Damaged("it is newer than the log".into()));
    }
    Ok(Some(Rebuilt { checkpoint: Some(checkpoint), ..rebuilt }))
}

fn replay(start: Position, recovery: &mut Recovery, mut index: Index, limits: &Limits) -> Result<Rebuilt, Failure> {
    let mut segments = recovery.replay(start, &mut |group| {
        let targets = || group.iter().map(|(change, _)| target(*change));
        if let Some((table, _)) = targets().find(|(table, _)| *table >= index.tables()) {
            return Err(Failure::Damaged(format!("the log has an entry of the unknown table {table}")));
        }
        index.prefetch(targets());
        group.iter().for_each(|(change, pointer)| index.apply(*change, *pointer, |_, _| {}));
        Limits::check_fits(&index, limits.replay)
    })?;
    Limits::check_fits(&index, limits.total)?;
    if !(0..index.tables()).all(|table| count_live(&index, table, &mut segments)) {
        return Err(Failure::Damaged("a key points to a segment that is gone".into()));
    }
    Ok(Rebuilt { index, segments, checkpoint: None })
}

/// Adds the values of a table to the live bytes of their segments. Returns false if a value is in none of them.
fn count_live(index: &Index, table: u8, segments: &mut Segments) -> bool {
    index.leaves(table, &[], |leaf| {
        for (key_bytes, pointer) in leaf.sizes() {
            if !segments.is_in_use(pointer.position.segment) {
                return false;
            }
            segments.add_live(key_bytes, pointer);
        }
        true
    })
}
