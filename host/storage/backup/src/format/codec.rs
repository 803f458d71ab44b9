//! Turns content into the files of a repository and back: LZ4, and then encryption or a checksum.
//!
//! ```text
//! body      = u32 length of the content | LZ4 block
//! encrypted = 24 bytes of nonce | XChaCha20-Poly1305 of the body, with the path as associated data | 16 bytes of tag
//! plain     = body | BLAKE3 of the path, a zero byte and the body
//! ```

use super::layout::ObjectId;
use crate::error::{Error, Result};
use crate::system::random_bytes;
use bytes::Bytes;
use chacha20poly1305::{AeadInOut as _, KeyInit as _, XChaCha20Poly1305};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The latest version of the repository format. Each file has the earliest version that can hold it.
pub const FORMAT: u8 = 3;
/// The size limit of the content of an object.
pub(crate) const OBJECT_BYTES_MAX: usize = 64 << 20;
/// The size limit of the content of any other file.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 128 << 20;

const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 32;
/// One byte of an LZ4 block yields at most this number of bytes.
const LZ4_RATIO_MAX: usize = 255;
const CHANGED: &str = "its content is not what was written";

/// The largest file that content of `bytes` can become.
pub(crate) const fn file_bytes_max(bytes: usize) -> u64 {
    (bytes + bytes / LZ4_RATIO_MAX + 128) as u64
}

/// A manifest or a part. Format 1 is its fields in postcard, and later formats append further ones.
pub(crate) trait Document: Serialize + DeserializeOwned + Send + 'static {
    /// The earliest format that can hold the further fields, and their encoding. `None` if they are all empty.
    fn appendix(&self) -> Option<(u8, Vec<u8>)> {
        None
    }

    /// Decodes the further fields. Returns `None` if they are malformed.
    fn with_appendix(self, _format: u8, _appendix: &[u8]) -> Option<Self> {
        None
    }
}

/// Decodes a value that takes all of `bytes`.
pub(crate) fn from_postcard<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::take_from_bytes(bytes).ok().filter(|(_, rest)| rest.is_empty()).map(|(value, _)| value)
}

pub(crate) fn to_postcard(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("the stored types have only numbers, texts and lists of known length")
}

/// The keys of a repository.
pub(crate) struct Codec {
    /// The key of the hash that names objects.
    naming: [u8; 32],
    cipher: Option<XChaCha20Poly1305>,
    /// Identifies the key, and reveals nothing about it.
    pub(crate) key_id: Option<String>,
}

impl std::fmt::Debug for Codec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Codec").field("key_id", &self.key_id).finish_non_exhaustive()
    }
}

impl Codec {
    pub(crate) fn new(key: Option<&[u8; 32]>) -> Self {
        let derive = |purpose| blake3::derive_key(purpose, key.map_or(&[], |key| &key[..]));
        Self {
            naming: derive("my-key-store backup 1 object names"),
            cipher: key.map(|_| XChaCha20Poly1305::new(&derive("my-key-store backup 1 encryption").into())),
            key_id: key.map(|_| ObjectId(derive("my-key-store backup 1 key id")).to_string()[..16].to_owned()),
        }
    }

    pub(crate) fn id_of(&self, content: &[u8]) -> ObjectId {
        ObjectId(*blake3::keyed_hash(&self.naming, content).as_bytes())
    }

    /// Encodes `content`, which has at most [`DOCUMENT_BYTES_MAX`], as the file at `path`.
    pub(crate) fn encode(&self, path: &str, content: &[u8]) -> Bytes {
        let start = if self.cipher.is_some() { NONCE_BYTES } else { 0 };
        let mut file = vec![0; start + 4 + lz4_flex::block::get_maximum_output_size(content.len()) + CHECKSUM_BYTES];
        file[start..start + 4].copy_from_slice(&(content.len() as u32).to_le_bytes());
        let compressed = lz4_flex::block::compress_into(content, &mut file[start + 4..]);
        file.truncate(start + 4 + compressed.expect("the buffer has the maximum size"));
        if let Some(cipher) = &self.cipher {
            let nonce: [u8; NONCE_BYTES] = random_bytes();
            file[..start].copy_from_slice(&nonce);
            let tag = cipher.encrypt_inout_detached(&nonce.into(), path.as_bytes(), (&mut file[start..]).into());
            file.extend_from_slice(&tag.expect("the cipher takes 256 GiB"));
        } else {
            let checksum = checksum(path, &file);
            file.extend_from_slice(checksum.as_bytes());
        }
        file.into()
    }

    /// Checks and decodes the file at `path`. Allocates at most `bytes_max` for the content.
    pub(crate) fn decode(&self, path: &str, file: Bytes, bytes_max: usize) -> Result<Bytes> {
        let body = self.authenticate(path, file).ok_or_else(|| Error::damaged(path, CHANGED))?;
        let malformed = || Error::damaged(path, "its compressed content is malformed or too large");
        let (length, block) = body.split_first_chunk().ok_or_else(malformed)?;
        let length = u32::from_le_bytes(*length) as usize;
        if length > bytes_max || length / LZ4_RATIO_MAX > block.len() {
            return Err(malformed());
        }
        let mut content = vec![0; length];
        let written = lz4_flex::block::decompress_into(block, &mut content);
        if written.is_ok_and(|written| written == length) { Ok(content.into()) } else { Err(malformed()) }
    }

    fn authenticate(&self, path: &str, file: Bytes) -> Option<Bytes> {
        let Some(cipher) = &self.cipher else {
            let (body, stored) = file.split_last_chunk::<CHECKSUM_BYTES>()?;
            return (checksum(path, body) == *stored).then(|| file.slice(..body.len()));
        };
        let mut file = Vec::from(file);
        let (nonce, rest) = file.split_first_chunk_mut::<NONCE_BYTES>()?;
        let (body, tag) = rest.split_last_chunk_mut::<TAG_BYTES>()?;
        let end = NONCE_BYTES + body.len();
        cipher.decrypt_inout_detached(&(*nonce).into(), path.as_bytes(), body.into(), &(*tag).into()).ok()?;
        Some(Bytes::from(file).slice(NONCE_BYTES..end))
    }

    /// Decodes an object, and checks that its content has the hash `id` and the size `bytes`.
    pub(crate) fn decode_object(&self, id: ObjectId, file: Bytes, bytes: usize) -> Result<Bytes> {
        let content = self.decode(&id.path(), file, bytes.min(OBJECT_BYTES_MAX))?;
        let is_intact = content.len() == bytes && self.id_of(&content) == id;
        if is_intact { Ok(content) } else { Err(Error::damaged(&id.path(), CHANGED)) }
    }

    /// Encodes a manifest or a part: the version of its format, and then its fields.
    pub(crate) fn encode_document(&self, path: &str, document: &impl Document) -> Result<Bytes> {
        let (format, appendix) = document.appendix().unwrap_or((1, Vec::new()));
        let content = [vec![format], to_postcard(document), appendix].concat();
        if content.len() > DOCUMENT_BYTES_MAX {
            let problem = format!("{path} would have more than {} MiB", DOCUMENT_BYTES_MAX >> 20);
            return Err(Error::invalid(problem, "Back up fewer keyspaces at a time"));
        }
        Ok(self.encode(path, &content))
    }

    pub(crate) fn decode_document<T: Document>(&self, path: &str, file: Bytes) -> Result<T> {
        let content = self.decode(path, file, DOCUMENT_BYTES_MAX)?;
        let document = match content.split_first() {
            Some((1, fields)) => from_postcard(fields),
            Some((&format @ 2..=FORMAT, fields)) => {
                let first = postcard::take_from_bytes::<T>(fields).ok();
                first.and_then(|(document, appendix)| document.with_appendix(format, appendix))
            }
            Some((&format, _)) if format > FORMAT => return Err(Error::future_format(path, format.into())),
            _ => None,
        };
        document.ok_or_else(|| Error::damaged(path, "its content is malformed"))
    }
}

fn checksum(path: &str, body: &[u8]) -> blake3::Hash {
    blake3::Hasher::new().update(path.as_bytes()).update(&[0]).update(body).finalize()
}
