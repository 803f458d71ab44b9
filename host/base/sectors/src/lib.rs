//! Tells the unreadable sectors of a disk from other errors, and reads files around them.
//!
//! A worn drive returns no wrong bytes: it fails the read. So does a file system with checksums, for each flipped bit.
//! A full disk, a missing mount and a lack of rights have other codes, and are no damage.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// The codes with which drives and file systems report that they have lost data.
const CODES: &[i32] = &[
    libc::EIO,
    libc::EBADMSG,
    libc::EILSEQ,
    libc::ENODATA,
    #[cfg(target_os = "linux")]
    libc::EUCLEAN,
];
const SECTOR_BYTES: usize = 4 << 10;
const CHUNK_BYTES: usize = 256 << 10;
/// A drive may take seconds to fail a read. So only this many failed chunks of a file are read sector by sector.
const SEARCHED_CHUNKS_MAX: usize = 16;

/// Whether the error of a read means that the disk has lost those bytes.
#[must_use]
pub fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| CODES.contains(&code))
}

/// Like [`is_unreadable`], for a library that reports only the system's text of an error.
#[must_use]
pub fn is_unreadable_text(text: &str) -> bool {
    let own_text = |code: &i32| io::Error::from_raw_os_error(*code).to_string();
    CODES.iter().map(own_text).any(|own| own.split_once(" (").is_some_and(|(words, _)| text.contains(words)))
}

/// Runs `read`, and once more if it meets an unreadable sector. A cable or a controller may fail only once.
///
/// # Errors
/// That of the last read.
pub fn read_twice<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    read().or_else(|error| if is_unreadable(&error) { read() } else { Err(error) })
}

/// Reads the files below `directory` until one has an unreadable sector, or `goes_on` returns false. Returns that file.
#[must_use]
pub fn find_unreadable(directory: &Path, goes_on: &dyn Fn() -> bool) -> Option<PathBuf> {
    let mut paths = fs::read_dir(directory).ok()?.flatten().map(|entry| entry.path()).take_while(|_| goes_on());
    paths.find_map(|path| match path.is_dir() {
        true => find_unreadable(&path, goes_on),
        false => has_unreadable_sector(&path).unwrap_or(false).then_some(path),
    })
}

fn has_unreadable_sector(path: &Path) -> io::Result<bool> {
    match read_twice(|| io::copy(&mut io::BufReader::with_capacity(CHUNK_BYTES, File::open(path)?), &mut io::sink())) {
        Err(error) if is_unreadable(&error) => Ok(true),
        read => read.map(|_| false),
    }
}

/// Gives `path` a copy of its file, with zeros in the place of the unreadable sectors, if it has any. Other links to
/// the file keep the original.
///
/// # Errors
/// If the file can't be read for another reason, or the copy can't be written.
pub fn zero_unreadable(path: &Path) -> io::Result<()> {
    if !has_unreadable_sector(path)? {
        return Ok(());
    }
    let (file, copy_path) = (File::open(path)?, path.with_extension("readable"));
    let (bytes, mut copy) = (file.metadata()?.len(), File::create(&copy_path)?);
    let read = |buffer: &mut [u8], offset| file.read_exact_at(buffer, offset);
    copy_around(&read, 0..bytes, &mut |chunk| copy.write_all(chunk))?;
    fs::rename(copy_path, path)
}

type ReadAt<'a> = &'a dyn Fn(&mut [u8], u64) -> io::Result<()>;

fn copy_around(read: ReadAt<'_>, bytes: Range<u64>, write: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let read_or_zero = |buffer: &mut [u8], offset| match read(buffer, offset) {
        Err(error) if is_unreadable(&error) => {
            buffer.fill(0);
            Ok(false)
        }
        done => done.map(|()| true),
    };
    let (mut buffer, mut searched) = (vec![0; CHUNK_BYTES], 0);
    for start in bytes.clone().step_by(CHUNK_BYTES) {
        let chunk = &mut buffer[..(bytes.end - start).min(CHUNK_BYTES as u64) as usize];
        if !read_or_zero(chunk, start)? && searched < SEARCHED_CHUNKS_MAX {
            searched += 1;
            for (sector, offset) in chunk.chunks_mut(SECTOR_BYTES).zip((start..).step_by(SECTOR_BYTES)) {
                read_or_zero(sector, offset)?;
            }
        }
        write(chunk)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Copies a file of ones, whose byte at `bad` fails with `code`.
    fn copy(bytes: usize, bad: usize, code: i32) -> io::Result<Vec<u8>> {
        let read = |buffer: &mut [u8], offset: u64| {
            buffer.fill(1);
            let is_hit = (offset as usize..offset as usize + buffer.len()).contains(&bad);
            if is_hit { Err(io::Error::from_raw_os_error(code)) } else { Ok(()) }
        };
        let mut copied = Vec::new();
        copy_around(&read, 0..bytes as u64, &mut |chunk| copied.write_all(chunk)).map(|()| copied)
    }

    #[test]
    fn a_copy_lacks_only_the_unreadable_sector() {
        let bytes = CHUNK_BYTES + 2 * SECTOR_BYTES + 10;
        for lost in [0..SECTOR_BYTES, CHUNK_BYTES..CHUNK_BYTES + SECTOR_BYTES, bytes - 10..bytes] {
            let expected = Vec::from_iter((0..bytes).map(|at| u8::from(!lost.contains(&at))));
            assert!(copy(bytes, lost.start + 5, libc::EIO).unwrap() == expected, "{lost:?}");
        }
    }

    #[test]
    fn a_full_disk_a_missing_mount_and_a_lack_of_rights_are_no_damage() {
        for code in [libc::ENOSPC, libc::ENOENT, libc::ESTALE, libc::ENOTCONN, libc::EACCES, libc::EMFILE] {
            let error = copy(10, 0, code).unwrap_err();
            assert!(!is_unreadable(&error) && !is_unreadable_text(&error.to_string()), "{error}");
        }
        assert!(is_unreadable_text(&format!("While reading 7.sst: {}", io::Error::from_raw_os_error(libc::EIO))));
    }
}
