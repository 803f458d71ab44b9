//! Reads the values of a keyspace, from its tree or from its blob files.
//!
//! fjall's own reader allocates the length that a blob's header names, and no checksum covers that length. It also ends
//! a scan at a damaged value, without the key. This reader takes all lengths from the pointer in the tree, and returns
//! a damaged value as [`UNREADABLE`], so that scrub can restore the record.

use fjall::{AbstractTree as _, CompressionType, Keyspace, Slice};
use lsm_tree::coding::Decode;
use lsm_tree::{AnyTree, GlobalTableId, InternalValue, SeqNo, ValueType};
use mks_logic::port::UNREADABLE;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3Default;

/// A blob consists of a header of this size, the key, and the stored value.
const HEADER_BYTES: usize = 38;
/// Where the header has the checksum of the key and the stored value.
const CHECKSUM: Range<usize> = 4..20;
/// Where the header has the length of the value before compression.
const LENGTH: Range<usize> = 30..34;
/// A pointer has two varints of 64 bits and two of 32 bits.
const POINTER_BYTES_MAX: usize = 30;

pub(super) fn blob_directory(keyspace: &Keyspace) -> PathBuf {
    keyspace.path().join("blobs")
}

pub(super) fn blob_path(keyspace: &Keyspace, file: u64) -> PathBuf {
    blob_directory(keyspace).join(file.to_string())
}

/// Returns the value of `key`. The caller holds a snapshot at `seqno`, which keeps the blob files from being deleted.
pub(super) fn get(keyspace: &Keyspace, key: &[u8], seqno: SeqNo) -> lsm_tree::Result<Option<Slice>> {
    let Some(entry) = keyspace.tree.get_internal_entry(key, seqno)? else { return Ok(None) };
    if entry.key.value_type != ValueType::Indirection {
        return Ok(Some(entry.value));
    }
    let pointer = BlobPointer::of(&entry).ok_or(lsm_tree::Error::InvalidHeader("the pointer to a blob"))?;
    let cache = &keyspace.tree.tree_config().cache;
    let tree = keyspace.tree.id();
    let cache_key = Decode::decode_from(&mut &entry.value[..])?;
    if let Some(value) = cache.get_blob(tree, &cache_key).filter(|value| value.len() as u64 == pointer.length) {
        return Ok(Some(value));
    }
    let mut blob = vec![0; pointer.bytes as usize];
    pointer.read(keyspace, &mut blob)?;
    // fjall fixes the compression of all blob files when it creates the keyspace.
    let compression = keyspace.config.kv_separation_opts.as_ref().map(|separation| separation.compression);
    let Some(value) = compression.and_then(|compression| pointer.decode(compression, key, &blob)) else {
        blob.insert(0, UNREADABLE);
        return Ok(Some(blob.into()));
    };
    cache.insert_blob(tree, &cache_key, value.clone());
    Ok(Some(value))
}

/// Keys and their values, in key order.
pub(super) type Entries<'a> = Box<dyn DoubleEndedIterator<Item = lsm_tree::Result<(Slice, Slice)>> + 'a>;

/// Returns the entries of a key range. The caller holds a snapshot at `seqno`.
pub(super) fn range<'a>(keyspace: &'a Keyspace, keys: &'a Range<&'a [u8]>, seqno: SeqNo) -> Entries<'a> {
    let index = match &keyspace.tree {
        AnyTree::Standard(tree) => return Box::new(tree.create_range::<&[u8], _>(keys, seqno, None)),
        AnyTree::Blob(tree) => &tree.index,
    };
    Box::new(index.create_range::<&[u8], _>(keys, seqno, None).filter_map(move |entry| match entry {
        // Only a lookup tells a pointer from a short value.
        Ok((key, stored)) if stored.len() <= POINTER_BYTES_MAX => {
            let value = get(keyspace, &key, seqno).transpose()?;
            Some(value.map(|value| (key, value)))
        }
        other => Some(other),
    }))
}

/// Where a value is stored in a blob file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct BlobPointer {
    pub(super) file: u64,
    offset: u64,
    /// The space that the blob takes in the file.
    pub(super) bytes: u64,
    /// The length of the value before compression.
    pub(super) length: u64,
}

impl BlobPointer {
    /// Decodes a pointer: the offset, the file, the stored size and the length, as varints. `None` if the value is not
    /// in a blob file.
    pub(super) fn of(entry: &InternalValue) -> Option<Self> {
        if entry.key.value_type != ValueType::Indirection {
            return None;
        }
        let mut numbers = entry
            .value
            .split_inclusive(|byte| byte & 0x80 == 0)
            .map(|digits| digits.iter().rev().fold(0, |number: u64, digit| number << 7 | u64::from(digit & 0x7f)));
        let offset = numbers.next()?;
        let file = numbers.next()?;
        let bytes = numbers.next()? + (HEADER_BYTES + entry.key.user_key.len()) as u64;
        Some(Self { file, offset, bytes, length: numbers.next()? })
    }

    /// Whether the blob's header has the right length, so that fjall's own reader may read the blob.
    pub(super) fn has_intact_length(self, keyspace: &Keyspace) -> bool {
        let mut header = [0; HEADER_BYTES];
        self.read(keyspace, &mut header).is_ok() && self.matches_length(&header)
    }

    fn matches_length(self, header: &[u8]) -> bool {
        header[LENGTH] == (self.length as u32).to_le_bytes()
    }

    /// Fills `buffer` from the start of the blob. Uses fjall's cache of open files.
    fn read(self, keyspace: &Keyspace, buffer: &mut [u8]) -> io::Result<()> {
        let id = GlobalTableId::from((keyspace.tree.id(), self.file));
        let open_files = keyspace.tree.tree_config().descriptor_table.as_ref();
        if let Some(file) = open_files.and_then(|files| files.access_for_blob_file(&id)) {
            return file.read_exact_at(buffer, self.offset);
        }
        let file = Arc::new(File::open(blob_path(keyspace, self.file))?);
        if let Some(files) = open_files {
            files.insert_for_blob_file(id, Arc::clone(&file));
        }
        file.read_exact_at(buffer, self.offset)
    }

    /// Reads the value of `key` from the blob files in `directory`, without an open keyspace. `None` if it is damaged.
    pub(super) fn read_from(self, directory: &Path, key: &[u8]) -> Option<Slice> {
        let mut blob = vec![0; self.bytes as usize];
        File::open(directory.join(self.file.to_string())).ok()?.read_exact_at(&mut blob, self.offset).ok()?;
        self.decode(CompressionType::Lz4, key, &blob).or_else(|| self.decode(CompressionType::None, key, &blob))
    }

    /// Returns the value in `blob`, or `None` if it is damaged or belongs to another key.
    fn decode(self, compression: CompressionType, key: &[u8], blob: &[u8]) -> Option<Slice> {
        let stored = blob.get(HEADER_BYTES + key.len()..)?;
        let mut checksum = Xxh3Default::new();
        checksum.update(key);
        checksum.update(stored);
        if blob[CHECKSUM] != checksum.digest128().to_le_bytes() {
            return None;
        }
        if !self.matches_length(blob) {
            tracing::warn!("the length of a value in a blob file is damaged; check the disk");
        }
        let value = match compression {
            CompressionType::None => Slice::new(stored),
            CompressionType::Lz4 => lz4_flex::block::decompress(stored, self.length as usize).ok()?.into(),
        };
        (value.len() as u64 == self.length).then_some(value)
    }
}
